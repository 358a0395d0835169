#!/bin/sh
# make test-long: the tests in a module 'long' (docs/internals/testing.md), with a new seed unless CARDUME_TEST_SEED gives one.
#
# usage: scripts/test-long.sh [NEXTEST_ARGUMENT...]
set -eu
. "$(dirname "$0")/lib.sh"
. "$top/scripts/test-lib.sh"
prepare_tests 'make test-long'
scripts/debootstrap.sh
if [ -z "${CARDUME_RELEASED_BIN:-}" ]; then
	# Not in a pipe, which would hide its failure.
	released=$(scripts/released.sh)
	CARDUME_RELEASED_BIN=$(echo "$released" | tail -n 1)
fi
CARDUME_TEST_SEED=${CARDUME_TEST_SEED:-$(od -An -N4 -tu4 /dev/urandom | tr -d ' ')}
export CARDUME_RELEASED_BIN CARDUME_TEST_SEED
build_tests
say "CARDUME_TEST_SEED=$CARDUME_TEST_SEED"
run_tests long "$@" || die "the run failed; to repeat it: CARDUME_TEST_SEED=$CARDUME_TEST_SEED make test-long"
