# What the test scripts share; sourced after lib.sh, never run.
# shellcheck shell=sh disable=SC2154 # lib.sh sets $top

# usage: prepare_tests TARGET
# Installs what every tier needs, and changes to the clone.
prepare_tests() {
	"$top/scripts/setup.sh" "$1"
	find_cargo || die 'there is no cargo that is new enough: run scripts/setup.sh'
	cd "$top" || exit
	if ! cargo nextest show-config version >/dev/null 2>&1; then
		version=$(sed -n 's/^nextest-version = "\(.*\)"$/\1/p' .config/nextest.toml)
		say "building and installing cargo-nextest $version, the test runner"
		cargo install --locked --debug --version "$version" cargo-nextest
	fi
	# Instances that run nothing have this OS definition.
	[ -x /usr/share/ganeti/os/noop/create ] || install_packages ganeti-os-noop
	scripts/guest.sh
}

# Always the whole workspace: a part of it has other features, and would be compiled again. With the tests come the programs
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
		say "the slowest tests; $times has them all"
		sed -n 's/^ *<testcase name="\([^"]*\)" classname="\([^"]*\)".* time="\([0-9.]*\)".*/\3 \2 \1/p' "$times" |
			LC_ALL=C sort -rn | LC_ALL=C awk 'NR <= 10 { printf "%9.1f s  %s %s\n", $1, $2, $3 }'
	fi
	# Only a complete run that passed has to have run every command.
	if [ "$status" = 0 ] && [ $# = 0 ]; then
		scripts/compatibility.sh "$profile" "$CARDUME_TEST_COMMAND_LOG" || status=$?
	fi
	return "$status"
}
