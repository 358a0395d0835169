//! What one run is.

use model::HaSettings;
use seeded::Rng;

/// What one run is.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Where the random numbers begin.
    pub seed: u64,
    /// The nodes, a letter each: `c` candidate, `w` witness.
    pub kinds: &'static str,
    /// How many instances there are, with one mirrored disk each.
    pub disks: usize,
    /// Whether automatic failover is on from the beginning; else an operator switches it on, among the faults.
    pub ha: bool,
    /// The grace period, and when nodes are exempted.
    pub settings: HaSettings,
    /// How long faults go on, milliseconds.
    pub faults_ms: u64,
    /// Whether the log is kept by the consensus that ships, not by an oracle.
    pub consensus: bool,
    /// Whether everything that happens is printed.
    pub trace: bool,
    /// The disk of which every event and effect is printed, too.
    pub trace_disk: Option<usize>,
    /// A rule to leave out.
    #[cfg(feature = "mutants")]
    pub mutant: Option<ha_rules::Mutant>,
    /// A fault to build in.
    #[cfg(feature = "mutants")]
    pub flaw: Option<Flaw>,
}

/// A fault of what stands around the decisions: for the tests that show that the invariants see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    /// 7.3: a node says that it is ready to be armed, and gets so only when it reads that in the log.
    ArmedBeforeItKnows,
    /// An order that can't be repeated is sent again like any other.
    AnyOrderRepeated,
    /// E1: a node whose lease is about to end takes itself for exempt.
    ExemptsItself,
    /// E1: only the master's own view decides which voters are absent.
    ProbesFail,
    /// E4: a node confirms a revocation, and stays exempt.
    KeepsExemption,
    /// E5: a returning replica is in sync before the exemption has ended.
    SyncsWhileExempt,
    /// 7.6: [`mirror::engine::Mutant::ResumeTrustsView`].
    #[cfg(feature = "mutants")]
    ResumeTrustsView,
    /// T4: the master does not learn what a node lacks.
    NeedsNotSurveyed,
}

/// The largest cluster, a witness included.
pub const MOST_NODES: usize = 9;

impl Plan {
    /// The cluster that a seed stands for: mostly the small ones that most people have.
    pub fn new(seed: u64) -> Self {
        let mut rng = Rng::scrambled(!seed);
        let nodes = match rng.range(0, 10) {
            0..2 => 2,
            2..7 => 3,
            _ => rng.range(4, MOST_NODES as u64 + 1) as usize,
        };
        Self::of_size(seed, nodes)
    }

    /// The same with so many nodes, from 2 to [`MOST_NODES`]. From three on, with an even seed, the last is a witness.
    pub fn of_size(seed: u64, nodes: usize) -> Self {
        let nodes = nodes.clamp(2, MOST_NODES);
        let witness = nodes > 2 && seed.is_multiple_of(2);
        let end = MOST_NODES + usize::from(witness);
        Self {
            seed,
            kinds: &"cccccccccw"[end - nodes..end],
            disks: (nodes - usize::from(witness)).min(4),
            ha: seed % 7 != 6,
            // Short ones, so that random faults outlast them.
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
            flaw: None,
        }
    }

    /// Whether the nodes are armed at the beginning.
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
