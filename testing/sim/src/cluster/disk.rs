//! The replicas: the mirror engine on simulated devices, and the disk process's code around it.

use std::collections::{BTreeMap, BTreeSet};

use mirror::driver::Progress;
use mirror::engine::{
    Activity, BootRecord, Config, Conn, DiskCommand, Effect, Event, Io, IoId, MarkRecord, Micros, Notice, OpenParams,
    Outcome, ProposalId, Replica, StoreKind, Stored, Superblock, View,
};
use mirror::wire::Content;
use model::{Epoch, Generation, Instance, Mirror, NodeGeneration, NodeId, State, Version};

use crate::cluster::daemon::Token;
use crate::cluster::invariants;
use crate::cluster::members::{disk_id, index, instance_id, node_id};
use crate::cluster::node::{DiskCondition, Input, Local, Role};
use crate::cluster::plan::Flaw;
use crate::cluster::world::{Ev, World};
use crate::device::SimDevice;
use crate::net::{End, Network as _};
use crate::records;
use crate::trace::brief;

/// The size of an activity log extent: a quarter of a disk.
const EXTENT_BYTES: u64 = 8192;
/// How long a daemon waits for a read barrier, in microseconds, as the real one does.
const BARRIER_TIMEOUT: u64 = 2_500_000;

/// An I/O or metadata write in progress.
#[derive(Debug)]
pub enum Pending {
    Io(Io, u64),
    Superblock(Box<Superblock>),
    /// A write of the bitmaps, as they were when it started.
    Marks(BTreeMap<u8, MarkRecord>),
    Activity(Activity),
}

/// A replica's storage, and its engine while a disk process has it open.
pub struct Store {
    pub backing: SimDevice,
    /// The durable superblock.
    pub superblock: Superblock,
    saved_marks: BTreeMap<u8, MarkRecord>,
    activity: Activity,
    /// The record that survives until the next boot.
    boot_record: Option<BootRecord>,
    pending: BTreeMap<IoId, Pending>,
    /// The engine, while the replica is open.
    pub replica: Option<Replica>,
    /// What the engine has reported since it was opened.
    pub progress: Progress,
    /// The epoch and generation of the last promotion, which takes effect once the log is applied up to `barrier`.
    promoted: Option<(Epoch, Generation)>,
    barrier: Option<usize>,
    /// Whether a power failure has lost unflushed writes, with no resync or admission since (G2).
    pub relaxed: bool,
}

impl Store {
    pub fn new(units: usize, superblock: Superblock) -> Self {
        Self {
            backing: SimDevice::new(units),
            superblock,
            saved_marks: BTreeMap::new(),
            activity: Activity::none(EXTENT_BYTES),
            boot_record: None,
            pending: BTreeMap::new(),
            replica: None,
            progress: Progress::default(),
            promoted: None,
            barrier: None,
            relaxed: false,
        }
    }

    /// Returns whether the boot record is valid, so that the writes in flight are known.
    pub fn is_intact(&self) -> bool {
        self.boot_record.as_ref().is_some_and(|record| record.valid)
    }

    fn complete(&mut self, pending: Pending) -> Option<Content> {
        match pending {
            Pending::Io(Io::Read(range), _) => return Some(self.backing.read(range)),
            Pending::Io(Io::Digest(range), _) => return Some(self.backing.digest(range)),
            Pending::Io(Io::Seek(range), _) => return Some(self.backing.hole(range, |_| false)),
            Pending::Io(Io::Write { range, content, fua }, _) => self.backing.write(range, &content, fua),
            Pending::Io(Io::Copy { range, content, .. }, _) => self.backing.write(range, &content, false),
            // This simulator compares no replicas.
            Pending::Io(Io::KeepDigest(..) | Io::KeepZeroes(..) | Io::KeptDigest(_), _) => {}
            Pending::Io(Io::Sync, covered) => self.backing.end_sync(covered),
            Pending::Superblock(superblock) => self.superblock = *superblock,
            Pending::Marks(marks) => self.saved_marks = marks,
            Pending::Activity(activity) => self.activity = activity,
        }
        None
    }
}

/// Returns the instance that has a disk. Only the first instance can have several.
fn instance_in(state: &State, disk: usize) -> Option<&Instance> {
    state.instances.get(&instance_id(disk)).or_else(|| state.instances.get(&instance_id(0)))
}

/// Returns a disk's mirror record in a state.
pub fn mirror_in(state: &State, disk: usize) -> Option<&Mirror> {
    instance_in(state, disk)?.disks.iter().find(|record| record.id == disk_id(disk))?.mirror.as_ref()
}

impl World {
    fn config(&self) -> Config {
        Config {
            copy_bytes: 8192,
            max_writes: 8,
            max_span: 32,
            t_reconnect_ms: 30,
            flap_joins: 1_000,
            t_disk_ms: 20_000,
            extent_bytes: EXTENT_BYTES,
            extents_ahead: 0,
            t_rest_ms: 500,
            t_out_manual_ms: 1_500,
            #[cfg(feature = "mutants")]
            mutant: self.plan.has(Flaw::ResumeTrustsView).then_some(mirror::engine::Mutant::ResumeTrustsView),
            ..Config::default()
        }
    }

    fn view(&self, node: usize, disk: usize) -> Option<View> {
        let state = &self.raft.members[node].state;
        let mirror = mirror_in(state, disk)?.clone();
        let generations = state.nodes.iter().map(|(id, it)| (*id, it.generation)).collect();
        let migration = instance_in(state, disk)?.migration.map(|it| (it.id, it.run));
        Some(View {
            inc: state.incarnation,
            level: state.level,
            mirror: mirror.into(),
            generations,
            migration,
            accused: Vec::new(),
            endangered: Vec::new(),
        })
    }

    /// Opens all of a node's replicas after its disk process has started.
    pub fn open_disks(&mut self, node: usize, start: u64) {
        let disks: Vec<usize> = self.machines[node].stores.keys().copied().collect();
        for disk in disks {
            let generation = self.own_generation(node).map_or(Generation(0), |own| own.generation);
            let (config, boot, now) = (self.config(), self.boot_of(node), self.now);
            let Some(store) = self.machines[node].stores.get_mut(&disk) else { continue };
            let stored = Stored {
                superblock: store.superblock.clone(),
                boot: store.boot_record.clone(),
                saved_marks: store.saved_marks.clone(),
                activity: store.activity.clone(),
                unwritten: Default::default(),
                older_data: None,
            };
            store.boot_record.get_or_insert_default();
            (store.progress, store.promoted) = (Progress::default(), None);
            let mut out = Vec::new();
            let opening =
                OpenParams { config, node: node_id(node), generation, boot, stored, recorded: Default::default() };
            store.replica = Some(Replica::open(opening, Micros(now), &mut out));
            self.execute_disk_effects(node, disk, start, out);
            crate::cluster::guest::resend(self, node, disk);
        }
        self.for_each_replica(node, |_| Event::Lease(false));
    }

    /// Closes the replicas of a killed disk process. Each pending I/O may or may not complete.
    pub fn close_disks(&mut self, node: usize, notify_peers: bool) {
        let disks: Vec<usize> = self.machines[node].stores.keys().copied().collect();
        for disk in disks {
            let Some(store) = self.machines[node].stores.get_mut(&disk) else { continue };
            store.replica = None;
            for (_, pending) in std::mem::take(&mut store.pending) {
                if self.rng.chance(50) {
                    store.complete(pending);
                }
            }
            self.touched.insert(disk);
        }
        self.close_all(node, notify_peers);
    }

    /// Applies a power failure to a node's replicas.
    pub fn disks_lose_power(&mut self, node: usize) {
        let disks: Vec<usize> = self.machines[node].stores.keys().copied().collect();
        for disk in disks {
            let Some(store) = self.machines[node].stores.get_mut(&disk) else { continue };
            store.replica = None;
            for (_, pending) in std::mem::take(&mut store.pending) {
                if self.rng.chance(50) && !matches!(pending, Pending::Io(Io::Sync, _)) {
                    store.complete(pending);
                }
            }
            store.backing.lose_power(&mut self.rng);
            store.boot_record = None;
            store.relaxed |= !store.superblock.clean;
            self.touched.insert(disk);
            crate::cluster::guest::drop_requests(self, node, disk);
        }
        let notify_peers = self.rng.chance(50);
        self.close_all(node, notify_peers);
    }

    /// Sends an event to each of a node's replicas.
    pub fn for_each_replica(&mut self, node: usize, event: impl Fn(usize) -> Event) {
        let disks: Vec<usize> = self.machines[node].stores.keys().copied().collect();
        for disk in disks {
            self.disk_input(node, disk, event(disk));
        }
    }

    /// Sends the latest state to a node's replicas.
    pub fn send_views(&mut self, node: usize) {
        let disks: Vec<usize> = self.machines[node].stores.keys().copied().collect();
        let state = &self.raft.members[node].state;
        let postpones = |peer: &NodeId| state.exemptions.postpones_sync(node_id(node), *peer);
        let postponed: BTreeSet<NodeId> = state
            .nodes
            .keys()
            .copied()
            .filter(|peer| postpones(peer) && !self.plan.has(Flaw::SyncsWhileExempt))
            .collect();
        let was_ever_exempt = state.exemptions.serial() > 0;
        for disk in disks {
            if was_ever_exempt {
                self.disk_input(node, disk, Event::PostponeSync(postponed.clone()));
            }
            if let Some(view) = self.view(node, disk) {
                self.disk_input(node, disk, Event::View(view));
            }
        }
    }

    /// Promotes each replica once per epoch and generation, after a read barrier, as the replica manager does.
    pub fn promote_replicas(&mut self, node: usize) {
        let Some(own) = self.live_generation(node) else { return };
        let Some(opened) = self.disk_process(node).and_then(|process| process.opened) else { return };
        let is_current = self.is_current(node);
        if !self.reach_disks(node) || !is_current && self.now < opened + BARRIER_TIMEOUT {
            return;
        }
        let (committed, applied) = (self.committed(), self.raft.members[node].applied);
        for disk in 0..self.plan.disks {
            let mine = mirror_in(&self.raft.members[node].state, disk).filter(|mirror| mirror.primary == Some(own));
            let (Some(mirror), Some(store)) = (mine, self.machines[node].stores.get_mut(&disk)) else { continue };
            if !is_current {
                let epoch = mirror.epoch;
                if store.promoted != Some((epoch, own.generation)) || store.barrier.is_some() {
                    self.disk_input(node, disk, Event::Unconfirmed(epoch));
                }
            } else if store.promoted.replace((mirror.epoch, own.generation)) != Some((mirror.epoch, own.generation)) {
                store.barrier = Some(committed);
            } else if store.barrier.take_if(|barrier| applied >= *barrier).is_some()
                && let Some(view) = self.view(node, disk)
            {
                self.disk_input(node, disk, Event::Promote(view));
            }
        }
    }

    /// Feeds an event to a replica and executes its effects.
    pub fn disk_input(&mut self, node: usize, disk: usize, event: Event) {
        if !self.may_deliver(node, disk, &event) {
            return;
        }
        if matches!(event, Event::Guest(_) | Event::IoDone(..)) {
            self.apply_lease(node);
        }
        let (now, start) = (Micros(self.now), self.disks_start(node));
        let Some(replica) = self.machines[node].stores.get_mut(&disk).and_then(|store| store.replica.as_mut()) else {
            return;
        };
        let traced = self.plan.trace_disk == Some(disk);
        if traced && !matches!(event, Event::Tick | Event::View(_)) {
            eprintln!("{:>10} node {node} <- {}", self.now, brief(&event));
        }
        let mut out = Vec::new();
        replica.step(now, event, &mut out);
        for effect in out.iter().filter(|effect| traced && !matches!(effect, Effect::Wake(_) | Effect::Boot(_))) {
            eprintln!("{:>10} node {node} -> {}", self.now, brief(effect));
        }
        self.hash = (self.hash ^ (node as u64) << 8 ^ out.len() as u64).wrapping_mul(0x0000_0100_0000_01b3);
        self.execute_disk_effects(node, disk, start, out);
    }

    fn execute_disk_effects(&mut self, node: usize, disk: usize, start: u64, out: Vec<Effect>) {
        for effect in out {
            let end = |conn: Conn| End { node, disk, start, conn };
            match effect {
                Effect::Io(id, io) => {
                    self.log_undo(node, disk, id, &io);
                    self.begin_io(node, disk, start, id, io);
                }
                Effect::Track(_) => {}
                Effect::Cut(id, snapshot, _) => {
                    let content = self.machines[node].stores[&disk].backing.cache.clone();
                    self.history.cuts.entry(snapshot).or_default().push((disk, content));
                    self.begin_io(node, disk, start, id, Io::Sync);
                }
                Effect::Store(id, kind) => {
                    let pending = match kind {
                        StoreKind::Superblock(superblock) => Pending::Superblock(superblock),
                        StoreKind::Marks => Pending::Marks(self.marks_of(node, disk)),
                        StoreKind::Activity(activity) => Pending::Activity(activity),
                    };
                    let delay = self.rng.range(200, 3_000);
                    self.schedule_io(node, disk, start, id, pending, delay);
                }
                Effect::Boot(change) => {
                    let store = self.machines[node].stores.get_mut(&disk);
                    if let Some(record) = store.and_then(|store| store.boot_record.as_mut()) {
                        record.change(&change);
                    }
                }
                Effect::Open { conn, replica, .. } => self.open(end(conn), crate::cluster::members::node_of(replica)),
                Effect::Send(conn, frame) => self.send_frame(end(conn), frame),
                Effect::Close(conn) => {
                    self.closed_ends.insert(end(conn));
                    self.close(end(conn));
                }
                Effect::Propose { id, epoch, ver, command } => {
                    self.propose_for_disk(node, disk, id, epoch, ver, command)
                }
                Effect::Reply(request, reply) => crate::cluster::guest::on_reply(self, node, disk, request, reply),
                Effect::Wake(at) => {
                    let delay = at.0.saturating_sub(self.now);
                    self.after(delay, Ev::At(node, Role::Disks, Some(start), Input::Disk(disk, Event::Tick)));
                }
                Effect::Notify(notice) => self.disk_notice(node, disk, start, &notice),
            }
        }
    }

    /// Returns the peers' bitmaps as a write started now would store them.
    fn marks_of(&self, node: usize, disk: usize) -> BTreeMap<u8, MarkRecord> {
        let record = self.machines[node].stores.get(&disk).and_then(|store| store.boot_record.as_ref());
        record.map(|record| record.marks.clone()).unwrap_or_default()
    }

    fn begin_io(&mut self, node: usize, disk: usize, start: u64, id: IoId, io: Io) {
        let Some(store) = self.machines[node].stores.get(&disk) else { return };
        let covered = store.backing.begin_sync();
        let delay = match self.faults && self.rng.chance(2) {
            true => self.rng.range(5_000, 200_000),
            false => self.rng.range(50, 2_000),
        };
        self.schedule_io(node, disk, start, id, Pending::Io(io, covered), delay);
    }

    fn schedule_io(&mut self, node: usize, disk: usize, start: u64, id: IoId, pending: Pending, delay: u64) {
        if let Some(store) = self.machines[node].stores.get_mut(&disk) {
            store.pending.insert(id, pending);
            self.after(delay, Ev::Io(node, disk, start, id));
        }
    }

    /// Completes an I/O. A paused disk process gets the completion later.
    pub fn end_io(&mut self, node: usize, disk: usize, start: u64, id: IoId) {
        if self.disks_start(node) != start {
            return;
        }
        if self.machines[node].disks == DiskCondition::Stalled {
            return self.after(10_000, Ev::Io(node, disk, start, id));
        }
        let Some(store) = self.machines[node].stores.get_mut(&disk) else { return };
        let Some(pending) = store.pending.remove(&id) else { return };
        let result = Ok(store.complete(pending));
        self.touched.insert(disk);
        self.deliver(node, Role::Disks, Some(start), Input::Disk(disk, Event::IoDone(id, result)));
    }

    fn propose_for_disk(
        &mut self,
        node: usize,
        disk: usize,
        id: ProposalId,
        epoch: Epoch,
        ver: Version,
        command: DiskCommand,
    ) {
        let (start, timeout) = (self.disks_start(node), self.rng.range(150_000, 400_000));
        let Some(process) = self.disk_process(node) else { return };
        process.proposals.insert((disk, id));
        let by = NodeGeneration { node: node_id(node), generation: process.generation.unwrap_or(Generation(0)) };
        let command = records::disk_command(disk_id(disk), by, epoch, ver, command);
        self.send_local(node, Role::Daemon, Local::Propose(command.into(), Token::Disk(start, disk, id)));
        let unknown = Input::Disk(disk, Event::Proposed(id, Outcome::Unknown));
        self.after(timeout, Ev::At(node, Role::Disks, Some(start), unknown));
    }

    fn disk_notice(&mut self, node: usize, disk: usize, start: u64, notice: &Notice) {
        self.note(|| format!("node {node}: disk {disk}: {notice:?}"));
        self.machines[node].stores.entry(disk).and_modify(|store| store.progress.apply_notice(notice));
        if let Notice::Serving { epoch, .. } = notice
            && self.disk_models[disk].admissions.insert((*epoch, node, start))
        {
            invariants::serving(self, node, disk, *epoch);
        }
    }
}

/// The global history of a disk, for checking invariants.
pub struct DiskModel {
    /// The values that the disk may hold.
    pub oracle: crate::oracle::Oracle,
    /// The node that served each epoch.
    pub served: BTreeMap<Epoch, usize>,
    admissions: BTreeSet<(Epoch, usize, u64)>,
    /// The content first exposed to guests in each epoch.
    pub exposed: BTreeMap<Epoch, Vec<u64>>,
    /// Unanswered guest requests, including those of guests that have exited.
    pub requests: BTreeMap<mirror::engine::RequestId, crate::cluster::guest::Request>,
    /// The number of requests answered since all faults were cleared.
    pub done: u64,
    /// The time of the last reply.
    pub answered: u64,
    /// The number of requests so far.
    pub asked: u64,
}

impl DiskModel {
    pub fn new(units: usize) -> Self {
        Self {
            oracle: crate::oracle::Oracle::new(units),
            served: BTreeMap::new(),
            admissions: BTreeSet::new(),
            exposed: BTreeMap::new(),
            requests: BTreeMap::new(),
            done: 0,
            answered: 0,
            asked: 0,
        }
    }
}

/// Returns the nodes whose replicas are in the in-sync set.
pub fn members_of(mirror: &Mirror) -> impl Iterator<Item = usize> {
    mirror.replicas.values().filter(|replica| replica.member.is_some()).map(|replica| index(replica.node))
}
