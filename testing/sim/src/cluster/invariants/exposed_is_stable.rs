//! I4: the content exposed to a newly admitted guest equals that of all members and is flushed (G3).

use crate::cluster::disk::{members_of, mirror_in};
use crate::cluster::members::node_id;
use crate::cluster::world::World;

pub fn serving(world: &mut World, node: usize, disk: usize) -> Option<String> {
    let mirror = mirror_in(&world.raft.state, disk)?;
    if mirror.primary.is_none_or(|primary| primary.node != node_id(node)) {
        // The node was replaced as primary before it started serving, and will find out.
        return None;
    }
    let (run, epoch) = (mirror.run, mirror.epoch);
    // The Raft log does not record yet that the others are outdated (7.6).
    let is_alone = world.raft.state.may_write_alone(mirror) && world.machines[node].stores[&disk].superblock.hw.solo;
    let members: Vec<usize> = members_of(mirror).filter(|member| !is_alone || *member == node).collect();
    let source = if members.contains(&node) { node } else { *members.first()? };
    let store = world.machines[source].stores.get(&disk)?;
    let exposed = store.backing.cache.clone();
    for (unit, value) in exposed.iter().enumerate() {
        let oracle = &world.disk_models[disk].oracle;
        let allowed = if store.relaxed { oracle.allowed_durable(unit) } else { oracle.allowed(unit) };
        if !allowed.contains(value) {
            return Some(format!("I4: unit {unit} of disk {disk} is shown as {value:#x}, allowed is {allowed:x?}"));
        }
    }
    for member in members {
        let store = world.machines[member].stores.get_mut(&disk)?;
        let backing = &store.backing;
        if backing.cache != exposed || backing.durable != exposed {
            return Some(format!(
                "I4: member {member} of disk {disk} differs from what is shown: {:x?} (durable {:x?}), not {exposed:x?}",
                backing.cache, backing.durable
            ));
        }
        store.relaxed = false;
    }
    let pending = crate::cluster::guest::pending(world, disk, run);
    world.disk_models[disk].oracle.expose(&exposed, &pending);
    crate::cluster::guest::allow_exposed(world, disk, &exposed);
    world.disk_models[disk].exposed.insert(epoch, exposed);
    None
}
