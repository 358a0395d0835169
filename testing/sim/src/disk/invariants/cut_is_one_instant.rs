//! I15: all holders of a cut have the same content, which the disk could have had when its writes were held.

use model::SnapshotId;

use crate::disk::world::World;

pub fn reported(world: &World, id: SnapshotId, holders: &[usize]) -> Option<String> {
    let attempt = world.cuts.attempts.get(&id)?;
    let contents: Vec<_> = holders.iter().map(|node| attempt.contents.get(node)).collect();
    let Some(content) = contents.first()?.filter(|first| contents.iter().all(|other| *other == Some(*first))) else {
        return Some(format!("I15: the holders {holders:?} of a cut differ: {contents:x?}"));
    };
    let (unit, value) = content.iter().enumerate().find(|(unit, value)| !attempt.allowed[*unit].contains(value))?;
    Some(format!("I15: a cut has {value:#x} in unit {unit}, allowed is {:x?}", attempt.allowed[unit]))
}
