//! I19: a guest resumes with the memory and the device state of one checkpoint, and all members hold exactly what it had
//! written by then.

use crate::cluster::disk::{members_of, mirror_in};
use crate::cluster::ft::Memory;
use crate::cluster::world::World;

pub fn resumed(world: &World, node: usize, memory: &Memory, device_state: u64) -> Option<String> {
    if memory.hash != device_state {
        return Some(format!("I19: the memory is of step {}, and the device state is not", memory.steps));
    }
    memory.written.iter().enumerate().find_map(|(disk, written)| {
        // The Raft log does not record yet that an exempt node has left the others behind (E3).
        let is_alone = world.machines[node].stores[&disk].superblock.hw.solo;
        members_of(mirror_in(&world.raft.state, disk)?).filter(|member| !is_alone || *member == node).find_map(
            |member| {
                let content = &world.machines[member].stores[&disk].backing.cache;
                (content != written).then(|| {
                    format!(
                        "I19: member {member} of disk {disk} holds {content:x?}, but the guest has written {written:x?}"
                    )
                })
            },
        )
    })
}
