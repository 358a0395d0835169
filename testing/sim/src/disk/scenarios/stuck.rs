//! Liveness cases in which a primary could wait forever, or refuse a good replica forever.

use mirror::engine::{DiskCommand, Event, Mutant, Outcome};
use model::{Command, DiskRejection, Evidence, MirrorMode, RunId};

use super::{
    assert_progress, heal, leave_unflushed_write, plan, quiesce_guest, quiet, serving, start_on, status, write_and_wait,
};
use crate::disk::log::{INSTANCE, boot_name, node_id, rid};
use crate::disk::world::{Ev, World};
use crate::disk::{agent, guest};

/// Makes the other of two nodes the master, which declares this one dead.
fn declare_dead(world: &mut World, node: usize) {
    let dead = Command::NodeDead {
        node: node_id(node),
        generation: world.log.generation(node),
        evidence: Evidence::AssertedOff,
    };
    world.log.apply(Command::BeginMasterTerm { node: node_id(1 - node), term: 2 }).expect("a later term");
    world.log.apply(dead).expect("the node was alive");
    world.broadcast_view();
}

/// Rejoins a node that was declared dead, in the same boot and with these runs.
fn rejoin(world: &mut World, node: usize, runs: Vec<RunId>) {
    let generation = world.log.join(node, boot_name(node, world.nodes[node].boot), runs);
    world.nodes[node].generation = generation;
    world.notify(node, Event::Generation(generation));
    world.notify(node, Event::View(world.log.view()));
    world.broadcast_view();
}

/// Runs until a proposal to outdate a node's replica is in flight.
fn until_outdate_is_proposed(world: &mut World, node: usize) {
    let outdate = DiskCommand::Outdate(vec![rid(node)]);
    let proposes = |ev: &Ev| matches!(ev, Ev::Propose { command, .. } if *command == outdate);
    world.run_until("the proposal", |world| world.upcoming().any(proposes));
}

/// Fails the primary's backing device, so that the other replica serves. Returns the world and the primary.
fn served_by_the_peer() -> (World, usize) {
    let (mut world, owner) = quiet(2, MirrorMode::Strict);
    world.nodes[owner].broken = true;
    assert_progress(&mut world);
    assert_eq!(world.log.mirror().in_sync(), [rid(1 - owner)].into());
    (world, owner)
}

#[test]
fn a_primary_that_holds_nothing_releases_the_disk_without_its_last_member() {
    let (mut world, owner) = served_by_the_peer();
    world.cut_both(0, 1);
    world.run_until("the suspension", |world| status(world, owner).suspended);
    assert_eq!(status(&world, owner).stranded, None, "the member may come back as it was");
    let run = world.log.instance().run;
    agent::fail_over(&mut world, owner);
    assert_ne!(world.log.instance().run, run, "the disk was not released");
}

#[test]
fn the_suspension_ends_if_the_last_member_returns_while_a_proposal_is_pending() {
    for mutant in [None, Some(Mutant::SuspendedAfterReconnect)] {
        let stays_suspended = |cut_ms| {
            let (mut world, owner) = serving(plan(2), mutant);
            world.log_down = true;
            world.nodes[owner].broken = true;
            world.cut_both(0, 1);
            world.run_for(cut_ms);
            world.net.cut.clear();
            world.run_for(2_000);
            world.log_down = false;
            assert_progress(&mut world);
            status(&world, owner).suspended
        };
        assert_eq!((1_000..3_000).step_by(100).any(stays_suspended), mutant.is_some());
    }
}

#[test]
fn a_run_whose_last_member_has_lost_power_is_reported_as_stranded() {
    let (mut world, owner) = served_by_the_peer();
    let run = world.guest.run;
    world.cut_power(1 - owner);
    world.run_until("the report", |world| status(world, owner).stranded == Some(run));
}

/// 5.6, step 3. The new primary has lost its window, so it takes the peer as its source and proposes to outdate its
/// local replica. The peer's node is declared dead first, which leaves the local replica as the last member.
#[test]
fn a_promotion_continues_when_its_source_is_declared_dead() {
    let (mut world, owner) = quiet(2, MirrorMode::Strict);
    let other = 1 - owner;
    quiesce_guest(&mut world);
    world.cut_power(owner);
    world.boot(owner);
    start_on(&mut world, owner);
    let run = world.guest.run;
    until_outdate_is_proposed(&mut world, owner);
    world.cut_both(0, 1);
    declare_dead(&mut world, other);
    assert_eq!(world.log.mirror().in_sync(), [rid(owner)].into());
    assert_progress(&mut world);
    assert_eq!(world.guest.run, run, "the run was given up");
    rejoin(&mut world, other, Vec::new());
    world.finish();
}

/// While a proposal is in flight, the primary's node is declared dead and rejoins with its guest. The rejection
/// concerns the earlier generation. The local replica, which the Raft log has outdated, is resynchronised although it
/// had acknowledged writes.
#[test]
fn a_primary_keeps_its_role_when_a_proposal_of_its_earlier_generation_is_rejected() {
    let (mut world, owner) = quiet(2, MirrorMode::Strict);
    world.cut_both(0, 1);
    until_outdate_is_proposed(&mut world, 1 - owner);
    let (run, start) = (world.guest.run, world.nodes[owner].superblock.start);
    declare_dead(&mut world, owner);
    // The view of the rejoin overtakes the view of the death.
    rejoin(&mut world, owner, vec![run]);
    assert_eq!(world.log.mirror().in_sync(), [rid(1 - owner)].into());
    let rejects = |ev: &Ev| matches!(ev, Ev::Outcome(.., Outcome::Rejected(DiskRejection::GenerationEnded(_))));
    world.run_until("the rejection", |world| world.upcoming().any(rejects));
    heal(&mut world);
    world.run_until("in sync", |world| world.log.mirror().in_sync().len() == 2);
    assert_eq!(world.nodes[owner].superblock.start, start, "it was promoted again");
    assert_progress(&mut world);
    world.finish();
}

/// J1: a replica that has acknowledged nothing since its reboot has not gone back in time.
#[test]
fn answers_of_an_earlier_boot_are_not_held_against_a_member() {
    let (mut world, owner) = quiet(2, MirrorMode::Strict);
    let other = 1 - owner;
    quiesce_guest(&mut world);
    world.cut_power(other);
    world.run_until("it to be outdated", |world| !world.log.mirror().is_member_on(node_id(other)));
    world.run_until("in sync", |world| world.log.mirror().is_member_on(node_id(other)));
    world.run_for(100);
    let ver = world.log.mirror().ver;
    world.kill_daemon(other);
    world.run_until("a new link", |world| world.nodes[other].daemon.as_ref().is_some_and(|it| it.status().linked));
    world.guest.paused = false;
    assert_progress(&mut world);
    assert_eq!(world.log.mirror().ver, ver, "it was outdated");
    world.finish();
}

/// S5. One member has acknowledged a flush and is then cut off; the other is outdated. The flush now waits only for the
/// first to adopt the new version, so that one must be outdated too.
#[test]
fn a_member_that_cannot_adopt_a_version_is_outdated() {
    let (mut world, owner) = quiet(3, MirrorMode::Strict);
    let (early, late) = ((owner + 1) % 3, (owner + 2) % 3);
    leave_unflushed_write(&mut world);
    world.cut_both(owner, early);
    guest::flush(&mut world);
    world.run_for(300);
    world.cut_both(owner, late);
    world.run_until("the first Outdate", |world| !world.log.mirror().is_member_on(node_id(early)));
    assert!(world.log.mirror().is_member_on(node_id(late)) && !world.guest.is_quiet());
    world.run_until("the flush", |world| world.guest.is_quiet());
    assert_eq!(world.log.mirror().in_sync(), [rid(owner)].into());
    world.finish();
}

/// The source of a migration restarts after it has quiesced, and is told to resume before its view has the cancellation.
fn cancels_a_migration_during_a_promotion(mutant: Option<Mutant>) {
    let (mut world, owner) = serving(plan(2), mutant);
    quiesce_guest(&mut world);
    let migration = model::Uuid::from_u128(1);
    world.log.apply(Command::Prepare { instance: INSTANCE, migration, to: node_id(1 - owner) }).unwrap();
    world.notify(owner, Event::Quiesce(migration));
    world.run_until("H4", |world| world.nodes[owner].boot_record.as_ref().unwrap().quiesced.is_some());
    world.kill_daemon(owner);
    world.start_daemon(owner);
    world.notify(owner, Event::Promote(world.log.view()));
    world.notify(owner, Event::Resume(migration));
    // Committing late keeps the cancellation out of every view that the promotion sees.
    world.run_for(1_000);
    world.log.apply(Command::Cancel { migration }).unwrap();
    write_and_wait(&mut world);
}

#[test]
fn a_migration_that_is_cancelled_during_a_promotion_leaves_admission_open() {
    cancels_a_migration_during_a_promotion(None);
}

#[test]
#[should_panic(expected = "timed out waiting for the write")]
fn a_write_hangs_if_a_promotion_forgets_the_cancellation() {
    cancels_a_migration_during_a_promotion(Some(Mutant::ResumeLostInPromotion));
}
