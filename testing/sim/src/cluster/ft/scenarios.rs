//! Scripted failures of a protected guest. Each script passes, and with a mutant violates the named invariant.

use ft_rules::{Mutant, UNDO_LOG_BYTES};
use model::ft::{Phase, Session};
use model::{Params, RunId, SnapshotId, Uuid};
use protocol::agent::Call;
use serde_json::json;

use super::receiver::Stage;
use super::{DISKS, INSTANCE, session_in};
use crate::cluster::agent::AgentRequest;
use crate::cluster::members::{disk_id, instance_id, node_id};
use crate::cluster::node::{Role, Signal};
use crate::cluster::scenarios::{SECOND, isolate, plan, runs_on, start, submit, try_pass, try_until};
use crate::cluster::world::World;
use crate::cluster::{Flaw, Plan};
use crate::net::Network as _;
use crate::testing::{from_seed, must_find, seed};

const PRIMARY: usize = 1;
/// It is also the master.
const BACKUP: usize = 0;
/// A witness, or a server with a third replica.
const THIRD: usize = 2;

type Outcome = Result<(), String>;

fn two_replicas(seed: u64) -> Plan {
    plan(seed, 3).with_ft()
}

fn three_replicas(seed: u64) -> Plan {
    Plan { kinds: "ccc", ..two_replicas(seed) }
}

/// Shows T10 alone, whose absence T11 would make up for with a resync.
fn without_reunions(seed: u64) -> Plan {
    Plan { mutant: Some(ha_rules::Mutant::NeverReunites), ..two_replicas(seed) }
}

/// Without T10, two power failures leave the disks in sync on different nodes, as two failed devices would.
fn splitting_disks(seed: u64) -> Plan {
    Plan { flaw: Some(Flaw::DropsLastCompleteNode), ..two_replicas(seed) }
}

fn with_exemptions(seed: u64) -> Plan {
    let mut plan = two_replicas(seed);
    plan.settings.exempt_after_s = Some(0);
    plan
}

/// Runs a script, after which the guest must become protected again. A failure is repeated with its trace.
fn passes(plan: Plan, script: impl Fn(&mut World) -> Outcome) {
    let run = |trace| {
        let world = &mut start(plan.clone());
        world.plan.trace |= trace;
        script(world)?;
        world.heal();
        until_healthy(world)
    };
    if run(false).is_err() {
        panic!("seed {}, nodes {}: {:?}", plan.seed, plan.kinds, run(true));
    }
}

fn expect(world: &World, holds: bool, otherwise: &str) -> Outcome {
    if holds { Ok(()) } else { Err(format!("at {} µs: liveness: {otherwise}", world.now)) }
}

fn session(world: &World) -> Session {
    session_in(&world.raft.state).expect("a session").clone()
}

fn until_healthy(world: &mut World) -> Outcome {
    try_until(world, |world| world.health_problem().is_none())
}

fn until_taken_over(world: &mut World) -> Outcome {
    try_until(world, |world| runs_on(world, BACKUP, INSTANCE) || runs_on(world, THIRD, INSTANCE))
}

fn until_resumed(world: &mut World) -> Outcome {
    until_taken_over(world)?;
    expect(world, world.tally.resumes == 1, "only the primary has failed, but the guest has booted")
}

fn until_written(world: &mut World, count: usize) -> Outcome {
    let before = world.history.writes.len();
    try_until(world, |world| world.history.writes.len() >= before + count)
}

fn has_partial_checkpoint(world: &World) -> bool {
    world.receiver(BACKUP).is_some_and(|receiver| receiver.partial.is_some())
}

/// Stops a node's stream, and keeps the session from ending, while the guest writes and sends.
fn run_ahead(world: &mut World, stalled: usize, writes: usize) -> Outcome {
    world.streams.stalled.insert(stalled);
    world.streams.loses_unprotect = true;
    until_written(world, writes)
}

fn restart(world: &mut World, node: usize, role: Role) {
    world.kill(node, role);
    world.start(node, role);
}

/// Calls a node as the master would.
fn request(world: &mut World, node: usize, call: Call) {
    let (id, term) = (world.next_id(), world.raft.state.master_term.unwrap().term);
    world.agent_receive(node, BACKUP, AgentRequest { id, term, job: None, call });
}

fn request_cut(world: &mut World, node: usize, run: RunId) {
    let (snapshot, disks) = (SnapshotId(Uuid::from_u128(world.next_id().into())), (0..DISKS).map(disk_id).collect());
    request(world, node, Call::CutSnapshot { snapshot, disks, run, freeze: false });
}

fn power_fails(world: &mut World) -> Outcome {
    world.cut_power(PRIMARY);
    until_resumed(world)
}

fn power_fails_long_after_a_checkpoint(world: &mut World) -> Outcome {
    run_ahead(world, PRIMARY, 25)?;
    power_fails(world)
}

fn power_fails_within_a_transfer(world: &mut World) -> Outcome {
    try_until(world, |world| !has_partial_checkpoint(world))?;
    try_until(world, has_partial_checkpoint)?;
    power_fails(world)
}

fn the_first_confirmation_is_lost(world: &mut World) -> Outcome {
    let first = session(world).id;
    restart(world, BACKUP, Role::Disks);
    try_until(world, |world| has_partial_checkpoint(world) && session(world).id != first)?;
    run_ahead(world, BACKUP, 10)?;
    power_fails(world)
}

/// The confirmation waits for the sender until the guest has resumed.
fn the_primary_hangs(world: &mut World) -> Outcome {
    try_until(world, has_partial_checkpoint)?;
    try_until(world, |world| !has_partial_checkpoint(world))?;
    Role::ALL.into_iter().for_each(|role| world.pause(PRIMARY, role));
    until_resumed(world)?;
    world.resume_process(PRIMARY, Role::Disks);
    try_pass(world, SECOND)
}

fn only_the_vm_dies(world: &mut World) -> Outcome {
    run_ahead(world, PRIMARY, 5)?;
    world.signal(PRIMARY, [session(world).run], Signal::Kill);
    until_resumed(world)?;
    try_pass(world, SECOND / 2)?;
    expect(world, world.deaths.is_empty(), "the node was declared dead")
}

/// The primary keeps its lease, and does not learn of the takeover.
fn a_checkpoint_arrives_after_the_resume(world: &mut World) -> Outcome {
    run_ahead(world, PRIMARY, 3)?;
    world.signal(PRIMARY, [session(world).run], Signal::Kill);
    try_until(world, |world| session(world).phase != Phase::Protected)?;
    world.kill(PRIMARY, Role::Daemon);
    until_resumed(world)?;
    world.streams.heal();
    try_pass(world, SECOND)
}

fn the_primary_restarts_with_a_state_from_before_the_session(world: &mut World) -> Outcome {
    restart(world, PRIMARY, Role::Disks);
    try_until(world, |world| session_in(&world.raft.members[PRIMARY].state).is_none())?;
    let earlier = (world.raft.members[PRIMARY].state.clone(), world.raft.members[PRIMARY].applied);
    until_healthy(world)?;
    isolate(world, PRIMARY);
    // Entries that are under way would bring the state up to date.
    try_pass(world, 10_000)?;
    let member = &mut world.raft.members[PRIMARY];
    (member.state, member.applied) = earlier;
    [Role::Disks, Role::Daemon].into_iter().for_each(|role| restart(world, PRIMARY, role));
    until_resumed(world)
}

fn a_cut_waits_through_a_takeover(world: &mut World) -> Outcome {
    run_ahead(world, PRIMARY, 3)?;
    request_cut(world, PRIMARY, session(world).run);
    try_pass(world, SECOND / 5)?;
    isolate(world, PRIMARY);
    until_resumed(world)?;
    world.heal();
    try_pass(world, SECOND)
}

fn until_rewinding(world: &mut World) -> Outcome {
    run_ahead(world, PRIMARY, 15)?;
    world.cut_power(PRIMARY);
    try_until(world, |world| world.is_rewinding(BACKUP))
}

fn a_cut_is_requested_during_the_rewind(world: &mut World) -> Outcome {
    until_rewinding(world)?;
    request_cut(world, BACKUP, session(world).id);
    until_resumed(world)?;
    try_until(world, |world| !world.history.final_cuts.is_empty())
}

fn a_write_arrives_after_the_seal(world: &mut World) -> Outcome {
    isolate(world, PRIMARY);
    try_until(world, |world| world.receiver(BACKUP).is_some_and(|receiver| receiver.stage != Stage::Storing))?;
    world.heal_cut(PRIMARY, BACKUP);
    until_resumed(world)
}

fn the_undo_log_is_full(world: &mut World) -> Outcome {
    world.receiver_of(BACKUP, session(world).id).unwrap().ballast = UNDO_LOG_BYTES / 3;
    // It gets that far only if no write waits for space.
    run_ahead(world, PRIMARY, 15)?;
    world.cut_power(PRIMARY);
    until_taken_over(world)?;
    expect(world, world.tally.failed_resumes == 1, "the guest has not booted")
}

/// The primary's next disk process copies a write that only its own replica has, and fails before the guest repeats it.
fn a_promotion_copies_to_the_backup_node(world: &mut World) -> Outcome {
    let differs = |world: &World| {
        let content = |node: usize, disk: usize| &world.machines[node].stores[&disk].backing.cache;
        (0..DISKS).any(|disk| content(PRIMARY, disk) != content(BACKUP, disk))
    };
    try_until(world, |world| world.disk_models.iter().all(|disk| disk.requests.is_empty()))?;
    (world.net.drops_data, world.streams.loses_unprotect) = (true, true);
    try_until(world, differs)?;
    restart(world, PRIMARY, Role::Disks);
    world.net.drops_data = false;
    try_until(world, |world| !differs(world))?;
    world.cut_power(PRIMARY);
    until_taken_over(world)
}

fn frames_flow_without_the_backup_node(world: &mut World) -> Outcome {
    world.cut_power(BACKUP);
    try_pass(world, 3 * SECOND)?;
    let limit = world.now + 5 * SECOND;
    try_until(world, |world| world.frames_flow() || world.now > limit)?;
    expect(world, world.frames_flow(), "the guest's frames stay held")
}

fn the_witness_fails_and_then_the_backup_node(world: &mut World) -> Outcome {
    world.cut_power(THIRD);
    try_until(world, |world| world.machines[PRIMARY].mark.exempt)?;
    try_pass(world, SECOND)?;
    frames_flow_without_the_backup_node(world)
}

fn the_guest_is_idle(world: &mut World) -> Outcome {
    let before = session(world);
    for is_idle in [true, false] {
        world.machines[PRIMARY].guests.get_mut(&before.run).unwrap().vm.is_idle = is_idle;
        try_pass(world, 5 * SECOND)?;
    }
    expect(world, session_in(&world.raft.state) == Some(&before), "an idle guest has lost its session")
}

/// With some seeds the second disk's `InSync` is already under way, and the backup node takes over.
fn power_fails_when_one_disk_has_resynchronized(world: &mut World) -> Outcome {
    let has_member = |world: &World| {
        world.raft.state.instances[&instance_id(INSTANCE)].mirrors().any(|mirror| mirror.is_member_on(node_id(BACKUP)))
    };
    world.cut_power(BACKUP);
    try_until(world, |world| world.raft.state.nodes[&node_id(BACKUP)].dead && !has_member(world))?;
    world.boot(BACKUP);
    try_until(world, has_member)?;
    world.cut_power(PRIMARY);
    try_until(world, |world| world.raft.state.nodes[&node_id(PRIMARY)].dead)?;
    world.boot(PRIMARY);
    let runs = |world: &World| runs_on(world, PRIMARY, INSTANCE) || runs_on(world, BACKUP, INSTANCE);
    let limit = world.now + 60 * SECOND;
    try_until(world, |world| runs(world) || world.now > limit)?;
    expect(world, runs(world), "all nodes are back, but the guest stays down")
}

macro_rules! mutants {
    ($($name:ident: $field:ident = $fault:expr, $invariant:ident, $plan:ident, $script:ident;)*) => {
        $(#[test]
        fn $name() {
            must_find(100, |seed| {
                passes($plan(seed), $script);
                let violation = $script(&mut start(Plan { $field: Some($fault), ..$plan(seed) })).err()?;
                println!("seed {seed}: {violation}");
                violation.contains(concat!(" ", stringify!($invariant), ": ")).then_some(violation)
            });
        })*
    };
}

mutants! {
    releases_before_stored: ft_mutant = Mutant::ReleasesBeforeStored, I18, two_replicas, power_fails_within_a_transfer;
    holds_from_first_ack: ft_mutant = Mutant::HoldsFromFirstAck, I18, two_replicas, the_first_confirmation_is_lost;
    releases_without_lease: ft_mutant = Mutant::ReleasesWithoutLease, I18, two_replicas, the_primary_hangs;
    releases_on_timeout: ft_mutant = Mutant::ReleasesOnTimeout, I18, two_replicas, power_fails_long_after_a_checkpoint;
    releases_after_takeover: ft_mutant = Mutant::ReleasesAfterTakeover, I18, two_replicas, only_the_vm_dies;
    restart_trusts_view: flaw = Flaw::RestartTrustsView, I18, two_replicas,
        the_primary_restarts_with_a_state_from_before_the_session;
    stores_after_seal: flaw = Flaw::StoresAfterSeal, I18, two_replicas, a_checkpoint_arrives_after_the_resume;
    taken_before_stored: flaw = Flaw::TakenBeforeStored, I18, two_replicas, a_cut_waits_through_a_takeover;
    taken_after_takeover: flaw = Flaw::TakenAfterTakeover, I18, three_replicas, a_cut_waits_through_a_takeover;
    cuts_while_resuming: flaw = Flaw::CutsWhileResuming, I18, two_replicas, a_cut_is_requested_during_the_rewind;

    no_rewind: flaw = Flaw::NoRewind, I19, two_replicas, power_fails_long_after_a_checkpoint;
    undo_with_gap: ft_mutant = Mutant::UndoWithGap, I19, two_replicas, the_undo_log_is_full;
    position_after_resume: flaw = Flaw::PositionAfterResume, I19, two_replicas, power_fails;
    rewind_before_drain: flaw = Flaw::RewindBeforeDrain, I19, two_replicas, a_write_arrives_after_the_seal;
    copy_keeps_log: flaw = Flaw::CopyKeepsLog, I19, two_replicas, a_promotion_copies_to_the_backup_node;
    feeds_partial_checkpoint: flaw = Flaw::FeedsPartialCheckpoint, I19, two_replicas, power_fails_within_a_transfer;
    rewind_beneath_mirror: flaw = Flaw::RewindBeneathMirror, I19, three_replicas, power_fails_long_after_a_checkpoint;

    rewind_without_flush: flaw = Flaw::RewindWithoutFlush, I20, two_replicas, power_fails_long_after_a_checkpoint;
    fua_is_no_barrier: flaw = Flaw::FuaIsNoBarrier, I20, two_replicas, power_fails_long_after_a_checkpoint;
    rewind_disk_by_disk: ft_mutant = Mutant::RewindDiskByDisk, I20, two_replicas, power_fails_long_after_a_checkpoint;

    always_boots: flaw = Flaw::AlwaysBoots, liveness, three_replicas, power_fails;
    depose_ends_session: flaw = Flaw::DeposeEndsSession, liveness, three_replicas, only_the_vm_dies;
    timer_runs_while_idle: ft_mutant = Mutant::TimerRunsWhileIdle, liveness, two_replicas, the_guest_is_idle;
    exempt_keeps_session: flaw = Flaw::ExemptKeepsSession, liveness, with_exemptions,
        the_witness_fails_and_then_the_backup_node;
    drops_last_complete_node: flaw = Flaw::DropsLastCompleteNode, liveness, without_reunions,
        power_fails_when_one_disk_has_resynchronized;
    never_reunites: mutant = ha_rules::Mutant::NeverReunites, liveness, splitting_disks,
        power_fails_when_one_disk_has_resynchronized;
}

#[test]
fn the_guest_boots_after_an_interrupted_rewind() {
    let faults: [fn(&mut World); 3] = [
        |world| world.cut_power(BACKUP),
        |world| restart(world, BACKUP, Role::Disks),
        |world| world.deliver_signal(BACKUP, 0, session(world).id, Signal::Kill),
    ];
    for (seed, fault) in from_seed(6).zip(faults.into_iter().cycle()) {
        passes(if seed % 2 == 0 { two_replicas(seed) } else { three_replicas(seed) }, |world| {
            until_rewinding(world)?;
            let answered = |world: &World| world.disk_models.iter().map(|disk| disk.done).sum::<u64>();
            let until = answered(world) + world.rng.range(1, 8);
            try_until(world, |world| answered(world) >= until)?;
            fault(world);
            world.heal();
            until_healthy(world)?;
            expect(world, world.tally.resumes == 0, "the rewind was not interrupted")
        });
    }
}

/// A new master repeats a start whose result it does not know, and the VM may have died meanwhile.
#[test]
fn a_repeated_start_boots_a_resumed_guest_that_has_crashed() {
    for seed in from_seed(6) {
        passes(two_replicas(seed), |world| {
            let run = session(world).id;
            power_fails(world)?;
            try_until(world, |world| world.history.last_frames.contains_key(&run))?;
            world.signal(BACKUP, [run], Signal::Kill);
            try_until(world, |world| !runs_on(world, BACKUP, INSTANCE))?;
            let (state, none) = (&world.raft.state, Params::new());
            let spec = Box::new(jobs::ops::spec(state, &state.instances[&instance_id(INSTANCE)], &none, &none));
            request(world, BACKUP, Call::Start { spec, run, paused: false });
            let crashed = world.now;
            try_until(world, |world| world.history.last_frames.values().any(|frame| frame.sent > crashed))?;
            expect(world, world.history.last_frames[&run].sent > crashed, "the guest has booted in another run")?;
            expect(world, world.tally.resumes == 1, "the checkpoint was resumed twice")
        });
    }
}

#[test]
fn restarts_of_daemons_interrupt_neither_the_session_nor_the_rewind() {
    passes(two_replicas(seed()), |world| {
        let before = session(world);
        restart(world, PRIMARY, Role::Daemon);
        try_pass(world, 2 * SECOND)?;
        expect(world, session(world) == before, "the session has ended")?;
        until_rewinding(world)?;
        restart(world, BACKUP, Role::Daemon);
        until_resumed(world)
    });
}

#[test]
fn the_guest_resumes_although_its_primary_reboots_within_the_lease() {
    passes(three_replicas(seed()), |world| {
        run_ahead(world, PRIMARY, 5)?;
        world.cut_power(PRIMARY);
        world.boot(PRIMARY);
        until_resumed(world)
    });
}

#[test]
fn the_guest_outlives_its_backup_node() {
    for plan in [two_replicas, three_replicas] {
        passes(plan(seed()), frames_flow_without_the_backup_node);
    }
}

#[test]
fn a_snapshot_keeps_the_session_and_a_migration_is_followed_by_a_new_one() {
    passes(two_replicas(seed()), |world| {
        let before = session(world);
        submit(world, INSTANCE, json!({"OP_ID": "OP_SNAPSHOT_CREATE", "snapshot_name": "first"}));
        try_until(world, |world| world.raft.state.snapshots.values().any(|snapshot| snapshot.taken))?;
        expect(world, session(world) == before, "the session has ended")?;
        submit(world, INSTANCE, json!({"OP_ID": "OP_INSTANCE_MIGRATE"}));
        try_until(world, |world| world.tally.migrations == 1 && world.health_problem().is_none())?;
        world.cut_power(BACKUP);
        try_until(world, |world| world.tally.resumes == 1)
    });
}
