//! Resyncs and comparisons that yield to the node's guests (5.5).

use mirror::engine::{Event, Mutant};
use mirror::pacing::Priority;

use super::{assert_progress, heal, plan, quiesce_guest, serving, status};
use crate::disk::world::World;

fn work(world: &World, node: usize) -> Option<Priority> {
    world.nodes[node].daemon.as_ref().unwrap().background_work()
}

#[test]
fn a_comparison_pauses_without_delaying_the_guest_and_continues_by_itself() {
    for mutant in [None, Some(Mutant::NeverYields)] {
        let (mut world, owner) = serving(plan(2), mutant);
        world.notify(owner, Event::Yield(20_000));
        world.notify(owner, Event::Verify(false));
        assert_eq!(work(&world, owner), Some(Priority::Normal));
        assert_progress(&mut world);
        quiesce_guest(&mut world);
        world.run_for(1000);
        assert_eq!(status(&world, owner).verify.unwrap().done == 0, mutant.is_none());
        world.run_until("the comparison", |world| status(world, owner).verify.unwrap().finished);
        assert_eq!(work(&world, owner), None);
        world.finish();
    }
}

#[test]
fn a_resync_that_yields_keeps_its_minimum_rate() {
    // The disk has 32 KiB, which take 16 s at that rate.
    for (replicas, mutant, priority, seconds) in [
        (2, None, Priority::OneCopy, 3..20),
        (3, None, Priority::Normal, 3..20),
        (2, Some(Mutant::NeverYields), Priority::OneCopy, 0..3),
    ] {
        let (mut world, owner) = serving(plan(replicas), mutant);
        world.cut_both(owner, (owner + 1) % replicas);
        world.run_until("the outdating", |world| world.log.mirror().in_sync().len() < replicas);
        assert_progress(&mut world);
        quiesce_guest(&mut world);
        world.run_for(500);
        assert_eq!(work(&world, owner), None);
        world.notify(owner, Event::Rates(2048, 0));
        world.notify(owner, Event::Yield(100_000));
        heal(&mut world);
        world.run_until("the resync", |world| work(world, owner) == Some(priority));
        let began = world.now;
        world.run_until("its end", |world| world.log.mirror().in_sync().len() == replicas);
        let taken = (world.now - began) / 1_000_000;
        assert!(seconds.contains(&taken), "{taken} s with {replicas} replicas and {mutant:?}");
        world.finish();
    }
}
