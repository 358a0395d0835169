#!/bin/sh
# Keeps the built dependencies between CI runs, in CARDUME_DEPENDENCY_CACHE. The workspace's own crates are never kept:
# Cargo judges them by the files' times, which mean nothing in another clone.
#
# usage: scripts/dependency-cache.sh restore    does nothing if target/debug exists, or the cache is for another build
#        scripts/dependency-cache.sh save       replaces the cache, unless it is for this build
set -eu
. "$(dirname "$0")/lib.sh"
find_cargo || exit 0
cd "$top"
dir=${CARDUME_DEPENDENCY_CACHE:-$cache/dependencies}

# Cargo checks each dependency itself. The key only keeps unused ones from piling up.
key=$({
	cat Cargo.lock Cargo.toml .ci/run
	cargo --version
} | sha256sum | cut -c1-16)
entry=$dir/build-$key

# usage: make_work_directory PARENT; the copy is renamed when it is complete
make_work_directory() {
	mkdir -p "$1"
	work=$(mktemp -d "$1/partial.XXXXXX")
	trap 'rm -rf "$work"' EXIT
	trap 'exit 1' HUP INT TERM
}

case ${1:-} in
restore)
	if [ ! -d "$entry" ] || [ -e target/debug ]; then exit 0; fi
	say "using the built dependencies in $entry"
	make_work_directory target
	cp -a "$entry" "$work/debug"
	mv -T "$work/debug" target/debug
	;;
save)
	[ ! -d "$entry" ] || exit 0
	rm -rf "$dir"/build-????????????????
	make_work_directory "$dir"
	mkdir "$work/debug"
	# Marks it as a directory that Cargo may clean.
	echo 'Signature: 8a477f597d28d172789f06886806bc55' >"$work/CACHEDIR.TAG"
	cp -a target/debug/.fingerprint target/debug/build target/debug/deps "$work/debug"
	cargo clean --quiet --locked --workspace --target-dir "$work"
	mv -T "$work/debug" "$entry"
	;;
*) die 'usage: scripts/dependency-cache.sh restore|save' ;;
esac
