//! The parameters of a run.

use model::HaSettings;
use seeded::Rng;

/// The parameters of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The seed of the random number generator.
    pub seed: u64,
    /// One letter per node: `c` for a master candidate, `w` for a witness.
    pub kinds: &'static str,
    /// The number of mirrored disks. Each has an instance of its own, unless `ft` is set.
    pub disks: usize,
    /// Whether all disks belong to one instance with fault tolerance.
    pub ft: bool,
    /// Whether the disks of instances without fault tolerance have a third replica.
    pub third_replica: bool,
    /// Whether automatic failover is on from the start. Otherwise the operator enables it during the faults.
    pub ha: bool,
    /// The grace period and the exemption delay.
    pub settings: HaSettings,
    /// How long faults are injected, in milliseconds.
    pub faults_ms: u64,
    /// Whether to use the production consensus instead of the Raft oracle.
    pub consensus: bool,
    /// Whether to print a trace.
    pub trace: bool,
    /// The disk whose events and effects are traced too.
    pub trace_disk: Option<usize>,
    /// A rule to remove.
    #[cfg(feature = "mutants")]
    pub mutant: Option<ha_rules::Mutant>,
    /// A rule of fault tolerance to remove.
    #[cfg(feature = "mutants")]
    pub ft_mutant: Option<ft_rules::Mutant>,
    /// A defect to introduce.
    #[cfg(feature = "mutants")]
    pub flaw: Option<Flaw>,
}

/// A deliberate defect in the code around the decision logic, for testing that the invariants detect it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    /// 7.3: a node reports that it is ready to be armed, but becomes so only when it applies the entry.
    ArmedBeforeItKnows,
    /// K4: a daemon confirms arming while there is no disk process to ask.
    ArmsWithoutDiskProcess,
    /// K3: the disk process relies on being told that the lease has ended.
    DisksIgnoreTheClock,
    /// K3: the disk process accepts the lease of any generation.
    DisksIgnoreTheGeneration,
    /// K2: the disk process follows a daemon that has applied less than its predecessor.
    DisksFollowOlderState,
    /// L9: such a daemon gives the guard a generation from a state that predates one of its guests.
    GuardFollowsOlderState,
    /// L9: such a daemon kills these guests, because its state still has the node as dead.
    KillsNewerRuns,
    /// A non-idempotent RPC is retried like any other.
    AnyRpcRepeated,
    /// E1: a node whose lease is about to expire considers itself exempt.
    ExemptsItself,
    /// E1: only the master's own view decides which voters are absent.
    ProbesFail,
    /// E4: a node confirms a revocation but stays exempt.
    KeepsExemption,
    /// E4: a node adopts a revocation before it has a lease.
    RevokedWithoutLease,
    /// E5: a returning replica is in sync before the exemption has ended.
    SyncsWhileExempt,
    /// 7.6: [`mirror::engine::Mutant::ResumeTrustsView`].
    #[cfg(feature = "mutants")]
    ResumeTrustsView,
    /// T4: the master does not learn what a node lacks.
    NeedsNotSurveyed,
    /// T7: the master does not learn that a start trial has failed.
    TrialsNotSurveyed,
    /// T10: a dead node leaves every in-sync set that has another member, whatever the instance's other disks have.
    DropsLastCompleteNode,
    /// P4: a dead node leaves the in-sync sets of disks that nobody serves.
    DropsIdleMembers,
    /// U1: a node reports a guest's own power-off as any other exit.
    PowerOffIsACrash,
    /// U1: a node reports every exit as a power-off.
    CrashIsAPowerOff,
    /// D1: a node confirms a stop while the guest's process still runs.
    ConfirmsStopEarly,
    /// F2: a session outlives the exemption of its primary.
    ExemptKeepsSession,
    /// F3: the write positions are read when the guest runs again.
    PositionAfterResume,
    /// F5: a write with FUA is followed by no barrier.
    FuaIsNoBarrier,
    /// F6: the standby VM gets the memory of a checkpoint that is not complete.
    FeedsPartialCheckpoint,
    /// F7: the undo log ignores a copy into its replica.
    CopyKeepsLog,
    /// F8: a restarted node stops holding frames because its state, which may be old, shows no session.
    RestartTrustsView,
    /// F9: the undo log is read before the disks are promoted.
    RewindBeforeDrain,
    /// F9: a sealed backup still confirms checkpoints.
    StoresAfterSeal,
    /// F9: the guest never resumes.
    AlwaysBoots,
    /// F10: the rewind writes to the backing device, and not through the mirror.
    RewindBeneathMirror,
    /// F10: the disks keep the writes after the checkpoint.
    NoRewind,
    /// F10: the rewind ignores barriers.
    RewindWithoutFlush,
    /// F11: a cut is final when its session is gone, even by a takeover.
    TakenAfterTakeover,
    /// F11: the disks are cut before their rewind has finished.
    CutsWhileResuming,
    /// F11: a cut waits for no checkpoint.
    TakenBeforeStored,
    /// F12: the takeover from a live node ends the session.
    DeposeEndsSession,
}

/// The size of the largest cluster, including a witness.
pub const MAX_NODES: usize = 9;

impl Plan {
    /// Returns the plan for a seed. Most seeds give the small clusters that are most common.
    pub fn new(seed: u64) -> Self {
        let mut rng = Rng::scrambled(!seed);
        let nodes = match rng.range(0, 10) {
            0..2 => 2,
            2..7 => 3,
            _ => rng.range(4, MAX_NODES as u64 + 1) as usize,
        };
        Self::of_size(seed, nodes)
    }

    /// Returns the plan for a seed with 2 to [`MAX_NODES`] nodes. With three or more and an even seed, the last is a
    /// witness.
    pub fn of_size(seed: u64, nodes: usize) -> Self {
        let nodes = nodes.clamp(2, MAX_NODES);
        let witness = nodes > 2 && seed.is_multiple_of(2);
        let end = MAX_NODES + usize::from(witness);
        Self {
            seed,
            kinds: &"cccccccccw"[end - nodes..end],
            disks: (nodes - usize::from(witness)).min(4),
            ft: false,
            third_replica: false,
            ha: seed % 7 != 6,
            // Short settings, so that random faults outlast them.
            settings: HaSettings {
                grace_s: if seed % 4 == 1 { 3 } else { 0 },
                exempt_after_s: [None, Some(0), Some(2)][(seed % 3) as usize],
            },
            faults_ms: if seed % 5 == 4 { 60_000 } else { 12_000 },
            consensus: false,
            trace: false,
            trace_disk: None,
            #[cfg(feature = "mutants")]
            mutant: None,
            #[cfg(feature = "mutants")]
            ft_mutant: None,
            #[cfg(feature = "mutants")]
            flaw: None,
        }
    }

    /// Replaces the instances by one with fault tolerance and two disks, which have a replica on up to three servers.
    pub fn with_ft(self) -> Self {
        Self { disks: super::ft::DISKS, ft: true, ha: true, ..self }
    }

    /// Returns the number of instances. An instance has the index of its first disk.
    pub(crate) fn instances(&self) -> usize {
        if self.ft { 1 } else { self.disks }
    }

    /// Returns the disks of an instance.
    pub(crate) fn disks_of(&self, instance: usize) -> std::ops::Range<usize> {
        if self.ft { 0..self.disks } else { instance..instance + 1 }
    }

    /// Returns whether the nodes are armed at the start.
    pub(crate) fn is_armed(&self) -> bool {
        self.ha && self.kinds.len() >= ha_rules::STRICT_VOTERS
    }

    #[cfg(feature = "mutants")]
    pub(crate) fn has(&self, flaw: Flaw) -> bool {
        self.flaw == Some(flaw)
    }

    #[cfg(not(feature = "mutants"))]
    pub(crate) fn has(&self, _: Flaw) -> bool {
        false
    }
}
