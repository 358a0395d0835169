#!/bin/sh
# The preparations of .config/nextest.toml that have no script of their own. Tests get the variables in $NEXTEST_ENV.
#
# usage: scripts/prepare.sh program NAME PACKAGE...     installs the packages unless the program exists
#        scripts/prepare.sh arm64                       builds the package of the arm64 witness
#        scripts/prepare.sh iso                         builds the installer image with $CARDUME_PACKAGE
#        scripts/prepare.sh xen-tests                   builds the tests that run in a Xen dom0
set -eu
. "$(dirname "$0")/lib.sh"
cd "$top"

case ${1:-} in
program)
	program=$2
	shift 2
	command -v "$program" >/dev/null || install_packages "$@"
	;;
arm64)
	command -v qemu-aarch64 >/dev/null || install_packages qemu-user
	program=$(scripts/arm64.sh --unoptimised)
	output=$(target/debug/xtask deb --architecture arm64 --program "$program" --uncompressed --output target/arm64)
	echo "CARDUME_ARM64_PACKAGE=$(echo "$output" | tail -n 1)" >>"$NEXTEST_ENV"
	;;
iso)
	command -v smbd >/dev/null || install_packages samba
	package=${CARDUME_PACKAGE:?run make test-emulated}
	# The stages that have passed are kept beside the image.
	inputs=$(find "$package" target/debug/cardume-installer scripts/iso.sh scripts/installer-deb.sh crates/node/installer -type f -exec sha256sum {} + | sort | sha256sum)
	dir=$top/target/emulated/image/$(echo "$inputs" | cut -c1-16)
	if [ ! -e "$dir/image.iso" ]; then
		rm -rf "${dir%/*}"
		mkdir -p "$dir"
		REPOSITORY_URL='' scripts/iso.sh --package "$package" --installer target/debug/cardume-installer --quick --output target/emulated
		mv target/emulated/cardume_*.iso "$dir/image.iso"
	fi
	echo "CARDUME_IMAGE=$dir/image.iso" >>"$NEXTEST_ENV"
	;;
xen-tests)
	driver=$(cargo test --quiet --locked --workspace --test xen --no-run --message-format=json-render-diagnostics |
		sed -n 's|.*"executable":"\([^"]*/xen-[^"]*\)".*|\1|p')
	strip -o target/xen-tests "$driver"
	echo "CARDUME_XEN_TESTS=$top/target/xen-tests" >>"$NEXTEST_ENV"
	;;
*) die 'usage: scripts/prepare.sh program NAME PACKAGE... | arm64 | iso | xen-tests' ;;
esac
