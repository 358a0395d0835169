#!/bin/sh
# Prepares Debian's own OS definitions for the lab: installs the packages ganeti-instance-debootstrap and ganeti-os-noop,
# and puts beside them, in /var/cache/cardume/debootstrap, what an administrator would give the first: settings, a
# hook, and a cache. With the cache it needs no network, and the lab's nodes have none. The machine's own settings in
# /etc stay as they are; the lab's nodes see ours in their place. Does only what is not done yet.
#
# usage: scripts/debootstrap.sh [--cache-only]     --cache-only installs no definitions: emulated nodes have their own
set -eu
. "$(dirname "$0")/lib.sh"
need_root 'scripts/debootstrap.sh'

suite=bookworm
# An init that an emulated guest is done with in seconds (systemd takes three times as long), what listens to the power
# button, and what the definition expects to find.
packages=sysvinit-core,acpi-support-base,ifupdown

place=$cache/debootstrap
tree=$place/cache/cache-$suite-amd64.tar

if [ "${1:-}" != --cache-only ]; then
	if [ ! -x /usr/share/ganeti/os/debootstrap/create ] || [ ! -x /usr/share/ganeti/os/noop/create ]; then
		install_packages ganeti-instance-debootstrap ganeti-os-noop
	fi
fi

# The stamp names what all of it was made from.
recipe=$(sha256sum "$top/scripts/debootstrap.sh" | cut -d' ' -f1)
if [ -s "$tree" ] && [ "$(cat "$place/recipe" 2>/dev/null)" = "$recipe" ]; then
	exit 0
fi

command -v debootstrap >/dev/null || die "debootstrap is missing; 'make setup' installs it"
mkdir -p "$place"
work=$(mktemp -d "$place/.work.XXXXXX")
trap 'rm -rf "$work"' EXIT
trap 'exit 1' HUP INT TERM

# --- settings and hook --------------------------------------------------------------------------------
mkdir "$work/cache" "$work/hooks" "$work/root"
cat >"$work/defaults" <<END
SUITE=$suite
PARTITION_STYLE=none
GENERATE_CACHE=no
CLEAN_CACHE=
CUSTOMIZE_DIR=$place/hooks
END
cat >"$work/hooks/address" <<'END'
#!/bin/sh
# Gives the guest the address that 'gnt-instance add --net 0:ip=…' names.
[ -n "${NIC_0_IP:-}" ] || exit 0
cat >>"$TARGET/etc/network/interfaces" <<INTERFACE

auto eth0
iface eth0 inet static
	address $NIC_0_IP/24
INTERFACE
END
chmod 755 "$work/hooks/address"

# --- the cache ----------------------------------------------------------------------------------------
say "making a small Debian for the lab's guests, with debootstrap"
mirror=$(debian_mirror)
# debootstrap does not know what apt knows.
eval "$(apt-config shell proxy Acquire::http::Proxy)"
[ -z "${proxy:-}" ] || export http_proxy="$proxy"
export suite packages mirror work
# In memory, because dpkg syncs every file; what is mounted is gone with the shell that mounted it.
if ! unshare --mount --propagation private sh -eu >"$work/log" 2>&1 <<'END'; then
mount -t tmpfs -o mode=755 tmpfs "$work/root"
root=$work/root/debian
debootstrap --variant=minbase --include="$packages" "$suite" "$root" ${mirror:+"$mirror"}
rm -rf "$root"/var/cache/apt/*.bin "$root"/var/cache/apt/archives/*.deb "$root"/var/lib/apt/lists/*
rm -rf "$root"/usr/share/doc/* "$root"/usr/share/man/* "$root"/usr/share/info/* "$root"/usr/share/locale/*
tar --xattrs --xattrs-include='*' -C "$root" -cf "$work/cache/tree" .
END
	tail -n 20 "$work/log" >&2
	die 'debootstrap failed: see above'
fi
mv "$work/cache/tree" "$work/cache/$(basename "$tree")"

rm -rf "$place/cache" "$place/hooks" "$place/recipe"
mv "$work/cache" "$work/hooks" "$work/defaults" "$place/"
echo "$recipe" >"$place/recipe"
say "the cache of the OS definition debootstrap+default is in $place"
