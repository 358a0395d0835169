#!/bin/sh
# Builds the image of emulated nodes: vmlinux, xen, initrd.img, root.ext4, and guest/{vmlinux,initrd.img} for Xen guests.
#
# usage: build.sh DIR     DIR contains the recipe's other files and receives the output
#
# Uses no loop devices or mounts and installs nothing on the host: packages are unpacked, and mke2fs copies a directory.
set -eu
dir=$1
here=$(cd "$(dirname "$0")" && pwd)
PATH=$PATH:/usr/sbin:/sbin
DEBIAN_FRONTEND=noninteractive
export PATH DEBIAN_FRONTEND

say() { echo "cardume: $*"; }
die() {
	echo "cardume: $*" >&2
	exit 1
}

for program in mmdebstrap mke2fs depmod busybox xz zcat; do
	command -v "$program" >/dev/null || die "$program is missing (apt-get install mmdebstrap e2fsprogs kmod busybox-static xz-utils)"
done
suite=bookworm
work=$(mktemp -d "$dir/.work.XXXXXX")
trap 'rm -rf "$work"' EXIT
trap 'exit 1' HUP INT TERM
chmod 755 "$work"

# --- packages -----------------------------------------------------------------------------------------
# Nodes run plain Debian 12 on every host, because its Xen can migrate guests under emulation. Packages come from the
# host's mirrors, without backports.
source=$work/sources.list
# shellcheck disable=SC2016 # apt's variables
apt-get indextargets --format '$(REPO_URI) $(CODENAME)' 2>/dev/null |
	sed -En "s/^(https?:.*) (bookworm|trixie)(-updates|-security)?\$/deb \\1 $suite\\3 main/p" | sort -u >"$source"
[ -s "$source" ] || echo "deb http://deb.debian.org/debian $suite main" >"$source"

packages=systemd-sysv,udev,adduser,dbus,kmod,procps,iproute2,iputils-ping,iputils-arping,ca-certificates,busybox-static
packages=$packages,dropbear-bin,socat,e2fsprogs,fdisk,kpartx,python3-minimal,fio,nftables,conntrack
packages=$packages,lvm2,thin-provisioning-tools,drbd-utils,nbd-client
packages=$packages,mdadm,xfsprogs,cifs-utils,samba,nfs-kernel-server
packages=$packages,ganeti-instance-debootstrap,ifupdown,isc-dhcp-client,openssh-client,curl
packages=$packages,qemu-system-x86,qemu-utils,xen-utils-4.17,xen-utils-common,xenstore-utils,qemu-system-xen
packages=$packages,apparmor,swtpm
say 'installing Debian into a directory for the emulated nodes; this takes a minute or two'
mmdebstrap --quiet --mode=root --variant=minbase --format=directory --include="$packages" \
	--aptopt='Apt::Install-Recommends "false"' --aptopt='APT::Sandbox::User "root"' --aptopt='Acquire::Languages "none"' \
	--dpkgopt='path-exclude=/usr/share/man/*' --dpkgopt='path-exclude=/usr/share/doc/*' \
	--dpkgopt='path-exclude=/usr/share/locale/*' --dpkgopt='force-unsafe-io' --skip=cleanup/apt/lists \
	$suite "$work/root" "$source" >"$work/log" 2>&1 || {
	tail -n 20 "$work/log" >&2
	die "cannot install Debian's packages from: $(cat "$source")"
}
root=$work/root

# A binary built on Debian 13 needs that release's libc. Replace the older one, also in dpkg's database.
libc=$(dpkg-query -W -f '${Version}' libc6:amd64)
if dpkg --compare-versions "${libc%%-*}" gt "$(dpkg-query --admindir="$root/var/lib/dpkg" -W -f '${Version}' libc6)"; then
	dpkg -L libc6:amd64 | sed -En 's,^(/usr)?/(lib/x86_64-linux-gnu/[^/]*\.so[^/]*)$,\2,p' |
		tar -C /usr -cf - -T - | tar -C "$root/usr" -xf -
	sed -i "/^Package: libc6\$/,/^\$/s/^Version: .*/Version: $libc/" "$root/var/lib/dpkg/status"
fi

# Runs an apt command with the nodes' package lists.
node_apt() { LC_ALL=C "$@" -o Dir="$root" -o Dir::State::status="$root/var/lib/dpkg/status" -o APT::Sandbox::User=root; }

# The kernel and Xen are only unpacked. Use the oldest Xen available: the one in Debian's security suite is built without
# shadow paging, which migration needs on a machine without hardware-assisted paging.
mkdir "$work/deb" "$work/kernel" "$work/xen"
kernel=$(node_apt apt-cache depends linux-image-amd64 | sed -n 's/^ *Depends: *\(linux-image-[0-9].*\)$/\1/p' | head -n 1)
[ -n "$kernel" ] || die 'apt cannot find the package linux-image-amd64'
xen=$(node_apt apt-cache madison xen-hypervisor-4.17-amd64 | cut -d'|' -f2 | tr -d ' ' | sort -V | head -n 1)
[ -n "$xen" ] || die 'apt cannot find the package xen-hypervisor-4.17-amd64'
say "unpacking $kernel and Xen $xen"
(cd "$work/deb" && node_apt apt-get -qq download "$kernel" "xen-hypervisor-4.17-amd64=$xen") ||
	die "cannot download $kernel or Xen $xen"
dpkg -x "$work"/deb/linux-image-*.deb "$work/kernel"
dpkg -x "$work"/deb/xen-hypervisor-*.deb "$work/xen"
grep -q '^CONFIG_SHADOW_PAGING=y' "$work"/xen/boot/*.config ||
	die "Xen $xen is built without shadow paging: is Debian's main suite among apt's sources?"

# --- kernel -------------------------------------------------------------------------------------------
# Decompress the kernel here: an emulated CPU would need a minute. The payload starts at the xz signature.
set -- "$work"/kernel/boot/vmlinuz-*
version=${1##*/vmlinuz-}
begin=$(LC_ALL=C grep -aobP '\xfd7zXZ\x00' "$1" | head -n 1 | cut -d: -f1)
[ -n "$begin" ] || die "$1 is not compressed with xz"
# xz may fail on the data that follows the payload.
tail -c "+$((begin + 1))" "$1" | xz -dc --single-stream >"$work/vmlinux" 2>/dev/null || [ -s "$work/vmlinux" ]
[ "$(head -c 4 "$work/vmlinux" | tail -c 3)" = ELF ] || die "$1 contains no ELF kernel"
zcat "$work"/xen/boot/xen-4.17-amd64.gz >"$work/xen.bin"

# --- modules ------------------------------------------------------------------------------------------
depmod -b "$work/kernel" "$version"
# Prints the files of the given modules and their dependencies, in load order.
closure() {
	for module in "$@"; do
		modprobe -d "$work/kernel" -S "$version" --show-depends --ignore-install "$module" 2>/dev/null |
			sed -n 's/^insmod *\([^ ]*\).*$/\1/p'
	done | awk '!seen[$0]++'
}
modules=$root/lib/modules/$version
for file in $(closure virtio_pci virtio_blk virtio_net virtio_rng ext4 dm-mod dm-snapshot dm-thin-pool dm-mirror drbd loop nbd \
	fuse tun bridge bonding veth 8021q xen-evtchn xen-gntdev xen-gntalloc xen-privcmd xenfs xen-blkback xen-netback kvm-amd \
	kvm-intel vhost_net overlay iptable_filter softdog vxlan nft_chain_nat nft_nat nft_masq nft_ct nft_fib_ipv4 nft_hash \
	nft_numgen nft_reject_ipv4 nft_meta_bridge nf_conntrack_netlink sch_ingress cls_u32 act_mirred act_skbedit \
	dummy_hcd usb_f_mass_storage xhci-pci usb-storage sd_mod mptsas \
	raid1 xfs crc32c_generic cifs nls_utf8 cmac ccm gcm ecb sha512_generic ctr ghash-generic nfsv3 nfsv4 nfsd); do
	mkdir -p "$modules/$(dirname "${file#"$work/kernel/lib/modules/$version/"}")"
	cp "$file" "$modules/${file#"$work/kernel/lib/modules/$version/"}"
done
cp "$work"/kernel/lib/modules/"$version"/modules.order "$work"/kernel/lib/modules/"$version"/modules.builtin* "$modules/"
depmod -b "$root" "$version"

# Builds an initramfs. usage: initramfs NAME MODULE...
initramfs() {
	name=$1
	shift
	tree=$work/initramfs
	rm -rf "$tree"
	mkdir -p "$tree/bin" "$tree/dev" "$tree/proc" "$tree/sys" "$tree/root" "$tree/modules"
	cp "$(command -v busybox)" "$tree/bin/busybox"
	install -m 755 "$here/initramfs-init" "$tree/init"
	for file in $(closure "$@"); do
		cp "$file" "$tree/modules/"
		basename "$file" .ko >>"$tree/modules/order"
	done
	(cd "$tree" && find . | LC_ALL=C sort | busybox cpio -o -H newc 2>/dev/null) >"$work/$name"
	[ -s "$work/$name" ] || die "$name is empty"
}
initramfs initrd.img virtio_pci virtio_blk ext4
initramfs guest.img virtio_pci virtio_blk virtio_net xen-blkfront xen-netfront ext4

# --- the nodes' file system ---------------------------------------------------------------------------
say "creating the nodes' file system"
install -m 755 "$here/lab-node" "$root/usr/sbin/lab-node"
mkdir -p "$root/etc/systemd/system/multi-user.target.wants" "$root/root/.ssh" "$root/etc/dropbear" "$root/srv" "$root/lab"
for unit in lab-node.service lab-guard.service; do
	install -m 644 "$here/$unit" "$root/etc/systemd/system/$unit"
	ln -sf "../$unit" "$root/etc/systemd/system/multi-user.target.wants/$unit"
done
# Mask units that would wait for missing hardware or need their own network.
for unit in systemd-networkd.service systemd-resolved.service systemd-timesyncd.service apt-daily.timer \
	apt-daily-upgrade.timer dpkg-db-backup.timer e2scrub_all.timer e2scrub_reap.service fstrim.timer \
	systemd-networkd-wait-online.service xen.service xendomains.service drbd.service lvm2-monitor.service \
	apparmor.service; do
	ln -sf /dev/null "$root/etc/systemd/system/$unit"
done
# Only the test of shares starts these.
chroot "$root" systemctl --quiet disable smbd nmbd samba-ad-dc nfs-server nfs-blkmap nfs-client.target rpcbind rpcbind.socket
# The nodes are reachable only from the lab's network, and only with this key.
rm -f "$work/key" "$work/key.pub"
ssh-keygen -q -t ed25519 -N '' -C cardume-lab -f "$work/key"
cp "$work/key.pub" "$root/root/.ssh/authorized_keys"
chmod 700 "$root/root/.ssh"
chmod 600 "$root/root/.ssh/authorized_keys"
chroot "$root" dropbearkey -t ed25519 -f /etc/dropbear/dropbear_ed25519_host_key >/dev/null 2>&1
sed -i 's/^root:[^:]*:/root:*:/' "$root/etc/shadow"
# Nodes without systemd have no udev for LVM to wait for.
sed -i -e 's/^\([[:space:]]*\)#* *\(udev_sync\|udev_rules\|obtain_device_list_from_udev\|use_devicesfile\|event_activation\|monitoring\) *=.*/\1\2 = 0/' \
	"$root/etc/lvm/lvm.conf"
mkdir -p "$root/var/cache/cardume"
rm -rf "$root"/var/cache/apt/* "$root"/var/lib/apt/lists/*
truncate -s 3G "$work/root.ext4"
# With a journal: these machines lose power, and no fsck runs at boot.
mke2fs -q -t ext4 -L node -O ^metadata_csum -E lazy_itable_init=1 -d "$root" "$work/root.ext4"

mkdir -p "$dir/guest"
chmod 600 "$work/key"
mv "$work/guest.img" "$dir/guest/initrd.img"
cp "$work/vmlinux" "$dir/guest/vmlinux"
mv "$work/xen.bin" "$dir/xen"
mv "$work/vmlinux" "$work/initrd.img" "$work/root.ext4" "$work/key" "$dir/"
say "the image of the emulated nodes is in $dir"
