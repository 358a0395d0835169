#!/bin/sh
# make build: builds the release binaries, target/release/cardume and cardume-lab.
set -eu
. "$(dirname "$0")/lib.sh"
"$top/scripts/setup.sh" --build
find_cargo || die "make build needs cargo $(rust_pin) or newer"
cd "$top"
build_programs --release "$@"
