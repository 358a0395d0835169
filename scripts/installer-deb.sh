#!/bin/sh
# Builds the Debian package cardume-installer, which machines from the image have, and prints its path. It gets the
# version and the maintainer of Cardume's own package.
#
# usage: scripts/installer-deb.sh PACKAGE DIR [PROGRAM]     PROGRAM is a cardume-installer to use instead of building one
set -eu
. "$(dirname "$0")/lib.sh"
[ $# -ge 2 ] || die 'usage: scripts/installer-deb.sh PACKAGE DIR [PROGRAM]'
umask 022
program=${3:-}
if [ -z "$program" ]; then
	find_cargo || die "the installer needs cargo $(rust_pin) or newer"
	program=$(cd "$top" && cargo build --locked --release -p installer >&2 && realpath -e "${CARGO_TARGET_DIR:-target}/release/cardume-installer")
fi
version=$(dpkg-deb --field "$1" Version)

tree=$(mktemp -d)
trap 'rm -rf "$tree"' EXIT
trap 'exit 1' HUP INT TERM
cp -R "$top/crates/node/installer/image/system/." "$tree"
install -s "$program" "$tree/usr/lib/cardume/cardume-installer"
mkdir "$tree/DEBIAN"
echo /etc/apt/apt.conf.d/80cardume-boot-loader >"$tree/DEBIAN/conffiles"
cat >"$tree/DEBIAN/control" <<EOF
Package: cardume-installer
Version: $version
Architecture: amd64
Maintainer: $(dpkg-deb --field "$1" Maintainer)
Depends: cardume, dosfstools, efibootmgr, fdisk, grub2-common, grub-efi-amd64-signed, grub-pc-bin, openssl, shim-signed
Description: boot loaders and console of a machine from Cardume's image
EOF
chmod -R u=rwX,go=rX "$tree"
# A repository refuses other bytes under a version that it has, so a second build has to give the same.
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git -C "$top" log -1 --format=%ct 2>/dev/null || date +%s)}
export SOURCE_DATE_EPOCH
package=$2/cardume-installer_${version}_amd64.deb
dpkg-deb --root-owner-group -Zgzip --build "$tree" "$package" >/dev/null
echo "$package"
