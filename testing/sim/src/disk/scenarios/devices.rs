//! Backing devices that are slow or full (S7, W8), can't be opened (O6), or hold wrong data (R3).

use mirror::engine::{Event, Mutant, VerifyStatus};
use mirror::manager::{can_abandon, can_move};
use model::{Command, MirrorMode};

use super::{
    assert_progress, empty_windows, leave_unflushed_write, outdate, plan, quiesce_guest, quiet, serving, start_on,
    status, write_and_wait,
};
use crate::disk::log::{DISK, INSTANCE, node_id, rid};
use crate::disk::node::Pending;
use crate::disk::world::{Ev, World};
use crate::disk::{Plan, guest};

/// Stalls the devices of these nodes until `t_disk` has failed them.
fn stall(world: &mut World, nodes: &[usize]) {
    nodes.iter().for_each(|node| world.nodes[*node].stalled = true);
    world.run_until("the timeouts", |world| nodes.iter().all(|node| status(world, *node).failed));
    world.run_for(2_000);
    nodes.iter().for_each(|node| world.nodes[*node].stalled = false);
}

fn all_devices_are_slow_at_once(mutant: Option<Mutant>) {
    let (mut world, _) = serving(plan(2), mutant);
    leave_unflushed_write(&mut world);
    guest::flush(&mut world);
    let run = world.guest.run;
    stall(&mut world, &[0, 1]);
    world.guest.paused = false;
    assert_progress(&mut world);
    assert_eq!(world.guest.run, run);
    world.finish();
}

#[test]
fn a_guest_continues_after_all_devices_were_slow() {
    all_devices_are_slow_at_once(None);
}

#[test]
#[should_panic(expected = "timed out waiting for service")]
fn a_guest_hangs_if_slow_replicas_stay_failed() {
    all_devices_are_slow_at_once(Some(Mutant::SlowFailsForGood));
}

#[test]
fn a_member_that_fails_under_an_idle_guest_is_outdated() {
    for mutant in [None, Some(Mutant::FailedMemberStays)] {
        let (mut world, owner) = serving(plan(2), mutant);
        let other = 1 - owner;
        quiesce_guest(&mut world);
        world.nodes[other].stalled = true;
        // A new version makes it store its superblock, which no request of the guest waits for.
        let mirror = world.log.mirror();
        let (epoch, ver, by) = (mirror.epoch, mirror.ver, mirror.primary.expect("the disk has a primary"));
        let renew = Command::Outdate { disk: DISK, by, epoch, ver, replicas: Vec::new() };
        world.log.apply(renew).expect("the version is current");
        world.broadcast_view();
        world.run_until("the timeout", |world| status(world, other).failed);
        world.run_for(3_000);
        assert_eq!(world.log.mirror().is_member_on(node_id(other)), mutant.is_some());
    }
}

#[test]
fn an_outdated_replica_stays_consistent_while_the_last_member_has_failed() {
    for mutant in [None, Some(Mutant::JoinsWithoutSource)] {
        let (mut world, owner) = serving(Plan { mode: MirrorMode::Strict, ..plan(2) }, mutant);
        quiesce_guest(&mut world);
        world.cut_both(0, 1);
        write_and_wait(&mut world);
        assert_eq!(world.log.mirror().in_sync(), [rid(owner)].into());
        world.nodes[owner].broken = true;
        guest::write(&mut world, 3);
        world.run_until("the failure", |world| status(world, owner).failed);
        super::heal(&mut world);
        world.run_for(2_000);
        assert_eq!(status(&world, 1 - owner).consistent, mutant.is_none());
    }
}

#[test]
fn the_last_member_comes_back_after_it_was_slow() {
    for last_is_primary in [true, false] {
        let (mut world, owner) = quiet(2, MirrorMode::Strict);
        let last = if last_is_primary { owner } else { 1 - owner };
        world.nodes[1 - last].broken = true;
        assert_progress(&mut world);
        assert_eq!(world.log.mirror().in_sync(), [rid(last)].into());
        let run = world.guest.run;
        stall(&mut world, &[last]);
        assert_progress(&mut world);
        assert_eq!(world.guest.run, run);
    }
}

/// Lets the next write on a node find no space, until its device is no longer stalled.
fn fill(world: &mut World, node: usize) {
    let write = |world: &World| {
        world.nodes[node].pending.iter().find(|(_, io)| matches!(io, Pending::Write(..))).map(|(id, _)| *id)
    };
    world.run_until("a write", |world| write(world).is_some());
    world.nodes[node].stalled = true;
    world.notify(node, Event::NoSpace(write(world).unwrap()));
}

fn both_devices_fill_up(mutant: Option<Mutant>) {
    for (first_full, first_freed) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
        let (mut world, _) = serving(plan(2), mutant);
        let run = world.guest.run;
        fill(&mut world, first_full);
        // Long before `t_disk`.
        world.run_for(200);
        assert_eq!(world.log.mirror().in_sync(), [rid(1 - first_full)].into());
        fill(&mut world, 1 - first_full);
        for node in [first_freed, 1 - first_freed] {
            // The simulated operator kills a guest that has waited for 3 s.
            world.run_for(1_000);
            world.nodes[node].stalled = false;
        }
        assert_progress(&mut world);
        assert_eq!(world.guest.run, run);
        world.finish();
    }
}

#[test]
fn a_guest_continues_when_there_is_space_again() {
    both_devices_fill_up(None);
}

#[test]
#[should_panic(expected = "timed out waiting for service")]
fn a_guest_hangs_if_full_replicas_stay_failed() {
    both_devices_fill_up(Some(Mutant::FullFailsForGood));
}

/// Returns whether a replica that was promoted while it was full has stored that epoch when it is reopened.
fn remembers_its_promotion(mutant: Option<Mutant>) -> bool {
    let (mut world, owner) = serving(plan(2), mutant);
    let other = 1 - owner;
    fill(&mut world, other);
    world.cut_power(owner);
    world.boot(owner);
    start_on(&mut world, other);
    world.broadcast_view();
    world.run_for(3_000);
    world.nodes[other].stalled = false;
    world.run_until("the recovery", |world| world.upcoming().any(|event| matches!(event, Ev::Reopen(_))));
    world.nodes[other].superblock.epoch == world.log.mirror().epoch
}

#[test]
fn a_replica_that_was_promoted_while_it_was_full_repeats_no_session() {
    assert!(remembers_its_promotion(None));
    assert!(!remembers_its_promotion(Some(Mutant::RecoveryForgetsSession)));
}

/// Returns whether a replica is reopened after its slow sync ends with an error.
fn is_reopened_after_an_error(mutant: Option<Mutant>) -> bool {
    let (mut world, owner) = serving(plan(2), mutant);
    let other = 1 - owner;
    leave_unflushed_write(&mut world);
    guest::flush(&mut world);
    let start = world.nodes[other].start;
    stall(&mut world, &[other]);
    world.nodes[other].broken = true;
    world.run_for(1_000);
    world.nodes[other].start > start
}

#[test]
fn a_slow_sync_that_fails_is_never_repeated() {
    assert!(!is_reopened_after_an_error(None));
    assert!(is_reopened_after_an_error(Some(Mutant::ReopenAfterError)));
}

#[test]
fn zeroes_count_against_the_bytes_in_flight() {
    let in_flight = |mutant| {
        let (mut world, owner) = serving(Plan { max_write_bytes: 4096, ..plan(2) }, mutant);
        quiesce_guest(&mut world);
        (0..6).for_each(|unit| guest::zero(&mut world, unit));
        let writes = status(&world, owner).writes;
        world.finish();
        writes
    };
    assert_eq!((in_flight(None), in_flight(Some(Mutant::ZeroesNotCounted))), (2, 6));
}

/// Two of three replicas, including the primary's, have the same wrong block. Returns whether all are correct after a
/// repair.
fn is_repaired_from_the_third(mutant: Option<Mutant>) -> bool {
    let (mut world, owner) = serving(plan(3), mutant);
    // Pick the replica that would be the last choice as a source.
    let good = if owner == 2 { 1 } else { 2 };
    quiesce_guest(&mut world);
    let right = world.nodes[good].backing.cache[5];
    for node in (0..3).filter(|node| *node != good) {
        world.nodes[node].backing.cache[5] = 0xbad;
    }
    world.forced = true;
    world.notify(owner, Event::RepairFrom(rid(good)));
    let found = |world: &World| status(world, owner).verify.unwrap_or_default();
    world.run_until("the repair", |world| found(world).finished);
    let VerifyStatus { differing, unchecked_bytes, .. } = found(&world);
    assert_eq!((differing, unchecked_bytes), (vec![(8192, 4096)], 0));
    world.nodes.iter().all(|node| node.backing.cache[5] == right && node.backing.durable[5] == right)
}

#[test]
fn a_repair_copies_from_the_named_replica_alone() {
    assert!(is_repaired_from_the_third(None));
    assert!(!is_repaired_from_the_third(Some(Mutant::RepairFromAnyMember)));
}

#[test]
fn a_repair_whose_source_is_lost_overwrites_nothing() {
    let (mut world, owner) = quiet(3, MirrorMode::Strict);
    let (third, source) = ((owner + 1) % 3, (owner + 2) % 3);
    quiesce_guest(&mut world);
    let right = std::mem::replace(&mut world.nodes[owner].backing.cache[5], 0xbad);
    world.forced = true;
    world.cut_both(owner, source);
    // Keep the source a member. Against a non-member, the corruption would count as a violation of I5.
    world.log_down = true;
    world.notify(owner, Event::RepairFrom(rid(source)));
    world.run_for(5_000);
    assert!(status(&world, owner).verify.is_some_and(|verify| verify.unchecked_bytes > 0));
    assert_eq!(world.nodes[third].backing.cache[5], right);
}

fn may_be_given_up(world: &World, node: usize) -> bool {
    can_move(&world.log.state, DISK, node_id(node), world.nodes[node].boot_record.as_ref())
}

/// The node outdates its replica and releases the disk, and the guest boots on the other node.
fn give_up(world: &mut World, owner: usize) {
    outdate(world, owner);
    abandon(world);
    boot_on(world, 1 - owner);
}

/// Ends the run without a clean stop.
fn abandon(world: &mut World) {
    let run = world.guest.run;
    guest::stop(world);
    world.log.apply(Command::Disown { instance: INSTANCE, run, want: None }).expect("it is that run");
}

fn boot_on(world: &mut World, node: usize) {
    start_on(world, node);
    world.broadcast_view();
    assert_progress(world);
}

/// O6: the primary's engine disappears in the middle of writes.
#[test]
fn a_run_whose_replica_cannot_be_opened_is_booted_on_a_member() {
    let (mut world, owner) = quiet(2, MirrorMode::Strict);
    world.kill_daemon(owner);
    assert!(may_be_given_up(&world, owner));
    give_up(&mut world, owner);
    world.finish();
}

/// The limit of O6: in manual mode, the Raft log may list a member that lacks acknowledged writes.
#[test]
fn a_replica_that_may_have_continued_alone_is_not_given_up() {
    let (mut world, owner) = quiet(2, MirrorMode::Manual);
    quiesce_guest(&mut world);
    empty_windows(&mut world);
    assert!(may_be_given_up(&world, owner), "so far the member has everything");
    assert!(!can_move(&world.log.state, DISK, node_id(owner), None), "but only the boot-scoped record tells that");
    world.cut_both(0, 1);
    world.log_down = true;
    write_and_wait(&mut world);
    world.kill_daemon(owner);
    assert_ne!(world.nodes[0].backing.cache[3], world.nodes[1].backing.cache[3]);
    assert_eq!(world.log.mirror().in_sync().len(), 2);
    assert!(!may_be_given_up(&world, owner));
}

/// The mutant of O6: the replica is given up although [`can_move`] forbids it. The member then lacks writes that no
/// bitmap marks.
#[test]
#[should_panic(expected = "I5")]
fn giving_up_a_replica_that_continued_alone_loses_writes() {
    let (mut world, owner) = closed_after_continuing_alone();
    give_up(&mut world, owner);
}

fn closed_after_continuing_alone() -> (World, usize) {
    let (mut world, owner) = quiet(2, MirrorMode::Manual);
    world.cut_both(0, 1);
    world.log_down = true;
    assert_progress(&mut world);
    world.kill_daemon(owner);
    (world, owner)
}

/// O6, and step 1 of a restore in place (9.4) that then fails.
#[test]
fn a_replica_that_continued_alone_is_abandoned_only_as_the_last_member() {
    let (mut world, owner) = closed_after_continuing_alone();
    let may_be_abandoned =
        |world: &World| can_abandon(&world.log.state, DISK, node_id(owner), world.nodes[owner].boot_record.as_ref());
    assert!(!may_be_abandoned(&world));
    outdate(&mut world, 1 - owner);
    assert!(may_be_abandoned(&world));
    abandon(&mut world);
    world.log_down = false;
    world.start_daemon(owner);
    boot_on(&mut world, owner);
    world.finish();
}

/// The mutant: the run ends although [`can_abandon`] forbids it, so the stale member can get the instance.
#[test]
#[should_panic(expected = "I5")]
fn abandoning_a_replica_that_continued_alone_loses_writes() {
    let (mut world, owner) = closed_after_continuing_alone();
    abandon(&mut world);
    world.log_down = false;
    boot_on(&mut world, 1 - owner);
}
