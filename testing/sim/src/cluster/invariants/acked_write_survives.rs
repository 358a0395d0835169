//! I2: every member of the in-sync set has all acknowledged writes (G2), and has all flushed writes durably (G1).

use crate::cluster::disk::{members_of, mirror_in};
use crate::cluster::world::World;

pub fn check(world: &World) -> Option<String> {
    world.touched.iter().find_map(|disk| of_disk(world, *disk))
}

fn of_disk(world: &World, disk: usize) -> Option<String> {
    let mirror = mirror_in(&world.raft.state, disk)?;
    // In manual mode, or on an exempt node, a member may have continued alone before the Raft log records it (7.2).
    let went_alone = |node: &usize| {
        world.raft.state.may_write_alone(mirror) && world.machines[*node].stores[&disk].superblock.hw.solo
    };
    let alone = members_of(mirror).find(went_alone);
    let mut members = members_of(mirror).filter(|member| alone.is_none_or(|alone| alone == *member));
    members
        .find_map(|member| lacks(world, disk, member).map(|why| format!("I2: disk {disk} on member {member}: {why}")))
}

/// Describes a write that a node's replica lacks, if any.
pub fn lacks(world: &World, disk: usize, node: usize) -> Option<String> {
    let (oracle, store) = (&world.disk_models[disk].oracle, world.machines[node].stores.get(&disk)?);
    (0..oracle.units()).find_map(|unit| {
        let (holds, kept) = (store.backing.cache[unit], store.backing.durable[unit]);
        if !oracle.allows_durable(unit, kept) {
            return Some(format!(
                "unit {unit} durably holds {kept:#x}, of flushed writes {:x?}",
                oracle.allowed_durable(unit)
            ));
        }
        // A replica that lost power may lack unflushed writes.
        let allowed = if store.relaxed { oracle.allows_durable(unit, holds) } else { oracle.allows(unit, holds) };
        (!allowed).then(|| format!("unit {unit} holds {holds:#x}, of {:x?}", oracle.allowed(unit)))
    })
}
