#!/bin/sh
# Unpacks Ganeti's htools from Debian into /var/cache/cardume/htools, for the tests of the remote API. Only the libraries
# that they need are installed. Idempotent.
set -eu
. "$(dirname "$0")/lib.sh"

dir=$cache/htools
if [ -x "$dir/htools" ] && ! ldd "$dir/htools" | grep -q 'not found'; then exit 0; fi
begin_unpacking "$dir" "put Ganeti's htools, hbal, hcheck, hinfo, hroller, hscan and hspace into $dir"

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
