//! A cluster under random faults: the protocol's invariants hold after every step, and it finally recovers by itself.

use std::collections::BTreeSet;
use std::ops::Range;

use super::{MAX_NODES, Plan, Tally};
use crate::testing::{must_pass, seeds, trace};

/// The seeds that `make test` runs with the oracle.
const QUICK_SEEDS: Range<u64> = 0..100;
const QUICK_FT_SEEDS: Range<u64> = 0..60;

fn trace_disk() -> Option<usize> {
    std::env::var_os("TRACE_DISK").and_then(|disk| disk.to_str()?.parse().ok())
}

fn run(seed: u64, consensus: bool) -> (u64, Tally) {
    let trace_disk = trace_disk();
    let command = if consensus { "cardume sim ha --trace --consensus" } else { "cardume sim ha --trace" };
    must_pass(command, seed, || super::run(Plan { consensus, trace: trace(), trace_disk, ..Plan::new(seed) }))
}

/// Runs the seeds. Uneventful runs would pass trivially, so further seeds are run until each event has occurred.
fn run_until_seen(default: Range<u64>, events: &[fn(&Tally) -> bool], run: impl Fn(u64) -> Tally) {
    let chosen = seeds(default.clone());
    let mut all: Vec<Tally> = chosen.clone().map(&run).collect();
    if chosen != default {
        return;
    }
    let mut further = default.end..default.end + 100;
    while !events.iter().all(|event| all.iter().any(event)) {
        let seed = further.next().unwrap_or_else(|| panic!("one kind of event never happens: {all:?}"));
        all.push(run(seed));
    }
}

fn run_all(default: Range<u64>, consensus: bool) {
    let events: [fn(&Tally) -> bool; 3] = [|it| it.master_terms > 1, |it| it.takeovers > 0, |it| it.migrations > 0];
    run_until_seen(default, &events, |seed| run(seed, consensus).1);
}

/// Even seeds have two replicas and a witness, odd ones three replicas. A failure is repeated with its trace.
fn run_with_ft(default: Range<u64>) {
    let events: [fn(&Tally) -> bool; 5] = [
        |tally| tally.resumes > 0,
        |tally| tally.rewinds > 0,
        |tally| tally.failed_resumes > 0,
        |tally| tally.final_cuts > 0,
        |tally| tally.migrations > 0,
    ];
    run_until_seen(default, &events, |seed| {
        let plan = Plan { faults_ms: 15_000, trace_disk: trace_disk(), ..Plan::of_size(seed, 3).with_ft() };
        let run = |trace| super::run(Plan { trace, ..plan.clone() });
        run(trace()).or_else(|_| run(true)).unwrap_or_else(|why| panic!("SEEDS={seed}..{}: {why}", seed + 1)).1
    });
}

#[test]
fn invariants_hold_with_fault_tolerance() {
    run_with_ft(QUICK_FT_SEEDS);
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
    fn more_seeds_with_fault_tolerance() {
        run_with_ft(QUICK_FT_SEEDS.end..500);
        run_with_ft(from_seed(500));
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
