//! I8: a disk that is strict in the replicated state is strict in every member's superblock.

use model::MirrorMode::Strict;

use crate::cluster::disk::{members_of, mirror_in};
use crate::cluster::world::World;

pub fn check(world: &World) -> Option<String> {
    world.touched.iter().find_map(|disk| {
        let mirror = mirror_in(&world.raft.state, *disk).filter(|mirror| mirror.mode == Strict)?;
        let member = members_of(mirror).find(|node| world.machines[*node].stores[disk].superblock.mode != Strict)?;
        Some(format!("I8: disk {disk} is strict, and member {member} does not know"))
    })
}
