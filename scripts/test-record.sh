#!/bin/sh
# Runs one test for nextest, and appends a filter for it to DIRECTORY/passed or DIRECTORY/failed as soon as it ends.
# nextest's own report is written only at the end of a run, so a kill would lose it.
#
# usage: scripts/test-record.sh DIRECTORY PROGRAM [ARGUMENT...]
set -eu
record=$1
shift
[ "$NEXTEST_TEST_PHASE" = run ] || exec "$@"
status=0 outcome=passed
"$@" || status=$? outcome=failed
echo "(binary_id(=$NEXTEST_BINARY_ID) & test(=$NEXTEST_TEST_NAME))" >>"$record/$outcome"
exit "$status"
