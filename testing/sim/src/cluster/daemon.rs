//! The daemon: it votes, follows the log, has the replicas, and looks after guests.

use std::collections::{BTreeMap, BTreeSet};

use ha_rules::Now;
use ha_rules::exemption::Mark;
use ha_rules::guard::{Identity, Protection};
use ha_rules::message::{Answer, Confirm, Fence, Renew};
use ha_rules::voter::Voter;
use jobs::CallError;
use mirror::engine::{Event, ProposalId};
use model::{Command, Incarnation, Life, NodeLife, Proposal, RunId, Timestamp};
use protocol::agent::Reply;

use crate::cluster::agent::{Agent, Order};
use crate::cluster::guest::Guest;
use crate::cluster::members::node_id;
use crate::cluster::node::{Input, Local, Role, Signal};
use crate::cluster::office::Office;
use crate::cluster::plan::Flaw;
use crate::cluster::raft::Outcome;
use crate::cluster::world::{Ev, World};

/// How often a node tells of runs that it should have and has not, microseconds.
const REPORT: u64 = 1_000_000;

/// What nodes say to each other.
#[derive(Clone, Debug)]
pub enum Message {
    /// A guard asks, in this start of it.
    Renew(Renew, u64),
    /// It is answered.
    Answer {
        /// The start that asked.
        start: u64,
        /// The request.
        q: u64,
        /// The answer.
        answer: Answer,
    },
    /// A master asks for a round.
    Confirm(Confirm),
    /// A voter confirms it.
    Confirmed(Confirm),
    /// A master asks after older ones.
    Fence(Fence),
    /// A voter answers; whether it has confirmed no older master since it started.
    Fenced(Fence, Now, bool),
    /// A master's order.
    Order(Box<Order>),
    /// The answer to the order of that number.
    Done(u64, Box<Result<Reply, CallError>>),
    /// A run that is the sender's by the state has no process.
    Ended(RunId),
    /// Something to commit, for a daemon in one of its starts.
    Propose(Box<Proposal>, u64, Token),
    /// It was committed.
    Proposed(u64, Token, Outcome),
}

/// By what who proposes knows what he proposed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Token {
    /// A node's join.
    Join,
    /// A disk's command.
    Disk(usize, ProposalId),
    /// Of the master's jobs or failover.
    Duty(u64),
    /// Anything else of the master; it looks at the state.
    Office,
    /// Of a daemon on another node.
    Remote(usize, u64, Box<Token>),
}

/// A daemon's memory.
pub struct Daemon {
    /// Its vote.
    pub voter: Voter,
    /// Until when the node has a lease, as the guard said.
    pub until: Now,
    /// What the disks were told of it.
    lease: bool,
    /// When the guard was last heard.
    guard_heard: u64,
    /// Runs that the guard has acknowledged; of the guard in this start.
    registered: (u64, BTreeMap<RunId, Protection>),
    /// From where on the log is behind nothing that was committed before this daemon started.
    barrier: Option<usize>,
    /// When it may join again.
    join_at: u64,
    /// Proposals of disks that were not answered yet.
    pub proposals: BTreeSet<(usize, ProposalId)>,
    /// What it does as the master.
    pub office: Option<Office>,
    report_at: u64,
    /// Its orders.
    pub agent: Agent,
    /// The newest lives and modes that its disks were told.
    told: Option<Life>,
}

impl Daemon {
    /// One that has just started.
    pub fn new(voter: Voter, now: u64) -> Self {
        Self {
            voter,
            until: Now::ZERO,
            lease: false,
            guard_heard: now,
            registered: (0, BTreeMap::new()),
            barrier: None,
            join_at: 0,
            proposals: BTreeSet::new(),
            office: None,
            report_at: 0,
            agent: Agent::default(),
            told: None,
        }
    }
}

impl World {
    /// Of a process that has just started.
    pub fn voter(&self, node: usize) -> Voter {
        let voter = Voter::new(self.clock(node));
        #[cfg(feature = "mutants")]
        let voter = voter.with(self.plan.mutant);
        voter
    }

    /// A daemon in its present start.
    pub fn daemon(&mut self, node: usize) -> Option<&mut Daemon> {
        self.machines[node].daemon.as_mut().map(|process| &mut process.it)
    }

    /// Its start.
    pub fn daemon_start(&self, node: usize) -> u64 {
        self.machines[node].daemon.as_ref().map_or(0, |process| process.start)
    }

    /// The incarnation of the cluster.
    pub fn inc(&self) -> Incarnation {
        self.raft.state.incarnation
    }

    /// It takes something.
    pub fn daemon_takes(&mut self, node: usize, input: Input) {
        match input {
            Input::Tick => self.daemon_ticks(node),
            Input::Message(from, message) => self.daemon_hears(node, from, message),
            Input::Local(local) => self.daemon_is_told(node, local),
            Input::Disk(disk, event) => self.disk_takes(node, disk, event),
            Input::Outcome(token, outcome) => self.proposed(node, token, outcome),
            Input::Duty(id) => self.duty_is_due(node, id),
            Input::Leases(term) => self.leases_due(node, term),
        }
    }

    fn daemon_is_told(&mut self, node: usize, local: Local) {
        let now = self.now;
        let guard = self.machines[node].guard.as_ref().map_or(0, |process| process.start);
        let Some(daemon) = self.daemon(node) else { return };
        match local {
            Local::Guard => daemon.guard_heard = now,
            Local::Lease(until) => daemon.until = until,
            Local::Registered(run, protection) => {
                if daemon.registered.0 != guard {
                    daemon.registered = (guard, BTreeMap::new());
                }
                daemon.registered.1.insert(run, protection);
            }
            _ => {}
        }
        self.agent_works(node);
    }

    fn daemon_hears(&mut self, node: usize, from: usize, message: Message) {
        let now = self.clock(node);
        let (term, inc) = (self.raft.members[node].term, self.inc());
        let hint = self.raft.members[node].hint.map(node_id);
        match message {
            Message::Renew(renew, start) => {
                let in_office = self.daemon(node).is_some_and(|daemon| daemon.office.is_some());
                if in_office {
                    return self.office_is_asked(node, renew, start);
                }
                let (q, answer) = (renew.q, Answer::NotMaster(hint));
                self.send(node, from, Role::Guard, Message::Answer { start, q, answer });
            }
            Message::Confirm(confirm) => {
                let Some(daemon) = self.daemon(node) else { return };
                if confirm.inc == inc && daemon.voter.confirm(confirm.term, term, now) {
                    self.send(node, from, Role::Daemon, Message::Confirmed(confirm));
                }
            }
            Message::Fence(fence) => {
                let Some(daemon) = self.daemon(node) else { return };
                if let Some(age) = daemon.voter.fence(fence.term, term, now) {
                    let age = Now::from_millis(age.as_millis() as u64);
                    let cold = daemon.voter.is_cold(fence.term);
                    self.send(node, from, Role::Daemon, Message::Fenced(fence, age, cold));
                }
            }
            Message::Order(order) => self.agent_hears(node, from, *order),
            Message::Propose(proposal, start, token) => {
                let token = Token::Remote(from, start, Box::new(token));
                let own = self.daemon_start(node);
                self.propose(node, *proposal, own, token);
            }
            Message::Proposed(start, token, outcome) => {
                self.put(node, Role::Daemon, Some(start), Input::Outcome(token, outcome));
            }
            Message::Confirmed(_) | Message::Fenced(..) | Message::Ended(_) | Message::Done(..) => {
                self.office_hears(node, from, message)
            }
            Message::Answer { .. } => {}
        }
    }

    /// A proposal for whoever leads, as far as this node knows.
    pub fn ask_to_commit(&mut self, node: usize, commands: Vec<Command>, office: Option<u64>, token: Token) {
        let proposal = Proposal { incarnation: self.inc(), office, at: Timestamp(self.now), commands };
        let start = self.daemon_start(node);
        match self.raft.members[node].hint {
            Some(leader) if leader == node => self.propose(node, proposal, start, token),
            Some(leader) => self.send(node, leader, Role::Daemon, Message::Propose(Box::new(proposal), start, token)),
            None => {}
        }
    }

    fn proposed(&mut self, node: usize, token: Token, outcome: Outcome) {
        match token {
            Token::Remote(from, start, token) => {
                self.send(node, from, Role::Daemon, Message::Proposed(start, *token, outcome));
            }
            Token::Disk(disk, id) => self.disk_proposed(node, disk, id, Some(outcome)),
            Token::Duty(id) => self.tell_duties(node, |duties| duties.proposed(id, outcome)),
            Token::Join | Token::Office => {}
        }
    }

    fn daemon_ticks(&mut self, node: usize) {
        let pause = self.rng.range(10_000, 70_000);
        let start = self.daemon_start(node);
        self.after(pause, Ev::At(node, Role::Daemon, Some(start), Input::Tick));
        if self.daemon(node).is_some_and(|daemon| daemon.barrier.is_none())
            && let Some(barrier) = self.barrier(node)
            && let Some(daemon) = self.daemon(node)
        {
            daemon.barrier = Some(barrier);
        }
        self.watch_guard(node);
        if self.plan.has(Flaw::ExemptsItself) {
            let soon = self.clock(node) + self.times.renew * 3;
            let is_ending = self.daemon(node).is_some_and(|daemon| !daemon.until.is_zero() && daemon.until < soon);
            self.machines[node].mark.exempt |= is_ending;
        }
        self.apply_lease(node);
        self.live(node);
        self.mind_disks(node);
        self.agent_works(node);
        self.look_after_guests(node);
        self.report(node);
        self.office_ticks(node);
    }

    /// Whether it has applied everything that was committed before it started.
    pub fn is_current(&self, node: usize) -> bool {
        let barrier = self.machines[node].daemon.as_ref().and_then(|daemon| daemon.it.barrier);
        barrier.is_some_and(|barrier| self.raft.members[node].applied >= barrier)
    }

    /// The guard and the daemon look after each other (L9).
    fn watch_guard(&mut self, node: usize) {
        let identity = self.own_life(node).map(|own| Identity { inc: self.inc(), node: own.node, life: own.life });
        self.tell(node, Role::Guard, Local::Daemon(identity));
        let now = self.now;
        let silence = self.times.guard_silence.as_micros() as u64;
        let Some(daemon) = self.daemon(node) else { return };
        if now < daemon.guard_heard + silence {
            return;
        }
        daemon.guard_heard = now;
        self.note(|| format!("node {node}: the guard is silent"));
        let runs: Vec<RunId> =
            self.machines[node].guests.keys().copied().filter(|_| self.protection(node).needs_lease()).collect();
        self.signal(node, runs, Signal::Stop);
        self.kill(node, Role::Guard);
        let delay = self.rng.range(10_000, 100_000);
        self.after(delay, Ev::Start(node, Role::Guard));
    }

    /// The disks answer reads only while the lease holds (R2).
    pub fn apply_lease(&mut self, node: usize) {
        let now = self.clock(node);
        let Some(daemon) = self.daemon(node) else { return };
        let holds = now < daemon.until;
        if std::mem::replace(&mut daemon.lease, holds) != holds {
            self.every_disk(node, |_| Event::Lease(holds));
        }
    }

    /// The newest state was applied.
    pub fn state_changed(&mut self, node: usize) {
        if self.raft.members[node].state.nodes.get(&node_id(node)).is_some_and(|it| it.armed) {
            self.become_strict(node);
        }
        self.follow_exemption(node);
        self.show_disks(node);
        self.office_sees(node);
    }

    /// The node's life: it joins in a new boot, and when its life was declared dead; its guests are ended first.
    fn live(&mut self, node: usize) {
        if !self.is_current(node) {
            return;
        }
        let (id, boot, inc_now) = (node_id(node), self.boot_of(node), self.now);
        let state = &self.raft.members[node].state;
        let Some(it) = state.nodes.get(&id) else { return };
        let (life, alive) = (it.life, it.boot == boot && !it.dead);
        if it.dead && !self.end_runs(node, |_, _| true) {
            return;
        }
        if alive {
            if self.daemon(node).is_some_and(|daemon| daemon.told.replace(life) != Some(life)) {
                self.every_disk(node, |_| Event::Life(life));
            }
            return;
        }
        let Some(daemon) = self.daemon(node).filter(|daemon| inc_now >= daemon.join_at) else { return };
        daemon.join_at = inc_now + 300_000;
        let join = Command::JoinNode { node: id, boot, previous: life, runs: Vec::new() };
        self.ask_to_commit(node, vec![join], None, Token::Join);
    }

    /// Whether the node has a lease, as far as its daemon knows.
    pub fn has_lease(&mut self, node: usize) -> bool {
        let now = self.clock(node);
        self.daemon(node).is_some_and(|daemon| now < daemon.until)
    }

    /// The node's life in this boot, unless it was declared dead.
    pub fn living(&self, node: usize) -> Option<NodeLife> {
        self.own_life(node).filter(|own| !self.raft.members[node].state.is_void(*own))
    }

    /// The runs to which the node has a right, as far as it knows.
    pub fn rightful(&self, node: usize) -> BTreeSet<RunId> {
        self.living(node).map(|own| ha_controller::runs_of(&self.raft.members[node].state, own)).unwrap_or_default()
    }

    /// Kills the guests of which `over` says so. Whether they are gone.
    pub fn end_runs(&mut self, node: usize, over: impl Fn(RunId, &Guest) -> bool) -> bool {
        let guests = self.machines[node].guests.iter().filter(|(run, guest)| over(**run, guest));
        let ending: Vec<(RunId, usize)> = guests.map(|(run, guest)| (*run, guest.disk)).collect();
        for (run, disk) in &ending {
            self.signal(node, [*run], Signal::Kill);
            self.disk_takes(node, *disk, Event::EndRun(*run));
        }
        ending.is_empty()
    }

    /// From now on its disks are strict and its guests protected (7.3).
    pub fn become_strict(&mut self, node: usize) {
        if !std::mem::replace(&mut self.machines[node].strict, true) {
            self.every_disk(node, |_| Event::Strict(true));
        }
    }

    /// The node adopts what its state says of its exemption, unless it knows something newer (E3).
    fn follow_exemption(&mut self, node: usize) {
        let state = &self.raft.members[node].state;
        let (seen, known) = (Mark::of(state.incarnation.n, &state.exemptions, node_id(node)), self.machines[node].mark);
        if seen > known && !(known.exempt && self.plan.has(Flaw::KeepsExemption)) {
            self.machines[node].mark = seen;
            self.every_disk(node, |_| Event::Exempt(seen.exempt));
        }
    }

    /// What happens to the node's guests when its lease ends.
    pub fn protection(&self, node: usize) -> Protection {
        let machine = &self.machines[node];
        if machine.strict && !machine.mark.exempt { Protection::Mirrored } else { Protection::None }
    }

    /// Tells the guard of a run that it is to protect, unless it knows. Whether it does.
    pub fn register(&mut self, node: usize, run: RunId) -> bool {
        let guard = self.machines[node].guard.as_ref().map(|process| process.start);
        let protection = self.protection(node);
        let knows = |daemon: &mut Daemon| {
            Some(daemon.registered.0) == guard && daemon.registered.1.get(&run) == Some(&protection)
        };
        let known = self.daemon(node).is_some_and(knows);
        if !known && self.machines[node].strict {
            self.tell(node, Role::Guard, Local::Register(run));
        }
        known
    }

    /// The guard knows all guests, and what stood ready for nothing ends.
    fn look_after_guests(&mut self, node: usize) {
        let runs: Vec<RunId> = self.machines[node].guests.keys().copied().collect();
        for run in runs {
            self.register(node, run);
        }
        if self.machines[node].guests.values().any(|guest| guest.standby) && self.living(node).is_some() {
            let (rightful, last) = (self.rightful(node), self.raft.members[node].state.last_run);
            self.end_runs(node, |run, guest| guest.standby && last >= run.0 && !rightful.contains(&run));
        }
    }

    fn report(&mut self, node: usize) {
        let now = self.now;
        let Some(daemon) = self.daemon(node).filter(|daemon| now >= daemon.report_at) else { return };
        daemon.report_at = now + REPORT;
        let replicas = self.machines[node].stores.values().filter_map(|store| store.replica.as_ref());
        let stranded: Vec<RunId> = replicas.filter_map(|replica| replica.status().stranded).collect();
        self.end_runs(node, |run, _| stranded.contains(&run));
        let (Some(own), Some(master)) = (self.living(node), self.raft.members[node].hint) else { return };
        let state = &self.raft.members[node].state;
        let mine = state.instances.values().filter(|it| it.owner == Some(own)).filter_map(|it| it.run);
        let ended: Vec<RunId> = mine.filter(|run| !self.machines[node].guests.contains_key(run)).collect();
        for run in ended {
            self.send(node, master, Role::Daemon, Message::Ended(run));
        }
    }
}
