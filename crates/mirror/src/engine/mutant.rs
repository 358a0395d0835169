//! Deliberate faults, for the tests of the tests: a simulation that does not find them proves nothing. They exist only
//! with the feature `mutants`.

/// A rule that is left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mutant {
    /// O3: writes are acknowledged before the member that lacks them is outdated.
    AckBeforeOutdate,
    /// 5.6: no empty Outdate after a restart of the daemon.
    NoEmptyOutdate,
    /// 7.6: a daemon that resumes without the log takes its view of the in-sync set for current.
    ResumeTrustsView,
    /// J5: a replica leaves `must_ack` although its InSync may still be accepted.
    DropBeforeVersionGrew,
    /// J4: InSync is proposed before the replica is in `must_ack`.
    InSyncBeforeMustAck,
    /// 5.1: a Hello is answered before the I/O of older links has ended.
    NoDrainAtHello,
    /// 5.1, for the primary's own replica: it joins again before the I/O of its time as a member has ended.
    NoOwnDrain,
    /// 5.1: frames of an older link are still read.
    OldLinkStillRead,
    /// O3: the link to an outdated member is kept.
    LinkKeptAfterOutdate,
    /// 5.6: windows are not reconciled.
    NoReconcile,
    /// 5.6: what a promotion copies to a member does not enter its window.
    CopyNotInWindow,
    /// J3: a copy does not lock its range.
    CopyWithoutLock,
    /// J4: no flush before InSync.
    NoFlushBeforeInSync,
    /// J4 as first written: nothing flushes what is answered while the replica flushes its copies.
    NoFlushAtFinish,
    /// J4: a replica that was resynced counts as consistent before the bitmaps that it was told are durable.
    FinishBeforeMarks,
    /// O3: the bitmap of an outdated member is not seeded.
    WindowNotSeeded,
    /// S4: what is sent to a joining replica is not marked.
    JoiningNotMarked,
    /// S4: secondaries don't mark.
    MarksOnlyAtPrimary,
    /// 5.6: what a newly admitted guest sees is not flushed first.
    NoFlushAtPromotion,
    /// J1: a replica with writes that are not part of the disk's history is resynced like any other.
    NoForkTest,
    /// W1: requests of any run are admitted.
    AnyRun,
    /// W8: writes of zeroes don't count against the limit of bytes under way.
    ZeroesNotCounted,
    /// S7: a replica that was only slow stays failed.
    SlowFailsForGood,
    /// S7: a slow replica is opened again although one of its writes has failed.
    ReopenAfterError,
    /// R3: a repair copies from the usual source, and not from the replica that was named.
    RepairFromAnyMember,
    /// S3: a write does not wait until its extent is in the activity log.
    WriteBeforeLog,
    /// S3: only the primary keeps an activity log.
    LogOnlyAtPrimary,
    /// S3: an extent leaves the activity log when its writes are on all members, flushed or not.
    LeavesUnflushed,
    /// S4: an extent leaves the activity log before the bitmaps are durable that stand for it.
    MarksNotStored,
}
