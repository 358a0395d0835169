#!/bin/sh
# make deb: builds the Debian package, target/cardume_VERSION_ARCHITECTURE.deb. Arguments go to 'cargo xtask deb'.
set -eu
. "$(dirname "$0")/lib.sh"
"$top/scripts/setup.sh" --deb
find_cargo || die "make deb needs cargo $(rust_pin) or newer"
command -v dpkg-shlibdeps >/dev/null || die "make deb needs dpkg-shlibdeps (Debian package dpkg-dev)"
cd "$top"
cargo xtask deb "$@"
