#!/bin/sh
# Builds the disks that the long tests import, in /var/cache/cardume/images, and installs virt-v2v. Idempotent.
#
# Each has Debian 12 with GRUB, and prints its firmware, identity and devices on the serial console.
#
#   import-bios.qcow2   the cloud kernel, which has no driver for SATA or the e1000
#   import-uefi.qcow2   the same on GPT, without boot code, and with its loader only in \EFI\debian
#   import-sas.qcow2    BIOS; the generic kernel, whose initramfs has only the driver for LSI Logic SAS
#   import-spi.qcow2    likewise for LSI Logic Parallel, which QEMU does not emulate
set -eu
. "$(dirname "$0")/lib.sh"
. "$top/scripts/image-lib.sh"
need_root 'scripts/import-images.sh'

dir=$cache/images
disk_mib=768
# On a busy host, the kernel's check of an emulated timer fails.
arguments='root=LABEL=root rw mitigations=off no_timer_check'

command -v virt-v2v-in-place >/dev/null || install_packages virt-v2v
command -v nbdkit >/dev/null || install_packages nbdkit

# The stamp is a hash of the inputs.
recipe=$(cat "$0" "$top/scripts/image-lib.sh" | sha256sum | cut -d' ' -f1)
[ "$(cat "$dir/import.recipe" 2>/dev/null)" != "$recipe" ] || exit 0

mkdir -p "$dir"
work=$(mktemp -d "$dir/.work.XXXXXX")
trap 'rm -rf "$work"' EXIT
trap 'exit 1' HUP INT TERM
root=$work/root

say 'building Debian machines for the tests of imports'
install_debian bookworm essential linux-image-cloud-amd64,linux-image-amd64,busybox,zstd,grub2-common,grub-efi-amd64-bin

echo 'LABEL=root / ext4 defaults 0 1' >"$root/etc/fstab"
echo '127.0.0.1 localhost' >"$root/etc/hosts"
install /dev/stdin "$root/sbin/init" <<'END'
#!/bin/busybox sh
echo >>/boots
sync
for driver in virtio_pci virtio_net e1000 vmxnet3; do /sbin/modprobe -q $driver; done
[ -d /sys/firmware/efi ] && firmware=uefi || firmware=bios
echo "firmware=$firmware boots=$(wc -l </boots) uuid=$(cat /sys/class/dmi/id/product_uuid)" \
	$(cat /sys/class/net/*/address) $(ls /dev/disk/by-id)
echo 'imported login: '
exec sleep 86400
END

# usage: use_kernel VERSION MODULE...
# Leaves only this kernel in /boot, with these modules in its initramfs.
use_kernel() {
	version=$1
	shift
	rm -f "$root"/boot/vmlinuz-* "$root"/boot/initrd.img-*
	cp "$work/vmlinuz-$version" "$root/boot/"
	printf '%s\n' ext4 crc32c_generic sd_mod "$@" >"$root/etc/initramfs-tools/modules"
	chroot "$root" update-initramfs -c -k "$version" >"$work/log" 2>&1 || die "update-initramfs failed: $(cat "$work/log")"
	ln -sf "boot/vmlinuz-$version" "$root/vmlinuz"
	ln -sf "boot/initrd.img-$version" "$root/initrd.img"
}

echo MODULES=list >"$root/etc/initramfs-tools/conf.d/modules"
# virt-v2v may write GRUB's configuration again.
echo "GRUB_CMDLINE_LINUX='console=ttyS0,115200 quiet $arguments'" >"$root/etc/default/grub"
cloud=$(basename "$root"/lib/modules/*-cloud-amd64)
generic=${cloud%-cloud-amd64}-amd64
mv "$root"/boot/vmlinuz-* "$work/"
# Smaller disks are imported sooner.
(cd "$root/lib/modules/$generic/kernel" && rm -r sound drivers/gpu drivers/media drivers/net/wireless drivers/infiniband)
chroot "$root" depmod "$generic"

use_kernel "$generic" mptsas
write_disk "$work/import-sas.qcow2" "$disk_mib" "$arguments"
use_kernel "$generic" mptspi
write_disk "$work/import-spi.qcow2" "$disk_mib" "$arguments"
rm -r "${root:?}/lib/modules/$generic"
use_kernel "$cloud" virtio_pci virtio_blk virtio_scsi
write_disk "$work/import-bios.qcow2" "$disk_mib" "$arguments"

# The same file system, followed by an EFI system partition.
chroot "$root" grub-mkimage -O x86_64-efi -p '(,gpt1)/boot/grub' -o /grubx64.efi part_gpt ext2 normal linux serial terminal
mv "$work/disk.raw" "$root/disk.raw"
disk=$root/disk.raw
dd if=/dev/zero of="$disk" bs=1M count=1 conv=notrunc status=none
truncate -s +17M "$disk"
printf '%s\n' 'label: gpt' "start=1MiB,size=$((disk_mib - 1))MiB,type=L" 'size=16MiB,type=U' |
	chroot "$root" sfdisk -q --no-reread --no-tell-kernel /disk.raw
mkfs.vfat -C "$work/esp" 16384 >/dev/null
mmd -i "$work/esp" ::EFI ::EFI/debian
mcopy -i "$work/esp" "$root/grubx64.efi" ::EFI/debian/
dd if="$work/esp" of="$disk" bs=1M seek="$disk_mib" conv=notrunc,sparse status=none
qemu-img convert -f raw -O qcow2 "$disk" "$work/import-uefi.qcow2"

rm -f "$dir/import.recipe"
mv "$work"/import-*.qcow2 "$dir/"
echo "$recipe" >"$dir/import.recipe"
say "the machines are in $dir"
