//! Mutation tests for the simulator: removing any rule must cause a violation. Mutants that random faults do not find
//! are in [`super::scenarios`].

use mirror::engine::Mutant;

use super::{Fault, Plan, run};
use crate::testing::must_find;

/// The number of seeds to try before a test fails. The rarest mutants take a few hundred.
const MAX_SEEDS: u64 = 20_000;

macro_rules! mutants {
    ($($name:ident: $fault:expr, $replicas:expr;)*) => {
        $(#[test]
        fn $name() {
            must_find(MAX_SEEDS, |seed| run(Plan { mutant: Some($fault), ..Plan::new(seed, $replicas) }).err());
        })*
    };
}

mutants! {
    acknowledge_before_outdate: Fault::Engine(Mutant::AckBeforeOutdate), 2;
    in_sync_before_must_ack: Fault::Engine(Mutant::InSyncBeforeMustAck), 2;
    no_reconcile: Fault::Engine(Mutant::NoReconcile), 2;
    copy_without_lock: Fault::Engine(Mutant::CopyWithoutLock), 2;
    no_flush_before_in_sync: Fault::Engine(Mutant::NoFlushBeforeInSync), 2;
    window_not_seeded: Fault::Engine(Mutant::WindowNotSeeded), 2;
    marks_only_at_primary: Fault::Engine(Mutant::MarksOnlyAtPrimary), 3;
    no_flush_at_promotion: Fault::Engine(Mutant::NoFlushAtPromotion), 2;
    no_test_for_forks: Fault::Engine(Mutant::NoForkTest), 2;
    an_expected_flush_that_never_syncs: Fault::Engine(Mutant::ExpectedFlushNeverSyncs), 2;
    any_run: Fault::Engine(Mutant::AnyRun), 2;
    a_write_before_its_extent_is_logged: Fault::Engine(Mutant::WriteBeforeLog), 2;
    an_activity_log_only_at_the_primary: Fault::Engine(Mutant::LogOnlyAtPrimary), 2;
    an_extent_that_leaves_before_all_is_flushed: Fault::Engine(Mutant::LeavesUnflushed), 2;
    an_extent_that_leaves_before_the_bitmaps_are_durable: Fault::Engine(Mutant::MarksNotStored), 2;
}

#[test]
fn the_rules_of_snapshots() {
    for (fault, invariant) in [
        (Fault::Engine(Mutant::CutHoldsNothing), "I15"),
        (Fault::Engine(Mutant::CutWithoutDrain), "I1"),
        (Fault::Engine(Mutant::CutOnJoiningReplica), "I15"),
        (Fault::TrackingAfterResync, "I16"),
        (Fault::Engine(Mutant::ServesDuringRollback), "I17"),
    ] {
        let plan = |seed| Plan { mutant: Some(fault), snapshots: true, ..Plan::new(seed, 2) };
        must_find(MAX_SEEDS, |seed| run(plan(seed)).err().inspect(|why| assert!(why.contains(invariant), "{why}")));
    }
}

/// The mutants that may take more than 50 seeds.
mod long {
    use super::*;

    mutants! {
        no_compare_and_set: Fault::NoCas, 2;
        no_empty_outdate_at_restart: Fault::Engine(Mutant::NoEmptyOutdate), 2;
        dropped_before_the_version_grew: Fault::Engine(Mutant::DropBeforeVersionGrew), 2;
        no_drain_at_hello: Fault::Engine(Mutant::NoDrainAtHello), 2;
        old_link_still_read: Fault::Engine(Mutant::OldLinkStillRead), 2;
        link_kept_after_outdate: Fault::Engine(Mutant::LinkKeptAfterOutdate), 2;
        no_flush_at_finish: Fault::Engine(Mutant::NoFlushAtFinish), 2;
        joining_not_marked: Fault::Engine(Mutant::JoiningNotMarked), 2;
        merged_extents_that_forget_writes: Fault::Engine(Mutant::MergeForgetsHalf), 2;
        a_split_extent_that_loses_a_half: Fault::Engine(Mutant::SplitForgetsHalf), 2;
    }
}
