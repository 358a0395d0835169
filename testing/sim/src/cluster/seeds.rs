//! A cluster under random faults: the protocol's invariants hold after every step, and it finally recovers by itself.

use std::collections::BTreeSet;
use std::ops::Range;

use super::{MAX_NODES, Plan, Tally};
use crate::testing::{must_pass, seeds, trace};

/// The seeds that `make test` runs with the oracle.
const QUICK_SEEDS: Range<u64> = 0..100;

fn run(seed: u64, consensus: bool) -> (u64, Tally) {
    let trace_disk = std::env::var_os("TRACE_DISK").and_then(|disk| disk.to_str()?.parse().ok());
    let command = if consensus { "cardume sim ha --trace --consensus" } else { "cardume sim ha --trace" };
    must_pass(command, seed, || super::run(Plan { consensus, trace: trace(), trace_disk, ..Plan::new(seed) }))
}

/// Runs the seeds. Uneventful runs would pass trivially, so further seeds are run until a change of master, a takeover
/// and a migration have occurred.
fn run_all(default: Range<u64>, consensus: bool) {
    let chosen = seeds(default.clone());
    let mut all: Vec<Tally> = chosen.clone().map(|seed| run(seed, consensus).1).collect();
    if chosen != default {
        return;
    }
    let mut further = default.end..default.end + 100;
    let events: [fn(&Tally) -> bool; 3] = [|it| it.master_terms > 1, |it| it.takeovers > 0, |it| it.migrations > 0];
    while !events.iter().all(|event| all.iter().any(event)) {
        let seed = further.next().unwrap_or_else(|| panic!("one kind of event never happens: {all:?}"));
        all.push(run(seed, consensus).1);
    }
}

#[test]
fn invariants_hold() {
    run_all(QUICK_SEEDS, false);
}

/// The same with the production consensus instead of the oracle.
#[test]
fn invariants_hold_with_real_consensus() {
    run_all(0..3, true);
}

#[test]
fn the_quick_seeds_have_every_size_with_and_without_a_witness() {
    let kinds: BTreeSet<&str> = QUICK_SEEDS.map(|seed| Plan::new(seed).kinds).collect();
    assert_eq!(kinds.len(), 1 + 2 * (3..=MAX_NODES).count(), "{kinds:?}");
}

#[test]
fn the_same_seed_gives_the_same_run() {
    assert_eq!(run(7, false), run(7, false));
    assert_ne!(run(7, false).0, run(9, false).0);
}

mod long {
    use super::*;
    use crate::testing::from_seed;

    #[test]
    fn more_seeds() {
        run_all(QUICK_SEEDS.end..300, false);
    }

    #[test]
    fn more_seeds_with_real_consensus() {
        run_all(3..9, true);
    }

    #[test]
    fn fresh_seeds() {
        run_all(from_seed(300), false);
    }

    #[test]
    fn fresh_seeds_with_real_consensus() {
        run_all(from_seed(20), true);
    }
}
