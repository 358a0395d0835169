#!/bin/sh
# Unpacks a QEMU that supports fault tolerance without KVM, with its libraries, from Debian 13's backports. The result is
# /var/cache/cardume/qemu/qemu-system-x86_64. Nothing is installed, and apt runs with a state of its own. Idempotent.
set -eu
. "$(dirname "$0")/lib.sh"

dir=$cache/qemu
name='qemu-system-x86_64'
oldest=11.1

# The stamp is a hash of this script.
recipe=$(sha256sum <"$top/scripts/qemu.sh" | cut -d' ' -f1)
[ "$(cat "$dir/recipe" 2>/dev/null)" != "$recipe" ] || exit 0
if ! is_supported; then
	[ -x "$dir/$name" ] || say "warning: for fault tolerance in the lab, link QEMU $oldest or newer to $dir/$name" >&2
	exit 0
fi
need_root 'scripts/qemu.sh'
mirror=$(debian_mirror)

mkdir -p "$cache"
work=$(mktemp -d "$cache/.qemu.XXXXXX")
trap 'rm -rf "$work"' EXIT
trap 'exit 1' HUP INT TERM
# apt downloads as another user.
chmod 755 "$work"
cd "$work"

say "unpacking QEMU into $dir"
mkdir -p lists/partial archives/partial qemu/root
# With no package installed, apt downloads every dependency, down to the C library.
touch status
for suite in trixie trixie-backports; do
	echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg target=Packages]" \
		"${mirror:-http://deb.debian.org/debian} $suite main"
done >sources.list
# The host's proxy settings apply. Its update hooks must not: they work on the host's caches.
cat >apt.conf <<END
#clear APT::Update;
Dir::Etc { SourceList "$work/sources.list"; SourceParts "-"; };
Dir::State "$work";
Dir::State::status "$work/status";
Dir::Cache "$work";
END
apt-get -qq -c apt.conf update </dev/null || die "can't fetch the package lists of Debian 13: see above"
apt-get -qq -c apt.conf install --download-only --no-install-recommends -t trixie-backports qemu-system-x86 </dev/null ||
	die "can't download QEMU: see above"
version=$(dpkg-deb --field archives/qemu-system-x86_*.deb Version)
at_least "${version#*:}" "$oldest" || die "trixie-backports has QEMU $version, but $oldest or newer is needed"
for package in archives/*.deb; do
	dpkg-deb --extract "$package" qemu/root
done

# Its C library needs its own loader. A process is named after the path that was executed, hence this link.
libraries=$dir/root/usr/lib/x86_64-linux-gnu
ln -s usr/lib/x86_64-linux-gnu/ld-linux-x86-64.so.2 "qemu/root/$name"
# QEMU resolves its built-in paths below this link. It would otherwise also load the host's modules, and abort.
ln -s ../../.. qemu/root/usr/lib/x86_64-linux-gnu/qemu-bundle
cat >"qemu/$name" <<END
#!/bin/sh
exec $dir/root/$name --library-path $libraries \\
	$dir/root/usr/bin/$name "\$@"
END
chmod 755 "qemu/$name"

rm -rf "$dir"
mv qemu "$dir"
"$dir/$name" --version >/dev/null
echo "$recipe" >"$dir/recipe"
