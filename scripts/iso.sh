#!/bin/sh
# make iso: builds the installer image, target/cardume_VERSION_amd64.iso, and beside it the list of its packages.
# docs/internals/installer.md describes the image.
#
# usage: scripts/iso.sh [--package FILE] [--installer FILE] [--quick] [--output DIR]
#   --package    use this Debian package of Cardume, instead of building one
#   --installer  use this cardume-installer, instead of building one
#   --quick      compress less, for tests
#
# REPOSITORY_URL is the address of an apt repository from 'make repository', for the machines' later upgrades. Its key is
# REPOSITORY_KEY, by default target/repository/cardume.gpg.
set -eu
. "$(dirname "$0")/lib.sh"
need_root 'make iso'
umask 022
files=$top/crates/node/installer/image
package='' installer='' level=15 compression='zstd -Xcompression-level 15' output=$top/target
while [ $# -gt 0 ]; do
	case $1 in
	--package) package=$(realpath -e "$2") && shift ;;
	--installer) installer=$(realpath -e "$2") && shift ;;
	--output) output=$(realpath -m "$2") && shift ;;
	--quick) level=1 compression=lz4 ;;
	*) die 'usage: scripts/iso.sh [--package FILE] [--installer FILE] [--quick] [--output DIR]' ;;
	esac
	shift
done
key=${REPOSITORY_KEY:-$top/target/repository/cardume.gpg}
case ${REPOSITORY_URL:-} in
'') ;;
*@* | *[[:space:]]*) die 'REPOSITORY_URL has a space or a login; the image must hold no secret' ;;
http://* | https://*)
	# An OpenPGP file that begins with a public key.
	case $(od -An -tx1 -N1 "$key" 2>/dev/null) in
	' 98' | ' 99' | ' c6') ;;
	*) die "$key is not the public key of a repository; run 'make repository', or set REPOSITORY_KEY to its cardume.gpg" ;;
	esac
	;;
*) die 'REPOSITORY_URL must begin with http:// or https://' ;;
esac

for tool in mmdebstrap:mmdebstrap mksquashfs:squashfs-tools xorriso:xorriso mcopy:mtools mkfs.vfat:dosfstools; do
	command -v "${tool%:*}" >/dev/null || install_packages "${tool#*:}"
done
if [ -z "$package" ]; then
	package=$("$top/scripts/deb.sh" | tail -n 1)
	[ -f "$package" ] || die 'the package was not built: see above'
fi
version=$(dpkg-deb --field "$package" Version)

mkdir -p "$output"
work=$(mktemp -d "$output/.iso.XXXXXX")
trap 'rm -rf --one-file-system "$work"' EXIT
trap 'exit 1' HUP INT TERM
root=$work/root medium=$work/medium
mkdir -p "$medium/boot/grub"
installer_package=$("$top/scripts/installer-deb.sh" "$package" "$work" "$installer")

# Runs a command, and shows its output only if it fails.
quietly() {
	"$@" >"$work/log" 2>&1 </dev/null && return
	tail -n 20 "$work/log" >&2
	die "$1 failed: see above"
}

# Runs a command in the image. It sees none of this machine's drives, and leaves no mount behind.
inside() {
	# shellcheck disable=SC2016 # for the inner shell
	quietly unshare --mount --pid --fork sh -c 'mount -t proc proc "$0/proc" && exec chroot "$0" "$@"' "$root" \
		env -i PATH=/usr/sbin:/usr/bin DEBIAN_FRONTEND=noninteractive "$@"
}

# Debian's part takes minutes, so it is kept for the day: a later image must have the later security updates.
install_debian() {
	wanted=$({
		sed 's/#.*//' "$files/packages"
		for field in Depends Recommends; do dpkg-deb --field "$package" $field; done | sed 's/([^)]*)//g; s/|[^,]*//g; s/,/ /g'
	} | xargs -n 1 | sort -u | paste -sd,)
	kept=$output/iso-debian/$(date +%F)-$(echo "$wanted" | sha256sum | cut -c1-12)
	if [ ! -d "$kept" ]; then
		say 'installing Debian 13'
		rm -rf --one-file-system "$output/iso-debian"
		mkdir -m 700 "$output/iso-debian"
		# The builder's mirror is only for the build.
		mirror=$(debian_mirror)
		sed "s|http://deb.debian.org/debian\$|${mirror:-&}|" "$files/debian.sources" >"$work/build.sources"
		# In its own namespace, an interrupted run leaves no mount.
		# shellcheck disable=SC2016 # for the hook's shell
		quietly unshare --mount mmdebstrap --variant=apt --include="$wanted" --dpkgopt=force-confold --dpkgopt=force-unsafe-io \
			--setup-hook='mkdir "$1/etc/initramfs-tools" && echo update_initramfs=no >"$1/etc/initramfs-tools/update-initramfs.conf"' \
			trixie "$root" "$work/build.sources"
		mv "$root" "$kept"
	fi
	cp -a --reflink=auto "$kept" "$root"
}

install_cardume() {
	cp "$installer_package" "$root/tmp/installer.deb"
	cp "$package" "$root/tmp/cardume.deb"
	inside dpkg --install /tmp/cardume.deb /tmp/installer.deb
	inside systemctl enable systemd-networkd.service
	# Cardume's NFS mounts need neither, and they would listen on the network.
	inside systemctl disable rpcbind.service rpcbind.socket
}

# Removes what the build has taken from this machine, and what each installed machine must have of its own.
generalise() (
	cd "$root"
	rm -f etc/ssh/ssh_host_* etc/hostname etc/resolv.conf etc/machine-id var/lib/dbus/machine-id var/lib/systemd/random-seed \
		etc/apt/sources.list etc/apt/sources.list.d/* etc/apt/apt.conf.d/*mmdebstrap etc/dpkg/dpkg.cfg.d/*mmdebstrap
	find tmp var/log -type f -delete
	: >etc/machine-id
	echo 'HOMEHOST <system>' >etc/mdadm/mdadm.conf
	echo RESUME=none >etc/initramfs-tools/conf.d/resume
	mv etc/initramfs-tools/update-initramfs.conf.dpkg-dist etc/initramfs-tools/update-initramfs.conf
	install -m 644 "$files/debian.sources" etc/apt/sources.list.d/
	[ -n "${REPOSITORY_URL:-}" ] || return 0
	install -D -m 644 "$key" etc/apt/keyrings/cardume.gpg
	printf '%s\n' 'Types: deb' "URIs: $REPOSITORY_URL" 'Suites: ./' 'Signed-By: /etc/apt/keyrings/cardume.gpg' \
		>etc/apt/sources.list.d/cardume.sources
)

# The installed system's initramfs suits every machine, so the installer need not make one.
make_initramfs() {
	kernel=$(ls "$root/usr/lib/modules")
	cp -R "$root/etc/initramfs-tools" "$root/tmp/live"
	cp -R "$files/initramfs/." "$root/tmp/live/"
	inside mkinitramfs -l $level -d /tmp/live -o /tmp/initrd.img "$kernel"
	mv "$root/tmp/initrd.img" "$medium/boot/"
	inside mkinitramfs -l $level -o "/boot/initrd.img-$kernel" "$kernel"
	cp "$root/boot/vmlinuz-$kernel" "$medium/boot/vmlinuz"
}

make_boot_loaders() {
	# The medium is found by the UUID of its file system, which is its time of modification.
	uuid=$(date -u +%Y-%m-%d-%H-%M-%S-00)
	sed "s/@VERSION@/$version/; s/@UUID@/$uuid/" "$files/grub.cfg" >"$medium/boot/grub/grub.cfg"
	cp -R "$root/usr/lib/grub/i386-pc" "$medium/boot/grub/"
	inside grub-mkimage -O i386-pc-eltorito -p /boot/grub -o /tmp/bios.img biosdisk iso9660
	mv "$root/tmp/bios.img" "$medium/boot/grub/"
	# Debian's signed GRUB for media can't read a RAID1, so this is the one for disks. It looks for its first file on the
	# EFI partition of a stick, and in the main file system of a CD.
	mkdir -p "$work/EFI/BOOT" "$work/EFI/debian"
	cp "$root/usr/lib/shim/shimx64.efi.signed" "$work/EFI/BOOT/BOOTX64.EFI"
	cp "$root/usr/lib/grub/x86_64-efi-signed/grubx64.efi.signed" "$work/EFI/BOOT/grubx64.efi"
	printf '%s\n' "search --no-floppy --fs-uuid --set=root $uuid" 'configfile /boot/grub/grub.cfg' >"$work/EFI/debian/grub.cfg"
	install -D -m 644 "$work/EFI/debian/grub.cfg" "$medium/EFI/debian/grub.cfg"
	quietly mkfs.vfat -C "$work/efi.img" 8192
	mcopy -s -i "$work/efi.img" "$work/EFI" ::
}

list_packages() {
	cat <<-EOF
		# The packages of Cardume $version's image: name, version, source package, and the version of that.
		# Debian's sources are at https://snapshot.debian.org/package/SOURCE/VERSION/, and their licences in
		# /usr/share/doc/NAME/copyright. The two packages 'cardume' and 'cardume-installer' are built from Cardume's sources.
	EOF
	# shellcheck disable=SC2016 # dpkg's variables
	dpkg-query --admindir="$root/var/lib/dpkg" --show --showformat='${Package} ${Version} ${source:Package} ${source:Version}\n'
}

install_debian
say 'adding Cardume'
install_cardume
generalise
make_initramfs
make_boot_loaders
list_packages >"$medium/packages.txt"
# Otherwise each start of the installer would read all libraries, to rebuild caches that are current.
inside /usr/lib/systemd/systemd-update-done
find "$root/tmp" -mindepth 1 -delete

say 'compressing'
# Larger blocks would save little, and the installer would unpack one for each page that it reads.
# shellcheck disable=SC2086 # several arguments
quietly mksquashfs "$root" "$medium/system.squashfs" -b 128K -comp $compression
cp -R "$files/live" "$work/live"
chmod -R u=rwX,go=rX "$work/live"
quietly mksquashfs "$work/live" "$medium/live.squashfs" -all-root
(cd "$medium" && sha256sum system.squashfs >SHA256SUMS)
# A partition that any desktop can write to.
quietly mkfs.vfat -C -F 16 -s 1 -n ANSWERS "$work/answers.img" 4096
mcopy -i "$work/answers.img" "$files/answers.example" ::example.txt

image=$output/cardume_${version}_amd64
quietly xorriso -as mkisofs -r -J -V CARDUME --modification-date="$(echo "$uuid" | tr -d -)" -o "$work/image" \
	--grub2-mbr "$root/usr/lib/grub/i386-pc/boot_hybrid.img" -partition_offset 16 --mbr-force-bootable \
	-b boot/grub/bios.img -no-emul-boot -boot-load-size 4 -boot-info-table --grub2-boot-info \
	-append_partition 2 0xef "$work/efi.img" -append_partition 3 0x0e "$work/answers.img" \
	-eltorito-alt-boot -e --interval:appended_partition_2:all:: -no-emul-boot "$medium"
cp "$medium/packages.txt" "$image.packages.txt"
mv "$work/image" "$image.iso"
echo "$image.iso"
