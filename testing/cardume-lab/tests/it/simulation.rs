//! Tests of the `cardume sim` command.

use std::process::Command;

/// Addresses and hash keys are constant within a process, so it takes two to show that nothing depends on them.
#[test]
fn the_same_seed_gives_the_same_trace_in_two_processes() {
    let trace = |options: &str| {
        let line = format!("sim ha --trace --seeds 1 --nodes 3 {options}");
        let output = Command::new(env!("CARGO_BIN_EXE_cardume-lab")).args(line.split(' ')).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
        output.stderr
    };
    for options in ["--from 2", "--from 2 --consensus"] {
        assert!(trace(options) == trace(options), "'{options}' gives two traces");
    }
    assert!(trace("--from 2") != trace("--from 8"));
}
