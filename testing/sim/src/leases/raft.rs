//! Elections and heartbeats, with the timings of `consensus`. The log is an oracle: a proposal is committed once a
//! majority has acknowledged a later heartbeat.

use crate::leases::world::{Command, Ev, Message, Role, WITNESS, World};

/// The leader's heartbeat interval, in microseconds.
const HEARTBEAT: u64 = 100_000;
/// How long to wait for a heartbeat's reply before its connection is dropped, in microseconds.
const PATIENCE: u64 = 75_000;
/// The TCP and mutual TLS handshake packets of a new connection. All must arrive for it to be ready within that
/// timeout.
const HANDSHAKE: usize = 6;
/// How long a contact with the leader remains valid, in microseconds.
const CONTACT: u64 = 300_000;
/// The range of the additional time that a follower waits before it campaigns, in microseconds.
const SPREAD: (u64, u64) = (150_000, 300_000);

/// A node's Raft state.
#[derive(Default)]
pub struct Member {
    /// The durable term, in which the node has voted.
    pub term: u64,
    /// Set while the node is the leader.
    pub leader: Option<Leader>,
    /// The leader, as far as this node knows.
    pub hint: Option<usize>,
    heard: u64,
    stands_at: u64,
    /// Whether the election is real rather than a pre-vote, and the votes received.
    votes: (bool, Vec<usize>),
}

/// A leader's state.
pub struct Leader {
    /// The send time of the latest heartbeat that each node has acknowledged.
    answered: [u64; 3],
    /// The send time of the last heartbeat.
    beat: u64,
    proposals: Vec<(u64, Command)>,
}

/// A Raft message.
#[derive(Clone, Copy, Debug)]
pub enum Word {
    /// A heartbeat, with the leader's term and the send time.
    Beat(u64, u64),
    /// The acknowledgement of a heartbeat.
    Beaten(u64, u64),
    /// A vote request for a term: a pre-vote if `false`, a real vote if `true`.
    Vote(u64, bool),
    /// A vote request after a leadership transfer from a witness.
    Transfer(u64),
    /// A granted vote or pre-vote.
    Granted(u64, bool),
    /// A rejection with a higher term.
    Higher(u64),
    /// A witness that is the leader asks another node to campaign.
    Stand,
}

impl World {
    /// Handles a member's Raft timer.
    pub fn raft_ticks(&mut self, node: usize) {
        let now = self.now;
        if self.members[node].leader.is_some() {
            self.beat(node);
            if node == WITNESS {
                self.send(node, 0, Role::Daemon, Message::Raft(Word::Stand));
            }
        } else if now >= self.members[node].stands_at {
            let term = self.members[node].term + 1;
            self.stand(node, Word::Vote(term, false));
        }
        let member = &self.members[node];
        let stands_at = if member.leader.is_some() { now + HEARTBEAT } else { member.stands_at.max(now + 1) };
        self.after(stands_at.min(now + HEARTBEAT) - now, Ev::Raft(node));
    }

    fn patience(&mut self, node: usize) -> u64 {
        let timeout = CONTACT + self.rng.range(SPREAD.0, SPREAD.1);
        if node == WITNESS { 3 * timeout } else { timeout }
    }

    /// Sends heartbeats. A peer that acknowledged the last one is still connected; the others need a handshake.
    fn beat(&mut self, node: usize) {
        let (now, term, loss) = (self.now, self.members[node].term, self.plan.loss);
        let Some(leader) = &mut self.members[node].leader else { return };
        let last = std::mem::replace(&mut leader.beat, now);
        leader.answered[node] = now;
        let answered = leader.answered;
        for other in (0..3).filter(|other| *other != node) {
            let connected = answered[other] == last || !(0..HANDSHAKE).any(|_| self.rng.chance(loss));
            if connected {
                self.send(node, other, Role::Daemon, Message::Raft(Word::Beat(term, now)));
            }
        }
    }

    fn tell_others(&mut self, node: usize, word: Word) {
        for other in (0..3).filter(|other| *other != node) {
            self.send(node, other, Role::Daemon, Message::Raft(word));
        }
    }

    /// Starts a pre-vote or an election.
    fn stand(&mut self, node: usize, word: Word) {
        let (term, sure) = match word {
            Word::Vote(term, sure) => (term, sure),
            Word::Transfer(term) => (term, true),
            _ => return,
        };
        let patience = self.patience(node);
        let now = self.now;
        let member = &mut self.members[node];
        member.stands_at = now + patience;
        member.votes = (sure, vec![node]);
        if sure {
            member.term = term;
        }
        self.tell_others(node, word);
    }

    /// Submits a proposal.
    pub fn propose(&mut self, node: usize, command: Command) {
        let now = self.now;
        if let Some(leader) = &mut self.members[node].leader {
            leader.proposals.push((now, command));
            self.beat(node);
        }
    }

    /// Handles a Raft message.
    pub fn raft_hears(&mut self, node: usize, from: usize, word: Word) {
        let now = self.now;
        let own = self.members[node].term;
        match word {
            Word::Beat(term, _) | Word::Vote(term, true) | Word::Transfer(term) if term < own => {
                self.send(node, from, Role::Daemon, Message::Raft(Word::Higher(own)));
            }
            Word::Beat(term, sent) => {
                let patience = self.patience(node);
                self.follow(node, term);
                let member = &mut self.members[node];
                (member.hint, member.heard, member.stands_at) = (Some(from), now, now + patience);
                self.send(node, from, Role::Daemon, Message::Raft(Word::Beaten(term, sent)));
            }
            Word::Transfer(term) => self.vote(node, from, term),
            Word::Vote(term, sure) => {
                // A node in contact with a leader grants no vote.
                let leads = self.members[node].leader.as_ref().map(|leader| median(leader.answered));
                let heard = leads.unwrap_or(self.members[node].heard);
                if term <= own || now < heard + CONTACT {
                    return;
                }
                match sure {
                    true => self.vote(node, from, term),
                    false => self.send(node, from, Role::Daemon, Message::Raft(Word::Granted(term, false))),
                }
            }
            Word::Granted(term, sure) => {
                let member = &mut self.members[node];
                let wanted = if sure { member.term } else { member.term + 1 };
                if member.leader.is_some() || term != wanted || member.votes.0 != sure || member.votes.1.contains(&from)
                {
                    return;
                }
                member.votes.1.push(from);
                if member.votes.1.len() != 2 {
                    return;
                }
                match sure {
                    false => self.stand(node, Word::Vote(term, true)),
                    true => self.lead(node),
                }
            }
            Word::Beaten(term, sent) => {
                if term == own
                    && now <= sent + PATIENCE
                    && let Some(leader) = &mut self.members[node].leader
                {
                    leader.answered[from] = leader.answered[from].max(sent);
                    self.commit(node);
                }
            }
            Word::Higher(term) => self.follow(node, term),
            Word::Stand => {
                if self.members[node].leader.is_none() {
                    self.stand(node, Word::Transfer(own + 1));
                }
            }
        }
    }

    fn vote(&mut self, node: usize, from: usize, term: u64) {
        if term > self.members[node].term {
            let patience = self.patience(node);
            self.follow(node, term);
            self.members[node].stands_at = self.now + patience;
            self.send(node, from, Role::Daemon, Message::Raft(Word::Granted(term, true)));
        }
    }

    fn follow(&mut self, node: usize, term: u64) {
        let member = &mut self.members[node];
        if term > member.term {
            member.term = term;
            member.leader = None;
            member.hint = None;
        }
    }

    fn lead(&mut self, node: usize) {
        let member = &mut self.members[node];
        member.hint = Some(node);
        member.leader = Some(Leader { answered: [self.now - 1; 3], beat: 0, proposals: Vec::new() });
        if node == WITNESS {
            return self.beat(node);
        }
        self.propose(node, Command::TakeOffice);
    }

    fn commit(&mut self, node: usize) {
        if self.change.stalled {
            return;
        }
        let Some(leader) = &mut self.members[node].leader else { return };
        let stored = median(leader.answered);
        let (done, rest) = std::mem::take(&mut leader.proposals).into_iter().partition(|(since, _)| *since <= stored);
        leader.proposals = rest;
        let done: Vec<(u64, Command)> = done;
        for (_, command) in done {
            self.apply(node, command);
        }
    }
}

/// Returns the value that a majority of three has reached.
fn median(mut of: [u64; 3]) -> u64 {
    of.sort_unstable();
    of[1]
}
