//! A takeover goes only to a node that can run the instance (protocol, T4), and prefers one that has shown so (T7).

use model::HistoryEvent;

use super::members::instance_id;
use super::scenarios::{SECOND, plan, runs_on, start, try_pass, try_until};
use super::world::World;
use super::{Flaw, Plan};
use crate::testing::seed;

/// Node 0 can't start guests when node 1 dies, but can later. Returns the number of failed starts.
fn failed_starts(flaw: Option<Flaw>) -> usize {
    let mut world = start(Plan { flaw, ..plan(seed(), 3) });
    world.machines[0].lacks_hypervisor = true;
    try_pass(&mut world, 6 * SECOND).unwrap();
    world.cut_power(1);
    let is_decided =
        |what: &HistoryEvent| matches!(what, HistoryEvent::NotTakenOver { .. } | HistoryEvent::NotStarted { .. });
    try_until(&mut world, |world| world.raft.state.history.iter().any(|record| is_decided(&record.what))).unwrap();
    world.machines[0].lacks_hypervisor = false;
    let repaired = world.now;
    try_until(&mut world, |world| runs_on(world, 0, 1)).unwrap();
    assert!(flaw.is_some() || world.now < repaired + 6 * SECOND, "it waited for more than the next poll");
    let has_failed =
        |what: &HistoryEvent| matches!(what, HistoryEvent::NotStarted { instance, .. } if *instance == instance_id(1));
    world.raft.state.history.iter().filter(|record| has_failed(&record.what)).count()
}

#[test]
fn an_instance_waits_until_a_node_can_run_it() {
    assert_eq!(failed_starts(None), 0);
}

#[test]
fn a_takeover_that_is_planned_by_memory_alone_fails() {
    assert_ne!(failed_starts(Some(Flaw::NeedsNotSurveyed)), 0);
}

/// Returns the node that takes over from node 1, while `failing` has failed its start trial.
fn successor(plan: Plan, failing: usize) -> usize {
    let mut world = start(plan);
    world.machines[failing].fails_trial = true;
    try_pass(&mut world, 6 * SECOND).unwrap();
    world.cut_power(1);
    let found = |world: &World| [0, 2].into_iter().find(|node| runs_on(world, *node, 1));
    try_until(&mut world, |world| found(world).is_some()).unwrap();
    found(&world).unwrap()
}

#[test]
fn a_node_that_has_failed_its_start_trial_is_passed_over_if_the_master_knows() {
    let successors = |flaw| {
        [0, 2].map(|failing| successor(Plan { kinds: "ccc", third_replica: true, flaw, ..plan(seed(), 3) }, failing))
    };
    assert_eq!(successors(None), [2, 0]);
    assert_ne!(successors(Some(Flaw::TrialsNotSurveyed)), [2, 0]);
}

#[test]
fn a_failed_start_trial_forbids_no_takeover() {
    assert_eq!(successor(plan(seed(), 3), 0), 0);
}
