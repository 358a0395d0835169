#!/bin/sh
# make demo: runs a cluster on this machine through its lifecycle. KEEP=1 leaves it running.
set -eu
. "$(dirname "$0")/lib.sh"
"$top/scripts/setup.sh" --demo
find_cargo || die "make demo needs cargo $(rust_pin) or newer"
"$top/scripts/guest.sh"
"$top/scripts/qemu.sh" || say 'warning: the demo will skip fault tolerance' >&2
cd "$top"
say 'building (release)'
build_programs --release --quiet
case ${KEEP:-} in
'' | 0) exec target/release/cardume lab demo ;;
*)
	# For the consoles of the web interface. Without npm this only warns.
	scripts/web-libraries.sh "$cache/web"
	exec target/release/cardume lab demo --keep
	;;
esac
