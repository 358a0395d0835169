//! Simulated machines, and the start, pause and exit of their processes.

use std::collections::{BTreeMap, VecDeque};

use ha_rules::Now;
use model::{NodeId, RunId};

use crate::cluster::clock::Clock;
use crate::cluster::daemon::{Daemon, Message, Token};
use crate::cluster::disk::Store;
use crate::cluster::disk_process::DiskProcess;
use crate::cluster::guards::{GuardProcess, GuardRecord};
use crate::cluster::guest::Guest;
use crate::cluster::members::{boot_name, node_id};
use crate::cluster::raft::Outcome;
use crate::cluster::world::{Ev, World};

/// One of a node's processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Daemon,
    Guard,
    Disks,
}

impl Role {
    pub const ALL: [Self; 3] = [Self::Guard, Self::Disks, Self::Daemon];
}

/// An input to a process.
#[derive(Clone, Debug)]
pub enum Input {
    Tick,
    /// A message from a node.
    Message(usize, Message),
    /// A message from another process on this node.
    Local(Local),
    /// An event for the replica of a disk.
    Disk(usize, mirror::engine::Event),
    /// An input for the sender or the receiver of this session.
    Ft(RunId, Box<crate::cluster::ft::Input>),
    /// The outcome of a proposal made here.
    Outcome(Token, Outcome),
    /// The timer of the lease server of this term.
    Leases(u64),
    /// The timer of a master task's wait, by id.
    MasterTask(u64),
}

/// A message between the processes of a node.
#[derive(Clone, Debug)]
pub enum Local {
    /// The daemon's heartbeat, with the node's identity.
    Daemon(Option<ha_rules::guard::Identity>),
    /// The heartbeat of a daemon that is still reading its Raft log.
    #[cfg(test)]
    DaemonLoading,
    /// Registers a run with the guard, under the node's current protection.
    Register(RunId),
    /// The guard's acknowledgement of a run.
    Registered(RunId, ha_rules::guard::Protection),
    /// A guest's process has exited, which the guard detects itself.
    Ended(RunId),
    /// The guard's heartbeat.
    Guard,
    /// The lease's new expiry.
    Lease(Now),
    /// Asks the guard to configure the master IP for this term.
    AddMasterIp(u64),
    /// The disk process's heartbeat, with its start number.
    Disks(u64),
    /// The lease for the disk process, with the generation that holds it.
    DisksLease(Option<model::Generation>, Now),
    /// A replica's proposal, for the daemon to forward.
    Propose(Box<model::Command>, Token),
}

/// One start of a process.
pub struct Process<T> {
    pub start: u64,
    /// Whether it has received SIGSTOP.
    pub paused: bool,
    inbox: VecDeque<Input>,
    pub inner: T,
}

/// A signal to a guest's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signal {
    /// SIGSTOP.
    Stop,
    /// SIGCONT.
    Continue,
    /// SIGKILL.
    Kill,
}

/// The condition of a node's disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskCondition {
    Good,
    /// No I/O completes, neither of a replica nor of the Raft log.
    Stalled,
    /// The Raft log's disk is full, so a daemon that must append an entry exits.
    LogIsFull,
}

/// A node's hardware, kernel and processes.
pub struct Machine {
    pub clock: Clock,
    /// Whether it is powered on.
    pub up: bool,
    /// Whether the whole machine hangs, including its guests.
    pub frozen: bool,
    /// Whether its processes are starved of CPU time.
    pub starved: bool,
    pub lacks_hypervisor: bool,
    /// Whether its last start trial has failed. A real start works all the same.
    pub fails_trial: bool,
    pub disks: DiskCondition,
    /// The number of consecutive early exits of the daemon because it could not write.
    pub failures: u32,
    /// The number of boots.
    pub boot: u64,
    starts: u64,
    pub daemon: Option<Process<Daemon>>,
    pub guard: Option<Process<GuardProcess>>,
    pub disk_process: Option<Process<DiskProcess>>,
    /// What its guards have persisted in this boot.
    pub guard_record: GuardRecord,
    /// Whether the guard is running, and since when that has been so.
    pub guarded: (bool, u64),
    /// Whether the daemon is running, and since when that has been so.
    pub served: (bool, u64),
    /// The VM processes.
    pub guests: BTreeMap<RunId, Guest>,
    /// The last run whose guest has powered itself off. It outlives the daemon.
    pub powered_off: Option<RunId>,
    /// Whether the node has declared itself ready to be armed. Durable.
    pub strict: bool,
    /// The node's exemption mark. Durable.
    pub mark: ha_rules::exemption::ExemptionMark,
    /// Whether the master IP is configured on its interface.
    pub has_master_ip: bool,
    /// Its replicas, by disk.
    pub stores: BTreeMap<usize, Store>,
    last_signal: u64,
}

impl Machine {
    /// Returns a machine that is powered on but runs no process yet.
    pub fn new(clock: Clock, strict: bool) -> Self {
        Self {
            clock,
            up: true,
            frozen: false,
            starved: false,
            lacks_hypervisor: false,
            fails_trial: false,
            disks: DiskCondition::Good,
            failures: 0,
            boot: 0,
            starts: 0,
            daemon: None,
            guard: None,
            disk_process: None,
            guard_record: GuardRecord::default(),
            guarded: (false, 0),
            served: (false, 0),
            guests: BTreeMap::new(),
            powered_off: None,
            strict,
            mark: Default::default(),
            has_master_ip: false,
            stores: BTreeMap::new(),
            last_signal: 0,
        }
    }
}

impl World {
    pub fn clock(&self, node: usize) -> Now {
        self.machines[node].clock.read_at(self.now)
    }

    /// Returns the id of a node's current boot.
    pub fn boot_of(&self, node: usize) -> String {
        boot_name(node, self.machines[node].boot)
    }

    /// Starts one of a node's processes, unless it is running or the node is off.
    pub fn start(&mut self, node: usize, role: Role) {
        let now = self.now;
        let voter = self.voter(node);
        let guard_process = self.new_guard(node);
        let machine = &mut self.machines[node];
        if !machine.up {
            return;
        }
        machine.starts += 1;
        let start = machine.starts;
        match role {
            Role::Daemon if machine.daemon.is_none() => {
                machine.served = (true, now);
                let it = Daemon::new(voter, now);
                machine.daemon = Some(Process { start, paused: false, inbox: VecDeque::new(), inner: it });
                self.note(|| format!("node {node}: daemon start {start}"));
                self.start_raft(node);
            }
            Role::Guard if machine.guard.is_none() => {
                machine.guarded = (true, now);
                machine.guard = Some(Process { start, paused: false, inbox: VecDeque::new(), inner: guard_process });
                self.note(|| format!("node {node}: guard start {start}"));
                self.restore_guard(node);
            }
            Role::Disks if machine.disk_process.is_none() && !machine.stores.is_empty() => {
                let inner = DiskProcess::default();
                machine.disk_process = Some(Process { start, paused: false, inbox: VecDeque::new(), inner });
                self.note(|| format!("node {node}: disk process start {start}"));
            }
            _ => return,
        }
        self.deliver(node, role, Some(start), Input::Tick);
    }

    /// Delivers an input to a process, unless it has been restarted since `start`. A paused process gets it on
    /// resuming.
    pub fn deliver(&mut self, node: usize, role: Role, start: Option<u64>, input: Input) {
        fn queue_if_paused<T>(process: &mut Option<Process<T>>, start: Option<u64>, input: Input) -> Option<Input> {
            let process = process.as_mut().filter(|process| start.is_none_or(|start| process.start == start))?;
            if process.paused {
                process.inbox.push_back(input);
                return None;
            }
            Some(input)
        }
        let machine = &mut self.machines[node];
        match role {
            Role::Daemon => {
                if let Some(input) = queue_if_paused(&mut machine.daemon, start, input) {
                    self.daemon_input(node, input);
                }
            }
            Role::Disks => {
                if let Some(input) = queue_if_paused(&mut machine.disk_process, start, input) {
                    self.disk_process_input(node, input);
                }
            }
            Role::Guard => {
                if let Some(input) = queue_if_paused(&mut machine.guard, start, input) {
                    self.guard_input(node, input);
                }
            }
        }
    }

    /// Sends a message to another process of a node. It is lost if that process is gone.
    pub fn send_local(&mut self, node: usize, role: Role, local: Local) {
        let delay = self.rng.range(50, 600);
        self.after(delay, Ev::At(node, role, None, Input::Local(local)));
    }

    /// Pauses a process (SIGSTOP).
    pub fn pause(&mut self, node: usize, role: Role) {
        let now = self.now;
        let machine = &mut self.machines[node];
        let paused = match role {
            Role::Daemon => machine.daemon.as_mut().map(|process| std::mem::replace(&mut process.paused, true)),
            Role::Disks => machine.disk_process.as_mut().map(|process| std::mem::replace(&mut process.paused, true)),
            Role::Guard => machine.guard.as_mut().map(|process| std::mem::replace(&mut process.paused, true)),
        };
        if paused == Some(false) {
            match role {
                Role::Daemon => machine.served = (false, now),
                Role::Guard => machine.guarded = (false, now),
                Role::Disks => {}
            }
            self.note(|| format!("node {node}: {role:?} paused"));
        }
    }

    /// Resumes a process (SIGCONT) and delivers its queued inputs.
    pub fn resume_process(&mut self, node: usize, role: Role) {
        fn resume<T>(process: &mut Option<Process<T>>) -> Option<(u64, VecDeque<Input>)> {
            let process = process.as_mut().filter(|process| process.paused)?;
            process.paused = false;
            Some((process.start, std::mem::take(&mut process.inbox)))
        }
        let machine = &mut self.machines[node];
        let (resumed, running) = match role {
            Role::Daemon => (resume(&mut machine.daemon), Some(&mut machine.served)),
            Role::Guard => (resume(&mut machine.guard), Some(&mut machine.guarded)),
            Role::Disks => (resume(&mut machine.disk_process), None),
        };
        let Some((start, inbox)) = resumed else { return };
        if let Some(running) = running {
            *running = (true, self.now);
        }
        self.note(|| format!("node {node}: {role:?} resumed"));
        for input in inbox {
            self.deliver(node, role, Some(start), input);
        }
    }

    /// Kills a process (SIGKILL).
    pub fn kill(&mut self, node: usize, role: Role) {
        let now = self.now;
        let machine = &mut self.machines[node];
        match role {
            Role::Daemon => {
                if machine.daemon.take().is_none() {
                    return;
                }
                machine.served = (false, now);
                self.stop_raft(node, false);
            }
            Role::Disks => {
                if machine.disk_process.take().is_none() {
                    return;
                }
                self.close_disks(node, true);
            }
            Role::Guard => {
                if machine.guard.take().is_none() {
                    return;
                }
                machine.guarded = (false, now);
            }
        }
        self.note(|| format!("node {node}: {role:?} killed"));
    }

    pub fn cut_power(&mut self, node: usize) {
        let now = self.now;
        let machine = &mut self.machines[node];
        if !machine.up {
            return;
        }
        machine.up = false;
        machine.frozen = false;
        machine.daemon = None;
        machine.guard = None;
        machine.disk_process = None;
        machine.guard_record = GuardRecord::default();
        machine.guarded = (false, now);
        machine.served = (false, now);
        machine.has_master_ip = false;
        machine.guests.clear();
        self.stop_raft(node, true);
        self.note(|| format!("node {node}: power lost"));
        self.disks_lose_power(node);
    }

    /// Powers a node on.
    pub fn boot(&mut self, node: usize) {
        if self.machines[node].up {
            return;
        }
        self.machines[node].up = true;
        self.machines[node].boot += 1;
        self.note(|| format!("node {node}: booted"));
        Role::ALL.into_iter().for_each(|role| self.start(node, role));
    }

    /// Makes a daemon exit because it can't write its Raft log. The guard restarts it with exponential backoff.
    pub fn cannot_write(&mut self, node: usize) {
        const BACKOFF_RESET_THRESHOLD: u64 = 10_000_000;
        let (_, since) = self.machines[node].served;
        let failures = if self.now > since + BACKOFF_RESET_THRESHOLD { 0 } else { self.machines[node].failures + 1 };
        self.machines[node].failures = failures;
        self.note(|| format!("node {node}: the daemon can't write its Raft log"));
        self.kill(node, Role::Daemon);
        self.after((50_000 << failures.min(6)).min(3_000_000), Ev::Start(node, Role::Daemon));
    }

    /// Signals guests. Signals arrive in order, within the guard's slack.
    pub fn signal(&mut self, node: usize, runs: impl IntoIterator<Item = RunId>, signal: Signal) {
        let delay = if self.rng.chance(90) { self.rng.range(20, 5_000) } else { self.rng.range(5_000, 140_000) };
        let at = (self.now + delay).max(self.machines[node].last_signal);
        self.machines[node].last_signal = at;
        for run in runs {
            let boot = self.machines[node].boot;
            self.after(at - self.now, Ev::Signal(node, boot, run, signal));
        }
    }

    /// Applies a signal to a guest.
    pub fn deliver_signal(&mut self, node: usize, boot: u64, run: RunId, signal: Signal) {
        let machine = &mut self.machines[node];
        let Some(guest) = machine.guests.get_mut(&run).filter(|_| machine.boot == boot && machine.up) else { return };
        self.hash = self.hash.rotate_left(1) ^ run.0;
        match signal {
            Signal::Stop => guest.stopped = true,
            Signal::Continue => guest.stopped = false,
            Signal::Kill => {
                machine.guests.remove(&run);
                self.send_local(node, Role::Guard, Local::Ended(run));
            }
        }
        self.note(|| format!("node {node}: run {run}: {signal:?}"));
    }

    /// Returns the node's generation in the current boot, as far as its daemon knows.
    pub fn own_generation(&self, node: usize) -> Option<model::NodeGeneration> {
        let id: NodeId = node_id(node);
        let it = self.raft.members[node].state.nodes.get(&id)?;
        (it.boot == self.boot_of(node)).then_some(model::NodeGeneration { node: id, generation: it.generation })
    }
}
