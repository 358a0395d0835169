//! The end of a resync under a busy guest, while the replica is in `must_ack` but not yet a member (J4, J5).

use mirror::engine::{Event, Mutant, Outcome, RoleStatus};

use super::{assert_progress, heal, outdate, plan, serving, status};
use crate::disk::log::{node_id, rid};
use crate::disk::world::{Ev, World};

fn is_in_must_ack(world: &World, node: usize) -> bool {
    let primary = world.nodes[1 - node].daemon.as_ref().unwrap();
    primary.must_ack().unwrap().1.contains(&rid(node))
}

/// Restarts the secondary, and runs until step 2 of J4. Returns that node too.
fn finishing_resync(stops_cleanly: bool, mutant: Option<Mutant>) -> (World, usize) {
    let (mut world, owner) = serving(plan(2), mutant);
    let node = 1 - owner;
    if stops_cleanly {
        world.notify(node, Event::Shutdown);
        world.run_for(100);
    }
    world.cut_both(owner, node);
    world.kill_daemon(node);
    world.run_until("Outdate", |world| !is_in_must_ack(world, node));
    assert_progress(&mut world);
    heal(&mut world);
    world.run_until("the last copy", |world| is_in_must_ack(world, node));
    (world, node)
}

/// Checks that `InSync` is the only change of the record, although `delay` is switched on for `ms`, and that the mutant
/// breaks this.
fn assert_joins_despite(mutant: Mutant, stops_cleanly: bool, ms: u64, delay: impl Fn(&mut World, usize, bool)) {
    for mutant in [None, Some(mutant)] {
        let (mut world, node) = finishing_resync(stops_cleanly, mutant);
        let before = world.log.mirror().ver;
        delay(&mut world, node, true);
        world.run_for(ms);
        delay(&mut world, node, false);
        world.run_for(1_000);
        let has_joined = world.log.mirror().is_member(rid(node)) && world.log.mirror().ver == before.next();
        assert_eq!(has_joined, mutant.is_none(), "{mutant:?}");
        world.finish();
    }
}

fn stall_device(world: &mut World, node: usize, is_on: bool) {
    world.nodes[node].stalled = is_on;
}

#[test]
fn a_replica_whose_last_flush_takes_longer_than_t_out_joins() {
    assert_joins_despite(Mutant::JoinTimesOut, false, 1_500, stall_device);
}

#[test]
fn the_bye_of_a_clean_stop_does_not_outdate_the_replica_again() {
    assert_joins_despite(Mutant::JoinTimesOut, true, 150, stall_device);
}

#[test]
fn a_join_waits_for_the_quorum() {
    assert_joins_despite(Mutant::JoinTimesOut, false, 3_000, |world, _, is_on| world.log_down = is_on);
}

#[test]
fn a_join_waits_for_the_end_of_an_exemption() {
    assert_joins_despite(Mutant::JoinTimesOut, false, 3_000, |world, node, is_on| {
        world.notify(1 - node, Event::PostponeSync(is_on.then(|| node_id(node)).into_iter().collect()));
    });
}

#[test]
fn the_guest_goes_on_when_the_device_of_the_joining_replica_hangs() {
    let (mut world, node) = finishing_resync(false, None);
    world.nodes[node].stalled = true;
    // The stall budget of O7, and a commit.
    world.run_for(10_500);
    assert!(!is_in_must_ack(&world, node));
    assert_progress(&mut world);
}

#[test]
fn a_replica_whose_superblock_takes_longer_than_t_peer_joins() {
    assert_joins_despite(Mutant::NoPongDuringStore, false, 1_500, |world, node, is_on| {
        world.nodes[node].holds_superblock = is_on;
    });
}

#[test]
fn without_a_quorum_the_guest_goes_on_when_the_joining_replica_recovers() {
    for mutant in [None, Some(Mutant::SlowJoinLosesLink)] {
        let (mut world, node) = finishing_resync(false, mutant);
        world.log_down = true;
        world.nodes[node].stalled = true;
        world.run_for(12_000);
        let before = world.guest.done();
        world.nodes[node].stalled = false;
        world.run_for(2_000);
        assert_eq!(world.guest.done() > before + 100, mutant.is_none());
    }
}

#[test]
fn a_release_waits_only_t_out_for_a_joining_replica() {
    for (mutant, role) in [(None, RoleStatus::Secondary), (Some(Mutant::ReleaseWaitsForJoin), RoleStatus::Closed)] {
        let (mut world, node) = finishing_resync(false, mutant);
        world.nodes[node].stalled = true;
        world.guest.paused = true;
        world.notify(1 - node, Event::Release);
        let deadline = world.now + 1_500_000;
        let is_closing = |world: &World| status(world, 1 - node).role == RoleStatus::Closed;
        world.run_until("the release", |world| !is_closing(world) || world.now > deadline);
        assert_eq!(status(&world, 1 - node).role, role);
    }
}

#[test]
fn a_join_ends_the_suspension_after_the_last_member_has_failed() {
    for mutant in [None, Some(Mutant::SuspendedAfterJoin)] {
        let (mut world, node) = finishing_resync(false, mutant);
        let owner = 1 - node;
        world.log_down = true;
        world.nodes[owner].broken = true;
        world.run_until("the suspension", |world| status(world, owner).suspended);
        world.log_down = false;
        assert_progress(&mut world);
        assert_eq!(status(&world, owner).suspended, mutant.is_some());
    }
}

#[test]
fn a_replica_that_was_slow_joins_if_it_is_the_only_good_one() {
    let (mut world, node) = finishing_resync(false, None);
    world.log_down = true;
    world.nodes[node].stalled = true;
    world.run_for(12_000);
    world.nodes[node].stalled = false;
    assert_progress(&mut world);
    world.nodes[1 - node].broken = true;
    // Not until a suspension: that needs a failed write, and the guest may wait only for reads.
    world.run_for(1_000);
    world.log_down = false;
    assert_progress(&mut world);
    assert_eq!(world.log.mirror().in_sync(), [rid(node)].into());
}

#[test]
fn the_late_refusal_of_in_sync_does_not_end_the_next_join() {
    let pending = |world: &World| {
        world.upcoming().find_map(|ev| match ev {
            Ev::Outcome(_, _, id, Outcome::Unknown) => Some(*id),
            _ => None,
        })
    };
    for mutant in [None, Some(Mutant::LateRefusalOutdates)] {
        let (mut world, node) = finishing_resync(false, mutant);
        let owner = 1 - node;
        world.log_down = true;
        world.run_until("InSync", |world| pending(world).is_some());
        let in_sync = pending(&world).unwrap();
        world.kill_daemon(node);
        world.run_for(50);
        outdate(&mut world, node);
        world.notify(owner, Event::View(world.log.view()));
        assert!(!is_in_must_ack(&world, node));
        assert_eq!(pending(&world), Some(in_sync));
        world.notify(owner, Event::Proposed(in_sync, Outcome::Refused));

        let before = world.log.mirror().ver;
        world.log_down = false;
        heal(&mut world);
        world.run_until("the join", |world| world.log.mirror().is_member(rid(node)));
        assert_eq!(world.log.mirror().ver == before.next(), mutant.is_none());
    }
}
