//! I11: a diverged replica is never overwritten without an operator's command.

use mirror::wire::HighWater;

use crate::disk::log::rid;
use crate::disk::world::World;

pub fn check(world: &mut World) -> Option<String> {
    let forces = world.log.mirror().forces.clone();
    for (index, node) in world.nodes.iter().enumerate() {
        let hw = node.superblock.hw;
        let mark = |ver| HighWater { ver, solo: false };
        if forces.iter().any(|force| mark(force.base) < hw && hw < mark(force.at)) {
            // A restored replica that was forced is in this range too, until it is promoted (B2).
            if !world.log.mirror().is_member(rid(index)) {
                world.forked.insert(index);
            }
        } else if world.forked.contains(&index) {
            return Some(format!("I11: replica {index} held a fork and follows the disk again, at {hw:?}"));
        }
    }
    None
}
