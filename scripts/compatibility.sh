#!/bin/sh
# Fails if docs/reference/ganeti-compatibility.md says that a command works, wholly or partly, and no test ran it with success.
#
# usage: scripts/compatibility.sh TIER LOG
# TIER is default, long or emulated. LOG is the file that CARDUME_TEST_COMMAND_LOG named during a complete run of that tier
# (testing/lab/src/coverage.rs).
set -eu
. "$(dirname "$0")/lib.sh"
[ $# = 2 ] || die 'usage: scripts/compatibility.sh default|long|emulated LOG'
tier=$1 log=$2
case $tier in default | long | emulated) ;; *) die "there is no tier '$tier': name default, long or emulated" ;; esac

# The tier that has to run a command.
tier_of() {
	case $1 in
	'gnt-node modify-storage' | 'gnt-node repair-storage') echo emulated ;; # they need LVM
	'gnt-node evacuate' | 'gnt-instance grow-disk') echo long ;;
	*) echo default ;;
	esac
}

commands=$(sed -En 's/^\| (gnt-[a-z]+) \| ([a-z-]+) \| (works|partly) \|.*/\1 \2/p' "$top/docs/reference/ganeti-compatibility.md")
[ -n "$commands" ] || die 'docs/reference/ganeti-compatibility.md has no row that this script understands'
missing=$(echo "$commands" | while read -r command; do
	[ "$(tier_of "$command")" != "$tier" ] || grep -sqxF "$command" "$log" || echo "  $command"
done)
[ -z "$missing" ] || die "docs/reference/ganeti-compatibility.md says that these commands work, but no test of the tier '$tier' ran them with success:
$missing
Add a lab test, name the tier that has one in scripts/compatibility.sh, or correct the page."
