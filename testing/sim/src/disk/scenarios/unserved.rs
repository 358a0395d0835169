//! Cuts by a primary that is released during its promotion, so that no guest has seen which writes were lost.

use mirror::engine::{Event, RoleStatus};
use model::MirrorMode;
use model::snapshot::Keeps;

use super::{quiesce_guest, quiet, status, write_and_wait};
use crate::disk::world::World;
use crate::disk::{agent, cuts};

/// Releases the disk that is being promoted, and returns the content of a cut during the final flush.
fn cut_during_release(world: &mut World) -> Vec<u64> {
    let (owner, run, promotions) = (world.guest.node, world.guest.run, world.tally.promotions);
    agent::fail_over(world, owner);
    world.run_until("the promotion", |world| status(world, owner).role == RoleStatus::Closed);
    let node = &mut world.nodes[owner];
    node.held.extend(node.pending.keys().copied());
    let id = cuts::hold(world, owner, run);
    world.notify(owner, Event::Cut(id, Keeps::Data));
    world.run_until("the cut", |world| world.cuts.tracked.get(&owner).is_some_and(|cut| cut.is_held));
    assert_eq!(world.tally.promotions, promotions, "a guest was admitted");
    world.cuts.tracked[&owner].content.clone()
}

#[test]
fn a_cut_has_what_a_power_failure_of_all_nodes_has_left() {
    let (mut world, owner) = quiet(2, MirrorMode::Strict);
    quiesce_guest(&mut world);
    let flushed = world.nodes[owner].backing.clone();
    write_and_wait(&mut world);
    for node in 0..2 {
        world.cut_power(node);
        world.nodes[node].backing = flushed.clone();
    }
    world.run_until("a new run", |world| world.guest.alive);
    assert_eq!(cut_during_release(&mut world), flushed.cache);
}

#[test]
fn a_cut_has_the_content_of_a_forced_replica() {
    let (mut world, owner) = quiet(2, MirrorMode::Strict);
    let other = 1 - owner;
    quiesce_guest(&mut world);
    let outdated = world.nodes[other].backing.cache.clone();
    world.cut_both(owner, other);
    write_and_wait(&mut world);
    quiesce_guest(&mut world);
    world.cut_power(owner);
    agent::force_on(&mut world, other);
    assert!(world.forced);
    assert_eq!(cut_during_release(&mut world), outdated);
}
