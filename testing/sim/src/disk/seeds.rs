//! A mirrored disk under random faults: the protocol's invariants always hold, and the replicas finally converge.

use std::ops::Range;

use super::{Plan, Tally};
use crate::testing::{must_pass, seeds, trace};

fn run(seed: u64, replicas: usize) -> (u64, Tally) {
    let command = format!("cardume sim mirror --replicas {replicas}");
    must_pass(&command, seed, || super::run(Plan { trace: trace(), ..Plan::new(seed, replicas) }))
}

fn run_all(replicas: usize, default: Range<u64>) {
    for seed in seeds(default) {
        run(seed, replicas);
    }
}

#[test]
fn invariants_hold_with_two_replicas() {
    run_all(2, 0..300);
}

#[test]
fn invariants_hold_with_three_replicas() {
    run_all(3, 0..150);
}

fn run_with_snapshots(replicas: usize, default: Range<u64>) {
    let (mut cuts, mut rollbacks) = (0, 0);
    for seed in seeds(default) {
        let plan = Plan { snapshots: true, trace: trace(), ..Plan::new(seed, replicas) };
        let (_, tally) = super::run(plan).unwrap_or_else(|why| panic!("seed {seed}, {replicas} replicas: {why}"));
        (cuts, rollbacks) = (cuts + tally.cuts, rollbacks + tally.rollbacks);
    }
    assert!(cuts > 0 && rollbacks > 0, "{cuts} cuts and {rollbacks} rollbacks");
}

#[test]
fn invariants_hold_with_snapshots() {
    run_with_snapshots(2, 0..80);
    run_with_snapshots(3, 0..40);
}

#[test]
fn the_same_seed_gives_the_same_run() {
    for replicas in [2, 3] {
        assert_eq!(run(7, replicas), run(7, replicas));
        assert_ne!(run(7, replicas), run(8, replicas));
    }
}

mod long {
    use super::*;
    use crate::testing::from_seed;

    #[test]
    fn more_seeds() {
        run_all(2, 300..2_000);
        run_all(3, 150..1_000);
    }

    #[test]
    fn more_seeds_with_snapshots() {
        run_with_snapshots(2, 80..2_000);
        run_with_snapshots(3, 40..1_000);
    }

    #[test]
    fn fresh_seeds() {
        run_all(2, from_seed(2_000));
        run_all(3, from_seed(1_000));
    }
}
