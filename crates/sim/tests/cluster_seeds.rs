//! A cluster under random faults: the protocol's invariants hold after every step, and in the end everything is in order
//! again by itself.
//!
//! `SEEDS=a..b` runs those seeds instead of the few of a normal run, `TRACE=1` prints what happens, `TRACE_DISK=2` also all that
//! the replicas of that disk take and want done.
#![allow(clippy::expect_used, reason = "helpers of tests are tests too")]

use std::ops::Range;

use sim::cluster::{self, Plan, Tally};

#[allow(clippy::disallowed_methods, reason = "which seeds are run is no part of a run")]
fn seeds(usual: Range<u64>) -> Range<u64> {
    let Ok(text) = std::env::var("SEEDS") else { return usual };
    let parsed = text.split_once("..").and_then(|(from, to)| Some(from.parse().ok()?..to.parse().ok()?));
    parsed.unwrap_or_else(|| panic!("SEEDS is {text:?}, not like 100..200"))
}

fn plan(seed: u64) -> Plan {
    let trace_disk = std::env::var_os("TRACE_DISK").and_then(|disk| disk.to_str()?.parse().ok());
    Plan { trace: std::env::var_os("TRACE").is_some(), trace_disk, ..Plan::new(seed) }
}

fn run(seed: u64) -> (u64, Tally) {
    cluster::run(plan(seed)).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"))
}

/// A part of them, so that several are run at once. Runs in which nothing happened would keep every promise, too.
fn part(usual: Range<u64>, consensus: bool) {
    let one =
        |seed| cluster::run(Plan { consensus, ..plan(seed) }).unwrap_or_else(|why| panic!("seed {seed}: {why}")).1;
    let all: Vec<Tally> = seeds(usual.clone()).map(one).collect();
    // Not all in one run: of a few seeds, each change of the code makes other runs.
    let events: [fn(&Tally) -> bool; 3] = [|it| it.offices > 1, |it| it.takeovers > 0, |it| it.migrations > 0];
    assert!(seeds(usual.clone()) != usual || events.iter().all(|event| all.iter().any(event)), "{all:?}");
}

#[test]
fn every_promise_is_kept() {
    part(0..150, false);
}

#[test]
fn every_promise_is_kept_again() {
    part(150..300, false);
}

/// The same with the consensus that ships in the oracle's place.
#[test]
fn every_promise_is_kept_with_real_consensus() {
    part(0..9, true);
}

#[test]
fn a_witness_that_was_elected_while_nobody_could_lead_hands_over_later() {
    cluster::run(Plan { consensus: true, ..plan(10018) }).unwrap_or_else(|why| panic!("{why}"));
}

#[test]
fn the_usual_seeds_have_every_size_with_and_without_a_witness() {
    let kinds: std::collections::BTreeSet<&str> = (0..300).map(|seed| Plan::new(seed).kinds).collect();
    assert_eq!(kinds.len(), 1 + 2 * (3..=cluster::MOST_NODES).count(), "{kinds:?}");
}

/// Seeds that have found a fault once; docs/protocol-notes.md tells which.
#[test]
fn what_was_found_stays_mended() {
    // In manual mode an instance left the only node that had its last writes, or that node was armed before the log knew.
    let alone = [14, 66, 90, 165, 203, 302, 349, 374, 391, 667, 712, 731, 734, 748, 799, 804, 873, 995];
    // A disk whose last member had lost its power was never given back; a guest was sent where it must not start.
    let stuck = [612, 27, 36, 254, 517];
    // From before there were jobs here: they give other runs now.
    let older = [35, 41, 59, 106, 192, 307, 326, 1051, 2053];
    let rare = [1195, 1399, 1562, 3065];
    for seed in alone.into_iter().chain(stuck).chain(older).chain(rare) {
        run(seed);
    }
}

#[test]
fn the_same_seed_gives_the_same_run() {
    assert_eq!(run(7), run(7));
    assert_ne!(run(7).0, run(9).0);
}
