#!/bin/sh
# Stands in for qemu-ga, which the lab's guest lacks. It reports / and /data, and a CD that is not there.
mount_of() {
	# shellcheck disable=SC2046
	set -- "$1" "$2" $(stat -f -c '%S %b %f %a' "$2")
	printf '{"name": "%s", "mountpoint": "%s", "type": "ext4", "used-bytes": %d, "total-bytes": %d, "disk": []}' \
		"$1" "$2" $(($3 * ($4 - $5))) $(($3 * ($4 - $5 + $6)))
}
disc='{"name": "sr0", "mountpoint": "/cd", "type": "iso9660", "used-bytes": 9, "total-bytes": 9, "disk": []}'

until ls /dev/vport*p1; do sleep 1; done
exec 3<>"$(echo /dev/vport*p1)"
# A read ends at once while the node is not connected.
while sleep 1; do
	while read -r request; do
		case $request in
		*guest-sync-delimited*) printf '\377{"return": %s}\n' "$(echo "$request" | tr -cd 0-9)" ;;
		*guest-get-fsinfo*) echo "{\"return\": [$(mount_of vda /), $(mount_of vdb /data), $disc]}" ;;
		*) echo '{"error": {"class": "CommandNotFound", "desc": "no such command"}}' ;;
		esac
	done <&3 >&3
done
