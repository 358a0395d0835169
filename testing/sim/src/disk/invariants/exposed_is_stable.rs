//! I4: the content exposed to a newly admitted guest equals that of all members and is flushed (G3).

use crate::disk::log::node_id;
use crate::disk::world::World;

pub fn serving(world: &mut World, index: usize) -> Option<String> {
    let mirror = world.log.mirror();
    if mirror.primary.is_none_or(|primary| primary.node != node_id(index)) {
        // The node was replaced as primary before it started serving, and will find out.
        return None;
    }
    let members: Vec<usize> = (0..world.nodes.len()).filter(|node| mirror.is_member_on(node_id(*node))).collect();
    let source = if members.contains(&index) { index } else { *members.first()? };
    let exposed = world.nodes[source].backing.cache.clone();
    for (unit, value) in exposed.iter().enumerate() {
        let allowed = match world.nodes[source].relaxed {
            true => world.oracle.allowed_durable(unit),
            false => world.oracle.allowed(unit),
        };
        if !allowed.contains(value) && !world.forced {
            return Some(format!("I4: unit {unit} is shown as {value:#x}, allowed is {allowed:x?}"));
        }
    }
    for member in members {
        let backing = &world.nodes[member].backing;
        if backing.cache != exposed || backing.durable != exposed {
            return Some(format!(
                "I4: member {member} differs from what is shown: {:x?} (durable {:x?}), not {exposed:x?}",
                backing.cache, backing.durable
            ));
        }
        world.nodes[member].relaxed = false;
    }
    world.forced = false;
    let pending = world.guest.pending(world.log.mirror().run);
    world.oracle.expose(&exposed, &pending);
    world.guest.allow_exposed(&exposed);
    world.exposed = exposed;
    None
}
