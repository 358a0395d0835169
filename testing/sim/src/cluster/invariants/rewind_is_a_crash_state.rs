//! I20: wherever a rewind is interrupted, no write survives without those that the guest had flushed before it, on
//! either disk.

use std::array::from_fn;

use crate::cluster::disk::mirror_in;
use crate::cluster::ft::{DISKS, Disks, History, first_older};
use crate::cluster::members::node_id;
use crate::cluster::world::{UNITS, World};

/// Checks everything that a power failure could leave on a node that rewinds.
pub fn check(world: &World) -> Option<String> {
    if !world.plan.ft || world.touched.is_empty() {
        return None;
    }
    let is_member =
        |node, disk| mirror_in(&world.raft.state, disk).is_some_and(|mirror| mirror.is_member_on(node_id(node)));
    let node = (0..world.machines.len())
        .find(|node| world.is_rewinding(*node) && (0..DISKS).all(|disk| is_member(*node, disk)))?;
    let survivors = |disk: usize, unit| world.machines[node].stores[&disk].backing.survivors(unit);
    let oldest: Disks = from_fn(|disk| from_fn(|unit| survivors(disk, unit).min().unwrap_or_default()));
    (0..DISKS).find_map(|disk| {
        let mut stamps = (0..UNITS).flat_map(|unit| survivors(disk, unit));
        stamps.find_map(|stamp| lacks_predecessor(&world.history, disk, stamp, &oldest))
    })
}

pub fn booted(history: &History, disks: &Disks) -> Option<String> {
    (0..DISKS).find_map(|disk| disks[disk].iter().find_map(|stamp| lacks_predecessor(history, disk, *stamp, disks)))
}

fn lacks_predecessor(history: &History, disk: usize, stamp: u64, disks: &Disks) -> Option<String> {
    let lost = first_older(disks, &history.writes.get(&(disk, stamp))?.relies_on)?;
    Some(format!("I20: the write {stamp:#x} to disk {disk} can survive without one that was flushed before: {lost}"))
}
