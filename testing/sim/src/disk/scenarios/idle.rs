//! An idle disk, whose primary wakes only to send a ping.

use mirror::engine::Mutant;

use super::{plan, quiesce_guest, serving, write_and_wait};

/// Lets a disk idle for a minute, and then writes while the secondary is cut off.
fn a_write_after_idling(mutant: Option<Mutant>) {
    let (mut world, owner) = serving(plan(2), mutant);
    quiesce_guest(&mut world);
    world.run_for(30_000);
    let (ticks, version) = (world.ticks, world.log.mirror().ver);
    world.run_for(60_000);
    assert!((59..=62).contains(&(world.ticks - ticks)), "{} ticks", world.ticks - ticks);
    assert_eq!(world.log.mirror().ver, version);

    // Right after a ping, so that the next one is furthest away.
    let ticks = world.ticks;
    world.run_until("a ping", |world| world.ticks > ticks);
    world.run_for(20);
    world.cut_both(owner, 1 - owner);
    let cut = world.now;
    write_and_wait(&mut world);
    // `t_peer`, `t_out` and a commit.
    assert!(world.now - cut < 1_900_000, "the write was held for {} us", world.now - cut);
    world.guest.paused = false;
    world.finish();
}

#[test]
fn an_idle_disk_ticks_once_a_second_and_keeps_its_timeouts() {
    a_write_after_idling(None);
}

#[test]
#[should_panic(expected = "the write was held")]
fn a_write_is_held_too_long_if_it_does_not_end_the_idle_wait() {
    a_write_after_idling(Some(Mutant::StaysIdle));
}
