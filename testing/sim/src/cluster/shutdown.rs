//! Planned departures (protocol, 9.1). The scripts act for the node that shuts down.

use model::{Command, HistoryEvent};
use serde_json::{Value, json};

use super::members::{index, instance_id, node_id};
use super::operator;
use super::scenarios::{SECOND, isolate, plan, start, try_pass, try_until};
use super::world::World;
use crate::testing::seed;

fn run_job(world: &mut World, disk: usize, op: Value) {
    let before = world.raft.state.last_job;
    operator::submit(world, operator::job(disk, op));
    let has_ended = |world: &World| world.raft.state.jobs.values().all(|job| job.status.is_final());
    try_until(world, |world| world.raft.state.last_job > before && has_ended(world)).unwrap();
}

fn announce(world: &mut World, node: usize) {
    operator::submit(world, Command::NodeStopping { by: world.raft.state.live(node_id(node)).unwrap() });
    try_until(world, |world| world.raft.state.nodes[&node_id(node)].stopping).unwrap();
}

fn leave(world: &mut World, node: usize) {
    operator::submit(world, Command::NodeLeft { by: world.raft.state.live(node_id(node)).unwrap() });
    try_until(world, |world| world.raft.state.nodes[&node_id(node)].left).unwrap();
}

fn primary(world: &World, disk: usize) -> usize {
    index(world.raft.state.instances[&instance_id(disk)].primary)
}

fn has_happened(world: &World, wanted: fn(&HistoryEvent) -> bool) -> bool {
    world.raft.state.history.iter().any(|record| wanted(&record.what))
}

#[test]
fn a_node_that_is_evacuated_and_leaves_is_not_declared_dead() {
    let mut world = start(plan(seed(), 3));
    announce(&mut world, 1);
    run_job(&mut world, 1, json!({"OP_ID": "OP_INSTANCE_EVACUATE", "node_name": "node02"}));
    leave(&mut world, 1);
    world.cut_power(1);
    try_pass(&mut world, 10 * SECOND).unwrap();
    world.boot(1);
    try_until(&mut world, |world| world.health_problem().is_none()).unwrap();
    assert_eq!(primary(&world, 1), 0);
    assert!(!has_happened(&world, |it| matches!(it, HistoryEvent::NodeDead { .. } | HistoryEvent::Started { .. })));
}

/// P4. Node 1 loses power first and boots last.
#[test]
fn after_a_shutdown_of_the_cluster_guests_return_to_their_own_nodes() {
    let mut world = start(super::Plan { settings: Default::default(), ..plan(seed(), 3) });
    run_job(&mut world, 0, json!({"OP_ID": "OP_CLUSTER_SHUTDOWN"}));
    world.cut_power(1);
    try_until(&mut world, |world| world.raft.state.nodes[&node_id(1)].left).unwrap();
    world.cut_power(0);
    world.boot(0);
    try_until(&mut world, |world| world.machines[0].guests.values().any(|guest| guest.runs())).unwrap();
    try_pass(&mut world, 40 * SECOND).unwrap();
    world.boot(1);
    try_until(&mut world, |world| world.health_problem().is_none()).unwrap();
    assert_eq!([primary(&world, 0), primary(&world, 1)], [0, 1]);
    assert!(!has_happened(&world, |it| matches!(it, HistoryEvent::NodeDead { .. } | HistoryEvent::Moved { .. })));
}

/// Without P2, the guest is taken over immediately, while its lease still allows it to run.
#[test]
fn a_node_that_leaves_before_its_guests_have_stopped_is_detected() {
    for ends_guests in [true, false] {
        let mut world = start(plan(seed(), 3));
        announce(&mut world, 1);
        isolate(&mut world, 1);
        if ends_guests {
            world.end_runs(1, |_, _| true);
        }
        leave(&mut world, 1);
        let outcome = try_pass(&mut world, 3 * SECOND);
        assert_eq!(outcome.as_ref().is_err_and(|why| why.contains(" I7: ")), !ends_guests, "{outcome:?}");
        assert!(!ends_guests || outcome.is_ok() && primary(&world, 1) == 0, "{outcome:?}");
    }
}
