//! Loss of quorum: paused guests (L8), exemptions (7.5), restarts without the Raft log (7.6) and the grace period
//! (L11).
//!
//! Each scenario returns its failure, so that it can also show that its rule is needed.

use ha_rules::Mutant;
use model::{Exemption, HaSettings, RunId};

use super::disk::mirror_in;
use super::members::{instance_id, node_id};
use super::node::Role;
use super::scenarios::{SECOND, isolate, plan, runs_on, start, takeover_from_an_isolated_node, try_pass, try_until};
use super::world::World;
use super::{Flaw, Plan};
use crate::net::Network as _;
use crate::testing::{must_find, seed};

const WITNESS: usize = 2;

type Outcome = Result<(), String>;

/// Returns two servers and a witness with the default settings.
fn default_plan(seed: u64) -> Plan {
    Plan { settings: HaSettings::default(), ..plan(seed, 3) }
}

fn ensure(holds: bool, otherwise: &str) -> Outcome {
    holds.then_some(()).ok_or_else(|| otherwise.to_owned())
}

/// Checks that the scenario passes, and that it fails with `symptom` without the rule.
fn needs_rule(scenario: fn(&mut World) -> Outcome, mutate: impl Fn(Plan) -> Plan, symptom: &str) {
    must_find(20, |seed| {
        assert_eq!(scenario(&mut start(default_plan(seed))), Ok(()), "with the rule");
        scenario(&mut start(mutate(default_plan(seed)))).err().filter(|why| why.contains(symptom))
    });
}

fn mutant(mutant: Mutant) -> impl Fn(Plan) -> Plan {
    move |plan| Plan { mutant: Some(mutant), ..plan }
}

fn flaw(flaw: Flaw) -> impl Fn(Plan) -> Plan {
    move |plan| Plan { flaw: Some(flaw), ..plan }
}

fn runs(world: &World) -> Vec<Option<RunId>> {
    world.raft.state.instances.values().map(|instance| instance.run).collect()
}

fn is_exempt(world: &World, node: usize) -> bool {
    matches!(world.raft.state.exemptions.get(node_id(node)), Some(Exemption::Active { .. }))
}

fn has_exemptions(world: &World) -> bool {
    (0..2).any(|node| world.raft.state.exemptions.contains(node_id(node)))
}

fn pass_seconds(world: &mut World, seconds: u64) -> Outcome {
    (0..seconds).try_for_each(|_| try_pass(world, SECOND))
}

/// Checks that the node's guest is never paused during this time, and that its disk responds at the end.
fn keeps_working(world: &mut World, node: usize, seconds: u64) -> Outcome {
    let end = world.now + seconds * SECOND;
    try_until(world, |world| world.now >= end || !runs_on(world, node, node))?;
    ensure(runs_on(world, node, node), "the guest was paused")?;
    ensure(world.now < world.disk_models[node].answered + SECOND, "the guest's disk hangs")
}

/// Heals all faults and checks that the cluster recovers with these runs and no exemption.
fn recovers_with(world: &mut World, before: &[Option<RunId>]) -> Outcome {
    world.heal();
    try_until(world, |world| world.health_problem().is_none())?;
    ensure(runs(world).starts_with(before), "a guest was booted again")
}

fn lose_the_witness(world: &mut World) -> Outcome {
    world.cut_power(WITNESS);
    try_until(world, |world| world.machines[..2].iter().all(|machine| machine.mark.exempt))?;
    try_pass(world, SECOND)
}

fn total_cut(world: &mut World, seconds: u64) -> Outcome {
    let before = runs(world);
    (0..3).for_each(|node| isolate(world, node));
    pass_seconds(world, seconds)?;
    ensure(!runs_on(world, 0, 0) && !runs_on(world, 1, 1), "a guest runs without a lease")?;
    recovers_with(world, &before)
}

#[test]
fn guests_keep_their_memory_through_80_seconds_without_a_network() {
    needs_rule(|world| total_cut(world, 80), mutant(Mutant::KilledOnTimeout), "booted again");
}

#[test]
fn guests_keep_their_memory_through_an_hour_without_a_network() {
    total_cut(&mut start(default_plan(seed())), 3600).unwrap();
}

#[test]
fn either_server_survives_the_loss_of_the_witness_then_the_other() {
    for survivor in 0..2 {
        let world = &mut start(default_plan(seed()));
        let run = runs(world)[survivor];
        lose_the_witness(world).unwrap();
        world.cut_power(1 - survivor);
        keeps_working(world, survivor, 20).unwrap();
        recovers_with(world, &[]).unwrap();
        assert_eq!(runs(world)[survivor], run);
    }
}

/// The new master revokes the exemption at once, which can be before it grants the first lease.
#[test]
fn the_return_of_the_quorum_pauses_no_guest() {
    let scenario = |world: &mut World| {
        lose_the_witness(world)?;
        world.cut_power(0);
        keeps_working(world, 1, 10)?;
        // Without its disk process, the node requests no lease (L9).
        for step in 0..300 {
            if step == 200 {
                world.boot(WITNESS);
                world.boot(0);
            }
            world.kill(1, Role::Disks);
            try_pass(world, SECOND / 10)?;
            ensure(runs_on(world, 1, 1), "the guest was paused")?;
        }
        ensure(!is_exempt(world, 1) && !world.has_lease(1), "the revocation has not come first")?;
        world.start(1, Role::Disks);
        keeps_working(world, 1, 20)?;
        ensure(!has_exemptions(world), "an exemption remains")
    };
    needs_rule(scenario, flaw(Flaw::RevokedWithoutLease), "the guest was paused");
}

#[test]
fn a_server_keeps_both_guests_after_losing_the_other_then_the_witness() {
    let world = &mut start(default_plan(seed()));
    world.cut_power(1);
    try_until(world, |world| runs_on(world, 0, 1) && world.machines[0].mark.exempt).unwrap();
    try_pass(world, SECOND).unwrap();
    let before = runs(world);
    world.cut_power(WITNESS);
    keeps_working(world, 0, 20).unwrap();
    recovers_with(world, &before).unwrap();
}

/// The cost of an exemption. With exemptions disabled, the instance is taken over instead.
#[test]
fn an_exempt_server_that_dies_is_not_taken_over_when_the_witness_returns() {
    for exempt_after_s in [Some(10), None] {
        let world = &mut start(Plan { settings: HaSettings { grace_s: 0, exempt_after_s }, ..default_plan(seed()) });
        world.cut_power(WITNESS);
        pass_seconds(world, 15).unwrap();
        world.cut_power(1);
        pass_seconds(world, 5).unwrap();
        assert_eq!(runs_on(world, 0, 0), exempt_after_s.is_some());
        world.boot(WITNESS);
        pass_seconds(world, 30).unwrap();
        assert_eq!(runs_on(world, 0, 1), exempt_after_s.is_none());
        assert!(runs_on(world, 0, 0) && world.machines[0].has_master_ip);
        recovers_with(world, &[]).unwrap();
    }
}

/// Node 0 is still in the in-sync set when node 1 returns, but lacks writes.
#[test]
fn what_an_exempt_server_wrote_alone_outlives_its_reboot() {
    let world = &mut start(default_plan(seed()));
    lose_the_witness(world).unwrap();
    isolate(world, 1);
    keeps_working(world, 1, 10).unwrap();
    world.cut_power(1);
    recovers_with(world, &[]).unwrap();
    assert_eq!(world.raft.state.instances[&instance_id(1)].primary, node_id(1));
}

#[test]
fn a_node_never_exempts_itself() {
    needs_rule(takeover_from_an_isolated_node, flaw(Flaw::ExemptsItself), " I7: ");
}

#[test]
fn an_exemption_ends_only_when_its_node_enforces_the_lease_again() {
    let scenario = |world: &mut World| {
        lose_the_witness(world)?;
        recovers_with(world, &[])?;
        takeover_from_an_isolated_node(world)
    };
    needs_rule(scenario, flaw(Flaw::KeepsExemption), " I7: ");
}

#[test]
fn a_witness_that_one_server_reaches_is_not_absent() {
    let scenario = |world: &mut World| {
        world.net.cut.extend([(0, WITNESS), (WITNESS, 0)]);
        pass_seconds(world, 20)?;
        ensure(!has_exemptions(world), "the servers are exempt")
    };
    needs_rule(scenario, flaw(Flaw::ProbesFail), "are exempt");
}

#[test]
fn the_exemption_ends_before_the_returning_replica_is_in_sync() {
    let scenario = |world: &mut World| {
        world.cut_power(1);
        try_until(world, |world| is_exempt(world, 0))?;
        world.boot(1);
        let is_in_sync = |world: &World, disk| mirror_in(&world.raft.state, disk).unwrap().is_member_on(node_id(1));
        try_until(world, |world| is_in_sync(world, 0) || is_in_sync(world, 1))?;
        ensure(!has_exemptions(world), "in sync while exempt")
    };
    needs_rule(scenario, flaw(Flaw::SyncsWhileExempt), "in sync while exempt");
}

fn restart(world: &mut World, node: usize, role: Role) {
    world.kill(node, role);
    world.start(node, role);
}

/// With and without a witness, before and after the survivor has written alone.
#[test]
fn the_survivor_serves_its_guest_after_restarts_without_a_majority() {
    for (nodes, alone_s) in [(2, 0), (2, 10), (3, 0), (3, 10)] {
        let world = &mut start(Plan { settings: HaSettings::default(), ..plan(seed(), nodes) });
        let run = runs(world)[1];
        if nodes == 3 {
            lose_the_witness(world).unwrap();
        }
        world.cut_power(0);
        pass_seconds(world, alone_s).unwrap();
        for role in [Role::Disks, Role::Daemon, Role::Guard, Role::Disks] {
            restart(world, 1, role);
            keeps_working(world, 1, 8).unwrap_or_else(|why| panic!("{nodes} nodes, {alone_s} s, {role:?}: {why}"));
        }
        recovers_with(world, &[]).unwrap();
        assert_eq!(runs(world)[1], run);
    }
}

/// The previous disk process's InSync is stuck in the Raft log while the new one writes alone.
#[test]
fn a_restarted_primary_does_not_trust_its_view_of_the_in_sync_set() {
    let scenario = |world: &mut World| {
        lose_the_witness(world)?;
        isolate(world, 1);
        pass_seconds(world, 5)?;
        world.heal_cut(0, 1);
        world.heal_cut(1, 0);
        try_until(world, |world| mirror_in(&world.raft.members[1].state, 1).unwrap().in_sync().len() == 1)?;
        world.log_slow = world.now + 12 * SECOND;
        pass_seconds(world, 2)?;
        isolate(world, 1);
        restart(world, 1, Role::Daemon);
        restart(world, 1, Role::Disks);
        keeps_working(world, 1, 8)?;
        world.boot(WITNESS);
        pass_seconds(world, 5)?;
        recovers_with(world, &[])
    };
    needs_rule(scenario, flaw(Flaw::ResumeTrustsView), " I2: ");
}

/// Node 1's switch port comes up a minute after the others.
#[test]
fn a_server_that_is_late_after_a_long_cut_keeps_its_guest() {
    let scenario = |world: &mut World| {
        let before = runs(world);
        (0..3).for_each(|node| isolate(world, node));
        pass_seconds(world, 30)?;
        world.heal_cut(0, WITNESS);
        world.heal_cut(WITNESS, 0);
        pass_seconds(world, 5)?;
        keeps_working(world, 0, 55)?;
        recovers_with(world, &before)
    };
    needs_rule(scenario, mutant(Mutant::NoGrace), "booted again");
}

#[test]
fn a_server_that_is_a_second_late_after_a_short_cut_keeps_its_guest() {
    let scenario = |world: &mut World| {
        let before = runs(world);
        (0..3).for_each(|node| isolate(world, node));
        pass_seconds(world, 6)?;
        world.heal_cut(1, WITNESS);
        world.heal_cut(WITNESS, 1);
        try_until(world, |world| runs_on(world, 1, 1))?;
        try_pass(world, SECOND * 8 / 10)?;
        recovers_with(world, &before)
    };
    needs_rule(scenario, mutant(Mutant::NoTimeToReconnect), "booted again");
}

/// Node 0 has the master IP when the power fails, and stays off.
#[test]
fn after_a_cold_start_only_the_death_of_the_missing_server_waits() {
    let scenario = |world: &mut World| {
        (0..3).for_each(|node| world.cut_power(node));
        pass_seconds(world, 1)?;
        world.boot(1);
        world.boot(WITNESS);
        pass_seconds(world, 10)?;
        ensure(runs_on(world, 1, 1) && world.machines[1].has_master_ip, "node 1 waits")?;
        pass_seconds(world, 105)?;
        ensure(world.deaths.is_empty(), "declared dead early")?;
        pass_seconds(world, 15)?;
        ensure(runs_on(world, 1, 0), "not taken over")
    };
    needs_rule(scenario, mutant(Mutant::NoGrace), "declared dead early");
}

#[test]
fn the_death_of_the_master_gets_no_grace() {
    let scenario = |world: &mut World| {
        world.cut_power(0);
        pass_seconds(world, 4)?;
        ensure(runs_on(world, 1, 0), "not taken over")
    };
    needs_rule(scenario, mutant(Mutant::GraceAfterEveryElection), "not taken over");
}
