#!/bin/sh
# Installs what building, testing and the lab need on Debian 12 and 13, and says what it does. Where everything
# is present it does nothing and needs no network. On other systems it installs nothing: it warns and names what is missing.
#
# usage: scripts/setup.sh [WHAT]     WHAT is named when the user is not root
#        scripts/setup.sh --build    only what 'make build' and 'make deb' need; root only if something is missing
set -eu
. "$(dirname "$0")/lib.sh"
[ "${1:-}" = --build ] || need_root "${1:-the set-up}"
is_supported ||
	say "warning: the set-up knows Debian 12 and 13 on x86_64, and this is $(system) on $(uname -sm); it installs nothing here" >&2

has() { command -v "$1" >/dev/null; }

missing=
want() { missing="$missing $1"; }
install_wanted() {
	# shellcheck disable=SC2086 # one argument a package
	[ -z "$missing" ] || install_packages $missing
	missing=
}

# --- building -----------------------------------------------------------------------------------------
has cc || want gcc
# The guest program is linked statically. The compiler repeats the bare name of a file that it does not find.
[ -e "$(cc -print-file-name=libc.a 2>/dev/null)" ] || want libc6-dev
has strip || want binutils
# Finds out which packages our own one needs.
has dpkg-shlibdeps || want dpkg-dev
has xz || want xz-utils
[ -e /etc/ssl/certs/ca-certificates.crt ] || want ca-certificates
install_wanted

if find_cargo; then
	:
elif is_supported; then
	# Debian keeps these as new as its browsers need them; plain rustc is far older.
	install_packages rustc-web cargo-web rustfmt-web rust-web-clippy
	hash -r
	version=$(cargo_version)
	at_least "${version:-0}" "$(rust_pin)" ||
		die "cargo-web brought cargo ${version:-(none)}, and $(rust_pin) or newer is needed: is Debian's security suite among apt's sources?"
else
	say "warning: missing, please install Rust $(rust_pin) or newer, with cargo, rustfmt and clippy" >&2
fi
[ "${1:-}" != --build ] || exit 0

# --- tests and lab ------------------------------------------------------------------------------------
for tool in fmt clippy; do
	(cd "$top" && cargo "$tool" --version >/dev/null 2>&1) ||
		say "warning: cargo has no '$tool' command, which 'make test' needs; with rustup: rustup component add rustfmt clippy" >&2
done
has shellcheck || want shellcheck
if ! has busybox || is_dynamic "$(command -v busybox)"; then
	# A dynamic one cannot be put into a guest.
	want busybox-static
fi
if ! has mkfs.ext4 || ! has debugfs; then want e2fsprogs; fi
has ip || want iproute2
has ping || want iputils-ping
# Tests look at our NBD server with these.
has nbdinfo || want libnbd-bin
has socat || want socat
# Guests with UEFI, and certificates for their screens.
[ -e /usr/share/ovmf/OVMF.fd ] || want ovmf
has openssl || want openssl
has curl || want curl
# Emulated nodes of the lab: what builds their image and their guests' Debian, and the way into them.
has mmdebstrap || want mmdebstrap
has debootstrap || want debootstrap
has depmod || want kmod
has ssh || want openssh-client
# Our package depends on it, and a test installs the package.
has addgroup || want adduser
# Ganeti's own client tries our remote API. Debian's Python alone sees it.
/usr/bin/python3 -c 'import ganeti.rapi.client' 2>/dev/null || want python3-ganeti-rapi
# Debian 13 has QEMU 10.0 itself; Debian 12 has it among its backports, below.
backports=
if is_supported && [ "$(system)" = 'debian 12' ]; then
	backports=yes
else
	has qemu-system-x86_64 || want qemu-system-x86
	if ! has qemu-io || ! has qemu-nbd; then want qemu-utils; fi
fi
install_wanted
[ -n "$backports" ] || exit 0

# --- QEMU on Debian 12 --------------------------------------------------------------------------------
# Is there a suite of this name among apt's sources?
# shellcheck disable=SC2016 # apt's variables
has_suite() { apt-get indextargets --format '$(CODENAME) $(RELEASE)' 2>/dev/null | tr ' ' '\n' | grep -qx "$1"; }

add_backports() {
	has_suite bookworm-backports && return 0
	uri=$(debian_mirror)
	[ -n "$uri" ] || return 1
	source=/etc/apt/sources.list.d/cardume-backports.sources
	say "adding bookworm-backports from $uri in $source"
	cat >"$source" <<EOF
# Added by Cardume's scripts/setup.sh for a newer QEMU.
Types: deb
URIs: $uri
Suites: bookworm-backports
Components: main
Signed-By: /usr/share/keyrings/debian-archive-keyring.gpg
EOF
	if apt-get -qq update </dev/null; then
		CARDUME_APT_UPDATED=1
		return 0
	fi
	say "there are no backports at $uri: taking the source out again"
	rm -f "$source"
	return 1
}

if ! has qemu-system-x86_64; then
	if add_backports; then
		install_packages -t bookworm-backports qemu-system-x86 qemu-utils
	else
		say 'no bookworm-backports to be had: QEMU comes from main, 7.2 instead of 10.0'
		install_packages qemu-system-x86 qemu-utils
	fi
	has qemu-system-x86_64 || die 'the packages brought no qemu-system-x86_64'
fi
# The tests compare our exports with QEMU's own tools; they come from where QEMU comes from.
if ! has qemu-io || ! has qemu-nbd; then
	if has_suite bookworm-backports; then
		install_packages -t bookworm-backports qemu-utils
	else
		install_packages qemu-utils
	fi
fi
