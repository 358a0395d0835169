# shellcheck shell=sh
# Starts OpenSSH's server, in a mount namespace of its own. Arguments: its directory, address and password.
dir=$1 address=$2 password=$3
usr=/var/cache/cardume/sshd/usr
[ -x $usr/sbin/sshd ] || { echo "sshd is missing; run scripts/sshd.sh" >&2; exit 1; }
mkdir -p /run/sshd "$dir/home"
cd "$dir" || exit
for key in host_key user_key; do
	[ -e $key ] || ssh-keygen -q -t ed25519 -N '' -f $key
done
printf %s "$password" >password
# The account has root's ID, so that nodes can use the same repository as a directory.
printf 'nas:%s:0:0::%s:/bin/sh\nsshd:*:65534:65534::/run/sshd:/bin/false\n' "$(openssl passwd -6 "$password")" "$dir/home" >passwd
mount --bind passwd /etc/passwd
cat >config <<END
ListenAddress $address
HostKey $dir/host_key
AuthorizedKeysFile $dir/user_key.pub
PidFile $dir/pid
StrictModes no
PermitRootLogin yes
DisableForwarding yes
Subsystem sftp internal-sftp
ForceCommand internal-sftp
END
# From version 9.8, the server is several programs, and bans clients whose logins fail.
[ ! -e $usr/lib/openssh/sshd-session ] || printf 'SshdSessionPath %s\nPerSourcePenalties no\n' $usr/lib/openssh/sshd-session >>config
[ ! -e $usr/lib/openssh/sshd-auth ] || echo "SshdAuthPath $usr/lib/openssh/sshd-auth" >>config
rm -f pid
$usr/sbin/sshd -f "$dir/config" -E "$dir/log"
# It writes this file when it listens.
until [ -s pid ]; do sleep 0.02; done
