#!/bin/sh
# Part of make check: runs cargo-deny to check the licences, names and sources of all dependencies against deny.toml.
# Checks them against the RustSec advisories too, if these can be downloaded.
# Does not need root. Needs the network only if cargo-deny or a crate is missing.
set -eu
. "$(dirname "$0")/lib.sh"
find_cargo || die "this needs cargo $(rust_pin) or newer: run scripts/setup.sh as root"
cd "$top"

pin=0.19.0
prefix=${XDG_CACHE_HOME:-${HOME:-/root}/.cache}/cardume/cargo-deny-$pin
PATH=$prefix/bin:$PATH

has_cargo_deny() {
	version=$(cargo-deny --version 2>/dev/null) && at_least "${version#cargo-deny }" "$pin"
}

if ! has_cargo_deny && command -v micromamba >/dev/null; then
	say "installing conda-forge's cargo-deny $pin in $prefix"
	rm -rf "$prefix"
	micromamba create --quiet --yes --prefix "$prefix" --override-channels --channel conda-forge "cargo-deny=$pin" </dev/null ||
		say 'warning: micromamba could not install cargo-deny' >&2
	hash -r
fi
if ! has_cargo_deny; then
	say "building cargo-deny $pin and installing it in $prefix; this takes a few minutes"
	cargo install --locked --debug --force --version "$pin" --root "$prefix" cargo-deny ||
		die "cannot install cargo-deny: see above, or put version $pin or newer on the PATH"
	hash -r
fi

set -- licenses bans sources
if why=$(timeout 30 cargo-deny fetch --config deny.toml db 2>&1 </dev/null); then
	set -- "$@" advisories
else
	say "warning: advisories are not checked, because their database cannot be fetched: ${why:-timed out}" >&2
fi

for manifest in Cargo.toml guest/Cargo.toml; do
	# cargo-deny reads the crates of all targets, which a build does not download.
	cargo fetch --quiet --locked --manifest-path "$manifest"
	# The guest program has none of the crates that deny.toml makes an exception for.
	cargo-deny --frozen --manifest-path "$manifest" check --config deny.toml --allow unused-wrapper \
		--allow license-exception-not-encountered "$@"
done
