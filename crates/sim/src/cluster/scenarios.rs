//! What chance hardly brings about: a fault at just one moment, that lasts longer than anybody waits.

use jobs::agent::RunState;
use model::Instance;
use serde_json::{Value, json};

use super::daemon::Token;
use super::members::{index, instance_id, node_id};
use super::world::World;
use super::{Plan, operator};

const SECOND: u64 = 1_000_000;

/// Node 0 is the master and has vm1, node 1 has vm2; a third is the witness. Nothing goes wrong by itself.
fn cluster(nodes: usize) -> World {
    let mut world = World::new(Plan { faults_ms: 0, ..Plan::of_size(0, nodes) }).unwrap();
    world.faults = false;
    world.campaign(0, true);
    until(&mut world, |world| world.disorder().is_none());
    world
}

#[track_caller]
fn until(world: &mut World, holds: impl Fn(&World) -> bool) {
    let limit = world.now + 100 * SECOND;
    while !holds(world) {
        assert!(world.now < limit, "it does not come to that; {:?}", world.disorder());
        world.next();
        assert_eq!(world.violation, None);
    }
}

fn pass(world: &mut World, micros: u64) {
    let end = world.now + micros;
    until(world, |world| world.now >= end);
}

fn submit(world: &mut World, disk: usize, op: Value) {
    let office = world.raft.state.office.unwrap();
    world.ask_to_commit(index(office.node), vec![operator::job(disk, op)], Some(office.term), Token::Office);
}

fn vm(world: &World, disk: usize) -> &Instance {
    &world.raft.state.instances[&instance_id(disk)]
}

/// Two nodes lose each other at a moment of a migration, until its job has given up. Afterwards the guest goes on by itself, in
/// the run that it had then: with its memory.
fn interrupt_migration(disk: usize, when: impl Fn(&World) -> bool) {
    let mut world = cluster(2);
    submit(&mut world, disk, json!({"OP_ID": "OP_INSTANCE_MIGRATE"}));
    until(&mut world, when);
    world.net.cut.extend([(0, 1), (1, 0)]);
    until(&mut world, |world| world.raft.state.jobs.values().all(|job| job.status.is_final()));
    let run = vm(&world, disk).run;
    world.heal();
    until(&mut world, |world| world.disorder().is_none());
    assert_eq!(vm(&world, disk).run, run);
    let jobs = world.raft.state.jobs.len();
    pass(&mut world, 40 * SECOND);
    assert_eq!(world.raft.state.jobs.len(), jobs, "it is cleaned up again and again");
}

#[test]
fn a_guest_goes_on_whose_destination_was_not_told_of_the_handover() {
    interrupt_migration(0, |world| vm(world, 0).primary == node_id(1));
}

#[test]
fn a_guest_goes_on_whose_source_was_not_told_of_the_cancellation() {
    interrupt_migration(1, |world| world.machines[1].guests.values().any(|guest| guest.state == RunState::PostMigrate));
}

#[test]
fn what_a_guest_left_at_a_source_that_was_not_told_is_ended() {
    interrupt_migration(1, |world| vm(world, 1).primary == node_id(0));
}

#[test]
fn an_instance_between_two_runs_does_not_wait_for_its_dead_node() {
    let mut world = cluster(3);
    submit(&mut world, 1, json!({"OP_ID": "OP_INSTANCE_SHUTDOWN", "no_remember": true}));
    until(&mut world, |world| vm(world, 1).owner.is_none());
    world.cut_power(1);
    until(&mut world, |world| world.machines[0].guests.values().any(|guest| guest.disk == 1 && guest.runs()));
}

/// The master's proposals time out one after the other, and take effect all the same.
#[test]
fn a_node_gets_no_lease_while_its_death_is_stuck_in_the_log() {
    let mut world = cluster(3);
    world.net.cut.extend([(0, 1), (1, 0)]);
    world.log_slow = world.now + 15 * SECOND;
    pass(&mut world, 3 * SECOND);
    world.heal_cut(0, 1);
    world.heal_cut(1, 0);
    until(&mut world, |world| !world.deaths.is_empty() && world.disorder().is_none());
}
