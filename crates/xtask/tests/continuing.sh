#!/bin/sh
# Tests run_tier of scripts/test-lib.sh with the real nextest, on a project of three tests in the current directory.
#
# usage: continuing.sh SCRIPTS_DIRECTORY
set -eux
mkdir .config scripts src target
cp "$1/lib.sh" "$1/test-lib.sh" "$1/test-record.sh" scripts
cp "$1/../rust-toolchain.toml" .
printf '[package]\nname = "sample"\nedition = "2024"\n[workspace]\n' >Cargo.toml
printf '[profile.long]\ntest-threads = 1\nfail-fast = false\ndefault-filter = "not test(other)"\n' >.config/nextest.toml
for name in a b c other; do
	echo "#[test] fn $name() { assert!(std::process::Command::new(\"scripts/case\").arg(\"$name\").status().unwrap().success()) }"
done >src/lib.rs
cat >scripts/case <<'END'
#!/bin/sh
printf %s "$1" >>target/ran
echo "$CARDUME_TEST_SEED" >>target/seeds
# The process groups of the tier and of this test.
[ "$1" != "${KILL:-}" ] || kill -s KILL -- "-$TIER" 0
[ "$1" != "${FAIL:-}" ] && printf %s "$1" >>"$CARDUME_TEST_COMMAND_LOG"
END
cat >scripts/compatibility.sh <<'END'
#!/bin/sh
cp "$2" target/commands && [ "${FAIL:-}" != coverage ]
END
cat >scripts/tier <<'END'
#!/bin/sh -eu
. scripts/lib.sh
. scripts/test-lib.sh
export TIER=$$
run_tier long "$@"
END
chmod +x scripts/*
cargo generate-lockfile --offline

# usage: expect passes|fails TESTS_THAT_RUN [VARIABLE=VALUE...] COMMAND...
expect() {
	expected="$1 $2" outcome=passes
	shift 2
	: >target/ran
	setsid --wait env "$@" >target/output || outcome=fails
	[ "$outcome $(cat target/ran)" = "$expected" ]
}
seeds() { sort -u target/seeds | wc -l; }

# A killed run continues with its seed and its log of commands, even if its last record is torn.
expect fails ab KILL=b scripts/tier
printf '(binary_id(=sam' | tee -a target/runs/long/*/passed
expect fails bc KILL=c scripts/tier
expect passes c scripts/tier
[ "$(seeds) $(cat target/commands)" = '1 abc' ]

# A finished run is not continued. A selection neither uses nor changes the record, and a failure is not forgotten.
expect fails abc FAIL=b scripts/tier
[ "$(seeds)" = 2 ]
expect passes ab scripts/tier a b
expect fails b FAIL=coverage scripts/tier
expect passes '' scripts/tier
grep -F 'test(=b)' target/output

# Another seed, source or binary starts a new run.
expect fails abc FAIL=c scripts/tier
expect fails c FAIL=c CARDUME_TEST_SEED="$(tail -n 1 target/seeds)" scripts/tier
expect fails abc FAIL=c CARDUME_TEST_SEED=7 scripts/tier
echo >>scripts/case
expect fails abc FAIL=c scripts/tier
for build in 1 2; do
	echo "$build" >target/program
	expect fails abc FAIL=c CARDUME_BIN=target/program scripts/tier
done
