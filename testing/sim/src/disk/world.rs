//! One simulation run: virtual time, the event queue, the daemons and their environment.

use std::collections::{BTreeMap, BTreeSet};

use mirror::engine::{
    Activity, BootChange, DiskCommand, Effect, Event, IoId, Micros, Notice, Outcome, ProposalId, Replica, StoreKind,
    Superblock, View,
};
use mirror::wire::Frame;
use model::{Epoch, NodeGeneration, Rejection, ReplicaId, Version};
use seeded::Rng;

use crate::device::{SimDevice, UNIT};
use crate::disk::agent::Agent;
use crate::disk::cuts::{self, Cuts};
use crate::disk::guest::Guest;
use crate::disk::log::{DISK, Log, index, node_id, rid};
use crate::disk::node::{Node, Pending};
use crate::disk::{Plan, Tally, invariants};
use crate::net::{End, Net, NetEvent, Network as _};
use crate::oracle::Oracle;
use crate::trace::brief;

/// The units of the disk, which make eight bitmap blocks.
pub const UNITS: usize = 16;

pub enum Ev {
    Tick(usize, u64),
    Io(usize, u64, IoId),
    CutFailed(usize, u64, IoId),
    Net(NetEvent),
    Propose {
        node: usize,
        start: u64,
        id: ProposalId,
        by: NodeGeneration,
        epoch: Epoch,
        ver: Version,
        command: DiskCommand,
        reply: bool,
    },
    Outcome(usize, u64, ProposalId, Outcome),
    View(usize, u64, View),
    Guest,
    Agent,
    Fault,
    Cut,
    RecordStarts,
    Restart(usize),
    /// A replica is closed and reopened, which the protocol treats as a daemon restart.
    Reopen(usize),
    Boot(usize),
    Heal(usize, usize),
    LogBack,
    /// A fault aimed at a critical moment between these two nodes.
    TargetedFault(usize, usize),
}

pub struct World {
    pub plan: Plan,
    pub rng: Rng,
    pub now: u64,
    queue: BTreeMap<(u64, u64), Ev>,
    sequence: u64,
    pub nodes: Vec<Node>,
    pub net: Net,
    pub log: Log,
    pub log_down: bool,
    pub oracle: Oracle,
    pub guest: Guest,
    pub agent: Agent,
    pub cuts: Cuts,
    pub faults: bool,
    /// The node that served each epoch.
    pub served: BTreeMap<Epoch, usize>,
    /// The epoch, node and daemon start of each admission of a run.
    admissions: BTreeSet<(Epoch, usize, u64)>,
    /// The content first exposed to the guest in the latest epoch.
    pub exposed: Vec<u64>,
    pub violation: Option<String>,
    pub hash: u64,
    /// The bytes sent as copies.
    pub copied: u64,
    /// The number of timer ticks of all replicas.
    pub ticks: u64,
    /// The bytes read for digests.
    pub compared: u64,
    /// Whether a replica was force-promoted and its content has not been exposed to a guest yet.
    pub forced: bool,
    /// Whether a scenario has damaged a replica for good. I2, I4 and I5 assume honest storage, so it checks the
    /// contents itself.
    pub has_damage: bool,
    /// The diverged replicas, whose writes are no longer part of the disk's history.
    pub forked: BTreeSet<usize>,
    /// The replica that was restored from an image, until it has been resynchronised.
    pub restored: Option<usize>,
    pub tally: Tally,
}

impl World {
    pub fn new(plan: Plan) -> Result<Self, Rejection> {
        let oracle = Oracle::new(UNITS);
        let mut log = Log::new(plan.replicas, oracle.size(), plan.mode)?;
        log.no_cas = plan.lacks_cas();
        if plan.is_sparse {
            log.state.level = model::Level::LARGE_DISKS;
        }
        let inc = log.state.incarnation;
        let nodes = (0..plan.replicas)
            .map(|node| Node {
                boot: 0,
                up: true,
                start: 0,
                daemon: None,
                generation: log.generation(node),
                backing: SimDevice::new(UNITS),
                trailer: Some(Default::default()),
                superblock: Superblock::new_in_sync(DISK, rid(node), oracle.size(), inc, plan.mode),
                saved_marks: BTreeMap::new(),
                activity: Activity::none(4096),
                digests: BTreeMap::new(),
                unwritten: Default::default(),
                loses_writes: false,
                promised: Default::default(),
                boot_record: None,
                pending: BTreeMap::new(),
                broken: false,
                is_volume: false,
                stalled: false,
                bad_units: Default::default(),
                holds_marks: false,
                holds_superblock: false,
                held: BTreeSet::new(),
                relaxed: false,
            })
            .collect();
        let mut world = Self {
            rng: Rng::scrambled(plan.seed),
            plan,
            now: 0,
            queue: BTreeMap::new(),
            sequence: 0,
            nodes,
            net: Net::default(),
            log,
            log_down: false,
            oracle,
            guest: Guest::default(),
            agent: Agent::default(),
            cuts: Cuts::default(),
            faults: true,
            served: BTreeMap::new(),
            admissions: BTreeSet::new(),
            exposed: vec![0; UNITS],
            violation: None,
            hash: 0xcbf2_9ce4_8422_2325,
            copied: 0,
            ticks: 0,
            compared: 0,
            forced: false,
            has_damage: false,
            forked: BTreeSet::new(),
            restored: None,
            tally: Tally::default(),
        };
        for node in 0..world.nodes.len() {
            world.start_daemon(node);
        }
        world.after(1_000, Ev::Agent);
        world.after(2_000, Ev::Guest);
        world.after(50_000, Ev::Fault);
        if world.plan.snapshots {
            world.after(3_000, Ev::Cut);
        }
        if world.plan.records_starts {
            world.after(0, Ev::RecordStarts);
        }
        Ok(world)
    }

    pub fn after(&mut self, micros: u64, ev: Ev) {
        self.sequence += 1;
        self.queue.insert((self.now + micros, self.sequence), ev);
    }

    /// Returns the scheduled events.
    #[cfg(test)]
    pub fn upcoming(&self) -> impl Iterator<Item = &Ev> {
        self.queue.values()
    }

    pub fn violate(&mut self, what: String) {
        if self.violation.is_none() {
            self.violation = Some(format!("at {} µs: {what}", self.now));
        }
    }

    pub fn note(&self, what: impl FnOnce() -> String) {
        if self.plan.trace {
            eprintln!("{:>10} {}", self.now, what());
        }
    }

    pub fn fold(&mut self, number: u64) {
        self.hash = (self.hash ^ number).wrapping_mul(0x0000_0100_0000_01b3);
    }

    /// Runs the fault phase and the recovery phase. Returns a fingerprint of all events, and statistics.
    pub fn run(mut self) -> Result<(u64, Tally), String> {
        let faults_until = self.plan.faults_ms * 1000;
        while self.violation.is_none() && self.now < faults_until {
            self.next();
        }
        self.heal();
        let limit = self.now + 60_000_000;
        while self.violation.is_none() && !self.is_converged() {
            if self.now > limit {
                let why = self.why_not_converged();
                self.violate(format!("liveness: a minute after everything was healed, {why}"));
            }
            self.next();
        }
        self.check_equal();
        match self.violation {
            Some(violation) => Err(violation),
            None => Ok((self.hash, Tally { micros: self.now, ..self.tally })),
        }
    }

    pub fn heal(&mut self) {
        self.note(|| "healing".to_owned());
        self.faults = false;
        self.log_down = false;
        // The connections that have stalled stay so, and must time out.
        self.net.drops_data = false;
        self.net.drops_data_of = None;
        for (from, to) in std::mem::take(&mut self.net.cut) {
            self.after(0, Ev::Heal(from, to));
        }
    }

    pub fn is_converged(&self) -> bool {
        if self.agent.is_busy()
            || self.log.mirror().in_sync().len() + self.forked.len() != self.nodes.len()
            || !self.guest.is_served_since_heal()
        {
            return false;
        }
        // The guest stops issuing requests once all replicas are in sync, and all I/O must then finish.
        self.guest.is_quiet() && self.nodes.iter().all(|node| node.pending.is_empty())
    }

    pub fn why_not_converged(&self) -> String {
        let status: Vec<_> = self.nodes.iter().map(|node| node.daemon.as_ref().map(Replica::status)).collect();
        format!(
            "in sync are {:?}, owner {:?}, outstanding {:?}, agent {:?}; {status:#?}",
            self.log.mirror().in_sync(),
            self.log.instance().owner,
            self.guest.outstanding,
            self.agent,
        )
    }

    pub fn check_equal(&mut self) {
        if self.violation.is_none() {
            let members = self.nodes.iter().enumerate().filter(|(index, _)| !self.forked.contains(index));
            let contents: BTreeSet<&[u64]> = members.map(|(_, node)| node.backing.cache.as_slice()).collect();
            if contents.len() != 1 {
                self.violate(format!("replicas differ at the end: {contents:x?}"));
            }
        }
    }

    /// Records that a replica has joined the in-sync set. It inherits the relaxed state if all other members lost power
    /// and have not been exposed to a guest since.
    fn on_in_sync(&mut self, joined: ReplicaId) {
        self.restored.take_if(|node| rid(*node) == joined);
        let mirror = self.log.mirror();
        let mut members = (0..self.nodes.len()).filter(|at| mirror.is_member_on(node_id(*at)) && rid(*at) != joined);
        let lacking = members.all(|at| self.nodes[at].relaxed);
        for (at, node) in self.nodes.iter_mut().enumerate() {
            let intact = node.boot_record.as_ref().is_some_and(|record| record.valid);
            if rid(at) == joined && intact {
                node.relaxed = lacking;
            }
        }
    }

    pub fn next(&mut self) {
        let Some(((at, _), ev)) = self.queue.pop_first() else { return };
        self.now = at;
        self.fold(at);
        match ev {
            Ev::Tick(node, start) => {
                self.ticks += 1;
                self.step(node, start, Event::Tick);
            }
            Ev::Io(node, start, id) => self.end_io(node, start, id),
            Ev::Net(event) => self.on_net_event(event),
            Ev::Propose { node, start, id, by, epoch, ver, command, reply } => {
                let outcome = self.log.propose(by, epoch, ver, &command);
                self.note(|| format!("log: {command:?} of node {node} at {ver}: {outcome:?}"));
                if outcome == Outcome::Accepted {
                    if let DiskCommand::InSync(joined, _) = command {
                        self.on_in_sync(joined);
                    }
                    self.broadcast_view();
                }
                if reply {
                    let delay = self.rng.range(500, 6_000);
                    self.after(delay, Ev::Outcome(node, start, id, outcome));
                }
            }
            Ev::Outcome(node, start, id, outcome) => self.step(node, start, Event::Proposed(id, outcome)),
            Ev::View(node, start, view) => self.step(node, start, Event::View(view)),
            Ev::Guest => crate::disk::guest::act(self),
            Ev::Agent => crate::disk::agent::act(self),
            Ev::Fault => crate::disk::faults::inject_fault(self),
            Ev::Cut => cuts::act(self),
            Ev::CutFailed(node, start, id) => self.step(node, start, Event::IoDone(id, Err(mirror::engine::IoFailed))),
            Ev::RecordStarts => self.record_starts(),
            Ev::Restart(node) => self.start_daemon(node),
            Ev::Reopen(node) => {
                self.kill_daemon(node);
                self.start_daemon(node);
            }
            Ev::Boot(node) => self.boot(node),
            Ev::Heal(from, to) => self.heal_cut(from, to),
            Ev::TargetedFault(node, other) => crate::disk::faults::inject_between(self, node, other),
            Ev::LogBack => self.log_down = false,
        }
        if self.violation.is_none() {
            invariants::check(self);
        }
    }

    /// Sends the changed record to all nodes, each after a random delay.
    pub fn broadcast_view(&mut self) {
        let view = self.log.view();
        for node in 0..self.nodes.len() {
            let delay = match self.faults && self.rng.chance(15) {
                true => self.rng.range(50_000, 800_000),
                false => self.rng.range(500, 8_000),
            };
            let start = self.nodes[node].start;
            self.after(delay, Ev::View(node, start, view.clone()));
        }
    }

    /// Feeds an event to a node's daemon, unless that has been restarted since `start`.
    pub fn step(&mut self, index: usize, start: u64, event: Event) {
        let now = Micros(self.now);
        let node = &mut self.nodes[index];
        let Some(daemon) = node.daemon.as_mut().filter(|_| node.start == start) else { return };
        if self.plan.trace && !matches!(event, Event::Tick | Event::View(_)) {
            eprintln!("{:>10} node {index} <- {}", self.now, brief(&event));
        }
        let mut out = Vec::new();
        daemon.step(now, event, &mut out);
        self.fold(index as u64 ^ (out.len() as u64) << 8);
        self.execute_effects(index, out);
    }

    pub fn notify(&mut self, index: usize, event: Event) {
        let start = self.nodes[index].start;
        self.step(index, start, event);
    }

    pub fn execute_effects(&mut self, index: usize, out: Vec<Effect>) {
        let start = self.nodes[index].start;
        let end = |conn| End { node: index, disk: 0, start, conn };
        for effect in out {
            if self.plan.trace && !matches!(effect, Effect::Wake(_) | Effect::Boot(_)) {
                eprintln!("{:>10} node {index} -> {}", self.now, brief(&effect));
            }
            self.schedule_targeted_fault(index, &effect);
            cuts::observe(self, index, &effect);
            if let Effect::Send(_, Frame::Copy { range, .. }) = &effect {
                self.copied += range.len;
            }
            match effect {
                Effect::Io(id, io) => self.begin_io(index, start, id, io),
                Effect::Track(_) => {}
                Effect::Cut(id, ..) if self.cuts.lack_space => self.after(100, Ev::CutFailed(index, start, id)),
                Effect::Cut(id, ..) => self.begin_io(index, start, id, mirror::engine::Io::Sync),
                Effect::Store(id, kind) => {
                    let pending = match kind {
                        StoreKind::Superblock(superblock) => {
                            let node = &mut self.nodes[index];
                            if let Some(daemon) = node.daemon.as_ref().filter(|_| superblock.clean) {
                                node.unwritten = (superblock.start, daemon.unwritten().clone());
                            }
                            if let Some(trailer) = node.trailer.as_mut().filter(|old| old.start < superblock.start) {
                                *trailer = mirror::engine::Trailer::of(&superblock);
                            }
                            Pending::Superblock(superblock)
                        }
                        StoreKind::Marks => {
                            let record = self.nodes[index].boot_record.as_ref();
                            Pending::Marks(record.map(|record| record.marks.clone()).unwrap_or_default())
                        }
                        StoreKind::Activity(activity) => Pending::Activity(activity),
                    };
                    self.nodes[index].pending.insert(id, pending);
                    let delay = self.rng.range(200, 3_000);
                    self.after(delay, Ev::Io(index, start, id));
                }
                Effect::Boot(change) => self.change_boot(index, &change),
                Effect::Open { conn, replica, .. } => self.open(end(conn), replica),
                Effect::Send(conn, frame) => self.send_frame(end(conn), frame),
                Effect::Close(conn) => self.close(end(conn)),
                Effect::Propose { id, epoch, ver, command } => self.propose(index, start, id, epoch, ver, command),
                Effect::Reply(request, reply) => crate::disk::guest::on_reply(self, index, request, reply),
                Effect::Wake(at) => {
                    let delay = at.0.saturating_sub(self.now);
                    self.after(delay, Ev::Tick(index, start));
                }
                Effect::Notify(notice) => self.on_notice(index, notice),
            }
        }
    }

    /// Sometimes schedules a fault right after a critical effect. Random faults would rarely hit a window of a few
    /// milliseconds.
    fn schedule_targeted_fault(&mut self, index: usize, effect: &Effect) {
        let percent = match effect {
            Effect::Send(_, Frame::StartSync { .. } | Frame::FinishSync { .. } | Frame::State(_)) => 10,
            Effect::Propose { command: DiskCommand::InSync(..), .. } => 25,
            Effect::Propose { .. } => 10,
            _ => 0,
        };
        if self.faults && percent > 0 && self.rng.chance(percent) {
            let delay = self.rng.range(0, 20_000);
            let other = (index + 1) % self.nodes.len();
            self.after(delay, Ev::TargetedFault(index, other));
        }
    }

    fn on_notice(&mut self, index: usize, notice: Notice) {
        if let Notice::Serving { epoch, .. } = notice {
            // Resuming a run after a cancelled migration is not a new admission.
            let admission = (epoch, index, self.nodes[index].start);
            if self.admissions.insert(admission) {
                self.tally.promotions += 1;
                invariants::serving(self, index, epoch);
            }
        }
        crate::disk::agent::on_notice(self, index, &notice);
    }

    fn change_boot(&mut self, index: usize, change: &BootChange) {
        if let Some(record) = &mut self.nodes[index].boot_record {
            record.change(change);
        }
    }

    fn propose(&mut self, node: usize, start: u64, id: ProposalId, epoch: Epoch, ver: Version, command: DiskCommand) {
        let by = NodeGeneration { node: node_id(node), generation: self.nodes[node].generation };
        let unknown_at = self.rng.range(100_000, 300_000);
        let fate = if self.faults { self.rng.range(0, 100) } else { 100 };
        let propose = |reply| Ev::Propose { node, start, id, by, epoch, ver, command: command.clone(), reply };
        let quick = self.rng.range(500, 8_000);
        let slow = self.rng.range(1_000, 3_000_000);
        match fate {
            _ if self.log_down => {
                self.after(unknown_at, Ev::Outcome(node, start, id, Outcome::Unknown));
                if fate < 30 {
                    self.after(slow, propose(false));
                }
            }
            0..5 => self.after(unknown_at, Ev::Outcome(node, start, id, Outcome::Unknown)),
            5..12 => {
                self.after(unknown_at, Ev::Outcome(node, start, id, Outcome::Unknown));
                self.after(slow, propose(false));
            }
            12..16 => {
                self.after(quick, propose(true));
                self.after(slow, propose(false));
            }
            16..20 => {
                self.after(quick, propose(false));
                self.after(unknown_at, Ev::Outcome(node, start, id, Outcome::Unknown));
            }
            _ => self.after(quick, propose(true)),
        }
    }

    /// Returns the instance's owner, if the owner's generation is current.
    pub fn owner(&self) -> Option<usize> {
        let owner = self.log.instance().owner.filter(|owner| self.log.is_live(*owner))?;
        Some(index(owner.node))
    }
}

/// Converts units to bytes.
pub fn bytes(units: u64) -> u64 {
    units * UNIT
}
