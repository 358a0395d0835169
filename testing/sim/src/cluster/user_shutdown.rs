//! A guest that powers itself off stays off, and one that crashes does not (protocol, 9.2).

use model::{AdminState, ClusterChange, Command, Instance, InstanceChange, ParamValue, Timestamp};
use serde_json::json;

use super::members::instance_id;
use super::node::{Role, Signal};
use super::scenarios::{SECOND, plan, runs_on, start, submit, try_pass, try_until};
use super::world::World;
use super::{Flaw, Plan, operator};
use crate::testing::seed;

/// The instance of these tests, and the node that it runs on.
const VM2: usize = 1;
const NODE: usize = 1;

fn cluster(flaw: Option<Flaw>, of_cluster: bool, of_instance: bool) -> World {
    let mut world = start(Plan { flaw, ..plan(seed(), 3) });
    let change = ClusterChange { user_shutdown: Some(of_cluster), ..ClusterChange::default() };
    operator::submit(&mut world, Command::ModifyCluster(change));
    let hvparams = [("user_shutdown".into(), Some(ParamValue::Bool(of_instance)))].into();
    let change = Box::new(InstanceChange { hvparams, ..InstanceChange::default() });
    operator::submit(&mut world, Command::ModifyInstance { instance: instance_id(VM2), change });
    try_pass(&mut world, SECOND).unwrap();
    world
}

fn vm2(world: &World) -> &Instance {
    &world.raft.state.instances[&instance_id(VM2)]
}

fn crash(world: &mut World) {
    let run = vm2(world).run;
    world.signal(NODE, run, Signal::Kill);
    try_until(world, |world| !runs_on(world, NODE, VM2)).unwrap();
}

fn power_off(world: &mut World) {
    world.machines[NODE].powered_off = vm2(world).run;
    crash(world);
}

/// Returns whether the guest runs again within `seconds`.
fn is_restarted(world: &mut World, seconds: u64) -> bool {
    let (runs, end) = (|world: &World| (0..2).any(|node| runs_on(world, node, VM2)), world.now + seconds * SECOND);
    try_until(world, |world| runs(world) || world.now >= end).unwrap();
    runs(world)
}

#[test]
fn a_guest_that_powered_off_stays_off_until_it_is_started() {
    let mut world = cluster(None, true, true);
    // The watcher sweeps before the node's report arrives, which then comes from another daemon.
    world.daemon(NODE).unwrap().report_at = u64::MAX;
    power_off(&mut world);
    assert!(!is_restarted(&mut world, 35));
    world.kill(NODE, Role::Daemon);
    world.start(NODE, Role::Daemon);
    try_until(&mut world, |world| vm2(world).owner.is_none()).unwrap();
    assert_eq!(vm2(&world).want, AdminState::UserDown);
    assert!(!is_restarted(&mut world, 5));
    submit(&mut world, VM2, json!({"OP_ID": "OP_INSTANCE_STARTUP"}));
    assert!(is_restarted(&mut world, 10));
    crash(&mut world);
    assert!(is_restarted(&mut world, 10), "a crash is still restarted");
}

#[test]
fn it_is_not_taken_over_even_if_the_watcher_is_paused_and_its_run_was_not_released() {
    let mut world = cluster(None, true, true);
    operator::submit(&mut world, Command::PauseWatcher(Some(Timestamp(u64::MAX))));
    try_pass(&mut world, SECOND).unwrap();
    power_off(&mut world);
    try_until(&mut world, |world| vm2(world).want == AdminState::UserDown).unwrap();
    assert!(vm2(&world).owner.is_some());
    world.cut_power(NODE);
    try_until(&mut world, |world| !world.deaths.is_empty()).unwrap();
    assert!(!is_restarted(&mut world, 10));
}

#[test]
fn it_is_restarted_unless_both_the_cluster_and_the_instance_allow_it() {
    for (of_cluster, of_instance) in [(true, false), (false, true)] {
        let mut world = cluster(None, of_cluster, of_instance);
        power_off(&mut world);
        assert!(is_restarted(&mut world, 10));
    }
}

#[test]
fn a_node_that_reports_a_power_off_as_a_crash_gets_it_restarted() {
    let mut world = cluster(Some(Flaw::PowerOffIsACrash), true, true);
    power_off(&mut world);
    assert!(is_restarted(&mut world, 10));
}

#[test]
fn a_node_that_reports_a_crash_as_a_power_off_leaves_it_down() {
    let mut world = cluster(Some(Flaw::CrashIsAPowerOff), true, true);
    crash(&mut world);
    assert!(!is_restarted(&mut world, 10));
}
