#!/bin/sh
# Unpacks Ganeti's htools from Debian into /var/cache/cardume/htools, for the tests of the remote API. Only the libraries
# that they need are installed. Idempotent.
set -eu
. "$(dirname "$0")/lib.sh"

dir=$cache/htools
if [ -x "$dir/htools" ] && ! ldd "$dir/htools" | grep -q 'not found'; then exit 0; fi
if ! is_supported; then
	say "warning: put Ganeti's htools, hbal, hcheck, hinfo, hroller, hscan and hspace into $dir" >&2
	exit 0
fi
need_root 'scripts/htools.sh'
apt_update

mkdir -p "$dir"
work=$(mktemp -d "$dir/.work.XXXXXX")
trap 'rm -rf "$work"' EXIT
trap 'exit 1' HUP INT TERM
# apt downloads as this user.
chown _apt "$work"
cd "$work"

# ganeti-htools has only links into the package of one version.
package=$(apt-cache depends ganeti-htools | grep -o 'ganeti-htools-[0-9.]*' | head -n 1)
[ -n "$package" ] || die "apt does not know the package ganeti-htools"
say "unpacking $package into $dir"
unpack_package "$package"

for tool in hbal hcheck hinfo hroller hscan hspace; do
	ln -sf htools "$dir/$tool"
done
# This comes last, since it marks the directory as complete.
mv root/usr/lib/ganeti/*/usr/bin/htools "$dir/"
