#!/bin/sh
# make bench: runs the commands that docs/performance.md and docs/internals/benchmarks.md name in their blocks, and
# replaces each block's content with the tables that its command prints (docs/internals/testing.md).
#
# usage: scripts/bench.sh [BLOCK...]
set -eu
. "$(dirname "$0")/lib.sh"
. "$top/scripts/test-lib.sh"
[ -z "${CARDUME_BIN:-}" ] || CARDUME_BIN=$(realpath -e "$CARDUME_BIN")
work=$(realpath -m "${CARDUME_BENCH_DIR:-/var/tmp}")/cardume-benchmarks
cd "$top"

user_page=docs/performance.md
developer_page=docs/internals/benchmarks.md
logs=$top/target/bench
# Version 0.9.0.
baseline=8365bd52
# For the blocks' commands.
export BASELINE="${CARDUME_RELEASES:-$cache/released}/$baseline/cardume"

# Prints the arguments of cardume for block $1.
arguments_of() { sed -n "s/^<!-- block $1: cardume \(.*\) -->$/\1/p" $user_page $developer_page; }

# Installs what the arguments $1 need beyond scripts/setup.sh.
prepare() {
	case $1 in *--baseline*) scripts/released.sh $baseline ;; esac
	case $1 in *--image*) scripts/test-images.sh ;; esac
	case $1 in *history* | *distant-restore*) scripts/garage.sh ;; esac
	case $1 in 'bench ft'*) scripts/qemu.sh ;; esac
}

# Prints the commit of the source tree. What this script writes does not count, so a run continues after that was committed.
source_commit() {
	set -- . ":!$user_page" ":!$developer_page" ':!docs/images/overhead.svg'
	changes=$(git status --porcelain -- "$@") || return
	echo "$(git log -1 --abbrev=8 --format=%h -- "$@")${changes:+-modified}"
}

machine() {
	cpu=$(sed -n 's/^model name[^:]*: //p' /proc/cpuinfo | sed -E 's/\((R|TM)\)| Proc[a-z]*//g; q')
	memory=$(awk '/^MemTotal/ { printf "%.0f", $2 / 1048576 }' /proc/meminfo)
	kvm=without
	[ ! -e /dev/kvm ] || kvm=with
	echo "$(nproc) × $cpu, $memory GiB, $(df --output=fstype "$work" | tail -n 1), Linux $(uname -r), $kvm \`/dev/kvm\`"
}

# Labs outlive a benchmark that was killed.
clean_up() {
	for lab in "$work/lab" "$work/lab-baseline" "$work/xfs/lab" "$work/xfs/lab-baseline"; do
		[ ! -d "$lab" ] || "$CARDUME_BIN" lab --dir "$lab" down
	done
	if mountpoint -q "$work/xfs"; then umount "$work/xfs"; fi
	rm -rf "$work/xfs" "$work/xfs.img" "$work/lab-bare"
}

mount_xfs() {
	mkdir "$work/xfs"
	fallocate -l 12G "$work/xfs.img"
	mkfs.xfs -q -K -m reflink=1 "$work/xfs.img"
	# Without direct I/O, the host's page cache would be measured.
	device=$(losetup --find --show --direct-io=on "$work/xfs.img")
	mount "$device" "$work/xfs" || true
	# A mounted device is detached when it is unmounted.
	losetup --detach "$device"
	mountpoint -q "$work/xfs" || die "can't mount XFS: see above"
}

# usage: measure BLOCK ARGUMENTS FILE
# Creates the file with the block's new content, unless the benchmark fails.
measure() {
	log=$logs/$1.log dir=$work/lab options=
	clean_up
	case $1 in *-xfs)
		mount_xfs
		dir=$work/xfs/lab
		;;
	esac
	# shellcheck disable=SC2016 # for the inner shell
	case $2 in bench*) options='--dir "$1" --json "$2"' ;; esac
	rm -f "$logs/succeeded"
	# A lab that is left behind must not hold the lock.
	{ CARDUME_TABLES=markdown sh -uc "\"\$0\" $2 $options" "$CARDUME_BIN" "$dir" "$logs/$1.json" && touch "$logs/succeeded"; } \
		</dev/null 2>&1 9>&- | tee "$log" 9>&-
	[ -e "$logs/succeeded" ] && grep -q '^|' "$log" || return 0
	{
		echo "\`cardume $2\`, at \`$commit\`$footnote."
		awk '
			sub(/^Table: /, "") { print "\n" $0 ":" }
			/^\|/ { print (in_table ? "" : "\n") $0 }
			{ in_table = /^\|/ }' "$log"
	} >"$3.new"
	sync "$3.new"
	mv "$3.new" "$3"
}

# usage: write_block BLOCK FILE
# Also adds this run's footnote at the end of the block's page, and removes those that are no longer used.
write_block() {
	page=$(grep -l "^<!-- block $1:" $user_page $developer_page)
	note="$footnote: $origin" awk -v start="<!-- block $1:" -v file="$2" -v ours="$footnote" '
		/^<!-- end -->$/ { is_old = 0 }
		is_old { next }
		match($0, /\[\^[0-9a-z]+\]/) {
			label = substr($0, RSTART, RLENGTH)
			if (RSTART > 1) used[label] = 1
			else if (label == ours || !used[label]) next
		}
		{ print; last = $0 }
		index($0, start) == 1 {
			while ((getline line <file) > 0) print line
			print ""
			is_old = 1
		}
		END { print (last ~ /^(\[\^|$)/ ? "" : "\n") ENVIRON["note"] }' "$page" >"$logs/page"
	sync "$logs/page"
	mv "$logs/page" "$page"
}

# Without its end, a block would take the text after it along.
for page in $user_page $developer_page; do
	awk '/^<!-- block / && open++ || /^<!-- end -->$/ && --open { exit } END { exit open != 0 }' "$page" ||
		die "each block in $page needs one '<!-- end -->'"
done
all=$(sed -n 's/^<!-- block \([a-z0-9-]*\): .*/\1/p' $user_page $developer_page)
blocks=${*:-$all}
for block in $blocks; do
	echo "$all" | grep -qxF -e "$block" || die "there is no block '$block'; there are: $(echo "$all" | xargs)"
done
if [ -n "${CARDUME_BIN:-}" ]; then
	commit=${COMMIT:-} build=${BUILD:-Prebuilt program}
	[ -n "$commit" ] || die 'with CARDUME_BIN, set COMMIT to the commit that it was built from'
else
	build='Build with link-time optimisation'
	commit=$(source_commit) || die "the commit is unknown: run this in a Git clone, or set CARDUME_BIN and COMMIT"
fi

prepare_lab 'make bench'
mkdir -p "$work" "$logs"
exec 9<"$work"
flock -n 9 || die "another 'make bench' is using $work; wait until it has ended"
for block in $blocks; do prepare "$(arguments_of "$block")"; done
if [ -z "${CARDUME_BIN:-}" ]; then
	say 'building the programs of the package'
	build_programs --profile dist --quiet
	CARDUME_BIN=$top/target/dist/cardume
fi
export CARDUME_BIN
trap clean_up EXIT
trap 'exit 1' HUP INT TERM

origin="$build, on $(machine)."
footnote="[^$(echo "$origin" | digest | cut -c1-6)]"
runs=$top/target/runs/bench
if [ $# -gt 0 ]; then
	# As with the tests, a selection neither reads nor writes the record of a whole run.
	runs=$runs-selection
	rm -rf "$runs"
fi
open_record "$runs" "$(echo "$commit $origin" | cat - "$CARDUME_BIN" | digest)"

failed=
for block in $blocks; do
	arguments=$(arguments_of "$block")
	result=$record/$block-$(echo "$arguments" | digest)
	if [ -e "$result" ]; then
		say "$block: already measured; to start again, remove $runs"
	else
		say "$block, at $(date +%T): cardume $arguments"
		measure "$block" "$arguments" "$result"
	fi
	if [ -e "$result" ]; then write_block "$block" "$result"; else failed="$failed $block"; fi
done
[ -z "$failed" ] ||
	die "these blocks failed or printed no table, and keep their old figures:$failed; see $logs, and repeat the command"
rm -rf "$runs"
say "wrote $user_page and $developer_page; check that their text, README.md and SPECIFICATION.md agree with the new figures"
