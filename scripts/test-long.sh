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
command -v virt-fw-vars >/dev/null || install_packages python3-virt-firmware
command -v firefox-esr >/dev/null || install_packages firefox-esr
scripts/released.sh
scripts/power.sh
for program in qemu-aarch64 gpg-agent; do
	command -v $program >/dev/null || install_packages qemu-user gpg gpg-agent
done
build_tests
arm64=$(scripts/arm64.sh --unoptimised)
CARDUME_ARM64_PACKAGE=$(target/debug/xtask deb --architecture arm64 --program "$arm64" --uncompressed --output target/arm64 | tail -n 1)
export CARDUME_ARM64_PACKAGE
run_tier long "$@"
