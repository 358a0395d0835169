//! A server dies while it holds a replica of a stopped instance (protocol, P4 and T12).

use ha_rules::Mutant;
use model::{Command, Instance, JobStatus};
use serde_json::json;

use super::members::{instance_id, node_id};
use super::scenarios::{SECOND, plan, runs_on, start, submit, try_pass, try_until};
use super::world::World;
use super::{Flaw, Plan, operator};
use crate::testing::from_seed;

/// The primary node of vm2, and the index of that instance. Node 0 is the master, and has the other replica.
const PRIMARY: usize = 1;

fn vm(world: &World) -> &Instance {
    &world.raft.state.instances[&instance_id(PRIMARY)]
}

/// Runs a job on the instance, and returns whether it has succeeded.
fn succeeds(world: &mut World, opcode: &str) -> Result<bool, String> {
    let before = world.raft.state.jobs.len();
    submit(world, PRIMARY, json!({"OP_ID": opcode}));
    let status = |world: &World| world.raft.state.jobs.values().nth(before).map(|job| job.status);
    try_until(world, |world| status(world).is_some_and(|status| status.is_final()))?;
    Ok(status(world) == Some(JobStatus::Success))
}

fn with_stopped_instance(plan: Plan) -> Result<World, String> {
    let mut world = start(plan);
    assert!(succeeds(&mut world, "OP_INSTANCE_SHUTDOWN")?);
    Ok(world)
}

fn die_and_return(world: &mut World) -> Result<(), String> {
    world.cut_power(PRIMARY);
    try_until(world, |world| world.raft.state.nodes[&node_id(PRIMARY)].dead)?;
    try_pass(world, SECOND)?;
    world.boot(PRIMARY);
    try_until(world, |world| world.raft.state.live(node_id(PRIMARY)).is_some())?;
    try_pass(world, 5 * SECOND)
}

/// The other replica may have failed unnoticed, so the instance must be able to start without a resync from it.
fn starts_on_the_returned_node(plan: Plan) -> Result<bool, String> {
    let world = &mut with_stopped_instance(plan)?;
    die_and_return(world)?;
    if !succeeds(world, "OP_INSTANCE_STARTUP")? {
        return Ok(false);
    }
    try_until(world, |world| world.health_problem().is_none())?;
    Ok(runs_on(world, PRIMARY, PRIMARY))
}

#[test]
fn a_dead_node_keeps_its_member_of_an_idle_disk() {
    for seed in from_seed(4) {
        for flaw in [None, Some(Flaw::DropsIdleMembers)] {
            assert_eq!(starts_on_the_returned_node(Plan { flaw, ..plan(seed, 3) }), Ok(flaw.is_none()), "seed {seed}");
        }
    }
}

/// The job that resynchronises a stopped instance waits until that has no owner.
fn ends_the_lost_attachment(plan: Plan) -> Result<bool, String> {
    let world = &mut with_stopped_instance(plan)?;
    // In the state, this is all that `activate-disks` does.
    operator::submit(world, Command::Own { instance: instance_id(PRIMARY), node: node_id(PRIMARY) });
    try_until(world, |world| vm(world).owner.is_some())?;
    try_pass(world, 5 * SECOND)?;
    assert!(vm(world).owner.is_some(), "an attachment on a live node was ended");
    die_and_return(world)?;
    if vm(world).owner.is_some() {
        return Ok(false);
    }
    assert!(succeeds(world, "OP_INSTANCE_FAILOVER")? && succeeds(world, "OP_INSTANCE_STARTUP")?);
    try_until(world, |world| world.health_problem().is_none())?;
    Ok(true)
}

#[test]
fn an_attachment_that_its_node_has_lost_is_ended() {
    for seed in from_seed(4) {
        for mutant in [None, Some(Mutant::KeepsLostAttachment)] {
            assert_eq!(ends_the_lost_attachment(Plan { mutant, ..plan(seed, 3) }), Ok(mutant.is_none()), "seed {seed}");
        }
    }
}
