#!/bin/sh
# make test: everything that must hold, in the order in which it is quick to say no.
#
# CARDUME_TEST_SKIP_LAB=1 leaves out the tests with a whole cluster, CARDUME_TEST_SKIP_EMULATED=1 only those on emulated
# machines, whose image needs Debian's packages once; continuous integration (CI=true) refuses both.
set -eu
. "$(dirname "$0")/lib.sh"

# usage: left_out VARIABLE VALUE WHAT
left_out() {
	case $2 in '' | 0) return 1 ;; esac
	[ "${CI:-}" != true ] || die "$1 is set and so is CI: nothing is skipped there"
	say "$1: $3 are LEFT OUT"
}
skip='' emulated=''
if left_out CARDUME_TEST_SKIP_LAB "${CARDUME_TEST_SKIP_LAB:-}" 'the tests with a whole cluster'; then
	skip='--exclude lab --exclude cardume'
elif left_out CARDUME_TEST_SKIP_EMULATED "${CARDUME_TEST_SKIP_EMULATED:-}" 'the tests on emulated machines'; then
	emulated='--skip volumes::volumes_of'
fi
"$top/scripts/setup.sh" 'make test'
find_cargo || die 'there is no cargo that is new enough: run scripts/setup.sh'

"$top/scripts/check.sh"
"$top/scripts/guest.sh"
"$top/scripts/debootstrap.sh"
cd "$top"
say 'tests of the guest program'
(cd guest && cargo test --quiet --locked --target-dir target)
# With the tests comes the binary that the lab starts; built alone it would have other features, and all would be built twice.
say 'building (debug)'
cargo test --quiet --locked --workspace --no-run
[ -n "$skip$emulated" ] || target/debug/cardume lab image
say 'tests'
# shellcheck disable=SC2086 # one argument a word
if cargo nextest --version >/dev/null 2>&1; then
	cargo nextest run --locked --no-fail-fast --workspace $skip -- $emulated
	cargo test --quiet --locked --workspace --doc $skip
else
	cargo test --locked --workspace $skip -- --skip machines:: --skip emulated:: $emulated
fi
say 'all tests passed'
