#!/bin/sh
# Puts the lab guests' kernel and initramfs into the cache: vmlinuz and initrd.img.
#
# The kernel is Debian's cloud kernel. It is unpacked, not installed, so the host's /boot is not changed.
# ext4 is built in. Other drivers are modules without a modules.dep, so the initramfs loads them by name, in order.
set -eu
. "$(dirname "$0")/lib.sh"

# Each module must come after its dependencies.
modules='virtio_ring virtio virtio_pci_legacy_dev virtio_pci_modern_dev virtio_pci virtio_blk
	failover net_failover virtio_net virtio_balloon button evdev pvpanic pvpanic-mmio'

kernel_dir=$cache/guest

# The stamp is a hash of the inputs: a change to any of them rebuilds the initramfs.
recipe=$(cat "$top/scripts/guest-kernel.sh" "$top/scripts/initramfs-init" "$(command -v busybox)" | sha256sum | cut -d' ' -f1)
if [ -s "$kernel_dir/vmlinuz" ] && [ -s "$kernel_dir/initrd.img" ] &&
	[ "$(cat "$kernel_dir/recipe" 2>/dev/null)" = "$recipe" ]; then
	exit 0
fi

mkdir -p "$kernel_dir"
work=$(mktemp -d "$kernel_dir/.work.XXXXXX")
trap 'rm -rf "$work"' EXIT
trap 'exit 1' HUP INT TERM

# --- the kernel package, unpacked ---------------------------------------------------------------------
unpacked=$kernel_dir/unpacked
if [ ! -d "$unpacked" ]; then
	meta=linux-image-cloud-amd64
	by_hand="unpack the kernel that Debian's $meta depends on into $unpacked (dpkg -x), and run this again"
	command -v apt-cache >/dev/null || die "cannot download the guest kernel without apt: $by_hand"
	version=$(LC_ALL=C apt-cache policy "$meta" | awk '$1 == "Candidate:" { print $2 }')
	case $version in
	'' | '(none)')
		apt_update
		version=$(LC_ALL=C apt-cache policy "$meta" | awk '$1 == "Candidate:" { print $2 }')
		;;
	esac
	case $version in
	'' | '(none)') die "apt cannot find the package $meta: $by_hand" ;;
	esac
	package=$(apt-cache show "$meta=$version" |
		sed -n 's/^Depends:.*\(linux-image-[0-9][^ ,]*\) (= \([^)]*\)).*/\1=\2/p' | head -n 1)
	[ -n "$package" ] || die "cannot determine which kernel $meta $version depends on"
	say "downloading the guest kernel, $package"
	# apt downloads as the user _apt, which needs write access.
	mkdir "$work/deb" && chmod 755 "$work" && chmod 777 "$work/deb"
	if ! (cd "$work/deb" && apt-get -qq download "$package"); then
		# The package lists may be out of date.
		apt_update
		(cd "$work/deb" && apt-get -qq download "$package") || die "cannot download $package"
	fi
	dpkg -x "$work"/deb/*.deb "$work/unpacked"
	mv "$work/unpacked" "$unpacked"
fi
set -- "$unpacked"/boot/vmlinuz-*
[ -f "$1" ] || die "$unpacked contains no kernel; remove it and run this again"
vmlinuz=$1

# --- the initramfs ------------------------------------------------------------------------------------
say "building the guest initramfs"
root=$work/root
mkdir -p "$root/bin" "$root/dev" "$root/proc" "$root/sys" "$root/root" "$root/modules"
cp "$(command -v busybox)" "$root/bin/busybox"
install -m 755 "$top/scripts/initramfs-init" "$root/init"
for module in $modules; do
	# Debian 13's kernel has some of them built in.
	if find "$unpacked" -name modules.builtin -exec cat {} + | grep -q "/$module\.ko$"; then
		continue
	fi
	file=$(find "$unpacked" -name "$module.ko*" | head -n 1)
	case $file in
	*.ko) cp "$file" "$root/modules/" ;;
	*.ko.xz) xz -dc "$file" >"$root/modules/$module.ko" ;;
	'') die "the kernel in $unpacked has no module $module" ;;
	*) die "cannot unpack $file" ;;
	esac
	echo "$module" >>"$root/modules/order"
done
(cd "$root" && find . | LC_ALL=C sort | busybox cpio -o -H newc 2>/dev/null) | gzip -9n >"$work/initrd.img"
[ -s "$work/initrd.img" ] || die "the initramfs is empty"

cp "$vmlinuz" "$work/vmlinuz"
chmod 644 "$work/vmlinuz" "$work/initrd.img"
rm -f "$kernel_dir/recipe"
mv "$work/vmlinuz" "$work/initrd.img" "$kernel_dir/"
echo "$recipe" >"$kernel_dir/recipe"
say "guest kernel: $kernel_dir/vmlinuz ($(basename "$vmlinuz" | sed 's/^vmlinuz-//')), $kernel_dir/initrd.img"
