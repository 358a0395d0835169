#!/bin/sh
# Writes /run/initrd.img: a lab guest's initramfs that also loads these kernel modules, in this order.
#
# usage: add-drivers.sh INITRAMFS DIRECTORY MODULE...
set -eu
base=$1 directory=$2
shift 2
mkdir /run/initrd
cd /run/initrd
gzip -dcf "$base" | busybox cpio -id
for module; do
	file=$(find "$directory" -name "$module.ko*")
	! grep -qx "$module" modules/order || continue
	case $file in
	'') continue ;; # built in
	*.xz) xz -dc "$file" >"modules/$module.ko" ;;
	*) cp "$file" modules/ ;;
	esac
	echo "$module" >>modules/order
done
# These refuse to load without Xen or certain CPU features, which would end the boot.
sed -i -E '/^xen-|-(pclmul|intel)$/d' modules/order
find . | busybox cpio -o -H newc >/run/initrd.img
chmod 644 /run/initrd.img
