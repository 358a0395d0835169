//! An oracle in place of Raft: terms, elections with bounded timeouts, and commits that need a connected majority. A
//! deposed leader's pending entries may or may not be committed by its successor.

use std::collections::BTreeSet;
use std::sync::Arc;

use model::{Applied, Proposal, Rejection, State};

use crate::cluster::daemon::Token;
use crate::cluster::invariants;
use crate::cluster::members;
use crate::cluster::node::{DiskCondition, Input, Role};
use crate::cluster::world::{Ev, World};

/// The outcome of a proposal.
pub type Outcome = Result<Vec<Applied>, Rejection>;

/// How long a leader stays without a majority before it steps down, in microseconds. A real leader may keep its term.
const QUORUM_LOSS_TIMEOUT: u64 = 1_300_000;
/// The shortest election timeout, in microseconds.
const MIN_ELECTION_TIMEOUT: u64 = 300_000;

/// A node's Raft state.
#[derive(Debug, Default)]
pub struct Member {
    /// The durable term.
    pub term: u64,
    /// The number of log entries in its store.
    stored: usize,
    /// The number of applied entries.
    pub applied: usize,
    /// The state after those entries.
    pub state: Arc<State>,
    /// Set while the node believes that it is the leader.
    pub leader: Option<Leader>,
    /// The leader, as far as this node knows.
    pub hint: Option<usize>,
    last_contact: u64,
    timeout: u64,
}

/// A leader's volatile state.
#[derive(Debug)]
pub struct Leader {
    pub term: u64,
    /// When a majority last acknowledged the leader.
    pub last_quorum: u64,
    pending: Vec<Pending>,
}

impl Leader {
    pub fn new(term: u64, last_quorum: u64) -> Self {
        Self { term, last_quorum, pending: Vec::new() }
    }
}

#[derive(Debug)]
struct Pending {
    proposal: Proposal,
    /// The start number of the proposing daemon, and its token.
    proposer: Option<(u64, Token)>,
    stored: BTreeSet<usize>,
}

/// The committed log and each node's part of it.
#[derive(Debug)]
pub struct Raft {
    /// The state after each entry.
    log: Vec<Arc<State>>,
    pub voters: BTreeSet<usize>,
    /// The state after the last entry.
    pub state: Arc<State>,
    /// The Raft state of each node.
    pub members: Vec<Member>,
    /// The pending entries of former leaders, by term. The next election decides their fate.
    orphans: Vec<(u64, Vec<Pending>)>,
}

impl Raft {
    /// Returns a group in which every node has this state.
    pub fn new(state: State, nodes: usize) -> Self {
        let voters = members::voters(&state).into_iter().map(members::index).collect();
        let state = Arc::new(state);
        let member = |_| Member { term: 1, state: state.clone(), ..Member::default() };
        Self { log: Vec::new(), voters, members: (0..nodes).map(member).collect(), state, orphans: Vec::new() }
    }

    /// Returns the number of committed entries.
    pub fn len(&self) -> usize {
        self.log.len()
    }

    fn is_majority(&self, nodes: &BTreeSet<usize>) -> bool {
        nodes.intersection(&self.voters).count() * 2 > self.voters.len()
    }

    /// Ends a node's leadership, because it stepped down or its daemon exited.
    pub fn step_down(&mut self, node: usize) {
        if let Some(leader) = self.members[node].leader.take() {
            self.orphans.push((leader.term, leader.pending));
        }
    }
}

impl World {
    /// Returns the commit index.
    pub fn committed(&self) -> usize {
        self.group.as_ref().map_or(self.raft.len(), |group| group.newest as usize)
    }

    /// Handles a node's Raft timer.
    pub fn raft_tick(&mut self, node: usize) {
        if self.group.is_some() {
            return;
        }
        let pause = self.rng.range(15_000, 40_000);
        self.after(pause, Ev::Raft(node));
        if !self.is_awake(node) {
            return;
        }
        if self.raft.members[node].leader.is_some() {
            self.replicate(node);
            self.transfer_leadership(node);
        } else {
            let member = &self.raft.members[node];
            if self.now >= member.last_contact + member.timeout {
                self.campaign(node, false);
            }
        }
    }

    /// Starts Raft in a new daemon, which waits for an election timeout before it campaigns.
    pub fn start_raft(&mut self, node: usize) {
        if self.group.is_some() {
            return self.start_member(node);
        }
        self.raft.step_down(node);
        let timeout = self.election_timeout(node);
        let member = &mut self.raft.members[node];
        member.last_contact = self.now;
        member.timeout = timeout;
        member.hint = None;
    }

    /// Stops Raft in a daemon that has exited, with a power failure if `power` is set.
    pub fn stop_raft(&mut self, node: usize, power: bool) {
        self.raft.step_down(node);
        if let Some(group) = &mut self.group {
            group.stop_member(node, power);
        }
    }

    fn election_timeout(&mut self, node: usize) -> u64 {
        let timeout = self.rng.range(MIN_ELECTION_TIMEOUT, 450_000);
        if members::is_witness(&self.plan, node) { timeout * 3 } else { timeout }
    }

    /// Returns whether the node's daemon is running and not paused.
    pub fn is_awake(&self, node: usize) -> bool {
        self.machines[node].daemon.as_ref().is_some_and(|daemon| !daemon.paused)
    }

    /// Returns whether two nodes can reach each other.
    pub fn are_linked(&self, one: usize, other: usize) -> bool {
        one == other || !self.is_cut(one, other) && !self.is_cut(other, one)
    }

    /// Submits a proposal. It is dropped if the node is not the leader.
    pub fn propose(&mut self, node: usize, proposal: Proposal, start: u64, token: Token) {
        if let Some(group) = &mut self.group {
            return group.propose(node, proposal, start, token);
        }
        if let Some(leader) = &mut self.raft.members[node].leader {
            leader.pending.push(Pending { proposal, proposer: Some((start, token)), stored: BTreeSet::from([node]) });
            let delay = self.delay();
            self.after(delay, Ev::Replicate(node));
        }
    }

    /// Sends a leader's heartbeat with all its pending entries.
    pub fn replicate(&mut self, node: usize) {
        let Some(term) = self.raft.members[node].leader.as_ref().map(|leader| leader.term) else { return };
        if !self.is_awake(node) {
            return;
        }
        if self.machines[node].disks == DiskCondition::LogIsFull && self.has_entries_for(node, node) {
            return self.cannot_write(node);
        }
        let mut follow = BTreeSet::from([node]);
        let mut reached = BTreeSet::from([node]);
        for other in (0..self.machines.len()).filter(|other| *other != node) {
            if !self.is_awake(other) || self.is_cut(node, other) {
                continue;
            }
            if self.machines[other].disks == DiskCondition::LogIsFull && self.has_entries_for(node, other) {
                self.cannot_write(other);
                continue;
            }
            let peer_term = self.raft.members[other].term;
            if peer_term > term {
                if !self.is_cut(other, node) {
                    self.raft.members[node].term = peer_term;
                    self.raft.step_down(node);
                    return;
                }
                continue;
            }
            if peer_term < term {
                self.raft.step_down(other);
            }
            let member = &mut self.raft.members[other];
            member.term = term;
            member.last_contact = self.now;
            member.hint = Some(node);
            reached.insert(other);
            if !self.is_cut(other, node) {
                follow.insert(other);
            }
        }
        let now = self.now;
        let enough = self.raft.is_majority(&follow);
        let writes = |node: &&usize| self.machines[**node].disks == DiskCondition::Good;
        let stored: BTreeSet<usize> = reached.iter().filter(writes).copied().collect();
        let is_stored = self.raft.is_majority(&stored) && stored.contains(&node);
        let Some(leader) = &mut self.raft.members[node].leader else { return };
        if !enough {
            leader.pending.iter_mut().for_each(|pending| pending.stored.extend(&stored));
            if now > leader.last_quorum + QUORUM_LOSS_TIMEOUT {
                self.raft.step_down(node);
            }
            return;
        }
        leader.last_quorum = now;
        if now < self.log_slow || !is_stored && !leader.pending.is_empty() {
            leader.pending.iter_mut().for_each(|pending| pending.stored.extend(&stored));
            return;
        }
        for Pending { proposal, proposer, .. } in std::mem::take(&mut leader.pending) {
            self.commit(node, proposal, proposer);
        }
        let upto = self.raft.len();
        for other in stored {
            self.raft.members[other].stored = upto;
            if other != node && self.raft.members[other].applied < upto {
                let delay = self.delay();
                self.after(delay, Ev::Apply(other, upto));
            }
        }
        self.apply(node, upto);
    }

    /// Returns whether a leader has entries that a node must store.
    fn has_entries_for(&self, leader: usize, node: usize) -> bool {
        let pending = self.raft.members[leader].leader.as_ref().is_some_and(|leader| !leader.pending.is_empty());
        pending || self.raft.members[node].stored < self.raft.len()
    }

    fn commit(&mut self, node: usize, proposal: Proposal, proposer: Option<(u64, Token)>) {
        let before = Arc::clone(&self.raft.state);
        let outcome = Arc::make_mut(&mut self.raft.state).apply(&proposal);
        self.note(|| format!("log {}: {:?}: {outcome:?}", self.raft.len(), proposal.commands));
        self.inject_apply_flaws(&before);
        self.raft.log.push(Arc::clone(&self.raft.state));
        invariants::committed(self, &before);
        // The leader applies an entry before it replies.
        self.apply(node, self.raft.len());
        if let Some((start, token)) = proposer {
            self.deliver(node, Role::Daemon, Some(start), Input::Outcome(token, outcome));
        }
    }

    /// Applies committed entries on a node.
    pub fn apply(&mut self, node: usize, upto: usize) {
        if !self.is_awake(node) {
            return;
        }
        let member = &mut self.raft.members[node];
        let upto = upto.min(member.stored.max(member.applied)).max(member.applied);
        let upto = if member.leader.is_some() { self.raft.log.len() } else { upto };
        if member.applied >= upto {
            return;
        }
        member.state = Arc::clone(&self.raft.log[upto - 1]);
        member.applied = upto;
        self.state_changed(node);
    }

    /// Starts an election. `forced` means that the leader is transferring leadership to this node.
    pub fn campaign(&mut self, node: usize, forced: bool) {
        let timeout = self.election_timeout(node);
        self.raft.members[node].timeout = timeout;
        self.raft.members[node].last_contact = self.now;
        let votes = |other: &usize| {
            let member = &self.raft.members[*other];
            let follows = match &member.leader {
                Some(leader) => self.now < leader.last_quorum + MIN_ELECTION_TIMEOUT,
                None => self.now < member.last_contact + MIN_ELECTION_TIMEOUT,
            };
            let quiet = *other == node || forced || !follows;
            let writes = self.machines[*other].disks == DiskCondition::Good;
            self.is_awake(*other)
                && self.are_linked(node, *other)
                && quiet
                && writes
                && member.stored <= self.raft.members[node].stored
        };
        let voters: BTreeSet<usize> = self.raft.voters.iter().copied().filter(votes).collect();
        if !voters.contains(&node) || !self.raft.is_majority(&voters) {
            return;
        }
        let term = voters.iter().map(|voter| self.raft.members[*voter].term).max().unwrap_or_default() + 1;
        for voter in &voters {
            self.raft.step_down(*voter);
            let member = &mut self.raft.members[*voter];
            member.term = term;
            member.last_contact = self.now;
            member.hint = Some(node);
        }
        let pending = self.inherit(node);
        self.note(|| format!("node {node} leads in term {term}, elected by {voters:?}, inherits {}", pending.len()));
        self.raft.members[node].leader = Some(Leader { term, last_quorum: self.now, pending });
        let delay = self.delay();
        self.after(delay, Ev::Replicate(node));
    }

    /// Returns the pending entries of an earlier leader that this node has stored. The rest are discarded.
    fn inherit(&mut self, node: usize) -> Vec<Pending> {
        for other in 0..self.raft.members.len() {
            if let Some(leader) = &mut self.raft.members[other].leader {
                let (term, pending) = (leader.term, std::mem::take(&mut leader.pending));
                self.raft.orphans.push((term, pending));
            }
        }
        let mut orphans = std::mem::take(&mut self.raft.orphans);
        orphans.retain(|(_, pending)| pending.first().is_some_and(|first| first.stored.contains(&node)));
        let Some((_, pending)) = orphans.into_iter().max_by_key(|(term, _)| *term) else { return Vec::new() };
        let stored = |pending: &Pending| pending.stored.contains(&node);
        let kept = pending.into_iter().take_while(stored);
        kept.map(|pending| Pending { proposer: None, ..pending }).collect()
    }

    /// Transfers leadership away from a witness, which leads only until another node can.
    fn transfer_leadership(&mut self, node: usize) {
        if !members::is_witness(&self.plan, node) || self.raft.members[node].leader.is_none() {
            return;
        }
        let upto = self.raft.len();
        let able = |other: &usize| {
            !members::is_witness(&self.plan, *other)
                && self.is_awake(*other)
                && self.are_linked(node, *other)
                && self.raft.members[*other].stored == upto
        };
        if let Some(next) = self.raft.voters.iter().copied().find(able) {
            self.campaign(next, true);
        }
    }

    /// Returns the index that covers everything committed so far, or `None` if no leader can confirm it.
    pub fn barrier(&mut self, node: usize) -> Option<usize> {
        let hint = self.raft.members[node].hint;
        if let Some(group) = &mut self.group {
            return group.barrier(node, hint);
        }
        let leads = |other: &usize| self.raft.members[*other].leader.is_some() && self.is_awake(*other);
        let leader = (0..self.machines.len()).filter(leads).max_by_key(|other| self.raft.members[*other].term)?;
        let term = self.raft.members[leader].leader.as_ref()?.term;
        let follows = |other: &usize| {
            self.is_awake(*other) && self.are_linked(leader, *other) && self.raft.members[*other].term <= term
        };
        let follow = (0..self.machines.len()).filter(follows).collect();
        (self.are_linked(node, leader) && self.raft.is_majority(&follow)).then(|| self.raft.len())
    }
}
