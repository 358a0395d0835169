//! Mutants: deliberate faults that the simulation must detect, which shows that it can find real ones. Selectable only
//! with the feature `mutants`.
//!
//! A fault that a lying caller can cause belongs in the simulator, and one that a falsified event can cause in the state
//! machine's module `mutants`. Only the rest has a condition in the logic.

/// A deliberately violated rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Mutant {
    /// L3: a voter confirms a master regardless of its own term.
    ConfirmsAnyTerm,
    /// L6: a restarted voter ignores the confirmations it has forgotten.
    VoterForgets,
    /// L2: a request is granted at once.
    GrantWithoutRound,
    /// L2: a request joins the round that is in flight, which began before the request was sent.
    JoinsRoundInFlight,
    /// L5: leases are granted before the entry that begins the master term is applied.
    GrantBeforeTerm,
    /// L6: the term barrier is skipped.
    NoTermBarrier,
    /// L7: a generation that is about to be declared dead still gets leases.
    GrantAfterExpiry,
    /// L7: nodes are declared dead without a round that proves this master's connectivity.
    ExpiryUnproved,
    /// L4: a lease is counted from the arrival of the grant.
    RenewedByAnswering,
    /// L8: a paused guest resumes on any new lease.
    ContinuedWithoutAsking,
    /// L8: a paused guest resumes after a timeout.
    ContinuedOnTimeout,
    /// L8: a run registered without a lease keeps running.
    RunSlipsIn,
    /// L8: a paused guest is killed after a timeout, although its disks fence it.
    KilledOnTimeout,
    /// L9: a node keeps its lease although its disk process stays away.
    RenewsWithoutDisks,
    /// L9: a node keeps its lease although its daemon never finishes loading the state.
    SettlesWhileLoading,
    /// L9: a daemon that was slow to load the state gets no lease until it has settled.
    NoTimeToSettle,
    /// L9: the daemon of a new node with a long lease has only the default time for its heartbeats.
    IgnoresRecordedLease,
    /// L11: a majority that has just formed does not wait for the other nodes.
    NoGrace,
    /// L11: after a short loss of the majority, nodes are declared dead before they can reconnect.
    NoTimeToReconnect,
    /// L11: every new master waits, also after a plain election.
    GraceAfterEveryElection,
    /// L13: a round waits for a silent node beyond the window.
    CollectsAllPeriod,
    /// L13: a guard follows the master's schedule even where that lengthens its interval.
    RenewsWhenTold,
    /// N3: guests leave a server as soon as it is found without its uplink.
    UplinkMovesAtOnce,
    /// N3: the gateways stay on a server without an uplink.
    GatewayStaysWithoutUplink,
    /// T8: an instance is not taken over if that breaks a placement rule.
    RulesNeverYield,
    /// T9: an instance does not wait for its dependencies.
    StartsInAnyOrder,
    /// T9: the wait for a dependency has no timeout.
    WaitsForEver,
    /// Q2: a restart or takeover waits for every unfinished job on the instance.
    WaitsForEveryJob,
    /// Q2: the watcher takes a guest that a job has stopped for one that has crashed.
    IgnoresJobs,
    /// Q2: a guest that a failed job has left without a run waits for the periodic sweep.
    SweepsOnlyPeriodically,
    /// T11: disks that are in sync on different nodes are not resynchronised.
    NeverReunites,
    /// T12: the state keeps the run of a stopped instance's disks, although their node has lost it.
    KeepsLostAttachment,
}

/// The injected mutant, if any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct ActiveMutant {
    #[cfg(feature = "mutants")]
    mutant: Option<Mutant>,
}

impl ActiveMutant {
    /// Returns whether `mutant` is injected.
    pub fn is(self, mutant: Mutant) -> bool {
        #[cfg(feature = "mutants")]
        return self.mutant == Some(mutant);
        #[cfg(not(feature = "mutants"))]
        {
            let _ = mutant;
            false
        }
    }
}

#[cfg(feature = "mutants")]
impl From<Option<Mutant>> for ActiveMutant {
    fn from(mutant: Option<Mutant>) -> Self {
        Self { mutant }
    }
}
