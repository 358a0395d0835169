#!/bin/sh
# Builds the files for lab guests in /var/cache/cardume: guest/{vmlinuz,initrd.img} and the OS definition os/busybox,
# which includes the static cardume-guest. Idempotent.
set -eu
. "$(dirname "$0")/lib.sh"
need_root 'make guest'

"$top/scripts/guest-kernel.sh"

# Assembled in a temporary directory and renamed, so that an OS definition in use never mixes two versions.
mkdir -p "$cache/os"
work=$(mktemp -d "$cache/os/.busybox.XXXXXX")
trap 'rm -rf "$work"' EXIT
trap 'exit 1' HUP INT TERM
"$top/scripts/os-busybox.sh" "$work"
if [ -d "$cache/os/busybox" ] && diff -r "$work" "$cache/os/busybox" >/dev/null 2>&1; then
	exit 0
fi
rm -rf "$cache/os/.busybox.old"
[ ! -d "$cache/os/busybox" ] || mv "$cache/os/busybox" "$cache/os/.busybox.old"
mv "$work" "$cache/os/busybox"
rm -rf "$cache/os/.busybox.old"
say "OS definition: $cache/os/busybox"
