#!/bin/sh
# Builds the image of docs/operating/beowulf.md: this machine's release of Debian with MPICH, the SSH server Dropbear and
# busybox's init and DHCP client. Idempotent.
#
# usage: scripts/beowulf-image.sh DIR     writes DIR/mpi.qcow2, and DIR/mpi.key, the SSH key of its user 'mpi'
set -eu
. "$(dirname "$0")/lib.sh"
. "$top/scripts/image-lib.sh"
need_root 'scripts/beowulf-image.sh'
[ $# = 1 ] || die 'usage: scripts/beowulf-image.sh DIR'
is_supported || die "this needs Debian 12 or 13 on x86_64, not $(host_os)"
dir=$(realpath -m "$1")

for pair in mpicc.mpich:libmpich-dev mmdebstrap:mmdebstrap qemu-img:qemu-utils ssh-keygen:openssh-client; do
	command -v "${pair%:*}" >/dev/null || install_packages "${pair#*:}"
done
if ! command -v busybox >/dev/null || is_dynamic "$(command -v busybox)"; then install_packages busybox-static; fi
"$top/scripts/guest-kernel.sh"

# The stamp is a hash of the inputs.
recipe=$(cat "$0" "$top/scripts/image-lib.sh" "$cache/guest/recipe" | sha256sum | cut -d' ' -f1)
[ ! -e "$dir/mpi.qcow2" ] || [ "$(cat "$dir/mpi.recipe" 2>/dev/null)" != "$recipe" ] || exit 0

mkdir -p "$dir"
work=$(mktemp -d "$dir/.work.XXXXXX")
trap 'rm -rf "$work"' EXIT
trap 'exit 1' HUP INT TERM
root=$work/root

say 'building a Debian image with MPICH'
install_debian "$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)" essential mpich,busybox,dropbear-bin,openssh-client,passwd
cp "$cache/guest/vmlinuz" "$cache/guest/initrd.img" "$root/"
ln -s /bin/busybox "$root/sbin/init"
mkdir -p "$root/etc/dropbear" "$root/etc/acpi/PWRF"
echo '127.0.0.1 localhost' >"$root/etc/hosts"
rm -f "$root/etc/hostname" "$root/etc/resolv.conf"
cat >"$root/etc/inittab" <<'END'
::sysinit:/bin/mkdir /dev/pts /dev/shm
::sysinit:/bin/busybox mount -t devpts devpts /dev/pts
::sysinit:/bin/busybox mount -t tmpfs tmpfs /dev/shm
::sysinit:/bin/busybox ifconfig lo up
::sysinit:/bin/busybox ifconfig eth0 up
::respawn:/bin/busybox udhcpc -f -i eth0 -O mtu -s /etc/dhcp-event
::respawn:/usr/sbin/dropbear -F -R -s
::respawn:/bin/busybox acpid -f
::shutdown:/bin/busybox umount -a -r
END
install /dev/stdin "$root/etc/dhcp-event" <<'END'
#!/bin/sh
[ "$1" = bound ] || exit 0
hostname "$hostname"
printf 'nameserver %s\n' $dns >/etc/resolv.conf
[ -z "$domain" ] || echo "search $domain" >>/etc/resolv.conf
busybox ifconfig eth0 "$ip" netmask "$subnet" mtu "${mtu:-1500}"
[ -z "$router" ] || busybox route add default gw "$router"
END
# acpid runs this when the power button is pressed.
printf '%s\n' '#!/bin/sh' 'busybox poweroff' | install /dev/stdin "$root/etc/acpi/PWRF/00000080"

# mpiexec logs in to the other guests, so each has both halves of the key. A rebuilt image keeps the key of the old guests.
[ -e "$dir/mpi.key" ] || ssh-keygen -q -t ed25519 -N '' -C mpi -f "$dir/mpi.key"
chroot "$root" useradd --create-home mpi
install -D -m 600 "$dir/mpi.key" "$root/home/mpi/.ssh/id_ed25519"
ssh-keygen -y -f "$dir/mpi.key" >"$root/home/mpi/.ssh/authorized_keys"
echo 'StrictHostKeyChecking accept-new' >"$root/home/mpi/.ssh/config"
chroot "$root" chown -R mpi: /home/mpi

write_disk "$work/mpi.qcow2" 512 root=/dev/vda1
install -m 600 "$work/mpi.qcow2" "$dir/"
echo "$recipe" >"$dir/mpi.recipe"
say "the image is $dir/mpi.qcow2"
