//! I8: a disk that is strict in the replicated state is strict in every member's superblock.

use model::MirrorMode;

use crate::disk::log::node_id;
use crate::disk::world::World;

pub fn check(world: &World) -> Option<String> {
    let mirror = world.log.mirror();
    let unaware =
        |node: &usize| mirror.is_member_on(node_id(*node)) && world.nodes[*node].superblock.mode != MirrorMode::Strict;
    let strict = mirror.mode == MirrorMode::Strict;
    let member = (0..world.nodes.len()).filter(|_| strict).find(unaware)?;
    Some(format!("I8: the disk is strict, and member {member} does not know"))
}
