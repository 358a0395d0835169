#!/bin/sh
# make test-emulated: clusters on emulated machines with Debian, LVM, KVM and Xen, on which our package is installed. The
# program is the release build: these machines are slow. CARDUME_BIN names another one; arguments go to nextest.
set -eu
. "$(dirname "$0")/lib.sh"
"$top/scripts/setup.sh" 'make test-emulated'
find_cargo || die 'there is no cargo that is new enough: run scripts/setup.sh'
"$top/scripts/guest.sh"
cd "$top"
if [ -z "${CARDUME_BIN:-}" ]; then
	say 'building (release)'
	cargo build --quiet --locked --release -p cardume
	CARDUME_BIN=$top/target/release/cardume
fi
# The whole workspace, as for 'make test': a part of it has other features, and would be built again.
say 'building the tests'
cargo test --quiet --locked --workspace --no-run
driver=$(cargo test --quiet --locked --workspace --test xen --no-run --message-format=json-render-diagnostics |
	sed -n 's|.*"executable":"\([^"]*/xen-[^"]*\)".*|\1|p')
CARDUME_XEN_TESTS=$top/target/xen-tests
strip -o "$CARDUME_XEN_TESTS" "$driver"
CARDUME_PACKAGE=$(target/debug/xtask deb --program "$CARDUME_BIN" --uncompressed --output target/emulated | tail -n 1)
CARDUME_PACKAGE=$(realpath "$CARDUME_PACKAGE")
export CARDUME_BIN CARDUME_PACKAGE CARDUME_XEN_TESTS
"$CARDUME_BIN" lab image
say 'tests on emulated machines'
if cargo nextest --version >/dev/null 2>&1; then
	cargo nextest run --locked --no-fail-fast --profile emulated --workspace "$@"
else
	cargo test --locked --workspace --test cluster -- --test-threads=1 machines::
fi
