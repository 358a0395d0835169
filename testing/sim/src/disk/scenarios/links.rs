//! Links that connect but carry no data (O2, J6), and links that flap (J7).

use mirror::engine::Mutant;
use model::MirrorMode;

use super::{assert_progress, heal, plan, quiesce_guest, serving, write_and_wait};
use crate::disk::Plan;
use crate::disk::world::World;

fn members(world: &World) -> usize {
    world.log.mirror().in_sync().len()
}

/// Returns how many milliseconds a write takes.
pub(super) fn time_write(world: &mut World) -> u64 {
    let start = world.now;
    write_and_wait(world);
    (world.now - start) / 1000
}

fn without_data(mode: MirrorMode, mutant: Option<Mutant>) -> World {
    let (mut world, _) = serving(Plan { mode, ..plan(2) }, mutant);
    quiesce_guest(&mut world);
    world.net.drops_data = true;
    world
}

fn writes_over_a_link_without_data(mutant: Option<Mutant>) {
    let mut world = without_data(MirrorMode::Strict, mutant);
    // `t_peer`, `t_out`, the rest of the last attempt, and a commit.
    let held = time_write(&mut world);
    assert!(held < 2_200, "{held} ms");
    assert_eq!(members(&world), 1);

    // The resync locks the block that the guest writes again.
    let copied = world.copied;
    world.run_until("a copy", |world| world.copied > copied);
    let held = time_write(&mut world);
    assert!(held < 5_200, "{held} ms");
    world.guest.paused = false;
    world.finish();
}

#[test]
fn a_link_without_data_delays_writes_only_by_the_timeouts() {
    writes_over_a_link_without_data(None);
}

#[test]
#[should_panic(expected = "timed out waiting for the write")]
fn a_write_hangs_if_each_reconnection_restarts_the_timeout() {
    writes_over_a_link_without_data(Some(Mutant::ReconnectEndsHold));
}

#[test]
#[should_panic(expected = "timed out waiting for the write")]
fn a_write_hangs_behind_a_copy_without_a_timeout() {
    writes_over_a_link_without_data(Some(Mutant::CopyNeverTimesOut));
}

#[test]
fn a_primary_in_manual_mode_continues_alone_when_its_link_carries_no_data() {
    let mut world = without_data(MirrorMode::Manual, None);
    world.log_down = true;
    let held = time_write(&mut world);
    assert!((6_000..7_000).contains(&held), "{held} ms");
    world.log_down = false;
    world.run_until("the commit of Solo", |world| members(world) == 1);
    world.guest.paused = false;
    world.finish();
}

#[test]
fn random_faults_on_links_without_data_lose_nothing() {
    for seed in 0..20 {
        let mut world = World::new(Plan { faults_ms: 15_000, ..Plan::new(seed, 2 + seed as usize % 2) }).unwrap();
        world.run_for(1_000);
        world.net.drops_data = true;
        assert_eq!(world.run().err(), None, "seed {seed}");
    }
}

/// Returns whether a replica that has joined many times stays a member when its process is restarted.
fn survives_restarts_after_flapping(mutant: Option<Mutant>) -> bool {
    let (mut world, owner) = serving(Plan { flap_joins: 3, ..plan(2) }, mutant);
    quiesce_guest(&mut world);
    for joins in 0..9 {
        let start = world.now;
        world.cut_both(owner, 1 - owner);
        write_and_wait(&mut world);
        heal(&mut world);
        world.run_until("the resync", |world| members(world) == 2);
        world.run_for(100);
        let seconds = (world.now - start) / 1_000_000;
        let expected = if joins < 3 { 0..5 } else { 28..32 };
        assert!(expected.contains(&seconds), "{seconds} s after {joins} joins");
    }
    world.guest.paused = false;
    let version = world.log.mirror().ver;
    // Further apart than `t_out`, so that a hold that did not end would outdate it.
    for _ in 0..3 {
        world.kill_daemon(1 - owner);
        world.run_for(200);
        world.start_daemon(1 - owner);
        world.run_for(1_500);
        assert_progress(&mut world);
    }
    world.log.mirror().ver == version
}

#[test]
fn only_the_joins_of_a_flapping_replica_are_delayed() {
    assert!(survives_restarts_after_flapping(None));
    assert!(!survives_restarts_after_flapping(Some(Mutant::MemberBacksOff)));
}
