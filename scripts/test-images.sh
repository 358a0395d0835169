#!/bin/sh
# Builds the large test guests of 'make test-long' in /var/cache/cardume/images. Idempotent.
#
#   debian12.qcow2   laid out like Debian's cloud images: GRUB, one ext4 partition, a serial console, cloud-init and sshd,
#                    and no password, host key or network configuration. It also has qemu-guest-agent and PostgreSQL.
#   netboot.iso      Debian's netboot installer on a bootable CD, with its screen on the serial console.
set -eu
. "$(dirname "$0")/lib.sh"
. "$top/scripts/image-lib.sh"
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
recipe=$(cat "$top/scripts/test-images.sh" "$top/scripts/image-lib.sh" | sha256sum | cut -d' ' -f1)
[ "$(cat "$dir/recipe" 2>/dev/null)" != "$recipe" ] || exit 0

mkdir -p "$dir"
work=$(mktemp -d "$dir/.work.XXXXXX")
trap 'rm -rf "$work"' EXIT
trap 'exit 1' HUP INT TERM
root=$work/root

say 'building a Debian cloud image for the tests'
packages=linux-image-cloud-amd64,systemd-sysv,udev,dbus,grub2-common,cloud-init,cloud-guest-utils
packages=$packages,e2fsprogs,zstd,ifupdown,isc-dhcp-client,iproute2,netbase,procps,sudo,openssh-server
packages=$packages,qemu-guest-agent,postgresql
install_debian bookworm minbase "$packages"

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

chroot "$root" grub-mkimage -O i386-pc-eltorito -p /boot/grub -o /cd.img biosdisk iso9660 normal linux serial terminal
mkdir -p "$work/cd/boot/grub"
mv "$root/cd.img" "$work/cd/boot/grub/"

# CPU mitigations are costly under emulation.
write_disk "$work/debian12.qcow2" "$disk_mib" 'root=LABEL=root ro mitigations=off'

cp "$installer/linux" "$installer/initrd.gz" "$work/cd/"
grub_config '/linux console=ttyS0,115200 quiet mitigations=off' /initrd.gz >"$work/cd/boot/grub/grub.cfg"
xorriso -report_about SORRY -as mkisofs -R -V NETBOOT -b boot/grub/cd.img -no-emul-boot -boot-load-size 4 \
	-boot-info-table -o "$work/netboot.iso" "$work/cd"

rm -f "$dir/recipe"
mv "$work/debian12.qcow2" "$work/netboot.iso" "$dir/"
echo "$recipe" >"$dir/recipe"
say "the test images are in $dir"
