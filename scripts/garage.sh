#!/bin/sh
# Installs conda-forge's Garage, the S3 server of the backup tests, as /var/cache/cardume/garage/bin/garage. Idempotent.
set -eu
. "$(dirname "$0")/lib.sh"

pin=2.2.0
dir=$cache/garage
[ ! -x "$dir/bin/garage" ] || exit 0
command -v micromamba >/dev/null || die "install micromamba, or put Garage $pin at $dir/bin/garage"
need_root 'scripts/garage.sh'

say "installing conda-forge's garage $pin in $dir"
rm -rf "$dir"
micromamba create --quiet --yes --prefix "$dir" --override-channels --channel conda-forge "garage=$pin" </dev/null ||
	die 'micromamba could not install garage: see above'
