//! Whoever the log makes a disk's primary holds, at that moment, every write that was acknowledged. The medium is looked at, not
//! the in-sync set: in manual mode that may be wrong (7.2), and only an operator's force may give up what it does not know (G5).

use super::acked_write_survives::lacks;
use crate::cluster::world::World;

pub fn check(world: &World, disk: usize, node: usize) -> Option<String> {
    let consistent = world.machines[node].stores.get(&disk).is_some_and(|store| store.superblock.consistent);
    let why = if consistent { lacks(world, disk, node)? } else { "it is in the middle of a resync".to_owned() };
    Some(format!("G5: the replica of disk {disk} on node {node} was promoted, and is stale: {why}"))
}
