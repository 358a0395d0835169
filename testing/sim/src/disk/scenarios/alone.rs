//! Manual mode (7.2): a primary has acknowledged writes alone while the Raft log still lists its peer as in sync.
//! Nothing may rely on the in-sync set until the log is corrected.

use mirror::engine::Event;
use model::{Command, MirrorMode, Rejection};

use super::{assert_progress, heal, quiesce_guest, quiet, start_on, status};
use crate::disk::agent::{self, Operation};
use crate::disk::guest;
use crate::disk::log::{INSTANCE, node_id, rid};
use crate::disk::world::World;

/// Returns the world, the primary and its stale peer.
fn ahead_of_the_log() -> (World, usize, usize) {
    let (mut world, owner) = quiet(2, MirrorMode::Manual);
    let other = 1 - owner;
    world.cut_both(0, 1);
    world.log_down = true;
    assert_progress(&mut world);
    assert!(world.nodes[owner].superblock.hw.solo);
    assert!(world.log.mirror().is_member_on(node_id(other)));
    assert_ne!(world.nodes[owner].backing.cache, world.nodes[other].backing.cache);
    (world, owner, other)
}

fn is_released_once_the_log_knows(mut world: World, owner: usize, other: usize) {
    let run = world.log.instance().run;
    agent::fail_over(&mut world, owner);
    world.run_for(2_000);
    assert_eq!(world.log.instance().run, run, "the disk was released");
    world.log_down = false;
    world.run_until("the release", |world| world.log.instance().run != run);
    assert!(!world.log.mirror().is_member_on(node_id(other)));
    world.finish();
}

#[test]
fn the_disk_is_not_released() {
    let (world, owner, other) = ahead_of_the_log();
    is_released_once_the_log_knows(world, owner, other);
}

#[test]
fn a_restarted_daemon_does_not_release_it_before_its_promotion() {
    let (mut world, owner, other) = ahead_of_the_log();
    world.kill_daemon(owner);
    world.start_daemon(owner);
    is_released_once_the_log_knows(world, owner, other);
}

#[test]
fn a_migration_is_not_handed_over() {
    let (mut world, owner, other) = ahead_of_the_log();
    agent::migrate(&mut world, owner, other);
    let Operation::Migration { give_up_at, .. } = &mut world.agent.operation else {
        panic!("the log refuses to prepare it")
    };
    *give_up_at = world.now + 2_000_000;
    world.run_until("its end", |world| !world.agent.is_busy());
    assert_eq!((world.log.handed_over.len(), world.log.cancelled.len()), (0, 1));
    world.log_down = false;
    world.run_until("the record", |world| !world.log.mirror().is_member_on(node_id(other)));
    world.finish();
}

#[test]
fn the_node_is_not_ready_to_be_armed() {
    let (mut world, owner, other) = ahead_of_the_log();
    world.notify(owner, Event::Strict(true));
    world.run_until("the superblock", |world| world.nodes[owner].superblock.mode == MirrorMode::Strict);
    world.run_for(1_000);
    assert!(!status(&world, owner).strict, "it says that it is ready");
    world.log_down = false;
    world.run_until("it to be ready", |world| status(world, owner).strict);
    assert!(!world.log.mirror().is_member_on(node_id(other)));
}

#[test]
fn after_a_reboot_the_instance_starts_only_on_that_node() {
    let (mut world, owner, other) = ahead_of_the_log();
    world.cut_power(owner);
    world.boot(owner);
    let elsewhere = world.log.apply(Command::Own { instance: INSTANCE, node: node_id(other) });
    assert!(matches!(&elsewhere, Err(Rejection::State(why)) if why.contains("may have writes")), "{elsewhere:?}");
    world.log_down = false;
    heal(&mut world);
    start_on(&mut world, owner);
    assert_progress(&mut world);
    world.finish();
}

#[test]
fn stopping_the_instance_after_a_reboot_outdates_the_peer() {
    let (mut world, owner, _) = ahead_of_the_log();
    let run = world.log.instance().run.expect("it runs");
    world.cut_power(owner);
    world.boot(owner);
    assert_eq!(world.log.mirror().in_sync().len(), 2);
    world.log.apply(Command::Disown { instance: INSTANCE, run, want: None }).expect("it is its run");
    assert_eq!(world.log.mirror().in_sync(), [rid(owner)].into());
    world.log_down = false;
    assert_progress(&mut world);
    world.finish();
}

/// The in-sync set must keep one member.
#[test]
fn the_stale_peer_does_not_become_the_last_member_when_the_backing_device_fails() {
    let (mut world, owner, _) = ahead_of_the_log();
    quiesce_guest(&mut world);
    world.nodes[owner].broken = true;
    guest::write(&mut world, 3);
    world.run_until("the failure", |world| status(world, owner).failed);
    world.log_down = false;
    world.run_until("the record", |world| world.log.mirror().in_sync().len() == 1);
    assert_eq!(world.log.mirror().in_sync(), [rid(owner)].into());
}
