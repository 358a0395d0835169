//! A resync from a damaged replica, whose target has the only intact copy (J9, J10). An extent has four units.

use mirror::engine::{BLOCK, Event, Mutant};
use mirror::wire::Range;
use model::Command;

use super::self_repair::{
    BAD, UNIT, accuse, begin_full_resync, compared, record_accusation, resync_in_full, self_repair, set_unit,
    wait_for_return,
};
use super::unreadable::{idle, verify};
use super::{empty_windows, heal, leave_unflushed_write, write_and_wait};
use crate::disk::log::{DISK, rid};
use crate::disk::node::Pending;
use crate::disk::world::World;

/// Returns the first unit in a node's cut.
fn kept(world: &World, node: usize) -> Option<u64> {
    world.cuts.tracked.get(&node).map(|cut| cut.content[0])
}

#[test]
fn what_no_digest_spares_is_kept_in_a_cut() {
    type Cause = fn(&mut World, usize, usize);
    let causes: [(&str, Cause); 3] = [
        ("a write to the same extent", |world, source, _| {
            accuse(world, source);
            write_and_wait(world);
        }),
        ("a crash of the source", |world, source, target| {
            accuse(world, source);
            world.kill_daemon(source);
            wait_for_return(world, source);
            wait_for_return(world, target);
        }),
        ("an undecided difference", |world, source, _| {
            empty_windows(world);
            set_unit(world, source, 0, BAD);
            world.has_damage = true;
            world.log.apply(Command::Compared { disk: DISK, differing: BLOCK }).unwrap();
            world.broadcast_view();
            world.run_for(500);
        }),
    ];
    for ((name, cause), is_own) in causes.into_iter().flat_map(|cause| [(cause, false), (cause, true)]) {
        let is_kept = |mutant| {
            let (mut world, owner, other) = compared(2, mutant);
            let (source, target) = if is_own { (other, owner) } else { (owner, other) };
            let right = world.nodes[target].backing.cache[0];
            cause(&mut world, source, target);
            resync_in_full(&mut world, target);
            assert_eq!(world.nodes[target].backing.cache, world.nodes[source].backing.cache, "{name}");
            kept(&world, target) == Some(right)
        };
        assert!(is_kept(None) && !is_kept(Some(Mutant::ResyncKeepsNothing)), "{name}");
    }
}

#[test]
fn a_resync_from_the_intact_replica_keeps_nothing() {
    let (mut world, _, other) = compared(2, None);
    accuse(&mut world, other);
    resync_in_full(&mut world, other);
    assert!(kept(&world, other).is_none() && world.nodes[other].backing.cache[0] != BAD);
}

#[test]
fn a_part_of_an_extent_is_spared_too_and_then_repairs_the_source() {
    let is_repaired = |mutant| {
        let (mut world, owner, other) = idle(2, mutant);
        // The comparison loses the secondary before its final flush, so the written block alone is dirty.
        leave_unflushed_write(&mut world);
        let right = world.nodes[other].backing.cache[UNIT];
        world.notify(owner, Event::Verify(false));
        world.run_until("the first digest", |world| {
            world.nodes[owner].daemon.as_ref().unwrap().unwritten().touches(Range::new(0, BLOCK))
        });
        world.cut_both(owner, other);
        world.run_until("the loss", |world| !world.log.mirror().is_member(rid(other)));
        set_unit(&mut world, owner, UNIT, BAD);
        record_accusation(&mut world, owner);
        heal(&mut world);
        wait_for_return(&mut world, other);
        self_repair(&mut world, owner);
        world.nodes.iter().all(|node| node.backing.cache[UNIT] == right)
    };
    assert!(is_repaired(None) && !is_repaired(Some(Mutant::PartOfExtentNotSpared)));
}

#[test]
fn the_copies_wait_until_the_cut_is_durable_and_the_guest_does_not() {
    let waits = |mutant| {
        let (mut world, owner, other) = compared(2, mutant);
        accuse(&mut world, owner);
        write_and_wait(&mut world);
        begin_full_resync(&mut world, other);
        world.run_until("the cut", |world| kept(world, other).is_some());
        let node = &mut world.nodes[other];
        node.held.extend(node.pending.iter().filter(|(_, io)| matches!(io, Pending::Sync(_))).map(|(id, _)| *id));
        world.run_for(3000);
        let is_intact = world.nodes[other].backing.cache[0] != BAD;
        write_and_wait(&mut world);
        assert!(!is_intact || !world.log.mirror().is_member(rid(other)), "the write has waited for the resync");
        world.nodes[other].held.clear();
        wait_for_return(&mut world, other);
        is_intact
    };
    assert_eq!([None, Some(Mutant::CopiesBeforeCutIsDurable)].map(waits), [true, false]);
}

#[test]
fn a_replica_that_cannot_keep_its_data_stays_as_it_is_until_it_can() {
    for is_own in [false, true] {
        let waits = |mutant| {
            let (mut world, owner, other) = compared(2, mutant);
            let (source, target) = if is_own { (other, owner) } else { (owner, other) };
            accuse(&mut world, source);
            write_and_wait(&mut world);
            let right = world.nodes[target].backing.cache.clone();
            world.cuts.lack_space = true;
            begin_full_resync(&mut world, target);
            world.run_for(15_000);
            write_and_wait(&mut world);
            let is_untouched = world.nodes[target].backing.cache == right;
            world.cuts.lack_space = false;
            world.run_for(10_000);
            wait_for_return(&mut world, target);
            is_untouched && kept(&world, target) == Some(right[0])
        };
        assert_eq!([None, Some(Mutant::ResyncDespiteFailedCut)].map(waits), [true, false]);
    }
}

#[test]
fn a_difference_that_is_recorded_after_the_join_began_still_keeps_the_data() {
    let is_kept = |mutant| {
        let (mut world, owner, other) = idle(2, mutant);
        empty_windows(&mut world);
        let right = world.nodes[other].backing.cache[0];
        set_unit(&mut world, owner, 0, BAD);
        world.has_damage = true;
        assert!(verify(&mut world, owner).differing_bytes > 0);
        begin_full_resync(&mut world, other);
        world.run_for(5000);
        world.log.apply(Command::Compared { disk: DISK, differing: BLOCK }).unwrap();
        world.broadcast_view();
        wait_for_return(&mut world, other);
        kept(&world, other) == Some(right)
    };
    let mutants = [None, Some(Mutant::CopiesBeforeFinding), Some(Mutant::LateFindingKeepsNothing)];
    assert_eq!(mutants.map(is_kept), [true, false, false]);
}
