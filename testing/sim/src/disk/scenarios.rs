//! Scripted single faults and their exact expected outcomes.

mod alone;
mod damage;
mod deferred;
mod devices;
mod differences;
mod holes;
mod idle;
mod intact_data;
mod joins;
mod links;
mod pacing;
mod rewind;
mod self_repair;
mod slow;
mod sources;
mod stuck;
mod unreadable;
mod unserved;

use mirror::engine::{Event, Mutant, PeerStatus, Replica, RoleStatus, Status};
use mirror::wire::Range;
use model::{Applied, Command, Evidence, MirrorMode};

use crate::disk::guest;
use crate::disk::log::{DISK, INSTANCE, boot_name, node_id, rid};
use crate::disk::node::{Node, Pending};
use crate::disk::world::World;
use crate::disk::{Fault, Plan};
use crate::net::Network as _;
use crate::testing::{seed, trace};

impl World {
    /// Returns a world without random faults.
    pub fn quiet(plan: Plan) -> Self {
        let mut world = Self::new(plan).unwrap();
        world.faults = false;
        world.guest.never_idles = true;
        world
    }

    pub fn run_for(&mut self, ms: u64) {
        let until = self.now + ms * 1000;
        while self.now < until && self.violation.is_none() {
            self.next();
        }
        assert_eq!(self.violation, None);
    }

    /// Runs until the condition holds.
    pub fn run_until(&mut self, what: &str, holds: impl Fn(&World) -> bool) {
        let until = self.now + 60_000_000;
        while !holds(self) && self.violation.is_none() {
            assert!(self.now < until, "timed out waiting for {what}; {}", self.why_not_converged());
            self.next();
        }
        assert_eq!(self.violation, None);
    }

    /// Partitions two nodes from each other.
    pub fn cut_both(&mut self, one: usize, other: usize) {
        self.net.cut.extend([(one, other), (other, one)]);
    }

    /// Heals all faults and checks that the replicas end up in sync, idle and equal.
    pub fn finish(mut self) {
        self.guest.never_idles = false;
        self.heal();
        self.run_until("convergence", World::is_converged);
        self.check_equal();
        assert_eq!(self.violation, None);
    }
}

/// Returns a plan for a scenario. The seed modulo 12 selects the size and timing of the activity log, and the scenarios
/// rely on remainder 1.
fn plan(replicas: usize) -> Plan {
    Plan { trace: trace(), ..Plan::new(12 * seed() + 1, replicas) }
}

fn status(world: &World, node: usize) -> Status {
    world.nodes[node].daemon.as_ref().expect("its daemon runs").status()
}

/// Returns a world in which the guest is served, and the node that serves it.
fn serving(plan: Plan, mutant: Option<Mutant>) -> (World, usize) {
    let mut world = World::quiet(Plan { mutant: mutant.map(Fault::Engine), ..plan });
    world.run_until("service", |world| world.guest.done() > 30);
    let owner = world.owner().expect("the disk has an owner");
    (world, owner)
}

fn quiet(nodes: usize, mode: MirrorMode) -> (World, usize) {
    serving(Plan { mode, ..plan(nodes) }, None)
}

/// Writes unit 3 and waits for the acknowledgement.
fn write_and_wait(world: &mut World) {
    guest::write(world, 3);
    world.run_until("the write", |world| world.guest.is_quiet());
}

/// Commits the outdating of a node's replica, as the primary would.
fn outdate(world: &mut World, node: usize) {
    let mirror = world.log.mirror();
    let (epoch, ver, by) = (mirror.epoch, mirror.ver, mirror.primary.expect("the disk has a primary"));
    let command = Command::Outdate { disk: DISK, by, epoch, ver, replicas: vec![rid(node)] };
    world.log.apply(command).expect("another member stays");
}

fn assert_progress(world: &mut World) {
    let before = world.guest.done();
    world.run_until("service", |world| world.guest.done() > before + 100);
}

/// Pauses the guest and flushes its writes.
fn quiesce_guest(world: &mut World) {
    world.guest.paused = true;
    world.run_until("rest", |world| world.guest.is_quiet());
    guest::flush(world);
    world.run_until("a flush", |world| world.guest.is_quiet());
}

/// Stops the guest with a write that its next flush has to sync. The first write after a flush may have FUA (W9).
fn leave_unflushed_write(world: &mut World) {
    quiesce_guest(world);
    write_and_wait(world);
    write_and_wait(world);
}

/// Waits until the idle primary has told all replicas that its writes are on all of them.
fn empty_windows(world: &mut World) {
    let is_empty = |node: &Node| node.boot_record.as_ref().is_some_and(|record| record.window.is_empty());
    world.run_until("empty windows", |world| world.nodes.iter().all(is_empty));
}

/// Starts the instance on a node that the agent would not choose.
fn start_on(world: &mut World, node: usize) {
    let own = world.log.apply(Command::Own { instance: INSTANCE, node: node_id(node) });
    let Ok(Applied::Run(run)) = own else { panic!("{own:?}") };
    guest::begin(world, node, run);
}

fn heal(world: &mut World) {
    for (from, to) in world.net.cut.clone() {
        world.heal_cut(from, to);
    }
}

#[test]
fn a_short_cut_costs_a_pause_and_nothing_else() {
    let (mut world, _) = quiet(2, MirrorMode::Strict);
    let ver = world.log.mirror().ver;
    world.cut_both(0, 1);
    world.run_for(600);
    heal(&mut world);
    assert_progress(&mut world);
    assert_eq!(world.log.mirror().ver, ver, "a replica was outdated");
    assert_eq!(world.copied, 0);
    world.finish();
}

#[test]
fn an_idle_disk_keeps_its_members_through_a_long_cut() {
    let (mut world, _) = quiet(2, MirrorMode::Strict);
    quiesce_guest(&mut world);
    let ver = world.log.mirror().ver;
    world.cut_both(0, 1);
    world.run_for(10_000);
    assert_eq!(world.log.mirror().ver, ver);
    heal(&mut world);
    world.guest.paused = false;
    assert_progress(&mut world);
    assert_eq!(world.log.mirror().ver, ver);
    world.finish();
}

#[test]
fn a_lost_member_is_outdated_and_gets_only_what_was_written_meanwhile() {
    let (mut world, owner) = quiet(2, MirrorMode::Strict);
    quiesce_guest(&mut world);
    world.cut_both(0, 1);
    write_and_wait(&mut world);
    assert!(!world.log.mirror().is_member_on(node_id(1 - owner)));
    heal(&mut world);
    world.run_until("in sync", |world| world.log.mirror().in_sync().len() == 2);
    assert_eq!(world.copied, 4096, "one block");
    world.finish();
}

#[test]
fn a_member_that_loses_power_gets_only_what_it_may_lack() {
    let (mut world, owner) = quiet(2, MirrorMode::Strict);
    quiesce_guest(&mut world);
    write_and_wait(&mut world);
    world.cut_power(1 - owner);
    world.run_until("it to be away", |world| !world.log.mirror().is_member_on(node_id(1 - owner)));
    world.run_until("in sync", |world| world.log.mirror().in_sync().len() == 2);
    assert_eq!(world.copied, 4096, "the block that was not flushed");
    world.finish();
}

#[test]
fn a_primary_whose_device_fails_serves_from_its_peer() {
    let (mut world, owner) = quiet(2, MirrorMode::Strict);
    world.nodes[owner].broken = true;
    assert_progress(&mut world);
    assert_eq!(world.log.mirror().in_sync().into_iter().collect::<Vec<_>>(), [rid(1 - owner)]);
}

#[test]
fn a_member_whose_device_fails_is_outdated() {
    let (mut world, owner) = quiet(3, MirrorMode::Strict);
    let broken = (owner + 1) % 3;
    world.nodes[broken].broken = true;
    assert_progress(&mut world);
    assert!(!world.log.mirror().is_member_on(node_id(broken)));
    assert_eq!(world.log.mirror().in_sync().len(), 2);
}

#[test]
fn in_manual_mode_a_primary_continues_alone_and_records_it_afterwards() {
    let (mut world, owner) = quiet(2, MirrorMode::Manual);
    let other = 1 - owner;
    world.cut_both(0, 1);
    world.log_down = true;
    assert_progress(&mut world);
    assert!(world.nodes[owner].superblock.hw.solo, "that is on the disk before anything is acknowledged");
    assert!(world.log.mirror().is_member_on(node_id(other)), "the log does not know yet");
    world.log_down = false;
    world.run_until("the record", |world| !world.log.mirror().is_member_on(node_id(other)));
    world.run_until("the superblock", |world| !world.nodes[owner].superblock.hw.solo);
    heal(&mut world);
    world.run_until("in sync", |world| world.log.mirror().in_sync().len() == 2);
    world.finish();
}

#[test]
fn without_continue_alone_a_primary_in_manual_mode_waits_for_the_log() {
    let (mut world, owner) = serving(Plan { mode: MirrorMode::Manual, continue_alone: false, ..plan(2) }, None);
    quiesce_guest(&mut world);
    world.cut_both(0, 1);
    world.log_down = true;
    guest::write(&mut world, 3);
    world.run_for(30_000);
    assert!(!world.guest.is_quiet(), "it is held");
    assert!(!world.nodes[owner].superblock.hw.solo);
    world.log_down = false;
    world.run_until("the write", |world| world.guest.is_quiet());
    assert!(!world.log.mirror().is_member_on(node_id(1 - owner)));
    world.finish();
}

/// The daemon that continued alone is killed before the Raft log is available again. Its superblock records that, so no
/// other replica's content counts.
#[test]
fn continuing_alone_is_remembered_across_a_daemon_restart() {
    let (mut world, owner) = quiet(2, MirrorMode::Manual);
    let other = 1 - owner;
    world.cut_both(0, 1);
    world.log_down = true;
    assert_progress(&mut world);
    assert!(world.nodes[owner].superblock.hw.solo);
    world.kill_daemon(owner);
    heal(&mut world);
    world.log_down = false;
    world.start_daemon(owner);
    world.run_until("the record", |world| !world.log.mirror().is_member_on(node_id(other)));
    world.run_until("in sync", |world| world.log.mirror().in_sync().len() == 2);
    world.finish();
}

/// The replica is retried every few seconds, and the reason must also be reported during a retry.
#[test]
fn a_diverged_replica_is_always_reported_with_the_reason() {
    let (mut world, owner) = quiet(2, MirrorMode::Manual);
    let other = 1 - owner;
    world.cut_power(other);
    world.nodes[other].superblock.hw.solo = true;
    let is_refused = |world: &World| {
        let status = world.nodes[owner].daemon.as_ref().map(Replica::status);
        status.is_some_and(|it| it.replicas.iter().any(|it| matches!(it.state, PeerStatus::Refused(_))))
    };
    world.run_until("the refusal", is_refused);
    let until = world.now + 60_000_000;
    while world.now < until {
        world.next();
        assert!(is_refused(&world), "at {}", world.now);
    }
    assert_eq!(world.violation, None);
}

#[test]
fn in_strict_mode_nothing_is_acknowledged_without_the_log() {
    let (mut world, owner) = quiet(2, MirrorMode::Strict);
    quiesce_guest(&mut world);
    world.cut_both(0, 1);
    world.log_down = true;
    guest::write(&mut world, 3);
    world.run_for(30_000);
    assert!(!world.guest.is_quiet(), "it is held");
    assert!(world.log.mirror().is_member_on(node_id(1 - owner)));
    world.log_down = false;
    world.run_until("the write", |world| world.guest.is_quiet());
    world.finish();
}

#[test]
fn a_member_that_is_removed_is_not_waited_for() {
    let (mut world, owner) = quiet(3, MirrorMode::Strict);
    quiesce_guest(&mut world);
    let other = (owner + 1) % 3;
    let (stays, ver) = ((owner + 2) % 3, world.log.mirror().ver);
    world.cut_both(owner, other);
    guest::write(&mut world, 3);
    world.run_for(300);
    assert!(!world.guest.is_quiet(), "it is held");
    world.log.apply(Command::RemoveReplica { disk: DISK, ver, replica: rid(other) }).expect("others stay");
    world.broadcast_view();
    world.run_until("the write", |world| world.guest.is_quiet());
    let next = model::Version { n: ver.n, v: ver.v + 1 };
    assert_eq!(world.log.mirror().ver, next, "nothing had to be proposed");
    world.guest.paused = false;
    assert_progress(&mut world);
    assert_eq!(world.log.mirror().in_sync(), [rid(owner), rid(stays)].into());
}

#[test]
fn an_outdate_that_comes_after_the_removal_is_rejected_and_does_no_harm() {
    let (mut world, owner) = quiet(3, MirrorMode::Strict);
    quiesce_guest(&mut world);
    let (one, two) = ((owner + 1) % 3, (owner + 2) % 3);
    world.cut_both(owner, one);
    world.cut_both(owner, two);
    world.log_down = true;
    guest::write(&mut world, 3);
    // The primary has proposed to outdate both.
    world.run_for(1_500);
    let ver = world.log.mirror().ver;
    world.log.apply(Command::RemoveReplica { disk: DISK, ver, replica: rid(one) }).expect("others stay");
    world.log_down = false;
    world.run_until("the write", |world| world.guest.is_quiet());
    assert_eq!(world.log.mirror().in_sync(), [rid(owner)].into());
    assert_eq!(world.log.mirror().replicas.len(), 2);
    heal(&mut world);
    world.run_until("in sync", |world| world.log.mirror().in_sync().len() == 2);
    world.guest.paused = false;
    assert_progress(&mut world);
}

/// The primary's window is lost with its kernel, but its activity log is not. Those extents are compared, and copied
/// where they differ.
#[test]
fn a_primary_that_loses_power_gets_only_what_it_may_lack() {
    let (mut world, owner) = quiet(2, MirrorMode::Strict);
    quiesce_guest(&mut world);
    // Wait until the activity log is empty.
    world.run_for(200);
    write_and_wait(&mut world);
    assert_eq!(world.nodes[owner].activity.ranges(u64::MAX), [Range::new(4096, 4096)]);
    let before = world.tally.promotions;
    world.guest.silent = true;
    world.cut_power(owner);
    world.run_until("another to serve", |world| world.tally.promotions > before);
    world.run_until("in sync", |world| world.log.mirror().in_sync().len() == 2);
    assert!(world.copied <= 4096, "{} bytes were copied", world.copied);
    assert!(world.compared <= 2 * 4096, "{} bytes were read to be compared, on both sides", world.compared);
    world.guest.silent = false;
    assert_progress(&mut world);
    world.finish();
}

#[test]
fn without_a_bitmap_only_differing_ranges_are_copied() {
    let (mut world, owner) = quiet(2, MirrorMode::Strict);
    quiesce_guest(&mut world);
    let other = 1 - owner;
    world.cut_both(0, 1);
    write_and_wait(&mut world);
    // Discard the bitmap that recorded this write.
    world.kill_daemon(owner);
    world.nodes[owner].boot_record.as_mut().unwrap().marks.clear();
    world.nodes[owner].saved_marks.clear();
    world.nodes[other].backing.cache[12] = 0x77;
    heal(&mut world);
    world.run_until("in sync", |world| world.log.mirror().is_member_on(node_id(other)));
    assert_eq!(world.copied, 8192, "the piece in which something differs");
    world.finish();
}

#[test]
fn verification_finds_and_repairs_silent_corruption() {
    let (mut world, owner) = quiet(2, MirrorMode::Strict);
    let other = 1 - owner;
    let verified = |world: &World| world.nodes[owner].daemon.as_ref().and_then(|daemon| daemon.status().verify);
    quiesce_guest(&mut world);
    world.notify(owner, Event::Verify(false));
    world.run_until("the comparison", |world| verified(world).is_some_and(|verify| verify.finished));
    assert_eq!(verified(&world).unwrap().differing, []);
    // Silent corruption.
    let right = std::mem::replace(&mut world.nodes[other].backing.cache[5], 0xbad);
    world.forced = true;
    world.notify(owner, Event::Verify(true));
    world.run_until("the comparison", |world| verified(world).is_some_and(|verify| verify.finished));
    assert_eq!(verified(&world).unwrap().differing, [(8192, 4096)]);
    assert_eq!(world.nodes[other].backing.cache[5], right);
    world.forced = false;
    world.guest.paused = false;
    assert_progress(&mut world);
    world.finish();
}

#[test]
fn verification_continues_under_writes_and_without_a_member() {
    let (mut world, owner) = quiet(3, MirrorMode::Strict);
    world.notify(owner, Event::Verify(false));
    world.cut_power((owner + 1) % 3);
    let verified = |world: &World| world.nodes[owner].daemon.as_ref().and_then(|daemon| daemon.status().verify);
    world.run_until("the comparison", |world| verified(world).is_some_and(|verify| verify.finished));
    assert_eq!(verified(&world).unwrap().differing, []);
    world.finish();
}

#[test]
fn a_replica_that_comes_back_to_a_disk_that_became_strict_knows_it_before_it_is_a_member() {
    let (mut world, owner) = quiet(2, MirrorMode::Strict);
    let other = 1 - owner;
    world.cut_power(other);
    world.run_until("it to be away", |world| !world.log.mirror().is_member_on(node_id(other)));
    world.nodes[other].superblock.mode = MirrorMode::Manual;
    world.run_until("in sync", |world| world.log.mirror().is_member_on(node_id(other)));
    assert_eq!(world.nodes[other].superblock.mode, MirrorMode::Strict);
    world.finish();
}

/// A write has reached only the primary when its daemon restarts. The promotion copies it to one of two members, and
/// then the primary loses power. The next primary must know that the other member may lack the write.
fn interrupted_promotion(mutant: Option<Mutant>) {
    let (mut world, owner) = serving(plan(3), mutant);
    quiesce_guest(&mut world);
    empty_windows(&mut world);
    let (near, far) = ((owner + 1) % 3, (owner + 2) % 3);
    world.cut_both(owner, far);
    world.kill_daemon(near);
    let before = world.nodes[owner].backing.cache[3];
    guest::write(&mut world, 3);
    world.run_until("the write", |world| world.nodes[owner].backing.cache[3] != before);
    let written = world.nodes[owner].backing.cache[3];
    assert_eq!(world.nodes.iter().filter(|node| node.backing.cache[3] == written).count(), 1);

    let ver = world.log.mirror().ver;
    world.kill_daemon(owner);
    world.run_until("the restarted primary's record", |world| world.log.mirror().ver > ver);
    // The primary can't commit the outdating of the far replica.
    world.log_down = true;
    world.run_until("the copy", |world| world.nodes[near].backing.cache[3] == written);
    world.guest.silent = true;
    world.cut_power(owner);
    world.log_down = false;
    let before = world.tally.promotions;
    world.run_until("another to serve", |world| world.tally.promotions > before);
    world.guest.silent = false;
    world.finish();
}

#[test]
fn what_an_interrupted_promotion_has_copied_is_known_to_the_next_one() {
    interrupted_promotion(None);
}

#[test]
#[should_panic(expected = "I4")]
fn an_interrupted_promotion_violates_i4_without_the_window() {
    interrupted_promotion(Some(Mutant::CopyNotInWindow));
}

/// Returns whether a resynchronised replica becomes a member before the bitmaps that it was sent are durable. Its
/// stored bitmaps may lack the writes that it missed (J4).
fn is_member_before_its_bitmaps_are_durable(mutant: Option<Mutant>) -> bool {
    let (mut world, owner) = serving(plan(3), mutant);
    let back = (owner + 1) % 3;
    world.cut_power(back);
    world.run_until("it to be away", |world| !world.log.mirror().is_member_on(node_id(back)));
    world.nodes[back].holds_marks = true;
    world.run_for(3_000);
    let early = world.log.mirror().is_member_on(node_id(back));
    world.nodes[back].holds_marks = false;
    world.run_until("in sync", |world| world.log.mirror().is_member_on(node_id(back)));
    world.finish();
    early
}

#[test]
fn a_replica_is_a_member_again_when_its_bitmaps_are_durable() {
    assert!(!is_member_before_its_bitmaps_are_durable(None));
    assert!(is_member_before_its_bitmaps_are_durable(Some(Mutant::FinishBeforeMarks)));
}

/// The primary's local replica is outdated while a slow write to its device is in flight. That write must not land
/// after the data of the later resync.
fn own_replica_leaves_under_a_write(mutant: Option<Mutant>) {
    let (mut world, owner) = serving(plan(2), mutant);
    quiesce_guest(&mut world);
    guest::write(&mut world, 3);
    let is_write = |pending: &Pending| matches!(pending, Pending::Write(..));
    world.run_until("the write to begin", |world| world.nodes[owner].pending.values().any(is_write));
    world.nodes[owner].held = world.nodes[owner].pending.keys().copied().collect();
    outdate(&mut world, owner);
    world.broadcast_view();
    world.run_until("the write", |world| world.guest.is_quiet());
    world.run_for(1_000);
    write_and_wait(&mut world);
    world.nodes[owner].held.clear();
    world.run_until("in sync", |world| world.log.mirror().in_sync().len() == 2);
    world.finish();
}

#[test]
fn a_late_write_to_the_local_device_undoes_nothing() {
    own_replica_leaves_under_a_write(None);
}

#[test]
#[should_panic(expected = "I2")]
fn a_late_local_write_violates_i2_without_the_drain() {
    own_replica_leaves_under_a_write(Some(Mutant::NoOwnDrain));
}

/// A node is declared dead and rejoins without a takeover, so its primary restarts in the same epoch. Its earlier
/// flushes must not count for the writes that it sends now.
#[test]
fn a_primary_that_restarts_in_its_epoch_resets_its_flush_count() {
    let (mut world, owner) = quiet(2, MirrorMode::Strict);
    quiesce_guest(&mut world);
    let (node, generation, run) = (node_id(owner), world.log.generation(owner), world.guest.run);
    let evidence = Evidence::AssertedOff;
    world.log.apply(Command::BeginMasterTerm { node: node_id(1 - owner), term: 2 }).expect("a later term");
    world.log.apply(Command::NodeDead { node, generation, evidence }).expect("the node was alive");
    world.broadcast_view();
    let is =
        move |role| move |world: &World| world.nodes[owner].daemon.as_ref().is_some_and(|it| it.status().role == role);
    world.run_until("the end of its role", is(RoleStatus::Secondary));
    let generation = world.log.join(owner, boot_name(owner, 0), vec![run]);
    world.nodes[owner].generation = generation;
    world.broadcast_view();
    world.notify(owner, Event::Generation(generation));
    world.run_until("in sync", |world| world.log.mirror().in_sync().len() == 2);
    write_and_wait(&mut world);
    // Long enough for the activity log to be emptied, if that were allowed.
    world.run_for(200);
    assert_ne!(world.nodes[owner].activity.ranges(u64::MAX), [], "the write is not flushed");
    world.finish();
}
