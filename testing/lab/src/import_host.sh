# shellcheck shell=sh
# Makes a directory the root of another hypervisor's host, and starts OpenSSH's server there. It runs in a mount
# namespace of its own. Arguments: the directory, the address, the password, and the one command by which the host is known.
root=$1 address=$2 password=$3 command=$4
server=/var/cache/cardume/sshd/usr
[ -x $server/sbin/sshd ] || { echo "sshd is missing; run scripts/sshd.sh" >&2; exit 1; }
cd "$root" || exit
mkdir -p usr proc sys dev etc run/sshd root tmp opt/bin opt/sshd var/log var/cache var/lib
mount --rbind -o ro /usr usr
mount --bind -o ro $server opt/sshd
mount --rbind /proc proc
mount --rbind /sys sys
mount -t tmpfs dev dev
cp -a /dev/null /dev/zero /dev/random /dev/urandom /dev/tty dev/
cp -a /bin /sbin /lib /lib64 .
cp -a /etc/alternatives /etc/ld.so.cache etc/

# Each file in 'volumes' becomes a block device with a link in /dev/pve. It is detached when the lab ends.
mkdir dev/pve
for volume in volumes/*; do
	[ -e "$volume" ] || continue
	device=$(losetup --find --show "$volume")
	exec 9<"$device"
	sleep infinity >/dev/null 2>&1 &
	losetup --detach "$device"
	cp -a "$device" dev/
	ln -s "..${device#/dev}" "dev/pve/${volume#volumes/}"
done
exec 9<&-

for key in host_key user_key; do ssh-keygen -q -t ed25519 -N '' -f $key; done
printf '%s\n' "$password" >password
printf 'root:%s:0:0::/root:/bin/sh\n' "$(openssl passwd -6 "$password")" >etc/passwd
printf '%s:*:65534:65534::/run/sshd:/bin/false\n' sshd libvirt-qemu >>etc/passwd
printf '%s\n' root:x:0: libvirt-qemu:x:65534: >etc/group

if [ "$command" = virsh ]; then
	mkdir -p etc/libvirt var/log/libvirt
	printf '%s\n' 'auth_unix_ro = "none"' 'auth_unix_rw = "none"' >etc/libvirt/libvirtd.conf
	printf '%s\n' 'user = "root"' 'group = "root"' 'security_driver = "none"' 'stdio_handler = "file"' \
		'cgroup_controllers = []' 'namespaces = []' 'remember_owner = 0' >etc/libvirt/qemu.conf
	ln -s ../run var/run
	chroot . libvirtd --daemon
fi

cat >config <<END
ListenAddress $address
HostKey /host_key
AuthorizedKeysFile /user_key.pub
PidFile /pid
StrictModes no
PermitRootLogin yes
DisableForwarding yes
SetEnv PATH=/opt/bin:/usr/bin
Subsystem sftp internal-sftp
END
# From version 9.8, the server is several programs, and bans clients whose logins fail.
[ ! -e $server/lib/openssh/sshd-session ] || printf 'SshdSessionPath %s\nPerSourcePenalties no\n' /opt/sshd/lib/openssh/sshd-session >>config
[ ! -e $server/lib/openssh/sshd-auth ] || echo "SshdAuthPath /opt/sshd/lib/openssh/sshd-auth" >>config
chroot . /opt/sshd/sbin/sshd -f /config -E /log
# It writes this file when it listens.
until [ -s pid ]; do sleep 0.02; done
