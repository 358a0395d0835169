//! I1: the completed writes of an epoch come from its primary. Once a higher epoch is served, no write of an earlier
//! one completes unless it is in the content that the higher epoch was admitted with (a late acknowledgement may be for
//! data that has since been overwritten). I13: no read of an earlier epoch is answered then either.

use std::ops::Bound::{Excluded, Unbounded};

use model::Epoch;

use crate::cluster::guest::GuestIo;
use crate::cluster::world::World;
use crate::device::units;

pub fn serving(world: &mut World, node: usize, disk: usize, epoch: Epoch) -> Option<String> {
    let before = *world.disk_models[disk].served.entry(epoch).or_insert(node);
    (before != node).then(|| format!("I1: nodes {before} and {node} both serve epoch {epoch} of disk {disk}"))
}

pub fn replied(world: &World, node: usize, disk: usize, asked: &GuestIo) -> Option<String> {
    let shared = &world.disk_models[disk];
    let epoch = world.machines[node].stores.get(&disk)?.replica.as_ref()?.status().epoch;
    let (newest, _) = shared.served.last_key_value()?;
    if epoch >= *newest {
        return None;
    }
    match asked {
        GuestIo::Write(range, stamp, ..) => {
            let (_, shown) = shared.exposed.range((Excluded(epoch), Unbounded)).next()?;
            let admitted = units(*range).all(|unit| shown[unit] == *stamp);
            (!admitted).then(|| {
                format!("I1: node {node} acknowledged a write to disk {disk} in epoch {epoch}, but {newest} is served")
            })
        }
        GuestIo::Read(..) => {
            Some(format!("I13: node {node} answered a read of disk {disk} in epoch {epoch}, but {newest} is served"))
        }
        GuestIo::Flush(_) => None,
    }
}
