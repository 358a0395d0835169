//! Three voters, the guard of one node, an old master and a new one. All of them are the shipped state machines; here is only
//! what is between them: messages, which are late or lost one by one (a cut in one direction is that), the election, and time.
//!
//! What happens within a tick happens at one time, so its order matters only where a voter changes its term. Messages are
//! therefore dealt with in the order in which they were sent, and what differs is what becomes of each.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use ha_rules::grants::{self, Grants, Standing};
use ha_rules::guard::{self, Guard, Identity};
use ha_rules::message::{Answer, Grant, Renew};
use ha_rules::voter::Voter;
use ha_rules::{Mutant, Now, Times};
use model::{Incarnation, Life, NodeId, Uuid};

const VOTERS: usize = 3;
const LIFE: Life = Life(1);

/// What is explored.
#[derive(Clone, Copy, Debug)]
pub struct Size {
    /// The node that is judged: 0 is the old master itself, 1 the new one, 2 neither.
    pub judged: usize,
    /// Length of a lease, in ticks; a guard asks once a tick.
    pub lease: u32,
    /// After how many ticks it ends.
    pub ticks: u8,
    /// How many ticks late a message may be.
    pub late: u8,
    /// Voters whose process is restarted.
    pub restarts: u8,
    /// Whether the new master is elected, at any time.
    pub election: bool,
    /// How many questions of masters to voters, or answers to them, are lost or late. Of the guard's messages any may be.
    pub lost: u8,
    pub without: Option<Mutant>,
}

impl Size {
    fn times(&self) -> Times {
        // A master gives a round up after two of these. Where answers may be late it lasts longer than a tick.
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

/// A tick is a tenth of a second; it only has to be something.
fn ticks(count: u32) -> Now {
    Duration::from_millis(100) * count
}

fn node_id(at: usize) -> NodeId {
    NodeId(at as u64 + 1)
}

fn incarnation() -> Incarnation {
    Incarnation::first(Uuid::from_u128(0x11))
}

/// A message on its way. Masters are named by their place: the old one, whose term is 1, and the new one.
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
    /// Answered at once, or never. The question may be late.
    Confirm {
        master: u8,
        voter: u8,
        round: u64,
    },
    /// The same.
    Fence {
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
    /// Their durable Raft terms.
    terms: [u8; VOTERS],
    /// What was sent, oldest first.
    messages: VecDeque<Message>,
    /// What comes later, with the number of ticks that it is late by then.
    late: Vec<(Message, u8)>,
    restarts: u8,
    lost: u8,
    /// The old master has proposed that the judged node's life be declared dead.
    proposed: bool,
    /// The new master is in office.
    in_office: bool,
    /// That was committed, or the new master has done it.
    pub dead: bool,
}

/// What becomes of the oldest message, and everything else.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Deliver(Message),
    /// A voter is asked, and its answer is lost.
    Unheard(Message),
    Lose(Message),
    /// It comes in the next tick.
    Delay(Message),
    /// Time goes on.
    Tick,
    /// A voter follows the new term; with the second one the new master is elected, and takes office.
    Follow(u8),
    /// What the old master has proposed is committed.
    Commit,
    /// The new master has applied the entry with which it takes office, and all before it.
    Office,
    /// A voter's process is restarted.
    Restart(u8),
}

impl World {
    /// The old master has just taken office.
    pub fn first(size: &Size) -> Self {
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
            in_office: false,
            dead: false,
        };
        world.elect(size, 0);
        world.take_office(size, 0);
        while let Some(message) = world.messages.pop_front() {
            world.deliver(size, message, true);
        }
        let identity = Identity { inc: incarnation(), node: node_id(size.judged), life: LIFE };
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
            Some(message @ (Message::Confirm { .. } | Message::Fence { .. })) => {
                actions.push(Action::Deliver(message));
                if self.lost > 0 {
                    actions.extend([Action::Unheard(message), Action::Lose(message)]);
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
        // It matters only before a voter is asked, before a request that the new master would miss, and before time goes on.
        let matters = |at: u8| match front {
            Some(Message::Confirm { voter, .. } | Message::Fence { voter, .. }) => voter == at,
            Some(Message::Renew { master: 1, .. }) => self.masters[1].is_none(),
            Some(_) => false,
            None => true,
        };
        // The new master stands for election first.
        let may_follow =
            |voter: &u8| size.election && self.terms[usize::from(*voter)] == 1 && (*voter == 1 || self.terms[1] == 2);
        let voters = (0..VOTERS as u8).filter(|voter| matters(*voter));
        actions.extend(voters.clone().filter(may_follow).map(Action::Follow));
        actions.extend((self.proposed && !self.dead).then_some(Action::Commit));
        let awaits_office = self.masters[1].is_some() && !self.in_office;
        if awaits_office && matches!(front, None | Some(Message::Renew { master: 1, .. })) {
            actions.push(Action::Office);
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
                let (come, late) = std::mem::take(&mut next.late).into_iter().partition(|(_, ticks)| *ticks <= 1);
                let come: Vec<(Message, u8)> = come;
                next.late = late;
                next.guard(guard::Event::Tick);
                next.messages.extend(come.into_iter().map(|(message, _)| message));
                next.master(0, grants::Event::Tick);
                next.master(1, grants::Event::Tick);
            }
            Action::Deliver(message) => {
                next.messages.pop_front();
                next.deliver(size, message, true);
            }
            Action::Unheard(message) | Action::Lose(message) => {
                next.messages.pop_front();
                if action == Action::Unheard(message) {
                    next.deliver(size, message, false);
                }
                // What makes no difference does not count.
                let asks = matches!(message, Message::Confirm { .. } | Message::Fence { .. });
                if asks && next != self.after(size, Action::Deliver(message)) {
                    next.lost -= 1;
                }
            }
            Action::Delay(message) => {
                next.messages.pop_front();
                if matches!(message, Message::Confirm { .. } | Message::Fence { .. }) {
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
            Action::Office => next.take_office(size, 1),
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

    fn take_office(&mut self, size: &Size, master: usize) {
        self.in_office = master == 1;
        // What was proposed before is committed by now, or never will be.
        self.proposed = false;
        let nodes = self.nodes(size, master);
        self.master(master, grants::Event::Nodes(nodes));
    }

    /// The nodes as the log has them. Nobody declares himself dead.
    fn nodes(&self, size: &Size, master: usize) -> BTreeMap<NodeId, Standing> {
        let standing = |at: usize| {
            let judged = at == size.judged;
            Standing { life: LIFE, dead: judged && self.dead, armed: judged && at != master }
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
                grants::Effect::Fence { voters } => {
                    voters.iter().for_each(|voter| self.send(Message::Fence { master, voter: voter.0 as u8 - 1 }));
                }
                grants::Effect::Grant { q, .. } => self.send(Message::Grant { master, q }),
                // What the old master proposes after the election is never committed.
                grants::Effect::Condemn { .. } if at == 0 => self.proposed |= self.majority_is_in(1),
                grants::Effect::Condemn { .. } => self.dead = true,
                grants::Effect::Refuse { .. } => {}
            }
        }
    }

    fn deliver(&mut self, size: &Size, message: Message, heard: bool) {
        let now = self.now();
        match message {
            Message::Renew { master, q } => {
                let node = node_id(size.judged);
                let renew = Renew { inc: incarnation(), node, life: LIFE, q, without_address: 0, watchdog_s: None };
                self.master(master.into(), grants::Event::Renew(renew));
            }
            Message::Grant { master, q } => {
                let grant = Grant {
                    inc: incarnation(),
                    term: u64::from(master) + 1,
                    life: LIFE,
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
                if confirmed && heard {
                    self.master(master.into(), grants::Event::Confirmed { voter: node_id(at), round });
                }
            }
            Message::Fence { master, voter } => {
                let at = usize::from(voter);
                if let Some(age) = self.voters[at].fence(u64::from(master) + 1, self.terms[at].into(), now) {
                    self.master(master.into(), grants::Event::Fenced { voter: node_id(at), age });
                }
            }
        }
    }
}
