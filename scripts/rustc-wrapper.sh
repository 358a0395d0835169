#!/bin/bash
# Runs rustc, without optimisation for what takes far longer to optimise than to run. Cargo's profiles can't tell a crate
# from its tests: the simulations and labs need the libraries optimised, and the simulator runs only in its own tests.
# This needs bash, because dash drops variables with a hyphen in their name, such as CARGO_BIN_EXE_cardume-lab.
case "${CARGO_PKG_NAME:-} $* " in
'consensus '*' --test '* | 'ha-rules '*' --test '* | 'mirror '*' --test '* | 'model '*' --test '* | \
	'nbd '*' --test '* | 'placement '*' --test '* | 'rpc '*' --test '* | 'sim '*' --crate-type lib '*)
	exec "$@" -C opt-level=0
	;;
esac
exec "$@"
