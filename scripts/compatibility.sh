#!/bin/sh
# Fails if docs/reference/ganeti-compatibility.md lists a command as working, fully or partly, and no test ran it successfully.
#
# usage: scripts/compatibility.sh TIER LOG
# TIER is default, long or emulated. LOG is the CARDUME_TEST_COMMAND_LOG file of a complete run of that tier
# (testing/lab/src/coverage.rs).
set -eu
. "$(dirname "$0")/lib.sh"
[ $# = 2 ] || die 'usage: scripts/compatibility.sh default|long|emulated LOG'
tier=$1 log=$2
case $tier in default | long | emulated) ;; *) die "unknown tier '$tier': use default, long or emulated" ;; esac

# Prints the tier that must run a command.
tier_of() {
	case $1 in
	'gnt-node modify-storage' | 'gnt-node repair-storage') echo emulated ;; # they need LVM
	'gnt-node evacuate' | 'gnt-instance grow-disk') echo long ;;
	*) echo default ;;
	esac
}

commands=$(sed -En 's/^\| (gnt-[a-z]+) \| ([a-z-]+) \| (works|partly) \|.*/\1 \2/p' "$top/docs/reference/ganeti-compatibility.md")
[ -n "$commands" ] || die 'docs/reference/ganeti-compatibility.md has no command rows in the expected format'
missing=$(echo "$commands" | while read -r command; do
	[ "$(tier_of "$command")" != "$tier" ] || grep -sqxF "$command" "$log" || echo "  $command"
done)
[ -z "$missing" ] || die "docs/reference/ganeti-compatibility.md lists these commands as working, but no test of tier '$tier' ran them successfully:
$missing
Add a lab test, set the command's tier in scripts/compatibility.sh, or correct the page."
