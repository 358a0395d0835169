//! The disk process without its daemon, and the daemon without its disk process (protocol, 5.8 and L9).

use ha_rules::{Mutant, Now};
use model::{ClusterChange, Command, Generation};
use serde_json::json;

use super::members::node_id;
use super::node::{Local, Role};
use super::scenarios::{SECOND, isolate, plan, runs_on, start, submit, try_pass, try_until};
use super::world::World;
use super::{Flaw, Plan, operator};
use crate::testing::{must_find, seed};

#[test]
fn guests_are_answered_while_a_daemon_is_away() {
    let mut world = start(plan(seed(), 3));
    let before = world.raft.state.instances.clone();
    world.kill(1, Role::Daemon);
    for _ in 0..2 {
        let since = world.now;
        try_pass(&mut world, SECOND).unwrap();
        assert!(world.disk_models.iter().all(|disk| disk.answered > since));
    }
    world.start(1, Role::Daemon);
    try_pass(&mut world, 5 * SECOND).unwrap();
    assert_eq!(world.raft.state.instances, before, "no replica was outdated or promoted again");
}

#[test]
fn a_hung_disk_process_is_replaced_before_the_lease_ends() {
    let mut world = start(plan(seed(), 3));
    world.pause(1, Role::Disks);
    try_pass(&mut world, 8 * SECOND).unwrap();
    try_until(&mut world, |world| world.health_problem().is_none()).unwrap();
    assert_eq!(world.deaths, []);
}

/// It is either started again at once, or only when the guard finds it silent.
#[test]
fn a_node_whose_disk_process_keeps_crashing_loses_its_guest() {
    for restarts in [false, true] {
        for mutant in [None, Some(Mutant::RenewsWithoutDisks)] {
            let mut world = start(Plan { mutant, ..plan(seed(), 3) });
            for _ in 0..200 {
                if restarts {
                    world.start(1, Role::Disks);
                }
                world.kill(1, Role::Disks);
                try_pass(&mut world, SECOND / 10).unwrap();
            }
            assert_eq!(runs_on(&world, 0, 1), mutant.is_none(), "{restarts} {mutant:?}");
        }
    }
}

/// Restarts a daemon that takes `seconds` to load the state. Returns how often a node was declared dead.
fn deaths_after_a_slow_start(seconds: u64, mutant: Option<Mutant>) -> usize {
    let mut world = start(Plan { mutant, ..plan(seed(), 3) });
    // The 15 s count from the last heartbeat of a daemon that has settled.
    try_pass(&mut world, 4 * SECOND).unwrap();
    world.kill(1, Role::Daemon);
    for _ in 0..seconds * 10 {
        world.send_local(1, Role::Guard, Local::DaemonLoading);
        try_pass(&mut world, SECOND / 10).unwrap();
    }
    world.start(1, Role::Daemon);
    try_pass(&mut world, 10 * SECOND).unwrap();
    try_until(&mut world, |world| world.health_problem().is_none()).unwrap();
    world.deaths.len()
}

#[test]
fn a_daemon_that_loads_slowly_keeps_the_lease() {
    // This daemon settles only after the 15 s.
    assert_eq!(deaths_after_a_slow_start(14, None), 0);
    assert_ne!(deaths_after_a_slow_start(14, Some(Mutant::NoTimeToSettle)), 0);
}

#[test]
fn a_node_whose_daemon_loads_for_too_long_is_declared_dead_once() {
    assert_eq!(deaths_after_a_slow_start(20, None), 1);
    assert_eq!(deaths_after_a_slow_start(20, Some(Mutant::SettlesWhileLoading)), 0);
    assert!(deaths_after_a_slow_start(20, Some(Mutant::NoTimeToSettle)) > 1);
}

/// Checks that a script passes, and that it violates `invariant` with the flaw.
fn needs_rule(flaw: Flaw, invariant: &str, ha: bool, script: fn(&mut World) -> Result<(), String>) {
    must_find(100, |seed| {
        let run = |flaw| script(&mut start(Plan { flaw, ha, ..plan(seed, 3) }));
        assert_eq!(run(None), Ok(()), "with the rule");
        run(Some(flaw)).err().filter(|why| why.contains(invariant))
    });
}

#[test]
fn a_node_is_not_armed_until_its_disk_process_confirms() {
    needs_rule(Flaw::ArmsWithoutDiskProcess, " I8: ", false, |world| {
        world.kill(1, Role::Disks);
        operator::submit(world, Command::ModifyCluster(ClusterChange { ha: Some(true), ..ClusterChange::default() }));
        try_until(world, |world| world.raft.state.nodes[&node_id(1)].armed && world.health_problem().is_none())
    });
}

/// The guest's reads are still queued when it has been taken over, and only the disk process is left to refuse them.
fn take_over_from_a_paused_disk_process(world: &mut World) -> Result<(), String> {
    isolate(world, 1);
    world.kill(1, Role::Guard);
    world.kill(1, Role::Daemon);
    try_pass(world, 1_000)?;
    world.pause(1, Role::Disks);
    try_until(world, |world| runs_on(world, 0, 1))?;
    world.resume_process(1, Role::Disks);
    Ok(())
}

#[test]
fn the_disk_process_checks_the_lease_itself() {
    needs_rule(Flaw::DisksIgnoreTheClock, " I13: ", true, |world| {
        take_over_from_a_paused_disk_process(world)?;
        try_pass(world, SECOND)
    });
}

/// Lease and state come from different processes, so the lease can arrive first.
#[test]
fn the_lease_of_the_next_generation_answers_no_read_of_the_last() {
    needs_rule(Flaw::DisksIgnoreTheGeneration, " I13: ", true, |world| {
        take_over_from_a_paused_disk_process(world)?;
        let next = Generation(world.raft.state.nodes[&node_id(1)].generation.0 + 1);
        world.send_local(1, Role::Disks, Local::DisksLease(Some(next), Now::MAX));
        try_pass(world, SECOND)
    });
}

/// Lets node 1 die, rejoin and run a guest again. Then kills its daemon, whose successor starts with the state from before
/// that death, or from right after it.
fn kill_daemon_and_lose_commit_index(world: &mut World, is_dead: bool) -> Result<(), String> {
    let applied =
        |world: &World, node: usize| (world.raft.members[node].state.clone(), world.raft.members[node].applied);
    let alive = applied(world, 1);
    isolate(world, 1);
    try_until(world, |world| runs_on(world, 0, 1))?;
    let dead = applied(world, 0);
    world.heal();
    try_until(world, |world| world.health_problem().is_none())?;
    submit(world, 1, json!({"OP_ID": "OP_INSTANCE_MIGRATE"}));
    try_until(world, |world| runs_on(world, 1, 1) && world.health_problem().is_none())?;

    let member = &mut world.raft.members[1];
    (member.state, member.applied) = if is_dead { dead } else { alive };
    world.update_disks(1);
    world.kill(1, Role::Daemon);
    Ok(())
}

#[test]
fn a_daemon_that_replays_an_earlier_generation_does_not_stall_a_guest() {
    needs_rule(Flaw::DisksFollowOlderState, "stalled", true, |world| {
        kill_daemon_and_lose_commit_index(world, false)?;
        try_pass(world, SECOND)?;
        let since = world.now;
        try_pass(world, SECOND)?;
        if world.disk_models[1].answered > since { Ok(()) } else { Err("the guest is stalled".into()) }
    });
}

fn keep_guests_through_a_lost_commit_index(world: &mut World, is_dead: bool) -> Result<(), String> {
    kill_daemon_and_lose_commit_index(world, is_dead)?;
    let runs = |world: &World| world.machines[1].guests.keys().copied().collect::<Vec<_>>();
    let before = runs(world);
    world.start(1, Role::Daemon);
    try_pass(world, 2 * SECOND)?;
    if runs(world) == before { Ok(()) } else { Err("the guest was killed".into()) }
}

#[test]
fn a_daemon_whose_state_predates_its_guest_does_not_kill_it() {
    needs_rule(Flaw::GuardFollowsOlderState, "killed", true, |world| {
        keep_guests_through_a_lost_commit_index(world, false)
    });
    needs_rule(Flaw::KillsNewerRuns, "killed", true, |world| keep_guests_through_a_lost_commit_index(world, true));
}
