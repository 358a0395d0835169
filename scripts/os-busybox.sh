#!/bin/sh
# Assembles the OS definition 'busybox', including the static cardume-guest, in a new directory.
#
# usage: scripts/os-busybox.sh DIR
set -eu
. "$(dirname "$0")/lib.sh"
find_cargo || die 'cargo is missing or too old: run scripts/setup.sh'

# Set here because RUSTFLAGS in the environment would override guest/.cargo/config.toml.
target=x86_64-unknown-linux-gnu
(cd "$top/guest" &&
	RUSTFLAGS='-C target-feature=+crt-static' cargo build --quiet --locked --release --target $target --target-dir target)
program=$top/guest/target/$target/release/cardume-guest
if is_dynamic "$program"; then
	die "$program is not statically linked, and the guest has no shared libraries"
fi
mkdir -p "$1"
cp -R "$top/os/busybox/." "$1/"
install -m 755 "$program" "$1/cardume-guest"
chmod 755 "$1"
