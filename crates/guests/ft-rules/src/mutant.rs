//! Mutants: deliberate faults that the simulation must detect. Selectable only with the feature `mutants`.

/// A deliberately violated rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// F4: frames leave as soon as their checkpoint is captured.
    ReleasesBeforeStored,
    /// F4: frames are held only once the first checkpoint is confirmed.
    HoldsFromFirstAck,
    /// F4: frames leave without a lease.
    ReleasesWithoutLease,
    /// F7: a full undo log skips writes.
    UndoWithGap,
    /// F8: frames leave when the primary gives up, before that is committed.
    ReleasesOnTimeout,
    /// F8: a takeover counts as any other end of the session.
    ReleasesAfterTakeover,
    /// F8: the timeout also runs between checkpoints.
    TimerRunsWhileIdle,
    /// F10: one disk is rewound after the other.
    RewindDiskByDisk,
}

/// The injected mutant, if any.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ActiveMutant(pub Option<Mutant>);

impl ActiveMutant {
    pub fn is(self, mutant: Mutant) -> bool {
        cfg!(feature = "mutants") && self.0 == Some(mutant)
    }
}
