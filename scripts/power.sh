#!/bin/sh
# Unpacks Debian's fence agents, a simulator of a BMC and Network UPS Tools into /var/cache/cardume/power, for the tests
# of the manual's recipes. Installing the packages would start services that can power this host off. Idempotent.
set -eu
. "$(dirname "$0")/lib.sh"

dir=$cache/power
packages='fence-agents ipmitool openipmi nut-server nut-client'
/usr/bin/python3 -c 'import pexpect, pycurl' 2>/dev/null || install_packages python3-pexpect python3-pycurl
if [ -d "$dir/root" ] && ! ldd "$dir"/root/usr/bin/ipmi* "$dir"/root/usr/lib/nut/ups* 2>&1 | grep -q 'not found'; then
	exit 0
fi
begin_unpacking "$dir" "unpack the equivalents of $packages into $dir/root"

say "unpacking $packages into $dir"
for package in $packages; do unpack_package "$package"; done
# The tests lay root/usr over a node's /usr. Debian 12 still ships some files outside it.
for name in bin lib sbin; do
	[ ! -d root/$name ] || cp -al root/$name root/usr/
done
rm -rf "${dir:?}/root"
mv root "$dir/"
