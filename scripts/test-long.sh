#!/bin/sh
# make test-long: runs the tests in modules named 'long' (docs/internals/testing.md). CARDUME_TEST_SEED defaults to a random seed.
#
# usage: scripts/test-long.sh [NEXTEST_ARGUMENT...]
set -eu
. "$(dirname "$0")/lib.sh"
. "$top/scripts/test-lib.sh"
prepare_tests 'make test-long'
scripts/debootstrap.sh
scripts/test-images.sh
scripts/beowulf-image.sh "$cache/images"
scripts/garage.sh
if [ -z "${CARDUME_RELEASED_BIN:-}" ]; then
	# Not in a pipeline, which would hide a failure.
	released=$(scripts/released.sh)
	CARDUME_RELEASED_BIN=$(echo "$released" | tail -n 1)
fi
CARDUME_TEST_SEED=${CARDUME_TEST_SEED:-$(od -An -N4 -tu4 /dev/urandom | tr -d ' ')}
export CARDUME_RELEASED_BIN CARDUME_TEST_SEED
build_tests
if [ $# = 0 ]; then
	say 'doc tests'
	cargo test --quiet --locked --workspace --doc
fi
say "CARDUME_TEST_SEED=$CARDUME_TEST_SEED"
run_tests long "$@" || die "the run failed; to repeat it: CARDUME_TEST_SEED=$CARDUME_TEST_SEED make test-long"
