#!/bin/sh
# make build: the release programs, target/release/cardume and cardume-lab.
set -eu
. "$(dirname "$0")/lib.sh"
find_cargo || die "make build needs cargo $(rust_pin) or newer and a C compiler: run scripts/setup.sh as root"
cd "$top"
build_release
