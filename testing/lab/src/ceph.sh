#!/bin/sh
# Runs a Ceph with one monitor and no manager. The first start creates it, with the pool 'rbd' and two users.
# The file 'result' gets the exit code of that.
#
# usage: ceph.sh DIRECTORY ADDRESS OSDS KEY_FILE GUEST_KEY_FILE
set -eu
dir=$1 address=$2 count=$3 key_file=$4 guest_key_file=$5
osds=$(seq 0 $((count - 1)))
export CEPH_CONF="$dir/ceph.conf"
cd "$dir"

start_monitor() { ceph-mon -f -i a & }
start_osds() { for osd in $osds; do ceph-osd -f -i "$osd" & done; }
new_key() { ceph-authtool --gen-print-key; }
new_uuid() { cat /proc/sys/kernel/random/uuid; }

if [ -e result ]; then
	start_monitor
	start_osds
	exec sleep infinity
fi
trap 'echo $? >result' EXIT

fsid=$(new_uuid)
cat >ceph.conf <<END
[global]
fsid = $fsid
mon_host = $address
keyring = $dir/keyring
run_dir = $dir
crash_dir = $dir
admin_socket =
log_file = $dir/\$name.log
auth_allow_insecure_global_id_reclaim = false
osd_pool_default_size = $((count < 3 ? count : 3))
osd_pool_default_pg_autoscale_mode = off
# All OSDs are on one host.
osd_crush_chooseleaf_type = 0
[mon]
mon_data = $dir/mon
mon_cluster_log_file = $dir/cluster.log
mon_warn_on_pool_no_redundancy = false
# The host's disk may be nearly full.
mon_data_avail_crit = 0
mon_data_avail_warn = 0
[osd]
public_addr = $address
cluster_addr = $address
osd_data = $dir/osd\$id
# A sparse file.
bluestore_block_size = 20G
osd_memory_target = 1G
# Saves a change of the OSD map.
osd_class_update_on_start = false
END

umask 077
new_key >"$key_file"
new_key >"$guest_key_file"
# Arguments: the name, the key, and the capabilities on the monitor and on the OSDs.
add_user() { printf '[%s]\nkey = %s\ncaps mon = "%s"\ncaps osd = "%s"\n' "$@" >>keyring; }
add_user mon. "$(new_key)" 'allow *' 'allow *'
add_user client.admin "$(new_key)" 'allow *' 'allow *'
add_user client.cardume "$(cat "$key_file")" 'profile rbd, allow command \"osd blocklist\"' 'profile rbd pool=rbd'
add_user client.cardume-guest "$(cat "$guest_key_file")" 'allow r' 'profile rbd pool=rbd'
for osd in $osds; do add_user "osd.$osd" "$(new_key)" 'allow profile osd' 'allow *'; done

monmaptool --create --fsid "$fsid" --addv a "[v2:$address:3300,v1:$address:6789]" monmap
ceph-mon --mkfs -i a --monmap monmap
start_monitor
for osd in $osds; do
	uuid=$(new_uuid)
	mkdir "osd$osd"
	ceph-osd --mkfs --no-mon-config -i "$osd" --osd-uuid "$uuid" &
	ceph osd create "$uuid" "$osd"
	wait $!
done
start_osds
ceph osd pool create rbd 8
# This writes to the pool, so it waits for the OSDs.
rbd pool init rbd
echo 0 >result
exec sleep infinity
