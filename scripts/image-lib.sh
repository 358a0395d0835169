# Functions that build a bootable Debian image; source this file after lib.sh.
# shellcheck shell=sh disable=SC2154 # the caller sets $work, a temporary directory, and $root, the guest's tree in it

# usage: install_debian SUITE VARIANT PACKAGE,...
install_debian() {
	mirror=$(debian_mirror)
	if ! mmdebstrap --variant="$2" --include="grub-pc-bin,fdisk,$3" --dpkgopt=force-unsafe-io \
		--dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/man/*' \
		--dpkgopt='path-exclude=/usr/share/locale/*' "$1" "$root" ${mirror:+"$mirror"} >"$work/log" 2>&1; then
		tail -n 20 "$work/log" >&2
		die 'mmdebstrap failed: see above'
	fi
}

# usage: grub_config KERNEL_AND_ARGUMENTS INITRD
grub_config() {
	printf '%s\n' 'serial --unit=0 --speed=115200' 'terminal_output serial console' "linux $1" "initrd $2" boot
}

# usage: write_disk FILE MIB KERNEL_ARGUMENTS
# Writes a qcow2 file with one ext4 partition, labelled 'root', whose /vmlinuz and /initrd.img GRUB boots.
write_disk() {
	grub=$root/boot/grub
	mkdir -p "$grub"
	cp -r "$root/usr/lib/grub/i386-pc" "$grub/"
	grub_config "/vmlinuz console=ttyS0,115200 quiet $3" /initrd.img >"$grub/grub.cfg"
	chroot "$root" grub-mkimage -O i386-pc -p '(hd0,msdos1)/boot/grub' -o /boot/grub/core.img biosdisk part_msdos ext2

	# The guest's own sfdisk writes the partition table, and mkfs copies the tree: no loop device is needed.
	disk=$work/disk.raw
	truncate -s "$2M" "$root/disk.raw"
	echo 'start=2048,type=83,bootable' | chroot "$root" sfdisk -q --no-reread --no-tell-kernel /disk.raw
	mv "$root/disk.raw" "$disk"
	mkfs.ext4 -q -F -L root -b 4096 -E offset=1048576 -d "$root" "$disk" "$(($2 - 1))M"
	dd if="$grub/i386-pc/boot.img" of="$disk" bs=440 count=1 conv=notrunc status=none
	dd if="$grub/core.img" of="$disk" bs=512 seek=1 conv=notrunc status=none
	qemu-img convert -f raw -O qcow2 "$disk" "$1"
}
