#!/bin/sh
# Builds the released binary for the upgrade tests and prints its path as the last line. The binary is kept in the
# cache, which is visible on lab nodes.
set -eu
. "$(dirname "$0")/lib.sh"

# Version 0.1.0, feature level 1.
commit=daebbe9
program=$cache/released/$commit/cardume

if [ ! -x "$program" ]; then
	find_cargo || die 'cargo is missing or too old: run scripts/setup.sh'
	git -C "$top" cat-file -e "$commit^{commit}" 2>/dev/null ||
		die "this clone does not have commit $commit: run 'git fetch --unshallow', or set CARDUME_RELEASED_BIN"
	mkdir -p "$cache/released/$commit"
	work=$(mktemp -d "$cache/released/.work.XXXXXX")
	trap 'rm -rf "$work"' EXIT
	trap 'exit 1' HUP INT TERM
	say "building the released binary, commit $commit" >&2
	git -C "$top" archive "$commit" | tar -x -C "$work"
	(cd "$work" && CARGO_PROFILE_RELEASE_DEBUG=0 cargo build --quiet --locked --release -p cardume --target-dir target)
	mv "$work/target/release/cardume" "$program"
fi
echo "$program"
