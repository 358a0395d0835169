#!/bin/sh
# Tests scripts/bench.sh in the current directory, with a page of three blocks and a program that prints tables.
#
# usage: bench.sh SCRIPTS_DIRECTORY
set -eux
mkdir -p docs/internals scripts
cp "$1/lib.sh" "$1/test-lib.sh" "$1/bench.sh" scripts
echo 'prepare_lab() { :; }' >>scripts/test-lib.sh
page=docs/performance.md
for name in a b c; do
	printf '<!-- block %s: cardume bench %s -->\nold\n<!-- end -->\ntext\n' $name $name
done >$page
second_page=docs/internals/benchmarks.md
: >$second_page
cat >program <<'END'
#!/bin/sh
printf %s "$2" >>ran
[ "$2" = "${SILENT:-}" ] || printf 'progress\nTable: Title\n| %s |\n| 1 |\nnote\n| second |\n' "$CARDUME_TABLES"
[ "$2" != "${KILL:-}" ] || kill -s KILL 0
[ "$2" != "${FAIL:-}" ]
END
chmod +x program
export CARDUME_BIN=program CARDUME_BENCH_DIR=. COMMIT=one

# usage: expect passes|fails BLOCKS_THAT_RUN [VARIABLE=VALUE...] COMMAND...
expect() {
	expected="$1 $2" outcome=passes
	shift 2
	: >ran
	setsid --wait env "$@" || outcome=fails
	# The children of a killed run may hold the lock a little longer.
	[ ! -d cardume-benchmarks ] || flock cardume-benchmarks true
	[ "$outcome $(cat ran)" = "$expected" ]
}
count() { grep -c "$1" $page; }

expect fails '' scripts/bench.sh a unknown
expect fails '' COMMIT= scripts/bench.sh

# Only a benchmark that succeeds replaces its block, and a run continues with the others.
expect fails ab KILL=b scripts/bench.sh
expect fails bc FAIL=b SILENT=c scripts/bench.sh
[ "$(count '^old')" = 2 ]
[ "$(sed -n 3,12p $page | tr '\n' /)" = '/Title://| markdown |/| 1 |//| second |//<!-- end -->/text/' ]

# A selection leaves the record alone, and each block keeps its own origin.
expect passes c COMMIT=two BUILD=Other scripts/bench.sh c
[ "$(count 'at .one') $(count 'at .two') $(count '^\[^')" = '1 1 2' ]
expect passes bc scripts/bench.sh
[ "$(count 'at .one') $(count '^text') $(count '^\[^')" = '3 3 1' ]

# A finished run is not continued, nor is that of another program. A changed command is repeated.
expect fails abc FAIL=c scripts/bench.sh
echo >>program
expect fails abc FAIL=c scripts/bench.sh
sed -i 's/bench a -->/bench a --runs 2 -->/' $page
expect passes ac scripts/bench.sh

# A block is written on its own page, with its footnote.
printf '<!-- block d: cardume bench d -->\nold\n<!-- end -->\n' >$second_page
expect passes abcd scripts/bench.sh
[ "$(grep -c -e 'at .one' -e '^\[^' $second_page) $(count 'at .one')" = '2 3' ]

sed -i '0,/<!-- end -->/s///' $page
expect fails '' scripts/bench.sh
