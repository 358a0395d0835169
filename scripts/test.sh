#!/bin/sh
# make test: runs the lints, then every test that belongs to no other tier (docs/internals/testing.md).
#
# usage: scripts/test.sh [NEXTEST_ARGUMENT...]     with arguments, runs only the selected tests and no lints
set -eu
. "$(dirname "$0")/lib.sh"
. "$top/scripts/test-lib.sh"
prepare_tests 'make test'

if [ $# -gt 0 ]; then
	build_tests
	run_tests default "$@"
	exit
fi

scripts/check.sh
say 'tests of the guest program'
(cd guest && cargo test --quiet --locked --target-dir target)
build_tests
say 'doc tests'
cargo test --quiet --locked --workspace --doc >target/doc-tests.log 2>&1 || {
	cat target/doc-tests.log
	exit 1
}
run_tests default
say 'all tests passed'
