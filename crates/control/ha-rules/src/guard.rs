//! The guard's state machine: renews the node's lease, and pauses guests when it expires (L1, L4, L8, L9, L13).
//!
//! Invariant: after every step without a lease, each protected run of a cluster member is paused or being killed. The
//! master relies on that when it declares the node dead without reaching it (L7).

#[cfg(feature = "mutants")]
mod mutants;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use model::{Generation, Incarnation, NodeId, RunId};

use crate::liveness::Liveness;
use crate::message::{Answer, Grant};
use crate::mutant::{ActiveMutant, Mutant};
use crate::{Now, Times};

/// Maximum number of outstanding requests; older ones could no longer yield a lease.
const MAX_PENDING_REQUESTS: usize = 64;

/// Maximum interval between ticks.
const IDLE_TICK_INTERVAL: Duration = Duration::from_secs(1);

/// The identity under which the guard renews, as last reported by its daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Identity {
    pub inc: Incarnation,
    pub node: NodeId,
    /// Its generation. Zero means that it has not joined, and no lease is requested.
    pub generation: Generation,
}

/// What happens to a run when the lease expires (L8).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Protection {
    /// Nothing: no other node can take its instance over.
    None,
    /// It may stay paused indefinitely, because its storage refuses its writes after a takeover (classes A and B).
    Pause,
    /// It is killed after [`Times::park`], because only the pause protects a successor's disks from it (class C).
    PauseThenKill,
}

impl Protection {
    /// Returns whether the run must be paused without a lease.
    pub fn needs_lease(self) -> bool {
        self != Self::None
    }
}

/// An input to [`Guard`].
#[derive(Clone, Debug)]
pub enum Event {
    /// A daemon has connected or reconnected.
    DaemonBegins,
    /// A heartbeat from a daemon that has not yet loaded the state. The node keeps its identity.
    DaemonLoading,
    /// A heartbeat from the daemon, with the node's identity; `None` outside a cluster.
    Daemon(Option<Identity>),
    /// The lease duration that the daemon has recorded, as it does when the node creates or joins a cluster. It sets the
    /// guard's timeouts until the first grant, and gives no lease.
    RecordedLease(Duration),
    /// Whether the node needs a disk process from now on.
    NeedsDisks(bool),
    /// A disk process has connected or reconnected.
    DisksBegin,
    /// A heartbeat from the disk process.
    Disks,
    /// Registers a run whose process is still paused, or was adopted.
    Register {
        run: RunId,
        /// What happens to it when the lease expires.
        protection: Protection,
    },
    /// The run's process has exited.
    Ended(RunId),
    /// The master's answer to request `q`.
    Answer { q: u64, answer: Answer },
    /// A timer tick, due no later than [`Guard::next`].
    Tick,
}

/// An action that [`Guard`] requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Send a renewal request to the master, or to every possible master if it is unknown.
    Renew {
        /// Number of the request.
        q: u64,
        /// The requesting node.
        identity: Identity,
        /// See [`crate::message::Renew::without_address`].
        without_address: u64,
        /// The master, if it is known.
        master: Option<NodeId>,
    },
    /// Notify the daemon and the disk process of the lease's expiry time, which may be in the past.
    Lease(Now),
    Pause(BTreeSet<RunId>),
    Resume(BTreeSet<RunId>),
    /// Kill these runs, which the node no longer owns.
    Kill(BTreeSet<RunId>),
    /// Remove the master IP from this node. Must complete before the next [`Self::Renew`] is sent, which reports it.
    DropAddress,
    /// Kill and restart the hung daemon.
    ReplaceDaemon,
    /// Kill and restart the hung disk process.
    ReplaceDisks,
}

/// A guest's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Run {
    protection: Protection,
    phase: Phase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    /// Not paused by the guard.
    Running,
    /// Paused at `since`. Requests numbered `next_q` and higher were sent afterwards.
    Paused { since: Now, next_q: u64 },
    /// Being killed; its exit has not been seen yet.
    Killing,
}

/// The guard of one node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Guard {
    times: Times,
    /// The node's identity. While `None`, no lease is requested or enforced.
    identity: Option<Identity>,
    daemon: Liveness,
    /// The disk process, if the node needs one.
    disks: Option<Liveness>,
    until: Now,
    /// Whether the lease was valid at the last step.
    had_lease: bool,
    /// Highest master term seen in this incarnation.
    term: u64,
    /// See [`crate::message::Renew::without_address`].
    without_address: u64,
    /// The master, if a grant or a node named it.
    master: Option<NodeId>,
    granted_at: Option<Now>,
    /// Number of the next request.
    q: u64,
    /// The last request that was granted.
    granted_q: Option<u64>,
    /// Send times, by request number.
    sent_at: BTreeMap<u64, Now>,
    next_renew: Now,
    /// This interval's request has already been redirected once.
    redirected: bool,
    runs: BTreeMap<RunId, Run>,
    /// Time of the latest step.
    now: Now,
    broken: ActiveMutant,
}

impl Guard {
    /// Creates a guard that has neither a lease nor a daemon.
    pub fn new(times: Times, now: Now) -> Self {
        Self {
            times,
            identity: None,
            daemon: Liveness::new(&times, now),
            disks: None,
            until: Now::ZERO,
            had_lease: false,
            term: 0,
            without_address: 0,
            master: None,
            granted_at: None,
            q: 1,
            granted_q: None,
            sent_at: BTreeMap::new(),
            next_renew: now,
            redirected: false,
            runs: BTreeMap::new(),
            now,
            broken: ActiveMutant::default(),
        }
    }

    /// Handles an event and appends the resulting effects to `out`. They must be executed in that order.
    pub fn step(&mut self, now: Now, event: Event, out: &mut Vec<Effect>) {
        self.now = now;
        #[cfg(feature = "mutants")]
        let event = self.falsify_event(event);
        match event {
            Event::DaemonBegins => self.daemon.on_connect(now),
            Event::DaemonLoading => self.daemon.on_loading(&self.times, now),
            Event::Daemon(identity) => {
                self.daemon.on_heartbeat(&self.times, now);
                self.identify(identity, out);
            }
            Event::RecordedLease(lease) if self.granted_at.is_none() => self.scale_times(lease),
            Event::RecordedLease(_) => {}
            Event::NeedsDisks(needed) => {
                self.disks = needed.then(|| self.disks.unwrap_or_else(|| Liveness::new(&self.times, now)));
            }
            Event::DisksBegin => self.disks.iter_mut().for_each(|disks| disks.on_connect(now)),
            Event::Disks => self.disks.iter_mut().for_each(|disks| disks.on_heartbeat(&self.times, now)),
            Event::Register { run, protection } => {
                self.runs.entry(run).or_insert(Run { protection, phase: Phase::Running }).protection = protection;
            }
            Event::Ended(run) => {
                self.runs.remove(&run);
            }
            Event::Answer { q, answer } => self.on_answer(q, answer, out),
            Event::Tick => {}
        }
        // After every event, since a run may be registered without a lease. And before `renew`: only a request that
        // follows the pause can resume a guest (L8).
        self.enforce(out);
        self.kill_parked_runs(out);
        self.replace_hung(out);
        self.renew(out);
    }

    /// Returns the last known lease duration.
    pub fn lease(&self) -> Duration {
        self.times.lease
    }

    /// Returns the lease's expiry time, which is in the past if there is no lease.
    pub fn until(&self) -> Now {
        self.until
    }

    /// Returns whether the lease is valid.
    pub fn holds(&self, now: Now) -> bool {
        now < self.until
    }

    /// Returns whether this node may configure the master IP as master of `term`. It may not once the guard has
    /// reported, or is about to report, that it is without the IP in that or a later term.
    pub fn may_have_address(&self, term: u64, now: Now) -> bool {
        self.holds(now) && self.without_address < term
    }

    /// Returns the deadline for the next [`Event::Tick`].
    pub fn next(&self) -> Now {
        let kills = self.runs.values().filter_map(|run| self.kill_deadline(run));
        [
            self.may_renew().then_some(self.next_renew),
            self.had_lease.then_some(self.until),
            self.daemon.hang_deadline(),
            self.disks.and_then(|disks| disks.hang_deadline()),
        ]
        .into_iter()
        .flatten()
        .chain(kills)
        .fold(self.now + IDLE_TICK_INTERVAL, Now::min)
    }

    /// Sets the node's identity. A new generation or incarnation starts without a lease. So does a new guard, whose
    /// predecessor may have left the master IP configured.
    fn identify(&mut self, identity: Option<Identity>, out: &mut Vec<Effect>) {
        if identity == self.identity {
            return;
        }
        let same_inc = self.identity.zip(identity).is_some_and(|(old, new)| old.inc == new.inc);
        if !same_inc {
            self.term = 0;
            self.without_address = 0;
        }
        self.identity = identity;
        self.until = Now::ZERO;
        // Answers to the previous identity's requests must find no request.
        self.sent_at.clear();
        self.granted_at = None;
        self.next_renew = self.now;
        if identity.is_some() {
            out.push(Effect::DropAddress);
        }
    }

    fn scale_times(&mut self, lease: Duration) {
        let Times { renew, daemon_silence, daemon_hung, .. } = Times::for_lease(lease);
        self.times = Times { renew, lease, daemon_silence, daemon_hung, ..self.times };
    }

    fn on_answer(&mut self, q: u64, answer: Answer, out: &mut Vec<Effect>) {
        let (Some(identity), Some(sent)) = (self.identity, self.sent_at.get(&q).copied()) else { return };
        match answer {
            Answer::Granted(grant)
                if grant.inc == identity.inc && grant.generation == identity.generation && grant.q == q =>
            {
                self.on_grant(identity, sent, &grant, out);
            }
            // A deposed master may not know this generation yet, and must not have its guests killed (L5).
            Answer::Ended { now: current, term } if current >= identity.generation && term >= self.term => {
                self.term = term;
                self.until = Now::ZERO;
                // A paused run would need a grant, which this generation no longer gets.
                self.kill_runs(self.runs_where(|run| run.protection.needs_lease() || run.phase != Phase::Running), out);
            }
            // Ignore redirects for requests older than the last granted one: their sender may be out of date.
            Answer::NotMaster(hint) if self.granted_q.is_none_or(|granted| granted < q) && hint.is_some() => {
                if hint != self.master && !self.redirected {
                    self.redirected = true;
                    self.master = hint;
                    self.send_renewal(out);
                }
            }
            Answer::Granted(_) | Answer::Ended { .. } | Answer::NotMaster(_) | Answer::NotYet => {}
        }
    }

    fn on_grant(&mut self, identity: Identity, sent: Now, grant: &Grant, out: &mut Vec<Effect>) {
        if grant.term < self.term {
            return;
        }
        self.term = grant.term;
        self.master = Some(grant.master);
        self.granted_at = Some(self.now);
        self.granted_q = self.granted_q.max(Some(grant.q));
        // The new master adds the master IP as soon as a request reports it gone from here (8.6).
        if grant.master != identity.node && self.without_address < grant.term {
            self.without_address = grant.term;
            out.push(Effect::DropAddress);
        }
        let lease = Duration::from_millis(u64::from(grant.lease_ms));
        if lease != self.times.lease {
            self.scale_times(lease);
            self.next_renew = self.next_renew.min(sent + self.times.renew);
        }
        if let Some(scheduled) = grant.renew_in_ms.map(|ms| self.now + Duration::from_millis(ms.into())) {
            // The schedule only ever brings a request forward, so it can't cost the lease (L13).
            self.next_renew = self.next_renew.min(scheduled);
        }
        // The master counts `W` from its round, which began after the request was sent. The grant may have been
        // delayed for any time since (L4).
        let until = sent + lease;
        if until > self.until {
            self.until = until;
            if self.holds(self.now) {
                out.push(Effect::Lease(until));
            }
        }
        // The instance may have moved during the pause, which the answer to an earlier request need not show (L8).
        let decided = self.runs_where(|run| matches!(run.phase, Phase::Paused { next_q, .. } if grant.q >= next_q));
        let (owned, lost) = decided.into_iter().partition(|id| grant.runs.contains(id));
        self.kill_runs(lost, out);
        // A late grant gives a lease that has already expired.
        if self.holds(self.now) {
            self.resume_runs(owned, out);
        }
    }

    fn runs_where(&self, is_chosen: impl Fn(&Run) -> bool) -> BTreeSet<RunId> {
        self.runs.iter().filter(|(_, run)| is_chosen(run)).map(|(id, _)| *id).collect()
    }

    fn kill_runs(&mut self, to_kill: BTreeSet<RunId>, out: &mut Vec<Effect>) {
        let to_kill = self.set_phase(to_kill, Phase::Killing);
        if !to_kill.is_empty() {
            out.push(Effect::Kill(to_kill));
        }
    }

    fn resume_runs(&mut self, runs: BTreeSet<RunId>, out: &mut Vec<Effect>) {
        let resumed = self.set_phase(runs, Phase::Running);
        if !resumed.is_empty() {
            out.push(Effect::Resume(resumed));
        }
    }

    /// Moves runs to `phase`, and returns those whose phase changed.
    fn set_phase(&mut self, runs: BTreeSet<RunId>, phase: Phase) -> BTreeSet<RunId> {
        let mut change = |id: &RunId| {
            let run = self.runs.get_mut(id)?;
            (std::mem::replace(&mut run.phase, phase) != phase).then_some(*id)
        };
        runs.iter().filter_map(&mut change).collect()
    }

    /// Pauses the protected runs if there is no lease.
    fn enforce(&mut self, out: &mut Vec<Effect>) {
        let holds = self.holds(self.now);
        let lapsed = std::mem::replace(&mut self.had_lease, holds) && !holds;
        if self.identity.is_some() && !holds && (lapsed || !self.broken.is(Mutant::RunSlipsIn)) {
            let running = self.runs_where(|run| run.protection.needs_lease() && run.phase == Phase::Running);
            let paused = self.set_phase(running, Phase::Paused { since: self.now, next_q: self.q });
            // The pause comes first: it has only `g`, and removing the address waits for the kernel.
            if !paused.is_empty() {
                out.push(Effect::Pause(paused));
            }
            if lapsed {
                out.push(Effect::DropAddress);
            }
        }
        if lapsed {
            out.push(Effect::Lease(self.until));
        }
    }

    /// Kills the runs that have been paused for too long.
    fn kill_parked_runs(&mut self, out: &mut Vec<Effect>) {
        let overdue = self.runs_where(|run| self.kill_deadline(run).is_some_and(|deadline| self.now >= deadline));
        if self.broken.is(Mutant::ContinuedOnTimeout) {
            return self.resume_runs(overdue, out);
        }
        self.kill_runs(overdue, out);
    }

    /// Returns when a paused run is killed, if ever.
    fn kill_deadline(&self, run: &Run) -> Option<Now> {
        let Phase::Paused { since, .. } = run.phase else { return None };
        (run.protection == Protection::PauseThenKill && self.identity.is_some()).then(|| since + self.times.park)
    }

    fn replace_hung(&mut self, out: &mut Vec<Effect>) {
        if self.daemon.take_hang(self.now) {
            out.push(Effect::ReplaceDaemon);
        }
        if self.disks.as_mut().is_some_and(|disks| disks.take_hang(self.now)) {
            out.push(Effect::ReplaceDisks);
        }
    }

    /// Returns whether the guard may request leases. A node whose daemon or disk process is broken must lose its lease,
    /// or its guests would never be taken over (L9).
    fn may_renew(&self) -> bool {
        let has_joined = self.identity.is_some_and(|identity| identity.generation != Generation(0));
        let works = |process: Liveness| process.works(&self.times, self.now);
        has_joined && works(self.daemon) && (self.disks.is_none_or(works) || self.broken.is(Mutant::RenewsWithoutDisks))
    }

    fn renew(&mut self, out: &mut Vec<Effect>) {
        if !self.may_renew() || self.now < self.next_renew {
            return;
        }
        // A master that has not granted the last requests may have been replaced.
        if self.granted_at.is_none_or(|granted| self.now >= granted + self.times.renew * 2) {
            self.master = None;
        }
        self.next_renew = self.now + self.times.renew;
        self.redirected = false;
        self.send_renewal(out);
    }

    fn send_renewal(&mut self, out: &mut Vec<Effect>) {
        let Some(identity) = self.identity.filter(|_| self.may_renew()) else { return };
        let q = self.q;
        self.q += 1;
        self.sent_at.insert(q, self.now);
        while self.sent_at.len() > MAX_PENDING_REQUESTS {
            self.sent_at.pop_first();
        }
        out.push(Effect::Renew { q, identity, without_address: self.without_address, master: self.master });
    }
}
