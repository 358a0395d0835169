#!/bin/sh
# Acts as the LVM tool that it is called as, for the volume group "shm". A volume is a file in /dev/shm, and new extents
# are full of old data. With /run/lvm-fault, lvextend fails after its work. /run/lvm-free may hold the free bytes.
set -e
for word; do
	case $previous in
	--size) bytes=$(((${word%m} + 3) / 4 * 4 * 1048576)) ;;
	--name) name=$word ;;
	--addtag) added="$added $word" ;;
	--deltag) deleted="$deleted $word" ;;
	esac
	previous=$word
done
name=${name:-${word#shm/}}
cd /dev/shm
case ${0##*/} in
vgs) case $* in *pv_name*) echo '/dev/none|1073741824|1073741824|a--' ;; *) echo "1073741824|$(cat /run/lvm-free 2>/dev/null || echo 1073741824)" ;; esac ;;
lvs)
	for name in *; do
		[ ! -e "$name" ] || echo "$name|$(stat -c %s "$name")|-wi-a-----|4194304|1|$(paste -sd, ".$name")"
	done
	;;
lvcreate | lvextend)
	touch ".$name" "$name"
	missing=$((bytes - $(stat -c %s "$name")))
	yes | head -c "$missing" >>"$name"
	[ ! -e /run/lvm-fault ]
	;;
lvchange)
	for tag in $deleted $added; do sed -i "/^$tag\$/d" ".$name"; done
	for tag in $added; do echo "$tag" >>".$name"; done
	;;
lvrename) cp ".$2" ".$3" && mv "$2" "$3" ;;
lvremove) rm "$name" ".$name" ;;
esac
