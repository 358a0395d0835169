#!/bin/sh
# Installs libguestfs for the tests of 'cardume backup files', and guestfish, which makes their disks. Idempotent.
set -eu
. "$(dirname "$0")/lib.sh"

dpkg-query --status guestfish libguestfs-xfs >/dev/null 2>&1 || install_packages guestfish libguestfs-xfs

# libguestfs builds its appliance from an installed kernel. A container has none, so it gets that of the lab's guests.
for kernel in /boot/vmlinuz-* /lib/modules/*/vmlinuz; do
	[ ! -e "$kernel" ] || exit 0
done
"$top/scripts/guest-kernel.sh"
unpacked=$cache/guest/unpacked
modules=$(dirname "$(find "$unpacked" -name modules.order)")
version=$(basename "$modules")
say "this machine has no kernel for libguestfs: copying one to /lib/modules/$version"
mkdir -p /lib/modules
cp -a "$modules" /lib/modules/
depmod "$version"
install -m 644 "$unpacked/boot/vmlinuz-$version" "/lib/modules/$version/vmlinuz"
