#!/bin/sh
# Installs a stock generator of API clients from PyPI into /var/cache/cardume/openapi-client, for the test that uses a
# generated client. Idempotent.
set -eu
. "$(dirname "$0")/lib.sh"

version=0.29.1
dir=$cache/openapi-client
[ "$("$dir/bin/openapi-python-client" --version 2>/dev/null)" != "openapi-python-client version: $version" ] || exit 0
need_root scripts/openapi-client.sh
/usr/bin/python3 -c 'import ensurepip' 2>/dev/null || install_packages python3-venv
say "installing openapi-python-client $version in $dir"
/usr/bin/python3 -m venv "$dir"
"$dir/bin/pip" install --quiet "openapi-python-client==$version"
