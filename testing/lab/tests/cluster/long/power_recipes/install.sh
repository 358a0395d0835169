#!/bin/sh
# Shows the programs of scripts/power.sh to one lab node as if they were installed. Changes go to the node's own /run.
set -eu
grep -q lab-init /proc/1/cmdline
packages=/var/cache/cardume/power/root
[ -d $packages ] || { echo "$packages is missing; scripts/power.sh unpacks it" >&2 && exit 1; }

overlay() {
	mkdir -p "/run/upper$1" "/run/work$1"
	mount -t overlay -o "lowerdir=$2,upperdir=/run/upper$1,workdir=/run/work$1" overlay "$1"
}
# An overlay hides the mounts below it.
install -D -m 644 /etc/hosts /run/upper/etc/hosts
mkdir -p /run/upper/usr/sbin
printf '#!/bin/sh\nkill -TERM 1\n' >/run/upper/usr/sbin/poweroff
# upsmon must not write to the host's terminals.
printf '#!/bin/sh\nexec cat\n' >/run/upper/usr/sbin/wall
chmod 755 /run/upper/usr/sbin/*
overlay /usr $packages/usr:/usr
overlay /etc $packages/etc:/etc
overlay /root /root

id nut >/dev/null 2>&1 || useradd --system --no-log-init --user-group nut
install -d -m 770 -g nut /run/nut
chgrp -R nut /etc/nut
