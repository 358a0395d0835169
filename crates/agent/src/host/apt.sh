#!/bin/sh
# Runs apt in the background. In the directory of this script, 'lock' is locked while apt runs, 'log' gets its output,
# and 'status' its exit code.
#
# usage: sh apt.sh download|install
set -eu
cd "$(dirname "$0")"
exec 9>lock
flock 9
[ ! -e log ] || exit 0
exec >log 2>&1 </dev/null

# Nobody can answer a question. needrestart only lists services: restarting the network would disconnect guests.
export LC_ALL=C DEBIAN_FRONTEND=noninteractive APT_LISTCHANGES_FRONTEND=none UCF_FORCE_CONFFOLD=1 NEEDRESTART_MODE=l

# Unlike dist-upgrade, this never removes a package. New kernels are new packages.
upgrade() {
	apt-get --quiet --yes -o DPkg::Lock::Timeout=300 -o DPkg::Use-Pty=false \
		-o DPkg::Options::=--force-confdef -o DPkg::Options::=--force-confold --with-new-pkgs "$@" upgrade
}

# By default, a source that is unreachable or wrongly signed is only a warning.
update() { apt-get --quiet -o APT::Update::Error-Mode=any update; }

run() {
	case $1 in
	# 'update' does not wait for the lock of the lists, which apt's daily timer may hold.
	download) { update || { sleep 15 && update; }; } && upgrade --download-only ;;
	install) upgrade ;;
	esac
}

(
	status=0
	# A service that a package starts must not inherit the lock.
	(run "$1") 9>&- || status=$?
	echo $status >status
) &
