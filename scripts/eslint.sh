#!/bin/sh
# Runs ESLint, with its recommended rules, on the scripts of the web interface. Installs it in ~/.cache/cardume if needed.
#
# usage: scripts/eslint.sh [--install]     --install: only install it
set -eu
. "$(dirname "$0")/lib.sh"

version=9.39.1
dir=${XDG_CACHE_HOME:-$HOME/.cache}/cardume/eslint-$version
if [ ! -x "$dir/node_modules/.bin/eslint" ]; then
	say "installing ESLint $version in $dir"
	npm install --silent --ignore-scripts --no-audit --no-fund --prefix "$dir" "eslint@$version" "@eslint/js@$version" globals@16.5.0 ||
		die 'npm cannot install ESLint; scripts/setup.sh installs npm'
fi
[ "${1:-}" != --install ] || exit 0

# The configuration imports packages, so it has to be beside them.
cat >"$dir/config.mjs" <<END
import js from "@eslint/js";
import globals from "globals";
export default [js.configs.recommended, { languageOptions: { globals: globals.browser } }];
END
cd "$top"
"$dir/node_modules/.bin/eslint" --config "$dir/config.mjs" --max-warnings 0 crates/web/assets
