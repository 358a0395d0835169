//! How much is explored, and which rule is left out.

/// A rule that is left out, for the tests of the tests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// O3: a write is acknowledged before the member that lacks it is outdated.
    OutdateBeforeAck,
    /// Section 3: commands of a primary are compared with the version.
    CompareAndSet,
    /// 5.6, step 1: a restarted daemon begins with an empty Outdate.
    EmptyOutdate,
    /// 5.6, step 3: windows are reconciled.
    Reconcile,
    /// The same: what is copied to a member is in its window until all members have it.
    CopiesInWindow,
    /// J4: a replica is in `must_ack` before its InSync is proposed.
    MustAckBeforeInSync,
    /// J5: it leaves `must_ack` only when the version has grown.
    VersionGrewBeforeDrop,
    /// 5.1: a Hello is answered when the I/O of older links has ended, and their frames are never read again.
    DrainAtHello,
    /// J3: a copy holds the lock of its range.
    CopyLocks,
    /// J4: a replica has flushed before its InSync is proposed.
    FlushBeforeInSync,
    /// J4, as the simulation has mended it: it flushes again at the end.
    FlushAtFinish,
    /// 5.6, step 5: what a new guest is shown is flushed on all members.
    FlushAtPromotion,
    /// Section 10: the source continues only when it has seen the migration ended.
    AskBeforeContinuing,
}

/// How much may happen in one run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Left {
    /// Writes of guests.
    pub writes: u8,
    /// Flushes of guests.
    pub flushes: u8,
    /// Links that break.
    pub breaks: u8,
    /// Daemons that are restarted.
    pub restarts: u8,
    /// Nodes that lose their power.
    pub power: u8,
    /// Instances that are given to another node, because their owner is declared dead.
    pub takeovers: u8,
    /// Proposals whose proposer gives up waiting, and that may be committed at any later time.
    pub delays: u8,
    /// Orderly ends of the instance, each followed by a start anywhere.
    pub stops: u8,
    /// Live migrations; at most one.
    pub moves: u8,
    /// Changes of the master.
    pub offices: u8,
}

/// What is explored.
#[derive(Clone, Copy, Debug)]
pub struct Size {
    pub replicas: usize,
    /// The block that each write goes to, in order.
    pub blocks: &'static [usize],
    pub left: Left,
    /// Primaries that were replaced and live on at once.
    pub zombies: usize,
    pub without: Option<Rule>,
}

impl Size {
    pub fn lacks(&self, rule: Rule) -> bool {
        self.without == Some(rule)
    }
}
