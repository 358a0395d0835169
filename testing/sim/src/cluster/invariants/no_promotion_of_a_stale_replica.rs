//! A replica that the Raft log promotes holds every acknowledged write at that moment. The check reads the device, not
//! the in-sync set, which may be wrong in manual mode (7.2). Only a forced operation may lose writes (G5).

use super::acked_write_survives::lacks;
use crate::cluster::world::World;

pub fn check(world: &World, disk: usize, node: usize) -> Option<String> {
    let consistent = world.machines[node].stores.get(&disk).is_some_and(|store| store.superblock.consistent);
    let why = if consistent { lacks(world, disk, node)? } else { "it is in the middle of a resync".to_owned() };
    Some(format!("G5: the replica of disk {disk} on node {node} was promoted, and is stale: {why}"))
}
