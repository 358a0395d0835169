#!/bin/sh
# Unpacks Debian's OpenSSH server into /var/cache/cardume/sshd, for the lab's SFTP target. Installing the package would
# open this host to logins, so only its libraries are installed. Idempotent.
set -eu
. "$(dirname "$0")/lib.sh"

dir=$cache/sshd
if [ -x "$dir/usr/sbin/sshd" ] && ! find "$dir/usr" -name 'sshd*' -executable -exec ldd {} + 2>&1 | grep -q 'not found'; then
	exit 0
fi
begin_unpacking "$dir" "put OpenSSH's server at $dir/usr/sbin/sshd"

say "unpacking openssh-server into $dir"
unpack_package openssh-server
rm -rf "${dir:?}/usr"
mv root/usr "$dir/"
