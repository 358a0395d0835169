//! A block is damaged on one replica, read by a backup, and corrected (C10 to C12).
//!
//! The mutant of the rules in `apply` is level 8, which lacks them.

use mirror::engine::{Event, Mutant};
use model::snapshot::{Keeps, Purpose, SnapshotChange};
use model::{Command, Level, SnapshotId, Uuid};

use super::{outdate, plan, quiesce_guest, serving, status, write_and_wait};
use crate::disk::log::{DISK, INSTANCE, node_id, rid};
use crate::disk::world::World;

const CUT: SnapshotId = SnapshotId(Uuid::from_u128(1));
/// The unit that [`write_and_wait`] writes.
const UNIT: usize = 3;
const BAD: u64 = 0xbad;

fn change(world: &mut World, change: SnapshotChange) {
    world.log.apply(Command::Snapshot(change)).unwrap();
}

/// Returns a world with a snapshot, the primary, and the secondary whose data and snapshot have a damaged unit.
fn damaged(replicas: usize, level: Level, mutant: Option<Mutant>) -> (World, usize, usize) {
    let (mut world, owner) = serving(plan(replicas), mutant);
    let victim = (owner + 1) % replicas;
    world.log.state.level = level;
    quiesce_guest(&mut world);
    // The unit is not flushed, so a resync will copy it.
    write_and_wait(&mut world);
    world.forced = true;
    world.nodes[victim].backing.cache[UNIT] = BAD;
    let (name, purpose, holders) = ("s".into(), Purpose::User, [(DISK, (0..replicas).map(rid).collect())].into());
    change(&mut world, SnapshotChange::Begin { id: CUT, instance: INSTANCE, name, purpose, job: None });
    world.notify(owner, Event::Hold(CUT, world.guest.run));
    world.notify(owner, Event::Cut(CUT, Keeps::Data));
    world.run_until("the cut", |world| world.cuts.tracked.values().filter(|cut| cut.is_held).count() == replicas);
    change(&mut world, SnapshotChange::Taken { id: CUT, holders, frozen: false, running: true, source: None });
    (world, owner, victim)
}

fn end_backup(world: &mut World) {
    change(world, SnapshotChange::SetBaseline { name: "nas".into(), snapshot: CUT });
    change(world, SnapshotChange::Remove { id: CUT });
}

/// Whether the next backup reads the unit again, on whichever node it runs.
fn is_read_again(world: &World) -> bool {
    let mirror = world.log.mirror();
    let mut holders = world.cuts.tracked.iter().filter(|(node, _)| mirror.holds(CUT, node_id(**node)));
    !mirror.tracks(CUT) || holders.all(|(_, cut)| cut.changed.contains(&UNIT))
}

#[test]
fn damage_that_a_resync_removes_unseen_leaves_the_backups() {
    let run = |replicas, level, mutant| {
        let (mut world, owner, victim) = damaged(replicas, level, mutant);
        end_backup(&mut world);
        outdate(&mut world, victim);
        world.broadcast_view();
        world.run_until("the resync", |world| world.log.mirror().is_member(rid(victim)));
        assert_ne!(world.nodes[victim].backing.cache[UNIT], BAD);
        assert!(world.log.mirror().holds(CUT, node_id(owner)), "backups stay incremental");
        is_read_again(&world)
    };
    assert!(run(2, Level(9), None) && run(3, Level(9), None));
    assert!(!run(2, Level(9), Some(Mutant::CopyNotTracked)));
    assert!(!run(3, Level(8), None));
}

#[test]
fn damage_that_is_removed_with_its_replica_leaves_the_backups() {
    let run = |level| {
        let (mut world, _, victim) = damaged(2, level, None);
        let ver = world.log.mirror().ver;
        world.log.apply(Command::RemoveReplica { disk: DISK, ver, replica: rid(victim) }).unwrap();
        end_backup(&mut world);
        is_read_again(&world)
    };
    assert!(run(Level(9)) && !run(Level(8)));
}

#[test]
fn after_a_repair_no_holder_of_a_snapshot_has_the_damage() {
    let run = |level| {
        let (mut world, owner, _) = damaged(2, level, None);
        world.notify(owner, Event::Verify(true));
        world.run_until("the repair", |world| status(world, owner).verify.is_some_and(|verify| verify.finished));
        let differing = status(&world, owner).verify.unwrap().differing_bytes;
        world.log.apply(Command::Compared { disk: DISK, differing }).unwrap();
        change(&mut world, SnapshotChange::Repaired { disk: DISK, source: rid(owner) });
        let holders = world.cuts.tracked.iter().filter(|(node, _)| world.log.mirror().holds(CUT, node_id(**node)));
        holders.map(|(_, cut)| cut.content[UNIT] == BAD).collect::<Vec<_>>()
    };
    assert_eq!(run(Level(9)), [false]);
    assert!(run(Level(8)).contains(&true));
}
