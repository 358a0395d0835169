#!/bin/bash
# Runs rustc, without optimisation for the test binaries that take far longer to optimise than to run. Cargo's profiles
# can't tell a crate, which the simulations and labs need optimised, from its tests.
# This needs bash, because dash drops variables with a hyphen in their name, such as CARGO_BIN_EXE_cardume-lab.
case "${CARGO_PKG_NAME:-} $* " in
'consensus '*' --test '* | 'ha-rules '*' --test '* | 'mirror '*' --test '* | 'model '*' --test '* | \
	'nbd '*' --test '* | 'placement '*' --test '* | 'rpc '*' --test '*)
	exec "$@" -C opt-level=0
	;;
esac
exec "$@"
