//! A replica that is far slower than the primary's own (O7).

use mirror::engine::Mutant;
use model::Command;

use super::links::time_write;
use super::{assert_progress, plan, quiesce_guest, serving, status};
use crate::disk::log::DISK;
use crate::disk::world::World;

/// Lets the devices of these nodes answer only every `pause_ms`, so many times. Returns the number of members then.
fn crawl(world: &mut World, nodes: &[usize], pause_ms: u64, times: usize) -> usize {
    for _ in 0..times {
        for (is_stalled, ms) in [(true, pause_ms), (false, 150)] {
            nodes.iter().for_each(|node| world.nodes[*node].stalled = is_stalled);
            world.run_for(ms);
        }
    }
    world.log.mirror().in_sync().len()
}

#[test]
fn a_slow_replica_is_outdated_and_held_back_for_longer_each_time() {
    let (mut world, owner) = serving(plan(2), None);
    for delay_ms in [30_000, 60_000] {
        assert_eq!(crawl(&mut world, &[1 - owner], 2_800, 3), 2);
        assert_eq!(crawl(&mut world, &[1 - owner], 2_800, 2), 1);
        let held = status(&world, owner).replicas.iter().find_map(|replica| replica.held_back).unwrap();
        assert!(held.was_slow && (delay_ms - 6_000..=delay_ms).contains(&held.left_ms), "{held:?}");
        assert_progress(&mut world);
        world.guest.paused = true;
        world.run_for(held.left_ms);
        world.run_until("the resync", |world| world.log.mirror().in_sync().len() == 2);
        world.guest.paused = false;
    }
    world.finish();
}

#[test]
fn without_the_rule_a_slow_replica_stays() {
    let (mut world, owner) = serving(plan(2), Some(Mutant::SlowReplicaKept));
    assert_eq!(crawl(&mut world, &[1 - owner], 2_800, 8), 2);
}

#[test]
fn a_replica_stays_if_it_is_only_busy_or_no_slower_than_the_primary() {
    let (mut world, owner) = serving(plan(2), None);
    assert_eq!(crawl(&mut world, &[1 - owner], 1_000, 20), 2);
    assert_eq!(crawl(&mut world, &[owner], 2_800, 6), 2);
    for _ in 0..5 {
        assert_eq!(crawl(&mut world, &[1 - owner], 2_800, 1), 2);
        world.run_for(2_500);
    }
    world.finish();
}

#[test]
fn the_last_good_replica_stays_however_slow_it_is() {
    let (mut world, owner) = serving(plan(2), None);
    world.nodes[owner].broken = true;
    assert_progress(&mut world);
    assert_eq!(crawl(&mut world, &[1 - owner], 2_800, 8), 1);
    assert!(!status(&world, owner).suspended);
    assert_progress(&mut world);
}

#[test]
fn without_a_quorum_the_guest_keeps_its_slow_replica() {
    let (mut world, owner) = serving(plan(2), None);
    world.log_down = true;
    assert_eq!(crawl(&mut world, &[1 - owner], 2_800, 6), 2);
    world.kill_daemon(1 - owner);
    world.start_daemon(1 - owner);
    assert_progress(&mut world);
}

#[test]
fn a_slow_replica_stays_while_the_replicas_differ() {
    for (mutant, members) in [(None, 2), (Some(Mutant::SlowReplicaDroppedDespiteDifference), 1)] {
        let (mut world, owner) = serving(plan(2), mutant);
        world.log.apply(Command::Compared { disk: DISK, differing: 4096 }).unwrap();
        world.broadcast_view();
        assert_eq!(crawl(&mut world, &[1 - owner], 2_800, 6), members);
    }
}

#[test]
fn a_member_that_cannot_store_a_new_version_is_outdated() {
    // The write waits for the `Outdate` of one member, and then for the other to adopt it: for a stall, `t_peer`
    // and `t_out`, or until `t_disk`.
    for (mutant, expected_ms) in [(None, 4_000..6_000), (Some(Mutant::PongDuringStalledStore), 20_000..23_000)] {
        let (mut world, owner) = serving(plan(3), mutant);
        quiesce_guest(&mut world);
        world.cut_both(owner, (owner + 1) % 3);
        world.nodes[(owner + 2) % 3].holds_superblock = true;
        let held = time_write(&mut world);
        assert!(expected_ms.contains(&held), "{held} ms");
    }
}
