#!/bin/sh
# Prepares Debian's OS definitions for the lab: installs ganeti-instance-debootstrap and ganeti-os-noop, and puts settings,
# a hook and a root file system cache for the former into /var/cache/cardume/debootstrap. Lab nodes have no Internet access,
# so they need the cache. The host's settings in /etc are not changed; lab nodes see ours instead. Idempotent.
#
# usage: scripts/debootstrap.sh [--cache-only]     --cache-only installs no definitions: emulated nodes have their own
set -eu
. "$(dirname "$0")/lib.sh"
need_root 'scripts/debootstrap.sh'

suite=bookworm
# An init that boots in seconds under emulation (systemd takes three times as long), a power button handler, and ifupdown,
# which the OS definition expects.
packages=sysvinit-core,acpi-support-base,ifupdown

dir=$cache/debootstrap
tree=$dir/cache/cache-$suite-amd64.tar

if [ "${1:-}" != --cache-only ]; then
	if [ ! -x /usr/share/ganeti/os/debootstrap/create ] || [ ! -x /usr/share/ganeti/os/noop/create ]; then
		install_packages ganeti-instance-debootstrap ganeti-os-noop
	fi
fi

# The stamp is a hash of the inputs.
recipe=$(sha256sum "$top/scripts/debootstrap.sh" | cut -d' ' -f1)
if [ -s "$tree" ] && [ "$(cat "$dir/recipe" 2>/dev/null)" = "$recipe" ]; then
	exit 0
fi

command -v debootstrap >/dev/null || die "debootstrap is missing; 'make setup' installs it"
mkdir -p "$dir"
work=$(mktemp -d "$dir/.work.XXXXXX")
trap 'rm -rf "$work"' EXIT
trap 'exit 1' HUP INT TERM

# --- settings and hook --------------------------------------------------------------------------------
mkdir "$work/cache" "$work/hooks" "$work/root"
cat >"$work/defaults" <<END
SUITE=$suite
PARTITION_STYLE=none
GENERATE_CACHE=no
CLEAN_CACHE=
CUSTOMIZE_DIR=$dir/hooks
END
cat >"$work/hooks/address" <<'END'
#!/bin/sh
# Configures the IP address given with 'gnt-instance add --net 0:ip=…'.
[ -n "${NIC_0_IP:-}" ] || exit 0
cat >>"$TARGET/etc/network/interfaces" <<INTERFACE

auto eth0
iface eth0 inet static
	address $NIC_0_IP/24
INTERFACE
END
chmod 755 "$work/hooks/address"

# --- the cache ----------------------------------------------------------------------------------------
say "building a minimal Debian for lab guests with debootstrap"
mirror=$(debian_mirror)
# debootstrap does not read apt's proxy setting.
eval "$(apt-config shell proxy Acquire::http::Proxy)"
[ -z "${proxy:-}" ] || export http_proxy="$proxy"
export suite packages mirror work
# Builds on tmpfs because dpkg syncs every file. The mount disappears with the shell's mount namespace.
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

rm -rf "$dir/cache" "$dir/hooks" "$dir/recipe"
mv "$work/cache" "$work/hooks" "$work/defaults" "$dir/"
echo "$recipe" >"$dir/recipe"
say "the cache of the OS definition debootstrap+default is in $dir"
