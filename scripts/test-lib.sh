# Functions shared by the test scripts; source this file after lib.sh.
# shellcheck shell=sh disable=SC2154 # lib.sh sets $top

# usage: prepare_tests TARGET
# Installs what every tier needs and changes to the repository root.
prepare_tests() {
	"$top/scripts/setup.sh" "$1"
	find_cargo || die 'cargo is missing or too old: run scripts/setup.sh'
	cd "$top" || exit
	if ! cargo nextest show-config version >/dev/null 2>&1; then
		version=$(sed -n 's/^nextest-version = "\(.*\)"$/\1/p' .config/nextest.toml)
		say "building and installing cargo-nextest $version, the test runner"
		cargo install --locked --debug --version "$version" cargo-nextest
	fi
	# The OS definition for test instances without a guest OS.
	[ -x /usr/share/ganeti/os/noop/create ] || install_packages ganeti-os-noop
	scripts/guest.sh
}

# Always builds the whole workspace: a subset would enable different features and recompile. This also builds the binaries
# that the lab starts.
build_tests() {
	say 'building the tests'
	cargo test --quiet --locked --workspace --no-run
}

# usage: run_tests PROFILE [NEXTEST_ARGUMENT...]
# Runs a tier and prints its ten slowest tests, also after a failure.
run_tests() {
	profile=$1
	shift
	times=target/nextest/$profile/junit.xml
	export CARDUME_TEST_COMMAND_LOG="$top/target/commands-$profile.log"
	rm -f "$times" "$CARDUME_TEST_COMMAND_LOG"
	status=0
	cargo nextest run --cargo-quiet --locked --workspace --profile "$profile" "$@" || status=$?
	if [ -f "$times" ]; then
		say "slowest tests (all timings are in $times)"
		sed -n 's/^ *<testcase name="\([^"]*\)" classname="\([^"]*\)".* time="\([0-9.]*\)".*/\3 \2 \1/p' "$times" |
			LC_ALL=C sort -rn | LC_ALL=C awk 'NR <= 10 { printf "%9.1f s  %s %s\n", $1, $2, $3 }'
	fi
	# Check command coverage only after a complete, successful run.
	if [ "$status" = 0 ] && [ $# = 0 ]; then
		scripts/compatibility.sh "$profile" "$CARDUME_TEST_COMMAND_LOG" || status=$?
	fi
	return "$status"
}
