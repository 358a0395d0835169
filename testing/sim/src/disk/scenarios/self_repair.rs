//! Damage that the kept digests locate, and differences that they must not decide (R5). An extent has four units.

use mirror::engine::{BLOCK, Event, Mutant, VerifyStatus};
use mirror::wire::Range;
use model::damage::{DamageChange, Differences};
use model::rewind::{ReplicaEvent, ReplicasReport};
use model::snapshot::{Cut, Keeps, SnapshotChange};
use model::{Command, Level, SnapshotId, Uuid};

use super::unreadable::{idle, verify};
use super::{assert_progress, empty_windows, outdate, quiesce_guest, status, write_and_wait};
use crate::disk::log::{DISK, node_id, rid};
use crate::disk::node::{Node, Pending};
use crate::disk::world::World;
use crate::disk::{Fault, Plan, agent, guest};
use crate::testing::{must_find, seeds};

const EXTENT: u64 = 8192;
/// The unit that [`write_and_wait`] writes.
pub(super) const UNIT: usize = 3;
pub(super) const BAD: u64 = 0xbad;

/// Returns an idle world whose members have kept all digests, its primary, and a secondary.
pub(super) fn compared(replicas: usize, mutant: Option<Mutant>) -> (World, usize, usize) {
    let (mut world, owner, other) = idle(replicas, mutant);
    assert_eq!(verify(&mut world, owner).differing_bytes, 0);
    world.run_for(50);
    (world, owner, other)
}

pub(super) fn set_unit(world: &mut World, node: usize, unit: usize, stamp: u64) {
    // The invariants assume honest storage.
    world.forced = true;
    let backing = &mut world.nodes[node].backing;
    (backing.cache[unit], backing.durable[unit]) = (stamp, stamp);
}

fn begin_self_repair(world: &mut World, owner: usize) {
    world.notify(owner, Event::SelfRepair((0..world.nodes.len()).map(node_id).collect()));
}

pub(super) fn self_repair(world: &mut World, owner: usize) -> VerifyStatus {
    begin_self_repair(world, owner);
    verify(world, owner)
}

/// Runs a self-repair, and returns whether it has reported a difference and changed nothing.
fn asks_operator(world: &mut World, owner: usize) -> bool {
    let contents = |world: &World| Vec::from_iter(world.nodes.iter().map(|node| node.backing.cache.clone()));
    let (before, found) = (contents(world), self_repair(world, owner));
    found.differing_bytes > 0 && found.self_repaired.is_empty() && contents(world) == before
}

fn shut_down(world: &mut World, node: usize) {
    world.notify(node, Event::Shutdown);
    world.run_until("the clean stop", |world| world.nodes[node].superblock.clean);
    world.cut_power(node);
}

pub(super) fn wait_for_return(world: &mut World, node: usize) {
    world.run_for(5000);
    assert!(world.log.mirror().is_member(rid(node)));
}

#[test]
fn each_member_is_repaired_where_it_is_damaged() {
    for replicas in [2, 3] {
        let (mut world, owner, _) = compared(replicas, None);
        let right = world.nodes[owner].backing.cache.clone();
        let all = Vec::from_iter((0..replicas).map(|node| (node_id(node), EXTENT)));
        // The second round needs the digests that the first has kept after its copies.
        for _ in 0..2 {
            (0..replicas).for_each(|node| set_unit(&mut world, node, 4 * node, BAD));
            assert_eq!(verify(&mut world, owner).damaged, all);
            let found = self_repair(&mut world, owner);
            assert_eq!((&found.self_repaired, found.differing_bytes, found.unchecked_bytes), (&all, 0, 0));
            assert!(world.nodes.iter().all(|node| node.backing.durable == right));
            world.run_for(50);
        }
        world.guest.paused = false;
        assert_progress(&mut world);
    }
}

#[test]
fn only_the_named_nodes_are_overwritten() {
    let (mut world, owner, other) = compared(2, None);
    set_unit(&mut world, other, UNIT, BAD);
    world.notify(owner, Event::SelfRepair(vec![node_id(owner)]));
    assert_eq!(verify(&mut world, owner).damaged, [(node_id(other), EXTENT)]);
    assert_eq!(world.nodes[other].backing.cache[UNIT], BAD);
}

#[test]
fn a_replica_that_lost_a_write_is_no_source_although_it_matches_the_old_digest() {
    let asks = |on_primary, mutant| {
        let (mut world, owner, other) = compared(2, mutant);
        world.forced = true;
        world.nodes[if on_primary { owner } else { other }].loses_writes = true;
        write_and_wait(&mut world);
        asks_operator(&mut world, owner)
    };
    for on_primary in [true, false] {
        assert!(asks(on_primary, None));
        assert!(!asks(on_primary, Some(Mutant::StaleDigestTrusted)));
    }
}

#[test]
fn a_replica_that_went_back_with_its_digests_is_no_source() {
    let asks = |mutant| {
        let (mut world, owner, _) = compared(2, mutant);
        let (old, digests) = (world.nodes[owner].backing.cache[UNIT], world.nodes[owner].digests.clone());
        write_and_wait(&mut world);
        verify(&mut world, owner);
        world.run_for(50);
        set_unit(&mut world, owner, UNIT, old);
        world.nodes[owner].digests = digests;
        asks_operator(&mut world, owner)
    };
    assert!(asks(None) && !asks(Some(Mutant::OneDigestSuffices)));
}

/// The source loses that write, so a copy after it would destroy its only copy.
#[test]
fn a_write_cannot_come_between_the_decision_and_the_copy() {
    let survives = |mutant| {
        let (mut world, owner, other) = compared(2, mutant);
        let old = world.nodes[other].backing.cache[UNIT];
        set_unit(&mut world, other, 0, BAD);
        world.nodes[owner].loses_writes = true;
        begin_self_repair(&mut world, owner);
        world.run_until("the query", |world| {
            world.nodes[owner].pending.values().any(|io| matches!(io, Pending::KeptDigest(_)))
        });
        guest::write(&mut world, UNIT as u64);
        verify(&mut world, owner);
        world.nodes[other].backing.cache[UNIT] != old
    };
    assert!(survives(None) && !survives(Some(Mutant::SelfRepairUnlocks)));
}

#[test]
fn a_source_that_reads_differently_for_the_copy_overwrites_nothing() {
    let survives = |mutant| {
        let (mut world, owner, other) = compared(2, mutant);
        set_unit(&mut world, other, 0, BAD);
        begin_self_repair(&mut world, owner);
        world.run_until("the query", |world| {
            world.nodes[owner].pending.values().any(|io| matches!(io, Pending::KeptDigest(_)))
        });
        set_unit(&mut world, owner, UNIT, BAD);
        verify(&mut world, owner).self_repaired.is_empty() && world.nodes[other].backing.cache[UNIT] != BAD
    };
    assert!(survives(None) && !survives(Some(Mutant::SelfRepairCopiesUnchecked)));
}

#[test]
fn nothing_is_overwritten_after_the_snapshot_of_the_old_data_is_gone() {
    for is_removed in [false, true] {
        let (mut world, owner, other) = compared(2, None);
        set_unit(&mut world, other, UNIT, BAD);
        let mut view = world.log.view();
        let (holders, doubt) = ([rid(other)].into(), Some(Default::default()));
        let cut = Cut { size_mib: 1, keeps: Keeps::Data, holders, doubt, tracking_ended: true };
        view.mirror.cuts.insert(SnapshotId(Uuid::from_u128(7)), cut);
        world.notify(owner, Event::View(view));
        begin_self_repair(&mut world, owner);
        if is_removed {
            world.notify(owner, Event::View(world.log.view()));
        }
        verify(&mut world, owner);
        assert_eq!(world.nodes[other].backing.cache[UNIT] == BAD, is_removed);
    }
}

#[test]
fn any_doubt_is_left_to_the_operator() {
    type Doubt = fn(&mut World, usize, usize);
    let doubts: [(&str, Doubt); 6] = [
        ("both are damaged", |world, owner, _| set_unit(world, owner, 0, BAD)),
        ("a lost file", |world, _, other| world.nodes[other].digests.clear()),
        ("a lost repair", |world, _, other| world.nodes[other].loses_writes = true),
        ("a crash of the primary", |world, owner, _| world.kill_daemon(owner)),
        ("a crash after a clean restart", |world, _, other| {
            shut_down(world, other);
            wait_for_return(world, other);
            world.cut_power(other);
        }),
        ("a resync", |world, _, other| {
            shut_down(world, other);
            outdate(world, other);
            write_and_wait(world);
        }),
    ];
    for (name, doubt) in doubts {
        let (mut world, owner, other) = compared(2, None);
        doubt(&mut world, owner, other);
        wait_for_return(&mut world, other);
        set_unit(&mut world, other, UNIT, BAD);
        assert!(asks_operator(&mut world, owner), "{name}");
    }
}

#[test]
fn digests_outlast_a_reboot_and_a_change_of_primary() {
    let (mut world, owner, other) = compared(2, None);
    shut_down(&mut world, other);
    wait_for_return(&mut world, other);
    agent::migrate(&mut world, owner, other);
    world.run_until("the migration", |world| world.guest.node == other);
    quiesce_guest(&mut world);
    set_unit(&mut world, other, UNIT, BAD);
    assert_eq!(self_repair(&mut world, other).self_repaired, [(node_id(other), EXTENT)]);
}

/// Damages the first unit of a node's replica, and records that as a job does.
pub(super) fn accuse(world: &mut World, node: usize) {
    // A promotion would copy what is in a window.
    empty_windows(world);
    set_unit(world, node, 0, BAD);
    record_accusation(world, node);
}

pub(super) fn record_accusation(world: &mut World, node: usize) {
    world.has_damage = true;
    let (damaged, differences) = ([(rid(node), EXTENT)].into(), Differences::default());
    let found = DamageChange::Found { disk: DISK, damaged, repaired: [].into(), differences };
    world.log.apply(Command::Snapshot(SnapshotChange::Damage(found))).unwrap();
    world.log.apply(Command::Compared { disk: DISK, differing: BLOCK }).unwrap();
    world.broadcast_view();
    world.run_for(500);
}

/// Has a node lose its digests, and return for a resync of the whole disk.
pub(super) fn begin_full_resync(world: &mut World, node: usize) {
    world.kill_daemon(node);
    let (by, what) = (world.log.state.live(node_id(node)).unwrap(), ReplicaEvent::Rewound(DISK, rid(node)));
    world.log.apply(Command::ReportReplicas(ReplicasReport { by, what })).unwrap();
    world.broadcast_view();
}

pub(super) fn resync_in_full(world: &mut World, node: usize) {
    begin_full_resync(world, node);
    world.run_until("the resync", |world| world.log.mirror().is_member(rid(node)));
    world.run_for(5000);
}

#[test]
fn a_resync_from_an_accused_replica_keeps_the_intact_extent_which_then_repairs_it() {
    // Returns whether the returning replica has kept the unit, and whether the source has got it back.
    let run = |mutant| {
        let (mut world, owner, other) = compared(2, mutant);
        let right = world.nodes[other].backing.cache[0];
        accuse(&mut world, owner);
        resync_in_full(&mut world, other);
        let is_kept = world.nodes[other].backing.cache[0] == right;
        self_repair(&mut world, owner);
        (is_kept, world.nodes[owner].backing.cache[0] == right)
    };
    assert_eq!(run(None), (true, true));
    assert_eq!(run(Some(Mutant::ResyncSpreadsDamage)), (false, false));
    assert_eq!(run(Some(Mutant::AccusationNeedsEveryDigest)), (true, false));
}

#[test]
fn a_resync_from_an_accused_replica_omits_no_write() {
    let has_write = |mutant| {
        let (mut world, owner, other) = compared(2, mutant);
        accuse(&mut world, owner);
        // The target misses the write, and so still has the agreed content.
        world.nodes[other].loses_writes = true;
        write_and_wait(&mut world);
        world.nodes[other].loses_writes = false;
        resync_in_full(&mut world, other);
        world.nodes[other].backing.cache[UNIT] == world.nodes[owner].backing.cache[UNIT]
    };
    assert!(has_write(None) && !has_write(Some(Mutant::StaleDigestTrusted)));
}

#[test]
fn a_primary_without_digests_repairs_an_accused_secondary() {
    let (mut world, owner, other) = compared(2, None);
    accuse(&mut world, other);
    world.kill_daemon(owner);
    wait_for_return(&mut world, other);
    assert_eq!(self_repair(&mut world, owner).self_repaired, [(node_id(other), EXTENT)]);
}

#[test]
fn a_primary_that_rejoins_from_an_accused_secondary_keeps_its_intact_extent() {
    let is_kept = |mutant| {
        let (mut world, owner, other) = compared(2, mutant);
        accuse(&mut world, other);
        resync_in_full(&mut world, owner);
        world.nodes[owner].backing.cache[0] != BAD
    };
    assert!(is_kept(None) && !is_kept(Some(Mutant::ResyncSpreadsDamage)));
}

#[test]
fn the_loss_of_a_peer_at_any_point_of_a_repair_leaves_no_extent_locked() {
    for (events, on_primary) in (0..80).flat_map(|events| [(events, true), (events, false)]) {
        let (mut world, owner, other) = compared(2, None);
        let (damaged, intact) = if on_primary { (owner, other) } else { (other, owner) };
        set_unit(&mut world, damaged, 0, BAD);
        begin_self_repair(&mut world, owner);
        (0..events).for_each(|_| world.next());
        world.kill_daemon(other);
        write_and_wait(&mut world);
        world.run_until("the end", |world| status(world, owner).verify.is_some_and(|verify| verify.finished));
        assert_ne!(world.nodes[intact].backing.cache[0], BAD);
    }
}

/// Compares again and again under random faults. A digest that counts must always be that of its replica's content.
/// Returns how often one was checked.
fn check_digests_under_faults(seed: u64, mutant: Option<Mutant>) -> Result<usize, String> {
    let plan = Plan {
        mutant: mutant.map(Fault::Engine),
        is_sparse: seed % 3 == 1,
        ..Plan::new(seed, 2 + (seed / 4 % 2) as usize)
    };
    let (mut world, mut checked) = (World::new(plan).unwrap(), 0);
    world.log.state.level = Level::MAX;
    while world.now < world.plan.faults_ms * 1000 && world.violation.is_none() {
        if let Some(owner) = world.owner()
            && world.rng.chance(1)
        {
            begin_self_repair(&mut world, owner);
        }
        world.next();
        for Node { daemon, digests, backing, .. } in &world.nodes {
            for bit in daemon.iter().flat_map(|daemon| daemon.unwritten().ranges()).flat_map(|run| run.pieces(BLOCK)) {
                let extent = Range::new(bit.offset / BLOCK * EXTENT, EXTENT);
                if digests.get(&extent) != Some(&backing.digest(extent)) {
                    return Err(format!("R5: the digest of {extent:?} is stale at {} µs", world.now));
                }
                checked += 1;
            }
        }
    }
    world.run().map(|_| checked)
}

#[test]
fn no_stale_digest_counts_under_random_faults() {
    let check = |seed| check_digests_under_faults(seed, None).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    assert!(seeds(0..60).map(check).sum::<usize>() > 0);
    for mutant in [Mutant::StaleDigestTrusted, Mutant::WriteDuringDigestStoreMissed, Mutant::SeekWithoutLock] {
        must_find(1000, |seed| check_digests_under_faults(seed, Some(mutant)).err().filter(|why| why.contains("R5")));
    }
}
