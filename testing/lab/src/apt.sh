#!/bin/sh
# Starts a lab node whose apt and dpkg manage a root of its own, /run/root, which has the node's QEMU and /boot.
#
# usage: apt.sh DIRECTORY ARGUMENT...     DIRECTORY stores that root; the arguments are for cardume
set -eu
grep -q lab-init /proc/1/cmdline
root=/run/root
store=$1
shift
if [ ! -d /run/systemd/system ]; then
	mkdir -p "$store" $root /run/stand-ins
	mount --bind "$store" $root
	cd $root
	mkdir -p boot usr/bin var/lib/dpkg state/lists/partial cache/archives/partial log \
		etc/apt/sources.list.d etc/apt/apt.conf.d etc/apt/preferences.d
	touch var/lib/dpkg/status
	[ -e usr/lib ] || { cp /usr/bin/qemu-system-x86_64 usr/bin/ && ln -s /usr/share /usr/lib usr/; }
	cat >etc/apt/apt.conf <<END
Dir::State "$root/state";
Dir::State::status "$root/var/lib/dpkg/status";
Dir::Cache "$root/cache";
Dir::Log "$root/log";
// The web server of busybox ignores If-Range.
Acquire::http::AllowRanges "false";
DPkg::Options { "--root=$root"; "--log=$root/log/dpkg.log"; "--force-script-chrootless"; };
END
	mount --bind etc/apt /etc/apt
	mount --bind boot /boot

	cat >/run/stand-ins/systemd-run <<'END'
#!/bin/sh
until [ "$1" = -- ]; do shift; done
exec setsid --wait "$@"
END
	# The node shuts down cleanly, and the test starts it again.
	cat >/run/stand-ins/systemctl <<'END'
#!/bin/sh
[ "$*" = reboot ] && kill -TERM 1
END
	chmod 755 /run/stand-ins/*
	# Last, because without it the daemon runs neither apt nor systemctl.
	mkdir -p /run/systemd/system
	cd /
fi
[ "$1" != guard ] || echo $$ >/run/guard.pid
PATH=/run/stand-ins:$PATH CARDUME_QEMU=$root/usr/bin/qemu-system-x86_64 exec cardume "$@"
