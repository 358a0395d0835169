#!/bin/sh
# Unpacks Debian's promtool, Prometheus and node exporter into /var/cache/cardume/prometheus, for the tests and the benchmark
# of the metrics. Installing the packages would start their services. Idempotent.
set -eu
. "$(dirname "$0")/lib.sh"

dir=$cache/prometheus
[ ! -x "$dir/promtool" ] || exit 0
begin_unpacking "$dir" "put promtool, prometheus and prometheus-node-exporter into $dir"

say "unpacking Prometheus into $dir"
extract_package prometheus
extract_package prometheus-node-exporter
# After Debian 12, it has a package of its own.
[ -x root/usr/bin/promtool ] || extract_package promtool
# promtool comes last, since it marks the directory as complete.
mv root/usr/bin/prometheus root/usr/bin/prometheus-node-exporter root/usr/bin/promtool "$dir/"
