//! Job locks, as queries show them.

use model::JobId;

/// How a lock is held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Together with others.
    Shared,
    /// Alone.
    Exclusive,
}

/// A lock that somebody holds or waits for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LockRow {
    /// How it is held; `None`: it is free, and those who wait for it wait for others too.
    pub mode: Option<Mode>,
    /// By whom.
    pub owners: Vec<JobId>,
    /// Who waits for it, in the order in which they get it.
    pub pending: Vec<(Mode, JobId)>,
}
