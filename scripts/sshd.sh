#!/bin/sh
# Unpacks Debian's OpenSSH server into /var/cache/cardume/sshd, for the lab's SFTP target. Installing the package would
# open this host to logins, so only its libraries are installed. Idempotent.
set -eu
. "$(dirname "$0")/lib.sh"

dir=$cache/sshd
if [ -x "$dir/usr/sbin/sshd" ] && ! find "$dir/usr" -name 'sshd*' -executable -exec ldd {} + 2>&1 | grep -q 'not found'; then
	exit 0
fi
if ! is_supported; then
	say "warning: put OpenSSH's server at $dir/usr/sbin/sshd" >&2
	exit 0
fi
need_root 'scripts/sshd.sh'
apt_update

mkdir -p "$dir"
work=$(mktemp -d "$dir/.work.XXXXXX")
trap 'rm -rf "$work"' EXIT
trap 'exit 1' HUP INT TERM
# apt downloads as this user.
chown _apt "$work"
cd "$work"

say "unpacking openssh-server into $dir"
unpack_package openssh-server
rm -rf "${dir:?}/usr"
mv root/usr "$dir/"
