//! The master's side of the lease protocol: granting leases in confirmed rounds, the term barrier, and lease expiry
//! (L2, L5–L7).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use model::{Evidence, Incarnation, Life, NodeId};

use crate::grace::{Grace, is_outage};
use crate::message::Renew;
use crate::mutant::{Broken, Mutant};
use crate::{Now, Times};

/// A node's status in the master's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Standing {
    /// Its generation; zero if it has not joined.
    pub life: Life,
    /// Whether that generation was declared dead.
    pub dead: bool,
    /// Whether it may be declared dead without an operator. Always false for the master.
    pub armed: bool,
}

/// An input to [`Grants`].
#[derive(Clone, Debug)]
pub enum Event {
    /// The nodes in the latest applied state. First sent after the entry that begins the master term is applied.
    Nodes(BTreeMap<NodeId, Standing>),
    /// The voters; two sets during joint consensus.
    Voters(Vec<BTreeSet<NodeId>>),
    /// The duration of the grace period (L11), which is zero until this event arrives.
    Grace(Duration),
    /// The next [`Self::TermBarrierAck`] is from a voter that has confirmed no earlier master since it started.
    ColdVoter,
    /// The lease duration changed in the applied state (L12).
    Lease {
        /// The new times.
        times: Times,
        /// See [`model::OldLease::change`]; `None` if no longer lease can still be valid.
        change: Option<u64>,
    },
    /// A guard requests a renewal.
    Renew(Renew),
    /// A voter confirmed a round (its answer to [`Effect::Confirm`]).
    Confirmed {
        /// The voter.
        voter: NodeId,
        /// The round.
        round: u64,
    },
    /// A voter's answer to [`Effect::TermBarrier`].
    Fenced {
        /// The voter.
        voter: NodeId,
        /// Age of its last confirmation of a lower term.
        age: Duration,
    },
    /// The proposal for an [`Effect::Expire`] was rejected: the generation continues, or has ended in another way.
    Pardoned {
        /// The node.
        node: NodeId,
        /// Its generation.
        life: Life,
    },
    /// A timer tick, due no later than [`Grants::next`].
    Tick,
}

/// An action that [`Grants`] requests.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Ask all voters to confirm this round. This includes the master's own [`Voter`](crate::voter::Voter), which must
    /// remember the confirmation and may already follow a later term. Answers arrive as [`Event::Confirmed`].
    Confirm {
        /// The round.
        round: u64,
    },
    /// Ask these voters, including the master's own [`Voter`](crate::voter::Voter), how long ago they confirmed a lower
    /// term. Repeated for those that do not answer. Answers arrive as [`Event::TermBarrierAck`].
    Fence {
        /// The voters that have not answered.
        voters: BTreeSet<NodeId>,
    },
    /// Answer a guard's request `q` with a grant. The runs must be read from the state *now*.
    Grant {
        /// The node.
        node: NodeId,
        /// Its generation.
        life: Life,
        /// The request.
        q: u64,
    },
    /// Tell a guard that its generation has ended. A generation that is only about to be declared dead gets no answer.
    Refuse {
        /// The node.
        node: NodeId,
        /// The request.
        q: u64,
        /// The node's current generation.
        now: Life,
    },
    /// Propose [`model::Command::NodeDead`] and the takeovers. The generation gets no further leases. Emitted once, and
    /// again only after [`Event::ExpiryCancelled`].
    Condemn {
        /// The node.
        node: NodeId,
        /// Its generation.
        life: Life,
        /// Evidence that this is safe.
        evidence: Evidence,
    },
}

/// A request that waits for a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Request {
    node: NodeId,
    life: Life,
    q: u64,
    /// Arrival time.
    came: Now,
}

/// A confirmation round, which proves that a majority still followed this master after the round began.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Round {
    number: u64,
    begun: Now,
    /// The requests that the round grants, all received before it began.
    requests: Vec<Request>,
    confirmed: BTreeSet<NodeId>,
}

/// The term barrier, which bounds what earlier masters may have granted (L6).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Fence {
    /// Collecting answers: when each voter last confirmed an earlier master, by this node's clock.
    Asking { answers: BTreeMap<NodeId, Now>, again: Now },
    /// `H`: no earlier master began a confirmed round after this time.
    Done(Now),
}

/// A node's renewal history in this term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Heard {
    /// Start of the latest round that granted it a lease.
    granted: Option<Now>,
    /// Start of failure detection: when its current generation or armed flag was first seen.
    since: Now,
    /// See [`Grants::without_address`].
    without_address: u64,
}

/// The lease state machine of one master term.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Grants {
    times: Times,
    /// The pending shortening of the lease duration, and when this master learned of it.
    shortened: Option<(u64, Now)>,
    inc: Incarnation,
    voters: Vec<BTreeSet<NodeId>>,
    /// The nodes; `None` until the master term has begun, at `master_since`.
    nodes: Option<BTreeMap<NodeId, Standing>>,
    office: Now,
    heard: BTreeMap<NodeId, Heard>,
    waiting: Vec<Request>,
    round: Option<Round>,
    rounds: u64,
    /// Start of the latest confirmed round, and the voters that confirmed it.
    proof: Option<(Now, BTreeSet<NodeId>)>,
    fence: Fence,
    grace: Grace,
    /// Generations whose lease has expired, and that are about to be declared dead.
    condemned: BTreeMap<NodeId, Life>,
    /// Time of the latest step.
    now: Now,
    broken: Broken,
}

impl Grants {
    /// Creates the state of a newly elected leader. It grants nothing until the first [`Event::Nodes`] signals that it
    /// is master.
    pub fn new(times: Times, inc: Incarnation, now: Now) -> Self {
        Self {
            times,
            shortened: None,
            inc,
            voters: Vec::new(),
            nodes: None,
            office: now,
            heard: BTreeMap::new(),
            waiting: Vec::new(),
            round: None,
            rounds: 0,
            proof: None,
            fence: Fence::Asking { answers: BTreeMap::new(), again: now },
            grace: Grace::default(),
            condemned: BTreeMap::new(),
            now,
            broken: Broken::default(),
        }
    }

    /// Injects a mutant.
    #[cfg(feature = "mutants")]
    pub fn with(mut self, mutant: Option<Mutant>) -> Self {
        self.broken = mutant.into();
        if self.broken.is(Mutant::NoFenceWait) {
            self.fence = Fence::Done(Now::ZERO);
        }
        self
    }

    /// Handles an event and appends the resulting effects to `out`.
    pub fn step(&mut self, now: Now, event: Event, out: &mut Vec<Effect>) {
        self.now = now;
        match event {
            Event::Nodes(nodes) => self.know(now, nodes),
            Event::Voters(voters) => self.voters = voters,
            Event::Grace(_) if self.broken.is(Mutant::NoGrace) => {}
            Event::Grace(length) => self.grace.length = length,
            Event::ColdVoter if self.fenced().is_none() => self.grace.begin(now, Now::ZERO),
            Event::ColdVoter => {}
            Event::Lease { times, change } => (self.times, self.shortened) = (times, change.map(|it| (it, now))),
            Event::Renew(renew) => self.asked(now, &renew, out),
            Event::Confirmed { voter, round } => {
                if let Some(current) = self.round.as_mut().filter(|current| current.number == round) {
                    current.confirmed.insert(voter);
                }
            }
            Event::Fenced { voter, age } => {
                if let Fence::Asking { answers, .. } = &mut self.fence {
                    let last = answers.entry(voter).or_insert(Now::MAX);
                    *last = now.saturating_sub(age).min(*last);
                }
            }
            Event::Pardoned { node, life } => {
                if self.condemned.get(&node) == Some(&life) {
                    self.condemned.remove(&node);
                    // Delay the next attempt, in case it is rejected too.
                    self.heard.entry(node).or_default().since =
                        (now + self.times.renew).saturating_sub(self.times.wait());
                }
            }
            Event::Tick => {}
        }
        self.ask_voters(now, out);
        self.end_round(out);
        let unproved = self.judge(now, out);
        self.begin_round(now, unproved, out);
    }

    /// Returns the deadline for the next [`Event::Tick`].
    pub fn next(&self) -> Option<Now> {
        let round = self.round.as_ref().map(|round| round.begun + self.patience());
        let fence = match &self.fence {
            Fence::Asking { again, .. } => Some(*again).filter(|_| !self.voters.is_empty()),
            Fence::Done(_) => None,
        };
        // A node that is already overdue waits for a round.
        let lapses = self.candidates().map(|(node, _)| self.lapse(node)).map(|lapse| match lapse > self.now {
            true => Some(lapse),
            false if self.round.is_none() => Some(self.now + self.times.renew),
            false => None,
        });
        [round, fence, lapses.flatten().min()].into_iter().flatten().min()
    }

    /// Returns the term up to which a node has reported that it does not hold the master IP
    /// ([`Renew::without_address`]).
    pub fn without_address(&self, node: NodeId) -> u64 {
        self.heard.get(&node).map_or(0, |heard| heard.without_address)
    }

    /// Returns whether a node is certain to hold no lease from any master at `now` (L7).
    pub fn has_lapsed(&self, node: NodeId, now: Now) -> bool {
        self.fenced().is_some() && self.last(node).is_some_and(|last| now >= last + self.times.wait())
    }

    /// Returns the times in effect.
    pub fn times(&self) -> Times {
        self.times
    }

    /// Returns the change for which [`model::Command::EndOldLease`] may be proposed, once all longer leases from this
    /// and earlier masters have expired (L12).
    pub fn old_leases_ended(&self, now: Now) -> Option<u64> {
        let (change, since) = self.shortened?;
        (now >= since.max(self.fenced()?) + self.times.wait()).then_some(change)
    }

    /// Returns the age of the latest round that could have granted the node a lease. For reports.
    pub fn age(&self, node: NodeId, now: Now) -> Option<Duration> {
        self.last(node).map(|last| now.saturating_sub(last))
    }

    /// Returns whether a node is within its grace period, or may be because the voters have not answered yet (L11).
    pub fn is_awaited(&self, node: NodeId, now: Now) -> bool {
        self.last(node).is_none() || !self.grace_left(node, now).is_zero()
    }

    /// Returns the remaining grace period of a node that has not renewed since the majority formed (L11).
    pub fn grace_left(&self, node: NodeId, now: Now) -> Duration {
        self.grace.until(self.heard.get(&node).and_then(|heard| heard.granted)).saturating_sub(now)
    }

    /// Returns how long to wait for the voters' answers.
    fn patience(&self) -> Duration {
        self.times.renew * 2
    }

    fn fenced(&self) -> Option<Now> {
        match self.fence {
            Fence::Done(last) => Some(last),
            Fence::Asking { .. } => None,
        }
    }

    fn last(&self, node: NodeId) -> Option<Now> {
        self.fenced().max(self.heard.get(&node).and_then(|heard| heard.granted))
    }

    /// Returns when a node that stays silent may be declared dead. Every live guard first gets time to find this
    /// master, because a long election lets all leases expire.
    fn lapse(&self, node: NodeId) -> Now {
        let heard = self.heard.get(&node).copied().unwrap_or_default();
        let last = self.last(node).unwrap_or_default().max(heard.since);
        (last + self.times.wait()).max(self.office + self.times.renew * 3).max(self.grace.until(heard.granted))
    }

    /// Returns the nodes that can be declared dead.
    fn candidates(&self) -> impl Iterator<Item = (NodeId, Life)> {
        let fenced = self.fenced().is_some();
        let nodes = self.nodes.iter().flatten().filter(move |_| fenced);
        let may = |(node, it): &(&NodeId, &Standing)| {
            it.armed && !it.dead && it.life != Life(0) && self.condemned.get(node) != Some(&it.life)
        };
        nodes.filter(may).map(|(node, it)| (*node, it.life))
    }

    fn is_majority(&self, of: impl Fn(&NodeId) -> bool) -> bool {
        let has = |set: &BTreeSet<NodeId>| set.iter().filter(|voter| of(voter)).count() * 2 > set.len();
        !self.voters.is_empty() && self.voters.iter().all(has)
    }

    fn know(&mut self, now: Now, nodes: BTreeMap<NodeId, Standing>) {
        let Some(known) = &self.nodes else {
            self.office = now;
            self.nodes = Some(nodes);
            return;
        };
        for (node, new) in &nodes {
            let same = known.get(node).is_some_and(|old| old.life == new.life && old.armed == new.armed);
            if !same {
                self.heard.entry(*node).or_default().since = now;
            }
        }
        self.condemned.retain(|node, life| nodes.get(node).is_some_and(|it| it.life == *life && !it.dead));
        self.nodes = Some(nodes);
    }

    fn asked(&mut self, now: Now, renew: &Renew, out: &mut Vec<Effect>) {
        if renew.inc != self.inc {
            return;
        }
        let heard = self.heard.entry(renew.node).or_default();
        heard.without_address = heard.without_address.max(renew.without_address);
        let request = Request { node: renew.node, life: renew.life, q: renew.q, came: now };
        if self.broken.is(Mutant::GrantWithoutRound) {
            return self.grant(now, request, out);
        }
        match &mut self.round {
            Some(round) if self.broken.is(Mutant::JoinsRoundInFlight) => round.requests.push(request),
            _ => self.waiting.push(request),
        }
    }

    fn ask_voters(&mut self, now: Now, out: &mut Vec<Effect>) {
        let patience = self.patience();
        let Fence::Asking { answers, .. } = &self.fence else { return };
        if self.is_majority(|voter| answers.contains_key(voter)) {
            let absence = now.saturating_sub(answers.values().copied().min().unwrap_or(now));
            if is_outage(&self.times, absence) || self.broken.is(Mutant::GraceAfterEveryElection) {
                self.grace.begin(now, Now::ZERO);
            }
            self.fence = Fence::Done(answers.values().copied().max().unwrap_or(now));
            return;
        }
        let all = self.voters.iter().flatten();
        let voters: BTreeSet<NodeId> = all.filter(|voter| !answers.contains_key(voter)).copied().collect();
        if let Fence::Asking { again, .. } = &mut self.fence
            && now >= *again
            && !voters.is_empty()
        {
            *again = now + patience;
            out.push(Effect::Fence { voters });
        }
    }

    /// Grants the current round's requests once a majority has confirmed it.
    fn end_round(&mut self, out: &mut Vec<Effect>) {
        let confirmed = |round: &Round| self.is_majority(|voter| round.confirmed.contains(voter));
        if !self.round.as_ref().is_some_and(confirmed) {
            return;
        }
        let Some(round) = self.round.take() else { return };
        let previous = self.proof.as_ref().map_or(self.office, |(begun, _)| *begun);
        if is_outage(&self.times, round.begun.saturating_sub(previous)) {
            self.grace.begin(self.now, round.begun);
        }
        for request in round.requests {
            self.grant(round.begun, request, out);
        }
        self.proof = Some((round.begun, round.confirmed));
    }

    /// Answers one request. `begun` is the start of the round that authorizes it.
    fn grant(&mut self, begun: Now, request: Request, out: &mut Vec<Effect>) {
        let Request { node, life, q, .. } = request;
        let known = self.nodes.as_ref().and_then(|nodes| nodes.get(&node)).copied();
        let unknown_is_fine = self.broken.is(Mutant::GrantBeforeOffice) && self.nodes.is_none();
        let standing = match known {
            Some(standing) => standing,
            None if unknown_is_fine => Standing { life, dead: false, armed: false },
            None => return,
        };
        if life < standing.life || life == standing.life && standing.dead {
            out.push(Effect::Refuse { node, q, now: standing.life });
            return;
        }
        // A generation that is not yet in the state will retry. One that is about to be declared dead gets nothing
        // (L7).
        let condemned = self.condemned.get(&node) == Some(&life) && !self.broken.is(Mutant::GrantToCondemned);
        if life == standing.life && !condemned {
            let heard = self.heard.entry(node).or_default();
            heard.granted = heard.granted.max(Some(begun));
            out.push(Effect::Grant { node, life, q });
        }
    }

    /// Expires the leases of overdue nodes, and returns whether any expiry still lacks proof.
    ///
    /// The proof is a confirmed round that began after the deadline. It shows that this master was not itself cut off
    /// or suspended, and that all earlier requests were processed.
    fn judge(&mut self, now: Now, out: &mut Vec<Effect>) -> bool {
        let mut unproved = false;
        let mut lapsed = Vec::new();
        for (node, life) in self.candidates() {
            let lapse = self.lapse(node);
            if now < lapse || self.is_heard(node, life) {
                continue;
            }
            match &self.proof {
                Some((begun, voters)) if *begun >= lapse || self.broken.is(Mutant::CondemnUnproved) => {
                    lapsed.push((node, life, voters.iter().copied().collect()));
                }
                _ => unproved = true,
            }
        }
        for (node, life, voters) in lapsed {
            let last = self.last(node).unwrap_or_default();
            let evidence = Evidence::LeaseEnded {
                silent_ms: millis(now.saturating_sub(last)),
                wait_ms: millis(self.times.wait()),
                of_older_master: self.heard.get(&node).and_then(|heard| heard.granted) != Some(last),
                voters,
            };
            self.condemned.insert(node, life);
            out.push(Effect::Condemn { node, life, evidence });
        }
        unproved
    }

    /// Returns whether a request of this generation is waiting to be granted.
    fn is_heard(&self, node: NodeId, life: Life) -> bool {
        let collected = self.round.iter().flat_map(|round| &round.requests);
        self.waiting.iter().chain(collected).any(|request| request.node == node && request.life == life)
    }

    /// Starts a round if requests are waiting, or if `needed` for an expiry.
    fn begin_round(&mut self, now: Now, needed: bool, out: &mut Vec<Effect>) {
        if self.nodes.is_none() && !self.broken.is(Mutant::GrantBeforeOffice) {
            return self.forget(now);
        }
        if let Some(round) = self.round.take_if(|round| now >= round.begun + self.times.renew * 2) {
            self.waiting.extend(round.requests);
        }
        self.forget(now);
        if self.round.is_some() || self.waiting.is_empty() && !needed {
            return;
        }
        self.rounds += 1;
        let requests = std::mem::take(&mut self.waiting);
        self.round = Some(Round { number: self.rounds, begun: now, requests, confirmed: BTreeSet::new() });
        out.push(Effect::Confirm { round: self.rounds });
    }

    /// Drops requests so old that the resulting lease would already have expired.
    fn forget(&mut self, now: Now) {
        self.waiting.retain(|request| now < request.came + self.times.lease);
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
