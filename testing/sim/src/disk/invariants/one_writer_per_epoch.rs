//! I1: the completed writes of an epoch come from its primary. Once a higher epoch is served, no write of an earlier
//! one completes unless it is in the content that the higher epoch was admitted with.

use model::Epoch;

use crate::device::units;
use crate::disk::guest::GuestIo;
use crate::disk::world::World;

pub fn serving(world: &mut World, node: usize, epoch: Epoch) -> Option<String> {
    let before = *world.served.entry(epoch).or_insert(node);
    (before != node).then(|| format!("I1: nodes {before} and {node} both serve epoch {epoch}"))
}

pub fn reply(world: &World, node: usize, asked: &GuestIo) -> Option<String> {
    let epoch = world.nodes[node].daemon.as_ref()?.status().epoch;
    let (newest, _) = world.served.last_key_value()?;
    let GuestIo::Write(range, stamp, ..) = asked else { return None };
    let admitted = units(*range).all(|unit| world.exposed[unit] == *stamp);
    (epoch < *newest && !admitted)
        .then(|| format!("I1: node {node} acknowledged a write in epoch {epoch}, but {newest} is served"))
}
