//! An in-memory cluster: proposals apply immediately, nodes are [machines](Machine), and time advances when all tasks
//! are idle.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, MutexGuard};

use model::testing;
use model::{
    Applied, Cluster, Command, DiskTemplate, Generation, Instance, Job, JobId, JobStatus, Level, NewJob, NewNode,
    NodeChange, NodeId, Proposal, Rejection, State, Timestamp, Uuid,
};
use protocol::{Failure, Opcode};
use tokio::sync::{Notify, oneshot, watch};

use crate::machine::Machine;
use crate::master::MasterTerm;
use crate::replicas;
use crate::transcript::{Event, Transcript};

/// A fault to inject into an RPC.
#[derive(Clone, Debug)]
pub enum Fault {
    /// The node refuses, and does nothing.
    Refused,
    /// The node executes it, but reports a failure.
    Failed,
    /// The node aborts it because it sees that the job was killed, which the master does not see yet.
    Aborted,
    /// The RPC does not reach the node.
    Unreachable,
    /// The node does it, but the answer is lost.
    AnswerLost,
    /// The node does not answer until the gate is opened.
    Gate,
}

/// How the master is stopped at a point.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Stop {
    /// The master dies.
    Death,
    /// The master survives, but the outcome of its request is unknown.
    UnknownOutcome,
}

#[derive(Clone, Default)]
pub struct Inner {
    pub state: Arc<State>,
    pub index: u64,
    pub machines: BTreeMap<NodeId, Machine>,
    /// The Raft membership.
    pub members: BTreeSet<NodeId>,
    /// Microseconds.
    pub clock: u64,
    pub uuids: u128,
    pub journal: Vec<String>,
    pub faults: Vec<(String, usize, Fault)>,
    /// Whether a machine uses the next join token.
    joining: bool,
    /// Points passed so far: a proposal or a call has two, before and after it takes effect.
    pub points: usize,
    pub stop: Option<(usize, Stop)>,
    pub halted: bool,
    /// A machine to crash: at which point, which one, and whether it reboots immediately.
    pub crash: Option<(usize, NodeId, bool)>,
    /// Disables automatic resyncs.
    pub no_resync: bool,
    /// Disables changes of Ceph's blocklist.
    pub is_ceph_silent: bool,
    pub problems: Vec<model::health::Problem>,
    /// What the checks of `cardume status` tell a verification.
    pub findings: Vec<protocol::agent::Problem>,
    pub transcript: Transcript,
}

impl Inner {
    /// Advances each resync by one part. Returns the commands that primaries propose for completed ones, and for
    /// rollbacks.
    fn advance_resyncs(&mut self) -> Vec<Command> {
        let state = Arc::clone(&self.state);
        let mut full = crate::snapshots::finished_rollbacks(&state);
        for disk in state.instances.values().flat_map(|instance| &instance.disks) {
            let Some(mirror) = disk.mirror.as_ref().filter(|_| !self.no_resync) else { continue };
            let Some(by) = mirror.primary else { continue };
            for (rid, replica) in
                mirror.replicas.iter().filter(|(_, replica)| replica.member.is_none() && !replica.deferred)
            {
                let stored = &self.machines[&replica.node].mirrored.stored;
                let machine = &self.machines[&by.node].mirrored;
                let node = &state.nodes[&replica.node];
                let away = node.offline || node.dead || self.machines[&replica.node].down;
                if away || !stored.contains_key(rid) || machine.served.get(&disk.id) != mirror.run.as_ref() {
                    continue;
                }
                let source = mirror.replica_on(by.node).map(|(source, _)| machine.stored[&source].content.clone());
                let percent = self.machines.get_mut(&by.node).unwrap().mirrored.resync.entry(*rid).or_default();
                *percent += 40;
                if *percent < 100 {
                    continue;
                }
                let filled = self.machines.get_mut(&replica.node).unwrap().mirrored.stored.get_mut(rid).unwrap();
                filled.content = source.unwrap();
                let generation = state.nodes[&replica.node].generation;
                let (epoch, ver) = (mirror.epoch, mirror.ver);
                full.push(Command::InSync { disk: disk.id, by, epoch, ver, replica: *rid, generation });
            }
        }
        full
    }
}

/// The cluster state that outlives a master.
pub struct Lab {
    inner: Mutex<Inner>,
    /// The master's tasks that sleep, and until when.
    sleepers: Mutex<Vec<(u64, oneshot::Sender<()>)>>,
    pub states: watch::Sender<Arc<State>>,
    pub idle: Notify,
    pub gate: Notify,
}

fn new_node(number: u64) -> NewNode {
    NewNode {
        name: format!("node{number:02}"),
        uuid: Uuid::from_u128(0xa000 + u128::from(number)),
        primary_ip: Ipv4Addr::new(10, 0, 0, 4 + number as u8),
        secondary_ip: Ipv4Addr::new(10, 1, 0, 4 + number as u8),
        group: None,
        master_capable: number != 3,
        vm_capable: number != 3,
    }
}

fn new_cluster() -> Cluster {
    Cluster {
        hypervisors: vec!["fake".into()],
        // The first Ceph pool enables `rbd`.
        disk_templates: DiskTemplate::ALL.into_iter().filter(|template| !template.is_in_ceph()).collect(),
        file_storage_dir: "/srv/file-storage".into(),
        ..testing::new_cluster()
    }
}

impl Lab {
    /// Creates a cluster without a master: node01 and node02 are candidates, node03 a witness, node04 regular.
    pub fn new() -> Arc<Self> {
        Self::at_level(Level::MAX)
    }

    /// Like [`Self::new`], for a cluster whose upgrade from that level is not finished.
    pub fn at_level(level: Level) -> Arc<Self> {
        let machines: BTreeMap<NodeId, Machine> = (1..=4).map(|id| (NodeId(id), Machine::new(NodeId(id)))).collect();
        let inner =
            Inner { members: machines.keys().copied().collect(), machines, clock: 1_000_000, ..Inner::default() };
        let lab = Self::of(inner);
        lab.apply(vec![testing::init(new_cluster(), new_node(1))]).unwrap();
        for number in 2..=4 {
            lab.apply(testing::add_node(new_node(number))).unwrap();
        }
        let change = NodeChange { master_candidate: Some(false), ..NodeChange::default() };
        lab.apply(vec![Command::ModifyNode { node: NodeId(4), change }]).unwrap();
        for number in 1..=4 {
            let node = NodeId(number);
            lab.boot(node);
            lab.apply(vec![Command::Arm { node, generation: lab.state().nodes[&node].generation }]).unwrap();
        }
        lab.raise_level(level);
        lab
    }

    fn of(inner: Inner) -> Arc<Self> {
        Arc::new(Self {
            states: watch::Sender::new(Arc::clone(&inner.state)),
            inner: Mutex::new(inner),
            sleepers: Mutex::default(),
            idle: Notify::new(),
            gate: Notify::new(),
        })
    }

    /// Returns an independent copy without a master, so that a set-up runs once for many variants of what follows.
    pub fn fork(&self) -> Arc<Self> {
        let mut inner = self.inner().clone();
        crate::backups::copy_targets(&mut inner.machines);
        Self::of(inner)
    }

    /// Returns a fork for each interruption point, without end.
    pub fn forks(self: Arc<Self>) -> impl Iterator<Item = (usize, Arc<Self>)> {
        (1..).map(move |point| (point, self.fork()))
    }

    /// Returns a receiver that is woken when the clock has advanced to `until`.
    pub fn sleep_until(&self, until: u64) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        self.sleepers.lock().unwrap().push((until, sender));
        receiver
    }

    pub fn raise_level(&self, level: Level) {
        let stamped = self.state().nodes.keys().copied().collect();
        self.apply(vec![Command::SetLevel { level, stamped }]).unwrap();
    }

    /// Creates a cluster in which `op` has run.
    pub fn with(op: Opcode) -> Arc<Self> {
        let lab = Self::new();
        lab.run(op).unwrap();
        lab
    }

    /// Creates a cluster that `set_up` has prepared.
    pub fn after(set_up: fn(&Arc<Self>)) -> Arc<Self> {
        let lab = Self::new();
        set_up(&lab);
        lab
    }

    pub fn mark_offline(&self, node: u64) {
        let change = NodeChange { offline: Some(true), ..NodeChange::default() };
        self.apply(vec![Command::ModifyNode { node: NodeId(node), change }]).unwrap();
    }

    pub fn mark_drained(&self, node: u64) {
        let change = NodeChange { drained: Some(true), ..NodeChange::default() };
        self.apply(vec![Command::ModifyNode { node: NodeId(node), change }]).unwrap();
    }

    pub fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap()
    }

    pub fn state(&self) -> Arc<State> {
        Arc::clone(&self.inner().state)
    }

    /// Proposes on behalf of the current master.
    pub fn apply(&self, commands: Vec<Command>) -> Result<Vec<Applied>, Rejection> {
        let state = self.state();
        let master_term = state.master_term.map_or(0, |master_term| master_term.term);
        self.propose(master_term, commands)
    }

    /// Proposes on behalf of the master of the given term.
    pub fn propose(&self, master_term: u64, commands: Vec<Command>) -> Result<Vec<Applied>, Rejection> {
        let mut inner = self.inner();
        inner.clock += 1;
        let proposal = Proposal {
            incarnation: inner.state.incarnation,
            master_term: Some(master_term),
            at: Timestamp(inner.clock),
            commands,
        };
        proposal.check_level(&inner.state)?;
        proposal.check_limits(&serde_json::to_string(&proposal).unwrap(), &inner.state, 0)?;
        let mut next = State::clone(&inner.state);
        let applied = next.apply(&proposal)?;
        for command in &proposal.commands {
            inner.check_order(command, &next);
        }
        inner.state = Arc::new(next);
        inner.index += 1;
        self.states.send_replace(Arc::clone(&inner.state));
        drop(inner);
        if let [Command::Drill(model::drill::DrillChange::Stopped { canary, .. }), ..] = proposal.commands[..] {
            crate::drills::take_over(self, canary);
        }
        Ok(applied)
    }

    /// Reboots a node: its guests are lost, its disks are kept.
    pub fn boot(&self, node: NodeId) {
        let state = self.state();
        if let Some(machine) = self.inner().machines.get_mut(&node) {
            machine.kill_guests();
            machine.mirrored.served.clear();
            machine.mirrored.attached.clear();
            machine.moving = crate::migration::Moving::default();
            machine.down = false;
        }
        let previous = state.nodes[&node].generation;
        let boot = format!("boot{node}-{}", previous.0 + 1);
        self.apply(vec![Command::JoinNode { node, boot, previous, runs: Vec::new() }]).unwrap();
        assert_ne!(self.state().nodes[&node].generation, Generation(0));
    }

    /// Crashes a machine at the given point, counted from now. With `back` it reboots immediately.
    pub fn crash_at(&self, point: usize, node: u64, back: bool) {
        let mut inner = self.inner();
        inner.points = 0;
        inner.crash = Some((point, NodeId(node), back));
    }

    /// Performs the scheduled crash if its point has been reached.
    pub fn crash_if_due(&self) {
        let (node, back) = {
            let mut inner = self.inner();
            let Some((_, node, back)) = inner.crash.filter(|(point, ..)| *point == inner.points + 1) else { return };
            inner.crash = None;
            let machine = inner.machines.get_mut(&node).unwrap();
            machine.down = true;
            machine.kill_guests();
            (node, back)
        };
        if back {
            self.boot(node);
        }
    }

    /// Queues a job of these opcodes.
    pub fn submit_job(&self, ops: &[Opcode], change: impl FnOnce(&mut NewJob)) -> JobId {
        // The master refuses such a job before it is queued.
        ops.iter().for_each(|op| self.state().require(op.since(), op.id()).unwrap());
        let ops = ops.iter().map(|op| (serde_json::to_value(op).unwrap(), op.summary())).collect();
        let mut job = NewJob { ops, priority: 0, depends: Vec::new(), user: "root".into() };
        change(&mut job);
        match self.apply(vec![Command::SubmitJob(job)]).unwrap()[..] {
            [Applied::Job(id)] => id,
            ref other => panic!("{other:?}"),
        }
    }

    /// Queues a job of one opcode.
    pub fn submit(&self, op: Opcode) -> JobId {
        self.submit_job(&[op], |_| ())
    }

    /// Runs a job to its end under a new master on node01.
    pub fn run_job(self: &Arc<Self>, op: Opcode) -> JobId {
        let id = self.submit(op);
        self.become_master(1).settle();
        id
    }

    /// As [`Self::run_job`], and asserts that the job succeeded.
    #[track_caller]
    pub fn run_to_success(self: &Arc<Self>, op: Opcode) -> JobId {
        let id = self.run_job(op);
        self.outcome(id).unwrap();
        id
    }

    /// As [`Self::run_job`], but returns the job's result.
    pub fn run(self: &Arc<Self>, op: Opcode) -> Result<serde_json::Value, Failure> {
        self.outcome(self.run_job(op))
    }

    /// How a job ended.
    pub fn outcome(&self, id: JobId) -> Result<serde_json::Value, Failure> {
        let job = self.job(id);
        let last = job.ops.iter().rfind(|op| op.result != "Preceding opcode failed").unwrap();
        match job.status {
            JobStatus::Success => Ok(last.result.clone()),
            JobStatus::Error => Err(Failure::of_op(last)),
            status => panic!("job {id} has not ended: {status:?}"),
        }
    }

    pub fn job(&self, id: JobId) -> Job {
        self.state().jobs[&id].clone()
    }

    pub fn status(&self, id: JobId) -> JobStatus {
        self.job(id).status
    }

    /// Returns a job's log lines.
    pub fn lines(&self, id: JobId) -> Vec<String> {
        self.job(id).ops.iter().flat_map(|op| &op.log).map(|line| line.message.clone()).collect()
    }

    pub fn instance(&self, name: &str) -> Option<Instance> {
        self.state().instance_by_name(name).cloned()
    }

    pub fn machine(&self, node: u64) -> Machine {
        self.inner().machines[&NodeId(node)].clone()
    }

    pub fn change_machine(&self, node: u64, change: impl FnOnce(&mut Machine)) {
        change(self.inner().machines.get_mut(&NodeId(node)).unwrap());
    }

    /// Changes the cluster's configuration where there is no command for it.
    pub fn change_cluster(&self, change: impl FnOnce(&mut Cluster)) {
        let mut inner = self.inner();
        let mut next = State::clone(&inner.state);
        change(next.cluster.as_mut().unwrap());
        inner.state = Arc::new(next);
        self.states.send_replace(Arc::clone(&inner.state));
    }

    /// Returns and clears the RPCs that nodes have executed, such as `node01 create_disk vm1/0`.
    pub fn take_journal(&self) -> Vec<String> {
        std::mem::take(&mut self.inner().journal)
    }

    /// The next `times` calls that begin with `prefix` go wrong.
    pub fn fault(&self, prefix: &str, times: usize, fault: Fault) {
        self.inner().faults.push((prefix.to_owned(), times, fault));
    }

    /// Answers what waits at a [`Fault::Gate`].
    pub fn open_gate(&self) {
        self.gate.notify_waiters();
    }

    /// A machine uses the join token as soon as there is one.
    pub fn machine_joins(&self) {
        self.inner().joining = true;
    }

    /// The master is stopped at that point, counted from now.
    pub fn stop_at(&self, point: usize, stop: Stop) {
        let mut inner = self.inner();
        inner.points = 0;
        inner.stop = Some((point, stop));
    }

    /// Points passed since the last [`Self::stop_at`].
    pub fn points(&self) -> usize {
        self.inner().points
    }

    /// Makes a node master in a new term, starting from a snapshot. It runs jobs until the result is dropped.
    pub fn become_master(self: &Arc<Self>, node: u64) -> MasterTerm {
        let term = self.state().master_term.map_or(0, |master_term| master_term.term) + 1;
        self.apply(vec![Command::BeginMasterTerm { node: NodeId(node), term }]).unwrap();
        {
            let mut inner = self.inner();
            inner.halted = false;
            let bytes = serde_json::to_vec(&*inner.state).unwrap();
            let copy: Arc<State> = Arc::new(serde_json::from_slice(&bytes).unwrap());
            assert_eq!(copy, inner.state);
            inner.state = Arc::clone(&copy);
            self.states.send_replace(copy);
        }
        MasterTerm::new(self, term)
    }

    /// Called when all tasks are idle: lets a machine join, or advances the time, or signals that the cluster has
    /// settled.
    pub fn on_idle(&self) {
        let mut inner = self.inner();
        if inner.halted {
            return;
        }
        let token = inner.state.tokens.keys().next().copied();
        if let (true, Some(token)) = (inner.joining, token) {
            let master_term = inner.state.master_term.unwrap().term;
            inner.joining = false;
            inner.transcript.record(|| Event::Joined);
            drop(inner);
            if let Ok(applied) = self.propose(master_term, vec![Command::AddNode { token }]) {
                let [Applied::Node(id)] = applied[..] else { panic!("{applied:?}") };
                self.inner().machines.insert(id, Machine::new(id));
            }
            return;
        }
        let mut sleepers = self.sleepers.lock().unwrap();
        sleepers.sort_by_key(|(until, _)| *until);
        while !sleepers.is_empty() {
            let (until, sleeper) = sleepers.remove(0);
            if !sleeper.is_closed() {
                inner.transcript.record(|| Event::Slept(until));
                inner.clock = inner.clock.max(until);
                let full = inner.advance_resyncs();
                drop(inner);
                for mut command in full {
                    if let Command::InSync { disk, ver, .. } = &mut command {
                        *ver = replicas::find(&self.state(), *disk).unwrap().2.ver;
                    }
                    self.apply(vec![command]).unwrap();
                }
                crate::ceph::advance_blocklist(self);
                sleeper.send(()).unwrap();
                return;
            }
        }
        self.idle.notify_one();
    }
}
