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
# Runs tests and prints the ten slowest, also after a failure.
run_nextest() {
	times=target/nextest/$1/junit.xml
	rm -f "$times"
	status=0
	cargo nextest run --cargo-quiet --locked --workspace --profile "$@" || status=$?
	if [ -f "$times" ]; then
		say "slowest tests (all timings are in $times)"
		sed -n 's/^ *<testcase name="\([^"]*\)" classname="\([^"]*\)".* time="\([0-9.]*\)".*/\3 \2 \1/p' "$times" |
			LC_ALL=C sort -rn | LC_ALL=C awk 'NR <= 10 { printf "%9.1f s  %s %s\n", $1, $2, $3 }'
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

# Prints a digest of what decides the tests' results, except for the seed. Tests also read scripts, samples and the manual.
build_digest() {
	{
		find . \( -path ./.git -o -path ./target -o -path ./guest/target -o -name __pycache__ \) -prune \
			-o -type f -exec sha256sum {} +
		[ -z "${CARDUME_BIN:-}" ] || sha256sum "$CARDUME_BIN"
		env | grep -E '^(CARDUME_(RELEASES|TEST_FAULTS|TEST_LOSSES|TEST_OPERATIONS|TEST_TAKEOVERS)|SEEDS|RUSTFLAGS|CARGO_PROFILE_[A-Z_]*)=' || true
		cargo --version
	} | LC_ALL=C sort | digest
}

# usage: run_tier PROFILE [NEXTEST_ARGUMENT...]
# Like run_tests, with CARDUME_TEST_SEED or a random seed. A run without arguments keeps a record in
# target/runs/PROFILE/BUILD-SEED until all its tests have passed, and continues the run that it finds there.
run_tier() {
	seed=${CARDUME_TEST_SEED:-$(od -An -N4 -tu4 /dev/urandom | tr -d ' ')}
	if [ $# -gt 1 ]; then
		say "CARDUME_TEST_SEED=$seed"
		export CARDUME_TEST_SEED="$seed"
		run_tests "$@" || die "the tests failed with CARDUME_TEST_SEED=$seed"
		return
	fi

	runs=$top/target/runs/$1 build=$(build_digest)
	for record in "$runs/$build"-*; do
		[ ! -d "$record" ] || seed=${CARDUME_TEST_SEED:-${record##*-}}
	done
	open_record "$runs" "$build-$seed"
	touch "$record/passed"
	# A power failure may have torn the last line.
	sed -i '/^(binary_id(=[^()]*) & test(=[^()]*))$/!d' "$record/passed"
	[ ! -s "$record/passed" ] ||
		say "continuing a run in which $(wc -l <"$record/passed") tests have passed; to start again, remove $runs"
	say "CARDUME_TEST_SEED=$seed"
	export CARDUME_TEST_SEED="$seed" CARDUME_TEST_COMMAND_LOG="$record/commands.log"

	run_nextest "$1" --no-tests=pass -E "not ($(tr '\n' '|' <"$record/passed") none())" \
		--config "target.'cfg(unix)'.runner = ['$top/scripts/test-record.sh', '$record']" ||
		die "the run with CARDUME_TEST_SEED=$seed has not passed; 'make test-$1' runs its failed and remaining tests"
	scripts/compatibility.sh "$1" "$CARDUME_TEST_COMMAND_LOG"
	if [ -s "$record/failed" ]; then
		say 'warning: these tests passed only after they had failed:'
		sort -u "$record/failed"
	fi
	rm -rf "$runs"
	say "all tests passed with CARDUME_TEST_SEED=$seed"
}
