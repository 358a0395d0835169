#!/bin/sh
# Cross-builds 'cardume' for arm64, and prints the program's path. Root is needed only if something is missing.
#
# If the installed Rust has no standard library for arm64, Debian's Rust is unpacked into /var/cache/cardume/rust-arm64.
# Installing it would conflict with other Rust packages, and would add an architecture to this host.
#
# usage: scripts/arm64.sh [--unoptimised]     the option makes a quick build for the tests
set -eu
. "$(dirname "$0")/lib.sh"
case ${1:-} in
'') profile=release output=release ;;
--unoptimised)
	profile=dev output=debug
	# The flag overrides the levels that the profile gives to single crates.
	export CARGO_PROFILE_DEV_DEBUG=0 CARGO_INCREMENTAL=0 RUSTFLAGS='-C opt-level=0'
	;;
*) die 'usage: scripts/arm64.sh [--unoptimised]' ;;
esac
target=aarch64-unknown-linux-gnu
rust=$cache/rust-arm64

unpack_rust() (
	is_supported || die "Rust has no standard library for arm64; with rustup: rustup target add $target"
	[ "$(id -u)" = 0 ] || die "Rust has no standard library for arm64: run this as root, or 'rustup target add $target'"
	mkdir -p "$rust"
	work=$(mktemp -d "$rust/.work.XXXXXX")
	trap 'rm -rf "$work"' EXIT
	trap 'exit 1' HUP INT TERM
	# apt downloads as this user.
	chown _apt "$work"
	cd "$work"
	mkdir -p lists/partial
	apt_with_arm64() {
		apt-get -qq -o Dir::State::Lists="$work/lists" -o Dir::Cache="$work" -o APT::Architectures=amd64,arm64 "$@" </dev/null
	}

	say "unpacking Debian's Rust into $rust"
	apt_with_arm64 update
	apt_with_arm64 download rustc-web libstd-rust-web-dev libstd-rust-web-dev:arm64
	for package in ./*.deb; do dpkg-deb --extract "$package" root; done
	apt_update
	unpack_package "$(dpkg-deb --field libstd-rust-web-dev_*_amd64.deb Depends | cut -d' ' -f1)"
	rm -rf "${rust:?}/usr"
	mv root/usr "$rust/"
)

find_cargo || die "the build for arm64 needs cargo $(rust_pin) or newer"
cd "$top"
if ! command -v aarch64-linux-gnu-gcc >/dev/null || [ ! -e /usr/aarch64-linux-gnu/lib/libc.so ]; then
	install_packages gcc-aarch64-linux-gnu libc6-dev-arm64-cross >&2
fi
if [ ! -d "$(rustc --print target-libdir --target $target)" ]; then
	export RUSTC="$rust/usr/bin/rustc" LD_LIBRARY_PATH="$rust/usr/lib/x86_64-linux-gnu"
	version=$("$RUSTC" --version 2>/dev/null | cut -d' ' -f2)
	at_least "${version:-0}" "$(rust_pin)" || unpack_rust >&2
fi

# A directory of its own, because another compiler would rebuild the build scripts of the native build.
CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc \
	cargo build --locked --package cardume --profile "$profile" --target $target --target-dir target/arm64
echo "$top/target/arm64/$target/$output/cardume"
