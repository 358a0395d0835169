//! Writes that are in no bitmap, and are recorded only in a window or an activity log (I5).

use model::MirrorMode;

use super::{empty_windows, outdate, quiesce_guest, quiet, write_and_wait};
use crate::disk::guest;
use crate::disk::log::{node_id, rid};

/// The primary's local replica is out of sync, and has a write that never reached the member when the daemon restarts.
/// Its window must keep that write until the member's bitmap is durable.
#[test]
fn the_window_of_a_primary_that_is_no_member_outlasts_its_promotion() {
    let (mut world, owner) = quiet(2, MirrorMode::Strict);
    let other = 1 - owner;
    quiesce_guest(&mut world);
    empty_windows(&mut world);
    // The replica is resynchronised and receives new writes, but its InSync is not committed.
    world.log_down = true;
    outdate(&mut world, owner);
    world.broadcast_view();
    world.run_for(500);
    assert!(world.nodes[other].saved_marks.values().any(|marks| marks.rid == rid(owner)), "the member has a bitmap");

    world.kill_daemon(other);
    guest::write(&mut world, 3);
    world.run_until("the write", |world| world.nodes[owner].backing.cache[3] != world.nodes[other].backing.cache[3]);
    world.kill_daemon(owner);
    // If the guest resent the write, it would re-enter the window.
    world.guest.outstanding.clear();
    world.nodes[other].holds_marks = true;
    world.log_down = false;
    assert_ne!(world.nodes[owner].backing.cache[3], world.nodes[other].backing.cache[3]);
    let before = world.tally.promotions;
    world.run_until("the promotion", |world| world.tally.promotions > before);
    assert!(!world.log.mirror().is_member_on(node_id(owner)));
    world.run_for(200);
    world.nodes[other].holds_marks = false;
    world.finish();
}

/// J2. A restarted primary's new bitmap lacks the writes that the replica had acknowledged but never flushed.
#[test]
fn a_replica_gets_back_what_it_had_not_flushed_for_an_earlier_primary() {
    let (mut world, owner) = quiet(2, MirrorMode::Strict);
    let other = 1 - owner;
    quiesce_guest(&mut world);
    let old = world.nodes[other].backing.cache[3];
    write_and_wait(&mut world);
    empty_windows(&mut world);
    world.cut_both(0, 1);
    world.kill_daemon(owner);
    world.run_until("it to be outdated", |world| !world.log.mirror().is_member_on(node_id(other)));
    assert_eq!(world.nodes[other].backing.durable[3], old, "the write is not flushed");
    world.cut_power(other);
    // Force the worst outcome of the power failure.
    let backing = &mut world.nodes[other].backing;
    (backing.cache[3], backing.durable[3]) = (old, old);
    world.finish();
}
