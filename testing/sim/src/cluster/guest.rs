//! Simulated guests, which read, write and flush, and record what was acknowledged.

use std::collections::{BTreeMap, BTreeSet};

use mirror::engine::{Event, GuestError, GuestOp, GuestReply, GuestRequest, RequestId};
use mirror::wire::{Content, Range};
use model::{RunId, Uuid};
use protocol::agent::RunState;

use crate::cluster::ft::{DISKS, Vm};
use crate::cluster::invariants;
use crate::cluster::node::{Input, Role, Signal};
use crate::cluster::world::{Ev, UNITS, World};
use crate::device::{UNIT, content, stamps, units};

/// The maximum number of requests that a guest has in flight.
const QUEUE_DEPTH: usize = 3;

/// A VM process.
#[derive(Debug)]
pub struct Guest {
    /// Its first disk, which also names its instance.
    pub disk: usize,
    /// Whether the guest has ever run. It is created paused.
    pub started: bool,
    /// The run state that the hypervisor reports.
    pub state: RunState,
    /// Whether it is a standby for a takeover that has not happened yet.
    pub standby: bool,
    /// The migrations that have been started or cancelled for it.
    pub migrations: BTreeSet<Uuid>,
    /// The last outgoing memory transfer.
    pub transfer: Option<Transfer>,
    /// Whether it has received SIGSTOP.
    pub stopped: bool,
    /// What only fault tolerance needs.
    pub vm: Vm,
    /// The unanswered operations, each with its disk.
    pub outstanding: BTreeMap<u64, (usize, GuestIo)>,
    next: u64,
}

/// The transfer of a guest's memory to another node.
#[derive(Clone, Copy, Debug)]
pub struct Transfer {
    pub migration: Uuid,
    /// The target node.
    pub to: usize,
    /// The run on the target node.
    pub to_run: RunId,
    /// The start numbers of the two daemons that relay the stream.
    pub starts: [u64; 2],
    /// The time at which nearly all memory has been sent.
    pub done: u64,
}

/// A guest's I/O operation.
#[derive(Clone, Debug)]
pub enum GuestIo {
    /// A write: range, stamp, start time and FUA.
    Write(Range, u64, u64, bool),
    /// A read: range and the allowed values of each unit.
    Read(Range, Vec<BTreeSet<u64>>),
    /// A flush, with its start time.
    Flush(u64),
}

/// A submitted request.
#[derive(Clone, Debug)]
pub struct Request {
    /// The node that received it.
    pub node: usize,
    /// The run that sent it.
    pub run: RunId,
    /// The guest's number for the operation; `None` in a rewind.
    pub key: Option<u64>,
    pub io: GuestIo,
}

impl Guest {
    pub fn new(disk: usize, state: RunState, standby: bool) -> Self {
        Self {
            disk,
            started: false,
            state,
            standby,
            migrations: BTreeSet::new(),
            transfer: None,
            stopped: false,
            vm: Vm::default(),
            outstanding: BTreeMap::new(),
            next: 0,
        }
    }

    /// Returns whether the guest's vCPUs are running.
    pub fn runs(&self) -> bool {
        matches!(self.state, RunState::Running | RunState::Migrating) && !self.stopped
    }
}

impl World {
    /// Resumes a guest, like QMP `cont`.
    pub fn resume_guest(&mut self, node: usize, run: RunId) {
        let Some(guest) = self.machines[node].guests.get_mut(&run) else { return };
        if matches!(guest.state, RunState::Paused | RunState::PostMigrate) {
            (guest.state, guest.standby) = (RunState::Running, false);
            if !std::mem::replace(&mut guest.started, true) {
                self.after(0, Ev::Guest(node, run));
                self.start_vm(node, run);
            }
            self.note(|| format!("node {node}: run {run} runs"));
        }
    }

    /// Advances a guest's migration. The stream passes through both daemons; if it breaks, the guest resumes on the
    /// source and the incoming process exits. Returns whether the guest is paused for the final copy.
    fn advance_transfer(&mut self, node: usize, run: RunId) -> bool {
        let migrating = self.machines[node].guests.get(&run).filter(|guest| guest.state == RunState::Migrating);
        let Some((guest, it)) = migrating.and_then(|guest| Some((guest, guest.transfer?))) else { return false };
        let waits =
            self.machines[it.to].guests.get(&it.to_run).is_some_and(|target| target.state == RunState::Incoming);
        let flows = it.starts == [self.daemon_start(node), self.daemon_start(it.to)] && self.are_linked(node, it.to);
        let (source_state, target_state) = match waits && flows {
            false => (RunState::Running, RunState::Ending),
            true if self.now >= it.done && guest.outstanding.is_empty() && !guest.stopped => {
                (RunState::PostMigrate, RunState::Paused)
            }
            true => return self.now >= it.done,
        };
        let vm = guest.vm.migrated();
        self.machines[node].guests.entry(run).and_modify(|guest| guest.state = source_state);
        if waits {
            self.machines[it.to]
                .guests
                .entry(it.to_run)
                .and_modify(|guest| (guest.state, guest.vm) = (target_state, vm));
            self.signal(it.to, (target_state == RunState::Ending).then_some(it.to_run), Signal::Kill);
        }
        false
    }

    /// Handles a guest's timer, which may issue a request.
    pub fn guest_tick(&mut self, node: usize, run: RunId) {
        let frozen = self.machines[node].frozen || self.advance_transfer(node, run);
        let Some(guest) = self.machines[node].guests.get(&run) else { return };
        let executes = !frozen && guest.runs() && !guest.vm.is_in_checkpoint && !guest.vm.is_idle;
        let (mut disk, idle) = (guest.disk, !executes || guest.outstanding.len() >= QUEUE_DEPTH);
        if executes && self.plan.ft {
            self.compute(node, run);
            disk = self.rng.below(DISKS);
        }
        // Issue requests in bursts, so that some overlap and some faults hit an idle disk.
        let pause = if self.rng.chance(20) { self.rng.range(30_000, 300_000) } else { self.rng.range(200, 10_000) };
        self.after(pause, Ev::Guest(node, run));
        // During recovery, issue only enough requests to show progress.
        let enough = self.recovering
            && self.disk_models[disk].done > 30
            && self.now < self.disk_models[disk].answered + 500_000
            && self.is_in_sync(disk);
        if idle || enough {
            return;
        }
        let asked = self.random_io(node, run, disk);
        let Some(guest) = self.machines[node].guests.get_mut(&run) else { return };
        guest.next += 1;
        let key = guest.next;
        if self.plan.ft {
            guest.vm.issued(&mut self.history, run, disk, key, &asked);
        }
        guest.outstanding.insert(key, (disk, asked));
        self.submit_io(node, run, key);
    }

    fn random_io(&mut self, node: usize, run: RunId, disk: usize) -> GuestIo {
        let len = self.rng.range(1, 4);
        let unit = self.rng.range(0, UNITS as u64 - len + 1);
        let range = Range::new(unit * UNIT, len * UNIT);
        let what = self.rng.range(0, 10);
        // A guest knows what its disks hold only if its writes never race.
        let races = self.plan.ft && self.machines[node].guests[&run].is_writing(disk, range);
        let fua = self.plan.ft && self.rng.chance(20);
        let oracle = &mut self.disk_models[disk].oracle;
        match what {
            0..5 if !races => {
                let stamp = oracle.now() << 8 | 1;
                let started = oracle.begin(units(range), stamp);
                for machine in &mut self.machines {
                    for guest in machine.guests.values_mut() {
                        guest.allow_in_reads(disk, range, |_| stamp);
                    }
                }
                GuestIo::Write(range, stamp, started, fua)
            }
            0..9 => GuestIo::Read(range, units(range).map(|unit| oracle.allowed(unit).into_iter().collect()).collect()),
            _ => GuestIo::Flush(oracle.now()),
        }
    }

    fn submit_io(&mut self, node: usize, run: RunId, key: u64) {
        let Some(guest) = self.machines[node].guests.get(&run) else { return };
        let Some((disk, io)) = guest.outstanding.get(&key).cloned() else { return };
        if let GuestIo::Write(range, ..) = io {
            self.count_write(node, range.len);
        }
        self.send_request(disk, Request { node, run, key: Some(key), io });
    }

    /// Sends a request to its node's replica of a disk.
    pub fn send_request(&mut self, disk: usize, request: Request) {
        let Request { node, run, .. } = request;
        let shared = &mut self.disk_models[disk];
        shared.asked += 1;
        let id = RequestId(shared.asked);
        let op = match &request.io {
            GuestIo::Read(range, _) => GuestOp::Read(*range),
            GuestIo::Flush(_) => GuestOp::Flush,
            GuestIo::Write(range, stamp, _, fua) => match content(&vec![*stamp; (range.len / UNIT) as usize]) {
                Content::Data(data) => GuestOp::Write { offset: range.offset, data, fua: *fua },
                Content::Zeroes => GuestOp::Zero { range: *range, fua: *fua },
            },
        };
        shared.requests.insert(id, request);
        let request = Event::Guest(GuestRequest { id, run, op });
        self.deliver(node, Role::Disks, None, Input::Disk(disk, request));
    }

    /// Returns whether all replicas of a disk are in sync.
    pub fn is_in_sync(&self, disk: usize) -> bool {
        crate::cluster::disk::mirror_in(&self.raft.state, disk)
            .is_some_and(|mirror| mirror.in_sync().len() == mirror.replicas.len())
    }
}

impl Guest {
    fn outstanding_on(&self, disk: usize) -> impl Iterator<Item = (u64, &GuestIo)> {
        self.outstanding.iter().filter(move |(_, (on, _))| *on == disk).map(|(key, (_, io))| (*key, io))
    }

    fn is_writing(&self, disk: usize, range: Range) -> bool {
        self.outstanding_on(disk).any(|(_, io)| matches!(io, GuestIo::Write(other, ..) if other.overlaps(range)))
    }

    fn allow_in_reads(&mut self, disk: usize, range: Range, stamp: impl Fn(usize) -> u64) {
        for (_, asked) in self.outstanding.values_mut().filter(|(on, _)| *on == disk) {
            if let GuestIo::Read(over, allowed) = asked {
                for (at, unit) in units(*over).enumerate().filter(|(_, unit)| units(range).contains(unit)) {
                    allowed[at].insert(stamp(unit));
                }
            }
        }
    }
}

/// Allows outstanding reads to return the content that is exposed to a new guest.
pub fn allow_exposed(world: &mut World, disk: usize, exposed: &[u64]) {
    let whole = Range::new(0, UNITS as u64 * UNIT);
    for machine in &mut world.machines {
        for guest in machine.guests.values_mut() {
            guest.allow_in_reads(disk, whole, |unit| exposed[unit]);
        }
    }
}

/// Resends the unanswered requests after a restart of the disk process.
pub fn resend(world: &mut World, node: usize, disk: usize) {
    drop_requests(world, node, disk);
    let of = world.machines[node].guests.iter();
    let asked: Vec<(RunId, u64)> =
        of.flat_map(|(run, guest)| guest.outstanding_on(disk).map(|(key, _)| (*run, key))).collect();
    for (run, key) in asked {
        world.submit_io(node, run, key);
    }
}

/// Drops the requests that a node's disk process will never answer.
pub fn drop_requests(world: &mut World, node: usize, disk: usize) {
    world.disk_models[disk].requests.retain(|_, request| request.node != node);
}

/// Returns a run's unanswered writes, which may still be executed.
pub fn pending(world: &World, disk: usize, run: Option<RunId>) -> Vec<u64> {
    let started = |asked: &GuestIo| match asked {
        GuestIo::Write(_, _, started, _) => Some(*started),
        _ => None,
    };
    let guests = world.machines.iter().flat_map(|machine| &machine.guests).filter(|(id, _)| Some(**id) == run);
    let outstanding = guests.flat_map(|(_, guest)| guest.outstanding_on(disk)).map(|(_, io)| io);
    let sent = world.disk_models[disk].requests.values().filter(|request| Some(request.run) == run);
    outstanding.chain(sent.map(|request| &request.io)).filter_map(started).collect()
}

/// Handles a daemon's reply to a guest request.
pub fn on_reply(world: &mut World, node: usize, disk: usize, id: RequestId, reply: GuestReply) {
    let Some(request) = world.disk_models[disk].requests.remove(&id) else { return };
    if matches!(reply, GuestReply::Error(GuestError::RunEnded)) {
        return;
    }
    invariants::replied(world, node, disk, &request.io);
    world.touched.insert(disk);
    let asked = if let Some(key) = request.key {
        let Some(guest) = world.machines[node].guests.get_mut(&request.run) else { return };
        let Some((_, asked)) = guest.outstanding.remove(&key) else { return };
        if world.plan.ft {
            guest.vm.completed(disk, key, &asked);
        }
        asked
    } else {
        world.continue_rewind(node, request.run);
        request.io
    };
    if !world.faults {
        world.disk_models[disk].done += 1;
    }
    world.disk_models[disk].answered = world.now;
    let oracle = &mut world.disk_models[disk].oracle;
    match (asked, reply) {
        (GuestIo::Write(range, _, started, fua), GuestReply::Done) => oracle.ack(units(range), started, fua),
        (GuestIo::Flush(since), GuestReply::Done) => oracle.flush(since),
        (GuestIo::Read(range, allowed), GuestReply::Read(content)) => {
            for ((at, stamp), unit) in stamps(&content, range.len).into_iter().enumerate().zip(units(range)) {
                if !allowed[at].contains(&stamp) {
                    let allowed = &allowed[at];
                    world.violate(format!(
                        "G2: a guest read {stamp:#x} in unit {unit} of disk {disk}, allowed is {allowed:x?}"
                    ));
                }
            }
        }
        (asked, reply) => world.violate(format!("{asked:?} was answered by {reply:?}")),
    }
}
