//! I15: all holders of a cut have the same content, which the disk could have had when its writes were held.

use model::SnapshotId;

use crate::disk::log::node_id;
use crate::disk::world::World;

/// Returns the values that a unit may have in a cut whose writes are held now.
///
/// The oracle learns what a forced promotion (G5) or a power failure of all members (G2) has left only when a guest is
/// admitted, which ends both exceptions. A primary that is released or quiesced during its promotion can cut earlier.
pub fn allowed_in_cut(world: &World, unit: usize) -> Vec<u64> {
    let mirror = world.log.mirror();
    let mut members = (0..world.nodes.len()).filter(|node| mirror.is_member_on(node_id(*node)));
    if world.forced {
        members.map(|node| world.nodes[node].backing.cache[unit]).collect()
    } else if members.all(|node| world.nodes[node].relaxed) {
        world.oracle.allowed_durable(unit)
    } else {
        world.oracle.allowed(unit)
    }
}

pub fn reported(world: &World, id: SnapshotId, holders: &[usize]) -> Option<String> {
    let attempt = world.cuts.attempts.get(&id)?;
    let contents: Vec<_> = holders.iter().map(|node| attempt.contents.get(node)).collect();
    let Some(content) = contents.first()?.filter(|first| contents.iter().all(|other| *other == Some(*first))) else {
        return Some(format!("I15: the holders {holders:?} of a cut differ: {contents:x?}"));
    };
    let (unit, value) = content.iter().enumerate().find(|(unit, value)| !attempt.allowed[*unit].contains(value))?;
    Some(format!("I15: a cut has {value:#x} in unit {unit}, allowed is {:x?}", attempt.allowed[unit]))
}
