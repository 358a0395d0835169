#!/bin/sh
# Installs the packages needed for building, testing and the lab on Debian 12 and 13. If nothing is missing, it does
# nothing and needs no network. On other distributions it only lists what is missing.
#
# usage: scripts/setup.sh [NAME]     everything; NAME appears in the error message if the user is not root
#        scripts/setup.sh --demo     only what 'make demo' needs
#        scripts/setup.sh --build    only what 'make build' needs; root only if something is missing
#        scripts/setup.sh --deb      likewise for 'make deb'
set -eu
. "$(dirname "$0")/lib.sh"
purpose=${1:-setup}
case $purpose in
--build | --deb) ;;
--demo) need_root 'make demo' ;;
*) need_root "$purpose" ;;
esac
is_supported ||
	say "warning: setup supports Debian 12 and 13 on x86_64, not $(host_os) on $(uname -sm); nothing will be installed" >&2

has() { command -v "$1" >/dev/null; }

missing=
want() { missing="$missing $1"; }
install_wanted() {
	# shellcheck disable=SC2086 # one argument per package
	[ -z "$missing" ] || install_packages $missing
	missing=
}

# Succeeds if suite $1 is among apt's sources.
# shellcheck disable=SC2016 # apt's variables
has_suite() { apt-get indextargets --format '$(CODENAME) $(RELEASE)' 2>/dev/null | tr ' ' '\n' | grep -qx "$1"; }

add_backports() {
	# A suite is listed only when its index has been fetched.
	apt_update
	has_suite bookworm-backports && return 0
	uri=$(debian_mirror)
	[ -n "$uri" ] || return 1
	source=/etc/apt/sources.list.d/cardume-backports.sources
	say "adding bookworm-backports from $uri in $source"
	cat >"$source" <<EOF
# Added by Cardume's scripts/setup.sh for a newer QEMU.
Types: deb
URIs: $uri
Suites: bookworm-backports
Components: main
Signed-By: /usr/share/keyrings/debian-archive-keyring.gpg
EOF
	if apt-get -qq update </dev/null; then
		CARDUME_APT_UPDATED=1
		return 0
	fi
	say "$uri has no backports: removing the source"
	rm -f "$source"
	return 1
}

# Installs packages of QEMU from the suite of those that are installed. QEMU loads only modules of its own version, and
# apt removes packages of another version.
install_qemu() {
	installed=
	! is_supported || installed=$(qemu-system-x86_64 --version 2>/dev/null || qemu-img --version 2>/dev/null || true)
	case "$(host_os) $installed" in
	'debian 12 '*~bpo12*)
		add_backports || die "the installed QEMU is from bookworm-backports, which is unavailable; add that suite to apt's sources"
		install_packages -t bookworm-backports "$@"
		;;
	'debian 13 '*~bpo13*) install_packages -t trixie-backports "$@" ;;
	*) install_packages "$@" ;;
	esac
}

# --- building -----------------------------------------------------------------------------------------
has cc || want gcc
# The guest program is linked statically. The compiler prints the bare file name if it cannot find the file.
[ -e "$(cc -print-file-name=libc.a 2>/dev/null)" ] || want libc6-dev
has strip || want binutils
has xz || want xz-utils
if [ "$purpose" != --build ] && [ "$purpose" != --demo ]; then
	# Computes the dependencies of the Debian package.
	has dpkg-shlibdeps || want dpkg-dev
	# Fetches the libraries of the web interface.
	has npm || want npm
fi
[ -e /etc/ssl/certs/ca-certificates.crt ] || want ca-certificates
install_wanted

# Debian's packages of Rust are too old.
if ! find_cargo; then
	has rustup || die "Rust $(rust_pin) or newer is needed, and cargo is missing or older. Install rustup (https://rustup.rs), and run this again"
	(cd "$top" && rustup toolchain install) || die "rustup cannot install Rust $(rust_pin): see above"
fi
case $purpose in --build | --deb) exit 0 ;; esac

# --- lab ----------------------------------------------------------------------------------------------
if ! has busybox || is_dynamic "$(command -v busybox)"; then
	# Guests need a statically linked busybox.
	want busybox-static
fi
if ! has mkfs.ext4 || ! has debugfs; then want e2fsprogs; fi
if ! has mkfs.xfs; then want xfsprogs; fi
has sfdisk || want fdisk
has ip || want iproute2
has ping || want iputils-ping
# For private networks and virtual services.
has nft || want nftables
has conntrack || want conntrack
if [ "$purpose" = --demo ]; then
	install_wanted
	# Any version will do for the demo.
	has qemu-system-x86_64 || install_qemu qemu-system-x86
	exit 0
fi

# --- tests --------------------------------------------------------------------------------------------
for tool in fmt clippy; do
	(cd "$top" && cargo "$tool" --version >/dev/null 2>&1) ||
		say "warning: cargo has no '$tool' command, which 'make test' needs; with rustup: rustup component add rustfmt clippy" >&2
done
has shellcheck || want shellcheck
has cppcheck || want cppcheck
has pyflakes3 || want pyflakes3
# Clients for the tests of the NBD server.
has nbdinfo || want libnbd-bin
has socat || want socat
# To read backups without Cardume.
has restic || want restic
# The loads of 'cardume bench overhead'.
for program in fio iperf3 sysbench; do has $program || want $program; done
# To kill a process at a system call.
has strace || want strace
# For UEFI guests and VNC certificates.
[ -e /usr/share/ovmf/OVMF.fd ] || want ovmf
has swtpm || want swtpm
has mkfs.vfat || want dosfstools
has mcopy || want mtools
has openssl || want openssl
has curl || want curl
has zstd || want zstd
has bzip2 || want bzip2
has lzop || want lzop
# To read cloud-init seeds back.
has xorriso || want xorriso
/usr/bin/python3 -c 'import yaml' 2>/dev/null || want python3-yaml
# Checks the replies of the remote API against its OpenAPI document.
/usr/bin/python3 -c 'import jsonschema' 2>/dev/null || want python3-jsonschema
# The mail server that receives the tests' alerts.
/usr/bin/python3 -c 'import aiosmtpd' 2>/dev/null || want python3-aiosmtpd
# The browser of the web tests, its certificate store, and a font for the screenshots.
has chromium || want chromium
has certutil || want libnss3-tools
[ -d /usr/share/fonts/opentype/inter ] || want fonts-inter
# For emulated lab nodes: to build their image and their guests' Debian, and to log in.
has mmdebstrap || want mmdebstrap
has debootstrap || want debootstrap
has depmod || want kmod
has ssh || want openssh-client
# A dependency of the Debian package, which a test installs.
has addgroup || want adduser
# Ganeti's client, for the remote API tests. Only Debian's Python can import it.
/usr/bin/python3 -c 'import ganeti.rapi.client' 2>/dev/null || want python3-ganeti-rapi
# The lab's Ceph, and its clients.
for program in ceph-mon ceph-osd; do has $program || want $program; done
has rbd || want ceph-common
install_wanted
"$top/scripts/prometheus.sh"
"$top/scripts/web-libraries.sh" --tests "$cache/web"
"$top/scripts/eslint.sh" --install
"$top/scripts/htools.sh"
"$top/scripts/sshd.sh"

# Debian 13 ships QEMU 10.0; Debian 12 has it in its backports.
if ! has qemu-system-x86_64 && is_supported && [ "$(host_os)" = 'debian 12' ]; then
	if add_backports; then
		install_packages -t bookworm-backports qemu-system-x86 qemu-utils
	else
		say 'warning: bookworm-backports, which has QEMU 10.0, is unavailable; main has only 7.2' >&2
	fi
fi
has qemu-system-x86_64 || install_qemu qemu-system-x86
# The tests check the NBD exports with QEMU's tools.
if ! has qemu-io || ! has qemu-nbd; then install_qemu qemu-utils; fi
[ -e /usr/lib/x86_64-linux-gnu/qemu/block-rbd.so ] || install_qemu qemu-block-extra
