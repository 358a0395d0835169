# Functions shared by the test scripts and bench.sh; source this file after lib.sh.
# shellcheck shell=sh disable=SC2154 # lib.sh sets $top

# usage: prepare_lab TARGET
# Installs what every lab needs and changes to the repository root.
prepare_lab() {
	"$top/scripts/setup.sh" "$1"
	find_cargo || die 'cargo is missing or too old: run scripts/setup.sh'
	cd "$top" || exit
	# The OS definition for test instances without a guest OS.
	[ -x /usr/share/ganeti/os/noop/create ] || install_packages ganeti-os-noop
	scripts/guest.sh
}

# usage: prepare_tests TARGET
# Likewise for what every tier needs.
prepare_tests() {
	prepare_lab "$1"
	if ! cargo nextest show-config version >/dev/null 2>&1; then
		version=$(sed -n 's/^nextest-version = "\(.*\)"$/\1/p' .config/nextest.toml)
		say "building and installing cargo-nextest $version, the test runner"
		cargo install --locked --debug --version "$version" cargo-nextest
	fi
	scripts/qemu.sh
}

# Always builds the whole workspace: a subset would enable different features and recompile. This also builds the binaries
# that the lab starts.
build_tests() {
	say 'building the tests'
	cargo test --quiet --locked --workspace --no-run
}

# usage: run_nextest PROFILE [NEXTEST_ARGUMENT...]
# Runs tests, and prints the ten slowest and the start of each failure's message: CI may keep only the end of the output.
run_nextest() {
	times=target/nextest/$1/junit.xml
	rm -f "$times"
	status=0
	cargo nextest run --cargo-quiet --locked --workspace --profile "$@" || status=$?
	if [ -f "$times" ]; then
		say "slowest tests (all timings are in $times)"
		sed -n 's/^ *<testcase name="\([^"]*\)" classname="\([^"]*\)".* time="\([0-9.]*\)".*/\3 \2 \1/p' "$times" |
			LC_ALL=C sort -rn | LC_ALL=C awk 'NR <= 10 { printf "%9.1f s  %s %s\n", $1, $2, $3 }'
		awk '/<failure [^>]*[^\/]>/ { left = 6; sub(/.*<failure [^>]*>/, "") } /^stack backtrace/ { left = 0 }
			left-- > 0 { if (sub(/<\/failure>.*/, "")) left = 0; print substr($0, 1, 400) }' "$times" |
			sed "s/&apos;/'/g; s/&quot;/\"/g; s/&lt;/</g; s/&gt;/>/g; s/&amp;/\\&/g"
	fi
	return "$status"
}

# usage: run_tests PROFILE [NEXTEST_ARGUMENT...]
# Runs a tier from its beginning, or the selected tests.
run_tests() {
	export CARDUME_TEST_COMMAND_LOG="$top/target/commands-$1.log"
	rm -f "$CARDUME_TEST_COMMAND_LOG"
	run_nextest "$@" || return
	# Check command coverage only after a complete, successful run.
	[ $# -gt 1 ] || scripts/compatibility.sh "$1" "$CARDUME_TEST_COMMAND_LOG"
}

digest() { sha256sum | cut -c1-16; }

# usage: open_record DIRECTORY NAME
# Sets $record to the directory in which a run keeps its progress. A new name discards the record of the earlier run.
open_record() {
	record=$1/$2
	[ -d "$record" ] || rm -rf "$1"
	mkdir -p "$record"
}

random_seed() { od -An -N4 -tu4 /dev/urandom | tr -d ' '; }

# usage: pin_tier PROFILE [NEXTEST_ARGUMENT...]
# Without arguments, replaces the calling script by its copy in a checkout of the run's commit, so that the working tree
# can change meanwhile. An unfinished run continues, unless COMMIT or a variable that decides its results is another one.
pin_tier() {
	[ $# = 1 ] && [ -z "${CARDUME_TEST_RECORD:-}" ] || return 0
	runs=$checkouts/$1-run
	# shellcheck disable=SC2012 # open_record has named it
	unfinished=$(ls "$runs" 2>/dev/null | head -n 1)
	commit=${unfinished%%-*}
	commit=$(git -C "$top" rev-parse -q --verify "${COMMIT:-${commit:-HEAD}}^{commit}") ||
		die "this clone does not have commit ${COMMIT:-${unfinished%%-*}}: name another with COMMIT=HEAD"
	settings=$({
		[ -z "${CARDUME_BIN:-}" ] || sha256sum <"$CARDUME_BIN"
		env | grep -E '^(CARDUME_(RELEASES|TEST_FAULTS|TEST_LOSSES|TEST_OPERATIONS|TEST_TAKEOVERS)|SEEDS|RUSTFLAGS|CARGO_PROFILE_[A-Z_]*)=' || true
	} | LC_ALL=C sort | digest)
	case $unfinished in "$commit-$settings"-*) seed=${unfinished##*-} ;; *) seed=$(random_seed) ;; esac
	CARDUME_TEST_SEED=${CARDUME_TEST_SEED:-$seed}
	open_record "$runs" "$commit-$settings-$CARDUME_TEST_SEED"
	# Another program's results say nothing about the commit.
	CARDUME_TEST_COMMIT=$(git -C "$top" rev-parse --short "$commit")${CARDUME_BIN:++CARDUME_BIN}
	[ -z "${CARDUME_BIN:-}" ] || CARDUME_BIN=$(realpath "$CARDUME_BIN")
	export CARDUME_TEST_RECORD="$record" CARDUME_TEST_HISTORY="$checkouts/$1-history" CARDUME_TEST_SEED CARDUME_TEST_COMMIT
	exec "$top/scripts/checkout.sh" "$1" "$commit" "scripts/test-$1.sh"
}

# usage: list_tests PROFILE
# Prints the binary and the name of each test of a tier.
list_tests() { cargo nextest list --cargo-quiet --locked --workspace --profile "$1" --message-format oneline; }

# usage: next_shard UNTIMED_SECONDS <TESTS
# Prints the first tests whose last times add up to the length of a shard, and at least one. Tests that run side by side
# only make it shorter.
next_shard() {
	awk -v history="$CARDUME_TEST_HISTORY" -v untimed="$1" -v limit="$((${SHARD_MINUTES:-25} * 60))" '
		BEGIN { while ((getline <history) > 0) if (NF == 6) seconds[$1 " " $2] = $5 }
		{ total += ($0 in seconds) ? seconds[$0] : untimed }
		NR == 1 || total <= limit'
}

# usage: run_tier PROFILE UNTIMED_SECONDS [NEXTEST_ARGUMENT...]
# Runs the selected tests, or else those that the run of pin_tier has not passed yet: in shards, at most SHARDS of them.
run_tier() {
	tier=$1 untimed=$2
	shift 2
	export CARDUME_TEST_SEED="${CARDUME_TEST_SEED:-$(random_seed)}"
	say "CARDUME_TEST_SEED=$CARDUME_TEST_SEED"
	if [ $# -gt 0 ]; then
		run_tests "$tier" "$@" || die "the tests failed with CARDUME_TEST_SEED=$CARDUME_TEST_SEED"
		return
	fi

	record=$CARDUME_TEST_RECORD
	export CARDUME_TEST_COMMAND_LOG="$record/commands.log"
	touch "$record/passed" "$record/failed" "$CARDUME_TEST_HISTORY"
	# A power failure may have torn a last line, and the next one must not continue it.
	sed -i -e "\$a\\" "$record/passed" "$record/failed" "$CARDUME_TEST_HISTORY"
	list_tests "$tier" >"$record/all"
	# Tests that have failed come last, so that repeated single shards reach all others.
	grep -vxFf "$record/passed" "$record/all" | awk -v failed="$record/failed" '
		BEGIN { while ((getline <failed) > 0) has_failed[$0] }
		$0 in has_failed { last = last $0 "\n"; next }
		{ print }
		END { printf "%s", last }' >"$record/left"
	shards=0
	while [ -s "$record/left" ] && [ $shards != "${SHARDS:-}" ]; do
		shards=$((shards + 1))
		next_shard "$untimed" <"$record/left" >"$record/shard"
		size=$(wc -l <"$record/shard")
		say "commit $CARDUME_TEST_COMMIT, shard $shards: $size of the $(wc -l <"$record/left") tests that are left"
		sed -i "1,${size}d" "$record/left"
		status=0
		run_nextest "$tier" -E "$(sed 's/\(.*\) \(.*\)/(binary_id(=\1) \& test(=\2))/' "$record/shard" | paste -sd '|')" \
			--config "target.'cfg(unix)'.runner = ['$top/scripts/test-record.sh']" || status=$?
		# The record decides below. After a failed test or preparation, other shards are still worth running.
		case $status in
		0 | 100) ;;
		105) cat "$record/shard" >>"$record/failed" ;;
		*) die "the shard has not ended; 'make test-$tier' continues the run" ;;
		esac
	done

	if grep -vxFf "$record/passed" "$record/all" >"$record/left"; then
		grep -xFf "$record/failed" "$record/left" | sed 's/^/failed: /'
		die "$(wc -l <"$record/left") tests have not passed on commit $CARDUME_TEST_COMMIT with CARDUME_TEST_SEED=$CARDUME_TEST_SEED; 'make test-$tier' runs them, and COMMIT=HEAD begins a new run"
	fi
	scripts/compatibility.sh "$tier" "$CARDUME_TEST_COMMAND_LOG"
	if [ -s "$record/failed" ]; then
		say 'warning: these tests passed only after they had failed:'
		sort -u "$record/failed"
	fi
	rm -rf "$record"
	say "all tests passed on commit $CARDUME_TEST_COMMIT with CARDUME_TEST_SEED=$CARDUME_TEST_SEED"
}
