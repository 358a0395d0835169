#!/bin/sh
# shellcheck disable=SC2016 # the bodies of the fake programs expand when they run
# Tests cardume-boot-loader on two disks that are only names. Its copy finds no program that could write to a real one.
#
# usage: boot_loader.sh SCRIPTS     in an empty directory
set -eu
mkdir bin run
sed "s|^PATH=.*|PATH=$PWD/bin|; s|=/var/lib/|=$PWD/|; s|=/run/|=$PWD/run/|; s|\[ -b |[ -n |" \
	"$1/../crates/node/installer/image/system/usr/sbin/cardume-boot-loader" >program
grep -qx "PATH=$PWD/bin" program
for tool in cat cut flock grep mkdir mv rm sed sha256sum sort true; do ln -s "/usr/bin/$tool" bin/; done
for tool in efibootmgr findmnt fsck.vfat mount mountpoint sync umount; do ln -s /usr/bin/true "bin/$tool"; done
fake() { printf '#!/bin/sh\n%s\n' "$2" >"bin/$1" && chmod +x "bin/$1"; }
fake lsblk 'case $* in --inverse*) printf "%s part\n" fakea3 fakeb3 ;; *PKNAME*) echo "${3%3}" ;; esac'
fake sfdisk 'echo "${2}2 : type=C12A7328-F81F-11D2-BA4B-00A0C93EC93B"'
fake blkid 'echo "$6"'
fake blockdev 'echo 512'
fake dpkg-query 'cat version'
fake grub-install '[ "$1" != --target=i386-pc ] || { ! grep -q "$2" broken && echo "$2" >>written; }'

# usage: expect 'EXIT CODE / WRITTEN DISKS / RECORDED FAILURES' BROKEN [OPTION]
expect() {
	echo "$2" >broken
	: >written
	code=0
	sh program ${3:+"$3"} 2>log || code=$?
	found=$(echo "$code / $(cat written) / $(cat run/*.failed 2>/dev/null)" | sed 's|/dev/fake||g' | xargs)
	[ "$found" = "$1" ] || { echo "expected '$1', found '$found': $(cat log)" >&2 && exit 1; }
}

echo 1 >version
expect '0 / a b /' ''
expect '0 / /' '' --if-outdated
echo 2 >version
expect '0 / b / a' /dev/fakea --if-outdated
# The only loader that works is left alone.
expect '0 / / a' /dev/fakea --if-outdated
expect '0 / a /' '' --if-outdated
expect '1 / a / b' /dev/fakeb
echo 3 >version
expect '1 / / a b' '/dev/fakea /dev/fakeb' --if-outdated
echo 2 >version
expect '0 / a b /' '' --if-outdated
