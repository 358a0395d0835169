//! A promotion among three replicas whose source fails (5.6, step 3).

use mirror::engine::Mutant;
use model::{Command, Evidence};

use super::{plan, quiesce_guest, serving, start_on};
use crate::disk::guest;
use crate::disk::log::node_id;
use crate::disk::node::Pending;
use crate::disk::world::World;

/// A fault, given the primary and its source.
type SourceFault = fn(&mut World, usize, usize);

const CUT: SourceFault = World::cut_both;
const WRONG_MTU: SourceFault = |world, _, source| world.net.drops_data_of = Some(source);
const DEATH: SourceFault = |world, owner, source| {
    world.cut_both(owner, source);
    let (node, generation) = (node_id(source), world.log.generation(source));
    world.log.apply(Command::BeginMasterTerm { node: node_id(owner), term: 2 }).unwrap();
    world.log.apply(Command::NodeDead { node, generation, evidence: Evidence::AssertedOff }).unwrap();
    world.broadcast_view();
};

/// Promotes a replica that has lost its window, with the fault after each event in turn. Returns the first number of
/// events after which the guest is not served within 20 s.
fn first_hang(fault: SourceFault, mutant: Option<Mutant>) -> Option<usize> {
    for events in 0.. {
        let (mut world, owner) = serving(plan(3), mutant);
        let source = usize::from(owner == 0);
        // Without a window, nothing would be copied.
        quiesce_guest(&mut world);
        guest::write(&mut world, 3);
        world.run_until("a write in flight", |world| {
            world.nodes[source].pending.values().any(|io| matches!(io, Pending::Write(..)))
        });
        world.guest.paused = false;
        world.cut_power(owner);
        world.boot(owner);
        start_on(&mut world, owner);
        let (done, run) = (world.guest.done(), world.guest.run);
        (0..events).for_each(|_| world.next());
        if world.guest.done() > done {
            break;
        }
        fault(&mut world, owner, source);
        let deadline = world.now + 20_000_000;
        world.run_until("service", |world| world.guest.done() > done + 30 || world.now >= deadline);
        if world.now >= deadline || world.guest.run != run {
            return Some(events);
        }
    }
    None
}

#[test]
fn the_other_member_replaces_a_source_that_is_cut_off() {
    assert_eq!(first_hang(CUT, None), None);
    assert!(first_hang(CUT, Some(Mutant::WaitsForEverySource)).is_some());
}

#[test]
fn the_other_member_replaces_a_source_that_is_declared_dead() {
    assert_eq!(first_hang(DEATH, None), None);
    assert!(first_hang(DEATH, Some(Mutant::CopiesOutliveSource)).is_some());
}

#[test]
fn the_other_member_replaces_a_source_that_connects_but_delivers_no_data() {
    assert_eq!(first_hang(WRONG_MTU, None), None);
    assert!(first_hang(WRONG_MTU, Some(Mutant::FailedReadsForgotten)).is_some());
}
