//! The protocol's invariants (section 14), one per file, checked after every step.

mod acked_write_survives;
mod dead_means_lapsed;
mod disk_matches_memory;
mod exposed_is_stable;
mod job_effect_at_most_once;
mod no_promotion_of_a_stale_replica;
mod one_running_owner;
mod one_writer_per_epoch;
mod output_is_never_revoked;
mod rewind_is_a_crash_state;
mod strict_is_known;
mod vip_on_one_node;

use model::ft::Session;
use model::{Epoch, Generation, JobId, State};

pub use self::job_effect_at_most_once::JobEffect;
use crate::cluster::disk::mirror_in;
use crate::cluster::ft::{Disks, Memory};
use crate::cluster::guest::GuestIo;
use crate::cluster::members::index;
use crate::cluster::world::World;

/// Checks the invariants that must hold after every step.
pub fn check(world: &mut World) {
    let violation = one_running_owner::check(world)
        .or_else(|| vip_on_one_node::check(world))
        .or_else(|| strict_is_known::check(world))
        .or_else(|| acked_write_survives::check(world))
        .or_else(|| rewind_is_a_crash_state::check(world));
    world.touched.clear();
    record_violation(world, violation);
}

/// Checks the entries committed since the state `before`.
pub fn committed(world: &mut World, before: &State) {
    let now = std::sync::Arc::clone(&world.raft.state);
    // A node that leaves voluntarily does not wait for its lease (P3). I7 checks that its guests are gone.
    for (id, node) in now.nodes.iter().filter(|(_, node)| node.dead && !(node.left && node.stopping)) {
        if before.nodes.get(id).is_none_or(|was| !was.dead || was.generation != node.generation) {
            on_death(world, index(*id), node.generation);
        }
    }
    world.tally.master_terms += u64::from(now.master_term != before.master_term);
    for (is, was) in now.instances.values().zip(before.instances.values()).filter(|(is, was)| is.primary != was.primary)
    {
        world.tally.takeovers += u64::from(was.owner.is_some_and(|owner| now.has_ended(owner)));
        world.tally.migrations += u64::from(was.migration.is_some_and(|it| Some(it.run) == is.run));
    }
    for disk in 0..world.plan.disks {
        let Some((is, was)) = mirror_in(&now, disk).zip(mirror_in(before, disk)).filter(|(is, was)| is != was) else {
            continue;
        };
        let nodes = is.replicas.values().map(|replica| replica.node);
        for node in nodes.filter(|node| is.is_member_on(*node) && !was.is_member_on(*node)) {
            on_in_sync(world, disk, index(node));
        }
        if let Some(primary) = is.primary.filter(|_| is.epoch != was.epoch) {
            record_violation(world, no_promotion_of_a_stale_replica::check(world, disk, index(primary.node)));
        }
        world.touched.insert(disk);
    }
}

/// Records an effect on a guest, which may belong to a job.
pub fn on_job_effect(world: &mut World, job: Option<JobId>, effect: JobEffect) {
    let violation = job.and_then(|job| job_effect_at_most_once::check(world, job, effect));
    record_violation(world, violation);
}

/// Checks the declaration of a node's death.
fn on_death(world: &mut World, node: usize, generation: Generation) {
    world.tally.deaths += 1;
    world.deaths.push((world.now, node));
    let violation = dead_means_lapsed::check(world, node, generation);
    record_violation(world, violation);
}

/// Records that a replica has joined the in-sync set.
fn on_in_sync(world: &mut World, disk: usize, node: usize) {
    if let Some(store) = world.machines[node].stores.get_mut(&disk)
        && store.is_intact()
    {
        store.relaxed = false;
    }
}

/// Checks a node's admission of a run to a disk.
pub fn serving(world: &mut World, node: usize, disk: usize, epoch: Epoch) {
    let violation = one_writer_per_epoch::serving(world, node, disk, epoch)
        .or_else(|| exposed_is_stable::serving(world, node, disk));
    record_violation(world, violation);
}

/// Checks a reply to a current or former guest.
pub fn replied(world: &mut World, node: usize, disk: usize, asked: &GuestIo) {
    let violation = one_writer_per_epoch::replied(world, node, disk, asked);
    record_violation(world, violation);
}

/// Checks the history after a frame has left, or a cut has become final.
pub fn output(world: &mut World) {
    record_violation(world, output_is_never_revoked::check(&world.history));
}

/// Checks a sender's release of a held frame.
pub fn released(world: &mut World, session: &Session) {
    record_violation(world, output_is_never_revoked::released(world, session));
}

/// Checks a guest that continues from a checkpoint.
pub fn resumed(world: &mut World, node: usize, memory: &Memory, device_state: u64) {
    let violation = output_is_never_revoked::check(&world.history)
        .or_else(|| disk_matches_memory::resumed(world, node, memory, device_state));
    record_violation(world, violation);
}

/// Checks the disks from which a guest with fault tolerance boots.
pub fn booted(world: &mut World, disks: &Disks) {
    let violation = output_is_never_revoked::booted(&world.history, disks)
        .or_else(|| rewind_is_a_crash_state::booted(&world.history, disks));
    record_violation(world, violation);
}

fn record_violation(world: &mut World, violation: Option<String>) {
    if let Some(what) = violation {
        world.violate(what);
    }
}
