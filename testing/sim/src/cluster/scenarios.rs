//! Scripted cases that random faults rarely produce: a fault at one precise moment that outlasts every timeout.

use model::Instance;
use protocol::agent::RunState;
use serde_json::{Value, json};

use super::members::{instance_id, node_id};
use super::node::{DiskCondition, Local, Role};
use super::world::World;
use super::{Plan, operator};
use crate::net::Network as _;
use crate::testing::{seed, trace};

pub const SECOND: u64 = 1_000_000;

/// Returns a plan in which node 0 is the master and runs vm1, and node 1 runs vm2. A third node is a witness.
pub fn plan(seed: u64, nodes: usize) -> Plan {
    Plan { seed, faults_ms: 0, trace: trace(), ..Plan::of_size(0, nodes) }
}

/// Returns a healthy cluster without random faults.
pub fn start(plan: Plan) -> World {
    let mut world = World::new(plan).unwrap();
    world.faults = false;
    if !world.plan.consensus {
        world.campaign(0, true);
    }
    until(&mut world, |world| world.health_problem().is_none());
    world
}

fn cluster(nodes: usize) -> World {
    start(plan(seed(), nodes))
}

/// Runs until the condition holds or an invariant is violated.
#[track_caller]
pub fn try_until(world: &mut World, holds: impl Fn(&World) -> bool) -> Result<(), String> {
    let limit = world.now + 100 * SECOND;
    while !holds(world) {
        assert!(world.now < limit, "the condition was never reached; {:?}", world.health_problem());
        world.next();
        world.violation.clone().map_or(Ok(()), Err)?;
    }
    Ok(())
}

pub fn try_pass(world: &mut World, micros: u64) -> Result<(), String> {
    let end = world.now + micros;
    try_until(world, |world| world.now >= end)
}

#[track_caller]
fn until(world: &mut World, holds: impl Fn(&World) -> bool) {
    try_until(world, holds).unwrap();
}

#[track_caller]
fn pass(world: &mut World, micros: u64) {
    try_pass(world, micros).unwrap();
}

/// Isolates a node from all others.
pub fn isolate(world: &mut World, node: usize) {
    let others = (0..world.machines.len()).filter(|other| *other != node);
    world.net.cut.extend(others.flat_map(|other| [(node, other), (other, node)]));
}

pub fn submit(world: &mut World, disk: usize, op: Value) {
    operator::submit(world, operator::job(disk, op));
}

pub fn runs_on(world: &World, node: usize, disk: usize) -> bool {
    world.machines[node].guests.values().any(|guest| guest.disk == disk && guest.runs())
}

/// Isolates node 1 until its guest runs on node 0, and for a while longer.
pub fn takeover_from_an_isolated_node(world: &mut World) -> Result<(), String> {
    isolate(world, 1);
    try_until(world, |world| runs_on(world, 0, 1))?;
    try_pass(world, 3 * SECOND)
}

fn vm(world: &World, disk: usize) -> &Instance {
    &world.raft.state.instances[&instance_id(disk)]
}

/// Partitions two nodes at a point of a migration until its job has failed. Afterwards the guest must resume by itself
/// in the same run, with its memory.
fn interrupt_migration(disk: usize, when: impl Fn(&World) -> bool) {
    let mut world = cluster(2);
    submit(&mut world, disk, json!({"OP_ID": "OP_INSTANCE_MIGRATE"}));
    until(&mut world, when);
    world.net.cut.extend([(0, 1), (1, 0)]);
    until(&mut world, |world| world.raft.state.jobs.values().all(|job| job.status.is_final()));
    let run = vm(&world, disk).run;
    world.heal();
    until(&mut world, |world| world.health_problem().is_none());
    assert_eq!(vm(&world, disk).run, run);
    let jobs = world.raft.state.jobs.len();
    pass(&mut world, 40 * SECOND);
    assert_eq!(world.raft.state.jobs.len(), jobs, "it is cleaned up again and again");
}

#[test]
fn a_guest_resumes_when_its_destination_missed_the_handover() {
    interrupt_migration(0, |world| vm(world, 0).primary == node_id(1));
}

#[test]
fn a_guest_resumes_when_its_source_missed_the_cancellation() {
    interrupt_migration(1, |world| world.machines[1].guests.values().any(|guest| guest.state == RunState::PostMigrate));
}

#[test]
fn a_source_that_missed_the_handover_is_cleaned_up() {
    interrupt_migration(1, |world| vm(world, 1).primary == node_id(0));
}

#[test]
fn an_instance_between_two_runs_does_not_wait_for_its_dead_node() {
    let mut world = cluster(3);
    submit(&mut world, 1, json!({"OP_ID": "OP_INSTANCE_SHUTDOWN", "no_remember": true}));
    until(&mut world, |world| vm(world, 1).owner.is_none());
    world.cut_power(1);
    until(&mut world, |world| runs_on(world, 0, 1));
}

/// The master's proposals time out one after another, but are still committed.
#[test]
fn a_node_gets_no_lease_while_its_death_is_stuck_in_the_log() {
    let mut world = cluster(3);
    world.net.cut.extend([(0, 1), (1, 0)]);
    world.log_slow = world.now + 15 * SECOND;
    pass(&mut world, 3 * SECOND);
    world.heal_cut(0, 1);
    world.heal_cut(1, 0);
    until(&mut world, |world| !world.deaths.is_empty() && world.health_problem().is_none());
}

/// The daemon was paused between its decision and its request, and another node has the master IP by now.
#[test]
fn a_guard_refuses_the_master_ip_for_a_past_term() {
    let mut world = cluster(3);
    let term = world.raft.state.master_term.unwrap().term;
    isolate(&mut world, 0);
    until(&mut world, |world| world.machines[1].has_master_ip);
    world.heal();
    until(&mut world, |world| world.health_problem().is_none());
    pass(&mut world, SECOND);
    assert!(world.machines[1].has_master_ip && world.has_lease(0));
    world.send_local(0, Role::Guard, Local::AddMasterIp(term));
    pass(&mut world, SECOND);
    assert!(!world.machines[0].has_master_ip);
}

/// Uses the production consensus. The surviving node lacks the tail of the Raft log, and can't store it before the
/// witness' first leadership transfer has timed out.
#[test]
fn a_witness_that_was_elected_while_no_server_could_lead_hands_over_later() {
    let mut world = start(Plan { consensus: true, ..plan(seed(), 3) });
    let leads = |world: &World, node: usize| world.raft.members[node].leader.as_ref().map(|leader| leader.term);
    assert!(leads(&world, 0).is_some());
    isolate(&mut world, 1);
    until(&mut world, |world| world.raft.members[2].state.nodes[&node_id(1)].dead);
    world.cut_power(0);
    world.heal_cut(1, 2);
    world.heal_cut(2, 1);
    until(&mut world, |world| leads(world, 2).is_some());
    let term = leads(&world, 2);
    world.machines[1].disks = DiskCondition::Stalled;
    pass(&mut world, 3 * SECOND / 2);
    assert_eq!(leads(&world, 2), term, "the witness did not keep the lead");
    world.machines[1].disks = DiskCondition::Good;
    until(&mut world, |world| world.raft.state.master_term.is_some_and(|it| it.node == node_id(1)));
}
