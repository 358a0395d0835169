//! The protocol's invariants (section 14), one per file, checked after every step.

mod acked_write_survives;
mod dead_means_lapsed;
mod exposed_is_stable;
mod job_effect_at_most_once;
mod no_promotion_of_a_stale_replica;
mod one_running_owner;
mod one_writer_per_epoch;
mod strict_is_known;
mod vip_on_one_node;

use model::{Epoch, JobId, Life, State};

pub use self::job_effect_at_most_once::Deed;
use crate::cluster::disk::mirror_in;
use crate::cluster::guest::Asked;
use crate::cluster::members::index;
use crate::cluster::world::World;

/// Checks the invariants that must hold after every step.
pub fn check(world: &mut World) {
    let broken = one_running_owner::check(world)
        .or_else(|| vip_on_one_node::check(world))
        .or_else(|| strict_is_known::check(world))
        .or_else(|| acked_write_survives::check(world));
    world.touched.clear();
    note(world, broken);
}

/// Checks the entries committed since the state `before`.
pub fn committed(world: &mut World, before: &State) {
    let now = std::sync::Arc::clone(&world.raft.state);
    // A node that leaves voluntarily does not wait for its lease (P3). I7 checks that its guests are gone.
    for (id, node) in now.nodes.iter().filter(|(_, node)| node.dead && !(node.left && node.stopping)) {
        if before.nodes.get(id).is_none_or(|was| !was.dead || was.life != node.life) {
            died(world, index(*id), node.life);
        }
    }
    world.tally.offices += u64::from(now.office != before.office);
    for (is, was) in now.instances.values().zip(before.instances.values()).filter(|(is, was)| is.primary != was.primary)
    {
        world.tally.takeovers += u64::from(was.owner.is_some_and(|owner| now.is_void(owner)));
        world.tally.migrations += u64::from(was.migration.is_some_and(|it| Some(it.run) == is.run));
    }
    for disk in 0..world.plan.disks {
        let Some((is, was)) = mirror_in(&now, disk).zip(mirror_in(before, disk)).filter(|(is, was)| is != was) else {
            continue;
        };
        let nodes = is.replicas.values().map(|replica| replica.node);
        for node in nodes.filter(|node| is.is_member_on(*node) && !was.is_member_on(*node)) {
            joined(world, disk, index(node));
        }
        if let Some(primary) = is.primary.filter(|_| is.epoch != was.epoch) {
            note(world, no_promotion_of_a_stale_replica::check(world, disk, index(primary.node)));
        }
        world.touched.insert(disk);
    }
}

/// Records an effect on a guest, which may belong to a job.
pub fn job_acts(world: &mut World, job: Option<JobId>, deed: Deed) {
    let broken = job.and_then(|job| job_effect_at_most_once::check(world, job, deed));
    note(world, broken);
}

/// Checks the declaration of a node's death.
fn died(world: &mut World, node: usize, life: Life) {
    world.tally.deaths += 1;
    world.deaths.push((world.now, node));
    let broken = dead_means_lapsed::check(world, node, life);
    note(world, broken);
}

/// Records that a replica has joined the in-sync set.
fn joined(world: &mut World, disk: usize, node: usize) {
    if let Some(store) = world.machines[node].stores.get_mut(&disk)
        && store.is_intact()
    {
        store.relaxed = false;
    }
}

/// Checks a node's admission of a run to a disk.
pub fn serving(world: &mut World, node: usize, disk: usize, epoch: Epoch) {
    let broken = one_writer_per_epoch::serving(world, node, disk, epoch)
        .or_else(|| exposed_is_stable::serving(world, node, disk));
    note(world, broken);
}

/// Checks a reply to a current or former guest.
pub fn replied(world: &mut World, node: usize, disk: usize, asked: &Asked) {
    let broken = one_writer_per_epoch::replied(world, node, disk, asked);
    note(world, broken);
}

fn note(world: &mut World, broken: Option<String>) {
    if let Some(what) = broken {
        world.violate(what);
    }
}
