//! One simulation run: virtual time, the event queue, the machines and their environment.

use std::collections::{BTreeMap, BTreeSet};

use ha_rules::{Now, Times};
use mirror::engine::{IoId, Superblock};
use model::{Generation, JobId, JobStatus, Rejection, RunId, State};
use seeded::Rng;

use crate::cluster::clock::Clock;
use crate::cluster::daemon::Message;
use crate::cluster::disk::{DiskModel, Store};
use crate::cluster::ft;
use crate::cluster::group::Group;
use crate::cluster::invariants;
use crate::cluster::members;
use crate::cluster::node::{DiskCondition, Input, Machine, Role, Signal};
use crate::cluster::plan::Plan;
use crate::cluster::raft::Raft;
use crate::device::UNIT;
use crate::net::{End, Net, NetEvent, Network as _};

/// The units of a disk, which make eight bitmap blocks.
pub const UNITS: usize = 16;

/// How long recovery may take after the faults stop, in microseconds.
const RECOVERY_TIMEOUT: u64 = 120_000_000;

pub enum Ev {
    At(usize, Role, Option<u64>, Input),
    Arrive {
        from: usize,
        to: usize,
        role: Role,
        message: Message,
    },
    /// A node's Raft timer.
    Raft(usize),
    /// A leader replicates its pending entries.
    Replicate(usize),
    /// A node applies the Raft log up to this index.
    Apply(usize, usize),
    /// An I/O completes.
    Io(usize, usize, u64, IoId),
    Net(NetEvent),
    Ft(ft::Event),
    /// A guest's timer.
    Guest(usize, RunId),
    /// A signal reaches a guest's process, if its node is still in this boot.
    Signal(usize, u64, RunId, Signal),
    Fault,
    /// The operator's next command.
    Operator,
    Start(usize, Role),
    Resume(usize, Role),
    Boot(usize),
    /// A starved node's processes are scheduled or descheduled.
    Starve(usize),
    /// One direction of a link is cut.
    Cut(usize, usize),
    Heal(usize, usize),
}

/// The statistics of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// The simulated time, in microseconds.
    pub micros: u64,
    /// The number of times that a node was declared dead.
    pub deaths: u64,
    /// The number of takeovers.
    pub takeovers: u64,
    /// The number of master terms.
    pub master_terms: u64,
    /// The number of jobs, including the watcher's.
    pub jobs: u64,
    /// The number of successful jobs.
    pub successes: u64,
    /// The number of live migrations that reached the handover.
    pub migrations: u64,
    /// The number of guests that continued from a checkpoint.
    pub resumes: u64,
    /// The number of guests that booted although their session's backup node took them over.
    pub failed_resumes: u64,
    /// The number of rewinds that had something to write.
    pub rewinds: u64,
    /// The number of cuts that waited for a checkpoint, and became final.
    pub final_cuts: u64,
}

pub struct World {
    pub plan: Plan,
    pub rng: Rng,
    /// Microseconds since the start.
    pub now: u64,
    queue: BTreeMap<(u64, u64), Ev>,
    sequence: u64,
    /// The lease timing parameters.
    pub times: Times,
    pub machines: Vec<Machine>,
    pub net: Net,
    /// The ends of connections that get no further events.
    pub closed_ends: BTreeSet<End>,
    /// The Raft oracle and the nodes' applied states.
    pub raft: Raft,
    /// The production consensus, if it replaces the oracle.
    pub group: Option<Group>,
    /// The global history of each disk.
    pub disk_models: Vec<DiskModel>,
    /// The global history of the guest with fault tolerance.
    pub history: ft::History,
    /// The network between senders and receivers.
    pub streams: ft::Streams,
    /// The disks whose content or in-sync set changed in this step.
    pub touched: BTreeSet<usize>,
    /// The latest lease expiry of each node and generation, on the node's own clock.
    pub leases: BTreeMap<(usize, Generation), Now>,
    /// The time until which Raft log writes stall, although messages are delivered.
    pub log_slow: u64,
    /// The effects that each job has had on guests.
    pub job_effects: BTreeMap<JobId, Vec<invariants::JobEffect>>,
    /// Whether random faults are injected.
    pub faults: bool,
    /// Whether the run is in its recovery phase, in which guests issue few requests.
    pub recovering: bool,
    /// The time and node of each declared death.
    pub deaths: Vec<(u64, usize)>,
    pub tally: Tally,
    /// A fingerprint of all events.
    pub hash: u64,
    pub violation: Option<String>,
}

impl World {
    /// Returns the initial world: all nodes are running and have joined, but no instance runs yet.
    pub fn new(plan: Plan) -> Result<Self, String> {
        let mut rng = Rng::scrambled(plan.seed);
        let size = UNITS as u64 * UNIT;
        let times = Times::default();
        let (group, state) = match plan.consensus {
            true => Group::bootstrap(&plan, size).map(|(group, state)| (Some(group), state))?,
            false => (None, initial_state(&plan, size).map_err(|rejection| rejection.to_string())?),
        };
        let inc = state.incarnation;
        let count = plan.kinds.len();
        let mut machines: Vec<Machine> =
            (0..count).map(|_| Machine::new(Clock::new(&mut rng, times.rho_ppm), plan.is_armed())).collect();
        for disk in 0..plan.disks {
            for node in members::replica_nodes(&plan, disk) {
                let (of, rid) = (members::disk_id(disk), members::rid(disk, node));
                let superblock = Superblock::new_in_sync(of, rid, size, inc, members::mode(&plan));
                machines[node].stores.insert(disk, Store::new(UNITS, superblock));
            }
        }
        let mut world = Self {
            rng,
            now: 0,
            queue: BTreeMap::new(),
            sequence: 0,
            times,
            machines,
            net: Net::default(),
            closed_ends: BTreeSet::new(),
            raft: Raft::new(state, count),
            group,
            disk_models: (0..plan.disks).map(|_| DiskModel::new(UNITS)).collect(),
            history: ft::History::default(),
            streams: ft::Streams::default(),
            touched: BTreeSet::new(),
            leases: BTreeMap::new(),
            log_slow: 0,
            job_effects: BTreeMap::new(),
            faults: true,
            recovering: false,
            deaths: Vec::new(),
            tally: Tally::default(),
            hash: 0xcbf2_9ce4_8422_2325,
            violation: None,
            plan,
        };
        for node in 0..count {
            Role::ALL.into_iter().for_each(|role| world.start(node, role));
            world.after(1_000 * node as u64, Ev::Raft(node));
        }
        world.after(2_500_000, Ev::Fault);
        world.after(2_000_000, Ev::Operator);
        Ok(world)
    }

    pub fn after(&mut self, micros: u64, ev: Ev) {
        self.sequence += 1;
        self.queue.insert((self.now + micros, self.sequence), ev);
    }

    pub fn next_id(&mut self) -> u64 {
        self.sequence += 1;
        self.sequence
    }

    /// Records the violation of an invariant.
    pub fn violate(&mut self, what: String) {
        if self.violation.is_none() {
            self.note(|| format!("VIOLATION: {what}"));
            self.violation = Some(format!("at {} µs: {what}", self.now));
        }
    }

    /// Prints a trace line, if tracing is on.
    pub fn note(&self, what: impl FnOnce() -> String) {
        if self.plan.trace {
            eprintln!("{:>10} {}", self.now, what());
        }
    }

    /// Runs the fault phase and the recovery phase. Fails on a violated invariant or no recovery.
    pub fn run(mut self) -> Result<(u64, Tally), String> {
        let until = self.plan.faults_ms * 1000;
        while self.violation.is_none() && self.now < until {
            self.next();
        }
        self.heal();
        self.recovering = true;
        let limit = self.now + RECOVERY_TIMEOUT;
        let mut check_at = 0;
        while self.violation.is_none() {
            if self.now >= check_at {
                check_at = self.now + 20_000;
                match self.health_problem() {
                    None => break,
                    Some(what) if self.now > limit => {
                        self.violate(format!("liveness: two minutes after everything was healed, {what}"))
                    }
                    Some(_) => {}
                }
            }
            self.next();
        }
        let jobs = &self.raft.state.jobs;
        self.tally.jobs = jobs.len() as u64;
        self.tally.successes = jobs.values().filter(|job| job.status == JobStatus::Success).count() as u64;
        match self.violation {
            Some(violation) => Err(violation),
            None => Ok((self.hash, Tally { micros: self.now, ..self.tally })),
        }
    }

    /// Stops injecting faults and clears all active ones.
    pub fn heal(&mut self) {
        self.note(|| "healing".to_owned());
        self.faults = false;
        self.log_slow = 0;
        self.streams.heal();
        self.queue.retain(|_, ev| !matches!(ev, Ev::Cut(..)));
        for (from, to) in self.net.cut.clone() {
            self.after(0, Ev::Heal(from, to));
        }
        for node in 0..self.machines.len() {
            let machine = &mut self.machines[node];
            (machine.frozen, machine.starved, machine.disks) = (false, false, DiskCondition::Good);
            self.after(0, Ev::Boot(node));
            for role in Role::ALL {
                self.after(1, Ev::Resume(node, role));
                self.after(2, Ev::Start(node, role));
            }
        }
    }

    /// Handles the next event.
    pub fn next(&mut self) {
        let Some((due, _)) = self.queue.first_key_value().map(|(key, _)| *key) else { return };
        if self.group.is_some() && self.advance_consensus(due) {
            return invariants::check(self);
        }
        let Some(((at, _), ev)) = self.queue.pop_first() else { return };
        self.now = at.max(self.now);
        self.hash = (self.hash ^ at).wrapping_mul(0x0000_0100_0000_01b3);
        match ev {
            Ev::At(node, role, start, input) => self.deliver(node, role, start, input),
            Ev::Arrive { from, to, role, message } => self.deliver_message(from, to, role, message),
            Ev::Raft(node) => self.raft_tick(node),
            Ev::Replicate(node) => self.replicate(node),
            Ev::Apply(node, upto) => self.apply(node, upto),
            Ev::Io(node, disk, start, id) => self.end_io(node, disk, start, id),
            Ev::Net(event) => self.on_net_event(event),
            Ev::Ft(event) => self.on_ft_event(event),
            Ev::Guest(node, run) => self.guest_tick(node, run),
            Ev::Signal(node, boot, run, signal) => self.deliver_signal(node, boot, run, signal),
            Ev::Fault => crate::cluster::faults::inject_fault(self),
            Ev::Operator => crate::cluster::operator::act(self),
            Ev::Start(node, role) => self.start(node, role),
            Ev::Resume(node, role) => self.resume_process(node, role),
            Ev::Boot(node) => self.boot(node),
            Ev::Starve(node) => crate::cluster::faults::starve(self, node),
            Ev::Cut(from, to) => {
                self.net.cut.insert((from, to));
            }
            Ev::Heal(from, to) => self.heal_cut(from, to),
        }
        if self.violation.is_none() {
            invariants::check(self);
        }
    }

    /// Describes why the cluster is not healthy. `None` if all nodes have joined and none is exempt, all jobs have
    /// finished, all replicas are in sync, every instance runs once and makes progress, and one node has the master IP.
    pub fn health_problem(&self) -> Option<String> {
        let state = &self.raft.state;
        for (id, node) in &state.nodes {
            let index = members::index(*id);
            if node.dead || node.boot != self.boot_of(index) {
                return Some(format!("node {index} has not joined: {node:?}"));
            }
            if let Some(why) = state.why_exempt(*id) {
                return Some(why);
            }
        }
        if let Some(job) = state.jobs.values().find(|job| !job.status.is_final()) {
            return Some(format!("job {} has not ended: {}", job.id, job.ops[0].input));
        }
        for disk in 0..self.plan.disks {
            if !self.is_in_sync(disk) {
                return Some(format!("disk {disk} is not in sync: {:?}", crate::cluster::disk::mirror_in(state, disk)));
            }
            if self.disk_models[disk].done <= 30 || self.now > self.disk_models[disk].answered + 1_000_000 {
                return Some(format!("the guest of disk {disk} makes no progress"));
            }
        }
        let standby = ft::session_in(state).map(|session| session.id);
        for disk in 0..self.plan.instances() {
            let guests: Vec<_> = self
                .machines
                .iter()
                .flat_map(|machine| &machine.guests)
                .filter(|(run, guest)| guest.disk == disk && Some(**run) != standby)
                .map(|(run, guest)| (*run, guest.runs()))
                .collect();
            let run = state.instances.get(&members::instance_id(disk)).and_then(|it| it.run);
            if guests.len() != 1 || guests.first().copied() != run.map(|run| (run, true)) {
                return Some(format!("vm{} has the processes {guests:?}, but the state has the run {run:?}", disk + 1));
            }
        }
        let holders: Vec<usize> = (0..self.machines.len()).filter(|node| self.machines[*node].has_master_ip).collect();
        if holders.len() != 1 || state.address_owner.map(members::index) != holders.first().copied() {
            return Some(format!("the master IP is on {holders:?}, but the state has {:?}", state.address_owner));
        }
        if self.plan.ft { self.ft_problem() } else { None }
    }
}

/// Returns the state of a newly initialized cluster.
fn initial_state(plan: &Plan, size: u64) -> Result<State, Rejection> {
    let mut state = State::default();
    members::bootstrap_cluster(plan, size, 1, |commands| {
        state.apply(&members::proposal(&state, commands)).map(|_| ())
    })?;
    Ok(state)
}
