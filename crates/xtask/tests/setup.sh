#!/bin/sh
# Tests which QEMU scripts/setup.sh asks for, in the current directory. Nothing is installed.
#
# usage: setup.sh SCRIPTS_DIRECTORY
set -eux
mkdir bin scripts
cp "$1/lib.sh" "$1/setup.sh" scripts
cat >>scripts/lib.sh <<'END'
need_root() { :; }
find_cargo() { :; }
is_supported() { :; }
install_packages() { echo "$*" >>installed; }
END
ln -s /usr/bin/* bin
rm -f bin/qemu-* bin/apt-get
printf '#!/bin/sh\necho bookworm-backports\n' >bin/apt-get
chmod +x bin/apt-get

# usage: qemu_for_demo [VERSION_OF_QEMU_UTILS]
qemu_for_demo() {
	rm -f installed bin/qemu-img
	if [ $# -gt 0 ]; then
		printf '#!/bin/sh\necho "qemu-img version (Debian %s)"\n' "$1" >bin/qemu-img
		chmod +x bin/qemu-img
	fi
	PATH=$PWD/bin scripts/setup.sh --demo
	grep qemu installed
}

# With QEMU from the main suite, apt would remove the newer tools.
[ "$(qemu_for_demo '1:10.0.2+ds-2+deb13u1~bpo12+1')" = '-t bookworm-backports qemu-system-x86' ]
[ "$(qemu_for_demo '1:11.1.0+ds-1~bpo13+1')" = '-t trixie-backports qemu-system-x86' ]
[ "$(qemu_for_demo '1:7.2+dfsg-7+deb12u18')" = qemu-system-x86 ]
[ "$(qemu_for_demo)" = qemu-system-x86 ]
