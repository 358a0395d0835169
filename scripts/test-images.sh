#!/bin/sh
# Builds the large test guests of 'make test-long' in /var/cache/cardume/images. Idempotent.
#
#   debian12.qcow2   laid out like Debian's cloud images: GRUB, one ext4 partition, a serial console, cloud-init and sshd,
#                    and no password, host key or network configuration. It also has qemu-guest-agent and PostgreSQL.
#   netboot.iso      Debian's netboot installer on a bootable CD, with its screen on the serial console.
set -eu
. "$(dirname "$0")/lib.sh"
need_root 'scripts/test-images.sh'

dir=$cache/images
installer=/usr/lib/debian-installer/images/12/amd64/text/debian-installer/amd64
disk_mib=1024

# The tests' DHCP server and database client.
command -v dnsmasq >/dev/null || install_packages dnsmasq-base
command -v psql >/dev/null || install_packages postgresql-client
# The test of Secure Boot also uses its signed loaders.
[ -e "$installer/linux" ] || install_packages debian-installer-12-netboot-amd64

# The stamp is a hash of the inputs.
recipe=$(sha256sum "$top/scripts/test-images.sh" | cut -d' ' -f1)
[ "$(cat "$dir/recipe" 2>/dev/null)" != "$recipe" ] || exit 0

mkdir -p "$dir"
work=$(mktemp -d "$dir/.work.XXXXXX")
trap 'rm -rf "$work"' EXIT
trap 'exit 1' HUP INT TERM
root=$work/root

# usage: grub_config KERNEL_AND_ARGUMENTS INITRD
grub_config() {
	printf '%s\n' 'serial --unit=0 --speed=115200' 'terminal_output serial console' "linux $1" "initrd $2" boot
}

say 'building a Debian cloud image for the tests'
packages=linux-image-cloud-amd64,systemd-sysv,udev,dbus,grub-pc-bin,grub2-common,cloud-init,cloud-guest-utils
packages=$packages,fdisk,e2fsprogs,zstd,ifupdown,isc-dhcp-client,iproute2,netbase,procps,sudo,openssh-server
packages=$packages,qemu-guest-agent,postgresql
mirror=$(debian_mirror)
if ! mmdebstrap --variant=minbase --include="$packages" --dpkgopt=force-unsafe-io \
	--dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/man/*' \
	--dpkgopt='path-exclude=/usr/share/locale/*' bookworm "$root" ${mirror:+"$mirror"} >"$work/log" 2>&1; then
	tail -n 20 "$work/log" >&2
	die 'mmdebstrap failed: see above'
fi

rm -f "$root"/etc/ssh/ssh_host_* "$root/etc/resolv.conf"
: >"$root/etc/machine-id"
echo localhost >"$root/etc/hostname"
echo '127.0.0.1 localhost' >"$root/etc/hosts"
echo 'LABEL=root / ext4 defaults 0 1' >"$root/etc/fstab"
echo 'source /etc/network/interfaces.d/*' >"$root/etc/network/interfaces"
# The guest must never query a metadata service.
echo 'datasource_list: [ NoCloud ]' >"$root/etc/cloud/cloud.cfg.d/90_dpkg.cfg"
# The image has no locales to generate.
echo 'locale: false' >"$root/etc/cloud/cloud.cfg.d/91_locale.cfg"
# The database trusts the lab's network.
echo "listen_addresses = '*'" >"$root/etc/postgresql/15/main/conf.d/lab.conf"
echo 'host all postgres 10.0.0.0/24 trust' >>"$root/etc/postgresql/15/main/pg_hba.conf"

grub=$root/boot/grub
mkdir -p "$grub"
cp -r "$root/usr/lib/grub/i386-pc" "$grub/"
# CPU mitigations are costly under emulation.
grub_config '/vmlinuz root=LABEL=root ro console=ttyS0,115200 quiet mitigations=off' /initrd.img >"$grub/grub.cfg"
chroot "$root" grub-mkimage -O i386-pc -p '(hd0,msdos1)/boot/grub' -o /boot/grub/core.img biosdisk part_msdos ext2
chroot "$root" grub-mkimage -O i386-pc-eltorito -p /boot/grub -o /cd.img biosdisk iso9660 normal linux serial terminal
mkdir -p "$work/cd/boot/grub"
mv "$root/cd.img" "$work/cd/boot/grub/"

# The guest's own sfdisk writes the partition table, and mkfs copies the tree: no loop device is needed.
disk=$work/disk.raw
truncate -s "${disk_mib}M" "$root/disk.raw"
echo 'start=2048,type=83,bootable' | chroot "$root" sfdisk -q --no-reread --no-tell-kernel /disk.raw
mv "$root/disk.raw" "$disk"
mkfs.ext4 -q -F -L root -b 4096 -E offset=1048576 -d "$root" "$disk" "$((disk_mib - 1))M"
dd if="$grub/i386-pc/boot.img" of="$disk" bs=440 count=1 conv=notrunc status=none
dd if="$grub/core.img" of="$disk" bs=512 seek=1 conv=notrunc status=none
qemu-img convert -f raw -O qcow2 "$disk" "$work/debian12.qcow2"

cp "$installer/linux" "$installer/initrd.gz" "$work/cd/"
grub_config '/linux console=ttyS0,115200 quiet mitigations=off' /initrd.gz >"$work/cd/boot/grub/grub.cfg"
xorriso -report_about SORRY -as mkisofs -R -V NETBOOT -b boot/grub/cd.img -no-emul-boot -boot-load-size 4 \
	-boot-info-table -o "$work/netboot.iso" "$work/cd"

rm -f "$dir/recipe"
mv "$work/debian12.qcow2" "$work/netboot.iso" "$dir/"
echo "$recipe" >"$dir/recipe"
say "the test images are in $dir"
