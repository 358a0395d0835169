//! Stands in for snapshots: requests cuts and rollbacks at random, and tracks changes as a replica's files do (C4).

use std::collections::{BTreeMap, BTreeSet};

use mirror::engine::{Effect, Event, Io, Notice, StoreKind, rollback_run};
use mirror::wire::Range;
use model::snapshot::{CutEvent, CutReport, Keeps, Purpose, SnapshotChange};
use model::{Command, RunId, SnapshotId, Uuid};

use crate::device::units;
use crate::disk::invariants;
use crate::disk::log::{DISK, INSTANCE, rid};
use crate::disk::world::{Ev, UNITS, World};

/// The snapshot of every rollback.
const ROLLBACK: SnapshotId = SnapshotId(Uuid::max());

/// A cut that was requested.
pub struct Attempt {
    /// The values that each unit could have when writes were held.
    pub allowed: Vec<Vec<u64>>,
    /// The content of each node that has cut its data.
    pub contents: BTreeMap<usize, Vec<u64>>,
}

/// A node's latest cut.
pub struct Tracked {
    id: SnapshotId,
    /// Whether the primary has reported it as held.
    pub is_held: bool,
    pub content: Vec<u64>,
    /// The units that have changed since, in memory and in the file.
    pub changed: BTreeSet<usize>,
    stored: BTreeSet<usize>,
}

#[derive(Default)]
pub struct Cuts {
    pub attempts: BTreeMap<SnapshotId, Attempt>,
    pub tracked: BTreeMap<usize, Tracked>,
    /// Whether every new cut fails, as on a full pool.
    pub lack_space: bool,
    /// The node that holds writes for a cut.
    holding: Option<(usize, SnapshotId)>,
}

/// Handles the timer.
pub fn act(world: &mut World) {
    let pause = world.rng.range(1_000, 40_000);
    world.after(pause, Ev::Cut);
    roll_back(world);
    if let Some((node, id)) = world.cuts.holding.take() {
        // Sometimes the job goes away in between.
        if world.rng.chance(97) {
            world.notify(node, Event::Cut(id, Keeps::Data));
        }
    } else if let (Some(node), Some(run)) = (world.owner(), world.log.instance().run)
        && world.faults
        && world.rng.chance(10)
    {
        let id = hold(world, node, run);
        world.cuts.holding = Some((node, id));
        if world.rng.chance(50) {
            world.cuts.holding = None;
            world.notify(node, Event::Cut(id, Keeps::Data));
        }
    }
}

/// Asks a node to hold writes for a new cut.
pub fn hold(world: &mut World, node: usize, run: RunId) -> SnapshotId {
    let id = SnapshotId(Uuid::from_u128(world.cuts.attempts.len() as u128));
    let allowed = (0..UNITS).map(|unit| invariants::allowed_in_cut(world, unit)).collect();
    world.cuts.attempts.insert(id, Attempt { allowed, contents: BTreeMap::new() });
    world.notify(node, Event::Hold(id, run));
    id
}

/// Begins a rollback of a stopped instance, or finishes one. It has nothing to write.
fn roll_back(world: &mut World) {
    let (mirror, id) = (world.log.mirror(), ROLLBACK);
    let (epoch, is_pending) = (mirror.epoch, mirror.rollback.is_some());
    let commands = match (mirror.primary.zip(mirror.run), world.owner()) {
        (None, _) if world.faults && !is_pending => {
            let holders = [(DISK, mirror.replicas.keys().copied().collect())].into();
            let changes = [
                SnapshotChange::Remove { id },
                SnapshotChange::Begin { id, instance: INSTANCE, name: "s".into(), purpose: Purpose::User, job: None },
                SnapshotChange::Taken { id, holders, frozen: false, running: false, source: None },
                SnapshotChange::Rollback { id },
            ];
            changes.map(Command::Snapshot).to_vec()
        }
        (Some((by, run)), Some(node)) if is_pending => {
            let is_ready = world.nodes[node].daemon.as_ref().is_some_and(|it| it.is_up_to_date_for(rollback_run(run)));
            if !is_ready || world.rng.chance(60) {
                return;
            }
            let what = CutEvent::RolledBack(epoch);
            vec![Command::ReportCut(CutReport { by, disk: DISK, replica: rid(node), id, what })]
        }
        _ => return,
    };
    if commands.into_iter().all(|command| world.log.apply(command).is_ok()) {
        world.tally.rollbacks += u64::from(is_pending);
        world.broadcast_view();
    }
}

/// Follows an effect of a node's engine, before it is executed.
pub fn observe(world: &mut World, index: usize, effect: &Effect) {
    let (node, tracked) = (&world.nodes[index], world.cuts.tracked.get_mut(&index));
    match (effect, tracked) {
        (&Effect::Cut(_, id, _), _) => {
            let (content, changed, stored) = (node.backing.cache.clone(), BTreeSet::new(), BTreeSet::new());
            world.cuts.attempts.entry(id).and_modify(|it| drop(it.contents.insert(index, content.clone())));
            world.cuts.tracked.insert(index, Tracked { id, is_held: false, content, changed, stored });
        }
        (Effect::Notify(Notice::Cut { id, holders }), _) => {
            let holders: Vec<usize> = (0..world.nodes.len()).filter(|node| holders.contains(&rid(*node))).collect();
            for (_, tracked) in world.cuts.tracked.iter_mut().filter(|(at, it)| holders.contains(at) && it.id == *id) {
                tracked.is_held = true;
            }
            world.tally.cuts += u64::from(holders.len() > 1);
            invariants::cut(world, *id, &holders);
        }
        (Effect::Io(_, Io::Write { range, .. } | Io::Copy { range, .. }) | Effect::Track(range), Some(tracked)) => {
            tracked.changed.extend(units(*range))
        }
        (Effect::Store(_, StoreKind::Superblock(_)), Some(tracked)) => tracked.stored.clone_from(&tracked.changed),
        (Effect::Store(_, StoreKind::Activity(new)), Some(tracked)) => {
            let covered = |ranges: Vec<Range>| ranges.into_iter().flat_map(units).collect::<BTreeSet<_>>();
            let size = node.superblock.size;
            if !covered(node.activity.ranges(size)).is_subset(&covered(new.ranges(size))) {
                tracked.stored.clone_from(&tracked.changed);
            }
        }
        _ => {}
    }
}

/// Loads a node's cut as its replica is opened.
pub fn open(world: &mut World, index: usize) {
    let node = &world.nodes[index];
    let is_known = node.superblock.clean || node.superblock.consistent || world.plan.trusts_tracking_after_resync();
    let Some(mut tracked) = world.cuts.tracked.remove(&index).filter(|it| it.is_held && is_known) else { return };
    if !node.superblock.clean {
        tracked.stored.extend(node.activity.ranges(node.superblock.size).into_iter().flat_map(units));
    }
    tracked.changed.clone_from(&tracked.stored);
    world.cuts.tracked.insert(index, tracked);
}
