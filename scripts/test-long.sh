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
scripts/libguestfs.sh
scripts/import-images.sh
scripts/radosgw.sh
scripts/released.sh
build_tests
run_tier long "$@"
