//! Three voters, one node's guard, an old master and a new one. All are the production state machines; this module adds
//! only messages, which are delayed or lost individually (this includes one-way cuts), the election, and time.
//!
//! Events within a tick are simultaneous, so their order matters only where a voter changes its term. Messages are
//! therefore handled in sending order, and only the fate of each one varies.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use ha_rules::grants::{self, Grants, NodeStanding};
use ha_rules::guard::{self, Guard, Identity};
use ha_rules::message::{Answer, Grant, Renew};
use ha_rules::voter::Voter;
use ha_rules::{Mutant, Now, Times};
use model::{Generation, Incarnation, NodeId, Uuid};

const VOTERS: usize = 3;
const GENERATION: Generation = Generation(1);

/// The bounds of a model.
#[derive(Clone, Copy, Debug)]
pub struct Size {
    /// The node under test: 0 is the old master, 1 the new master, 2 neither.
    pub subject: usize,
    /// The lease duration, in ticks. A guard renews once per tick.
    pub lease: u32,
    /// The number of ticks in a run.
    pub ticks: u8,
    /// The maximum delay of a message, in ticks.
    pub late: u8,
    /// The number of voter restarts.
    pub restarts: u8,
    /// Whether the new master may be elected, at any time.
    pub election: bool,
    /// How many requests from masters to voters, or their replies, may be lost or late. There is no limit for the
    /// guard's messages.
    pub lost: u8,
    pub without: Option<Mutant>,
}

impl Size {
    fn times(&self) -> Times {
        // A master abandons a round after two renewal intervals. If replies may be late, that must be longer than a
        // tick.
        let renew = if self.late > 0 { ticks(3) / 5 } else { ticks(1) / 5 };
        let never = ticks(1_000);
        let lease = ticks(self.lease);
        Times {
            renew,
            slack: Duration::ZERO,
            rho_ppm: 0,
            daemon_silence: never,
            daemon_hung: never,
            park: never,
            ..Times::for_lease(lease)
        }
    }
}

/// Converts ticks to time. The length of a tick, 100 ms, is arbitrary.
fn ticks(count: u32) -> Now {
    Duration::from_millis(100) * count
}

fn node_id(at: usize) -> NodeId {
    NodeId(at as u64 + 1)
}

fn incarnation() -> Incarnation {
    Incarnation::first(Uuid::from_u128(0x11))
}

/// A message in flight. Master 0 is the old one, with term 1, and master 1 is the new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Message {
    Renew {
        master: u8,
        q: u64,
    },
    Grant {
        master: u8,
        q: u64,
    },
    /// Answered immediately or never. The request may be late.
    Confirm {
        master: u8,
        voter: u8,
        round: u64,
    },
    /// Answered immediately or never. The request may be late.
    TermBarrier {
        master: u8,
        voter: u8,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct World {
    tick: u8,
    guard: Guard,
    masters: [Option<Grants>; 2],
    voters: [Voter; VOTERS],
    /// The voters' durable Raft terms.
    terms: [u8; VOTERS],
    /// The messages in flight, oldest first.
    messages: VecDeque<Message>,
    /// The delayed messages, each with its delay in ticks.
    late: Vec<(Message, u8)>,
    restarts: u8,
    lost: u8,
    /// Whether the old master has proposed to declare the node under test dead.
    proposed: bool,
    /// Whether the new master has applied the entry that makes it master.
    new_master_active: bool,
    /// Whether that proposal was committed, or the new master has declared the node dead.
    pub dead: bool,
}

/// The fate of the oldest message, or another event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Deliver(Message),
    /// A voter receives the request, but its reply is lost.
    LoseReply(Message),
    Lose(Message),
    /// The message is delayed until the next tick.
    Delay(Message),
    /// Time advances.
    Tick,
    /// A voter adopts the new term. With the second such voter, the new master is elected.
    Follow(u8),
    /// The old master's proposal is committed.
    Commit,
    /// The new master applies the entry that makes it master, and all earlier ones.
    BecomeMaster,
    /// A voter's process is restarted.
    Restart(u8),
}

impl World {
    /// Returns the initial state, in which the old master's term has just begun.
    pub fn initial(size: &Size) -> Self {
        let voter = Voter::new(Now::ZERO).with(size.without);
        let mut world = Self {
            tick: 0,
            guard: Guard::new(size.times(), Now::ZERO).with(size.without),
            masters: [None, None],
            voters: [voter.clone(), voter.clone(), voter],
            terms: [1; VOTERS],
            messages: VecDeque::new(),
            late: Vec::new(),
            restarts: size.restarts,
            lost: size.lost,
            proposed: false,
            new_master_active: false,
            dead: false,
        };
        world.elect(size, 0);
        world.become_master(size, 0);
        while let Some(message) = world.messages.pop_front() {
            world.deliver(size, message, true);
        }
        let identity = Identity { inc: incarnation(), node: node_id(size.subject), generation: GENERATION };
        world.guard(guard::Event::Daemon(Some(identity)));
        world
    }

    fn now(&self) -> Now {
        ticks(self.tick.into())
    }

    /// I6.
    pub fn dead_means_lapsed(&self) -> bool {
        !self.dead || !self.guard.holds(self.now())
    }

    pub fn actions(&self, size: &Size, actions: &mut Vec<Action>) {
        let front = self.messages.front().copied();
        match front {
            Some(message @ (Message::Confirm { .. } | Message::TermBarrier { .. })) => {
                actions.push(Action::Deliver(message));
                if self.lost > 0 {
                    actions.extend([Action::LoseReply(message), Action::Lose(message)]);
                    actions.extend((size.late > 0).then_some(Action::Delay(message)));
                }
            }
            Some(message @ Message::Renew { master, .. }) if self.masters[usize::from(master)].is_none() => {
                actions.push(Action::Lose(message));
            }
            Some(message) => {
                actions.extend([Action::Deliver(message), Action::Lose(message)]);
                actions.extend((size.late > 0).then_some(Action::Delay(message)));
            }
            None => actions.extend((self.tick < size.ticks).then_some(Action::Tick)),
        }
        // A voter's change matters only before it is asked, before a renewal that the new master would miss, and before
        // a tick.
        let matters = |at: u8| match front {
            Some(Message::Confirm { voter, .. } | Message::TermBarrier { voter, .. }) => voter == at,
            Some(Message::Renew { master: 1, .. }) => self.masters[1].is_none(),
            Some(_) => false,
            None => true,
        };
        // The new master is the first to adopt the new term.
        let may_follow =
            |voter: &u8| size.election && self.terms[usize::from(*voter)] == 1 && (*voter == 1 || self.terms[1] == 2);
        let voters = (0..VOTERS as u8).filter(|voter| matters(*voter));
        actions.extend(voters.clone().filter(may_follow).map(Action::Follow));
        actions.extend((self.proposed && !self.dead).then_some(Action::Commit));
        let awaits_entry = self.masters[1].is_some() && !self.new_master_active;
        if awaits_entry && matches!(front, None | Some(Message::Renew { master: 1, .. })) {
            actions.push(Action::BecomeMaster);
        }
        if self.restarts > 0 {
            actions.extend(voters.map(Action::Restart));
        }
    }

    pub fn after(&self, size: &Size, action: Action) -> Self {
        let mut next = self.clone();
        match action {
            Action::Tick => {
                next.tick += 1;
                let (due, late) = std::mem::take(&mut next.late).into_iter().partition(|(_, ticks)| *ticks <= 1);
                let due: Vec<(Message, u8)> = due;
                next.late = late;
                next.guard(guard::Event::Tick);
                next.messages.extend(due.into_iter().map(|(message, _)| message));
                next.master(0, grants::Event::Tick);
                next.master(1, grants::Event::Tick);
            }
            Action::Deliver(message) => {
                next.messages.pop_front();
                next.deliver(size, message, true);
            }
            Action::LoseReply(message) | Action::Lose(message) => {
                next.messages.pop_front();
                if action == Action::LoseReply(message) {
                    next.deliver(size, message, false);
                }
                // A loss without effect does not count against the budget.
                let asks = matches!(message, Message::Confirm { .. } | Message::TermBarrier { .. });
                if asks && next != self.after(size, Action::Deliver(message)) {
                    next.lost -= 1;
                }
            }
            Action::Delay(message) => {
                next.messages.pop_front();
                if matches!(message, Message::Confirm { .. } | Message::TermBarrier { .. }) {
                    next.lost -= 1;
                }
                next.late.push((message, size.late));
            }
            Action::Follow(voter) => {
                next.terms[usize::from(voter)] = 2;
                if next.masters[1].is_none() && next.majority_is_in(2) {
                    next.elect(size, 1);
                }
            }
            Action::Commit => next.dead = true,
            Action::BecomeMaster => next.become_master(size, 1),
            Action::Restart(voter) => {
                next.restarts -= 1;
                next.voters[usize::from(voter)] = Voter::new(next.now()).with(size.without);
            }
        }
        next
    }

    fn majority_is_in(&self, term: u8) -> bool {
        self.terms.iter().filter(|it| **it == term).count() * 2 > VOTERS
    }

    fn elect(&mut self, size: &Size, master: usize) {
        self.masters[master] = Some(Grants::new(size.times(), incarnation(), self.now()).with(size.without));
        self.master(master, grants::Event::Voters(vec![(0..VOTERS).map(node_id).collect()]));
    }

    fn become_master(&mut self, size: &Size, master: usize) {
        self.new_master_active = master == 1;
        // An earlier proposal is committed by now, or never will be.
        self.proposed = false;
        let nodes = self.nodes(size, master);
        self.master(master, grants::Event::Nodes(nodes));
    }

    /// Returns the nodes as the replicated state has them. A master never declares itself dead.
    fn nodes(&self, size: &Size, master: usize) -> BTreeMap<NodeId, NodeStanding> {
        let standing = |at: usize| {
            let is_subject = at == size.subject;
            NodeStanding { generation: GENERATION, dead: is_subject && self.dead, armed: is_subject && at != master }
        };
        (0..VOTERS).map(|at| (node_id(at), standing(at))).collect()
    }

    fn send(&mut self, message: Message) {
        self.messages.push_back(message);
    }

    fn guard(&mut self, event: guard::Event) {
        let mut out = Vec::new();
        self.guard.step(self.now(), event, &mut out);
        for effect in out {
            if let guard::Effect::Renew { q, master, .. } = effect {
                let asked = |at: &u8| master.is_none_or(|master| master == node_id(usize::from(*at)));
                (0..2).filter(asked).for_each(|master| self.send(Message::Renew { master, q }));
            }
        }
    }

    fn master(&mut self, at: usize, event: grants::Event) {
        let (now, master) = (self.now(), at as u8);
        let Some(grants) = &mut self.masters[at] else { return };
        let mut out = Vec::new();
        grants.step(now, event, &mut out);
        for effect in out {
            match effect {
                grants::Effect::Confirm { round } => {
                    (0..VOTERS as u8).for_each(|voter| self.send(Message::Confirm { master, voter, round }));
                }
                grants::Effect::TermBarrier { voters } => {
                    voters
                        .iter()
                        .for_each(|voter| self.send(Message::TermBarrier { master, voter: voter.0 as u8 - 1 }));
                }
                grants::Effect::Grant { q, .. } => self.send(Message::Grant { master, q }),
                // A proposal that the old master makes after the election is never committed.
                grants::Effect::Expire { .. } if at == 0 => self.proposed |= self.majority_is_in(1),
                grants::Effect::Expire { .. } => self.dead = true,
                grants::Effect::Refuse { .. } => {}
            }
        }
    }

    fn deliver(&mut self, size: &Size, message: Message, reply_arrives: bool) {
        let now = self.now();
        match message {
            Message::Renew { master, q } => {
                let node = node_id(size.subject);
                let renew =
                    Renew { inc: incarnation(), node, generation: GENERATION, q, without_address: 0, watchdog_s: None };
                self.master(master.into(), grants::Event::Renew(renew));
            }
            Message::Grant { master, q } => {
                let grant = Grant {
                    renew_in_ms: None,
                    inc: incarnation(),
                    term: u64::from(master) + 1,
                    generation: GENERATION,
                    q,
                    lease_ms: ticks(size.lease).as_millis() as u32,
                    master: node_id(master.into()),
                    runs: BTreeSet::new(),
                };
                self.guard(guard::Event::Answer { q, answer: Answer::Granted(grant) });
            }
            Message::Confirm { master, voter, round } => {
                let at = usize::from(voter);
                let confirmed = self.voters[at].confirm(u64::from(master) + 1, self.terms[at].into(), now);
                if confirmed && reply_arrives {
                    self.master(master.into(), grants::Event::Confirmed { voter: node_id(at), round });
                }
            }
            Message::TermBarrier { master, voter } => {
                let at = usize::from(voter);
                if let Some(age) = self.voters[at].term_barrier(u64::from(master) + 1, self.terms[at].into(), now) {
                    self.master(master.into(), grants::Event::TermBarrierAck { voter: node_id(at), age });
                }
            }
        }
    }
}
