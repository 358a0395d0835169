//! Deliberate protocol bugs, which show that the simulator detects violations. They need the feature `mutants`.

/// A protocol rule to disable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mutant {
    /// O3: writes are acknowledged before the member that lacks them is outdated.
    AckBeforeOutdate,
    /// 5.6: no empty Outdate after a restart of the daemon.
    NoEmptyOutdate,
    /// 7.6: a daemon that resumes without the Raft log trusts its view of the in-sync set.
    ResumeTrustsView,
    /// J5: a replica leaves `must_ack` although its InSync may still be accepted.
    DropBeforeVersionGrew,
    /// J4: InSync is proposed before the replica is in `must_ack`.
    InSyncBeforeMustAck,
    /// 5.1: a Hello is answered before the I/O of older links has completed.
    NoDrainAtHello,
    /// 5.1, for the primary's own replica: it rejoins before its earlier I/O has completed.
    NoOwnDrain,
    /// 5.1: frames of an older link are still read.
    OldLinkStillRead,
    /// O3: the link to an outdated member is kept.
    LinkKeptAfterOutdate,
    /// 5.6: windows are not reconciled.
    NoReconcile,
    /// 5.6: what a promotion copies to a member does not enter its window.
    CopyNotInWindow,
    /// J2: a replica that was never in sync is taken for one of a new disk, which needs no full resync.
    NewReplicaNotFilled,
    /// J3: a copy does not lock its range.
    CopyWithoutLock,
    /// J3: a copy that is being written releases its range when its source is lost.
    CopyUnlockedWithSource,
    /// J8: a hole of the primary's own replica is skipped whatever the others have there.
    SkipsOwnHoles,
    /// J8: a seek does not lock its range.
    SeekWithoutLock,
    /// J8: a seek keeps its range locked for as long as a replica does not answer.
    SeekNeverTimesOut,
    /// J4: no flush before InSync.
    NoFlushBeforeInSync,
    /// J4: writes acknowledged while the replica flushes its copies are not flushed.
    NoFlushAtFinish,
    /// J4: a resynced replica counts as consistent before the bitmaps that it received are durable.
    FinishBeforeMarks,
    /// O3: the bitmap of an outdated member is not seeded.
    WindowNotSeeded,
    /// S4: what is sent to a joining replica is not marked.
    JoiningNotMarked,
    /// S4: secondaries do not mark writes in their bitmaps.
    MarksOnlyAtPrimary,
    /// 5.6: what a newly admitted guest sees is not flushed first.
    NoFlushAtPromotion,
    /// J1: a diverged replica is resynced like any other.
    NoForkTest,
    /// B1: writes do not raise the counter `start`.
    StartNotRaised,
    /// B1: a secondary holds its frames until the raised counter is durable.
    WaitsForRaisedStart,
    /// B3: a rewound replica gets only what its bitmap names.
    RewoundKeepsBitmap,
    /// B3: a rewound replica answers a primary that does not know of that.
    RewoundAcceptsAnyHello,
    /// B4: the last writes before a replica was lost are not compared.
    RecentWritesNotCompared,
    /// B4: they are not compared if it returns from another boot with a window, as the image of a clean replica does.
    CleanImageNotCompared,
    /// B4: they are forgotten when the instance stops or moves.
    RecentWritesEndWithRun,
    /// B4: they leave the activity log unmarked, and are forgotten when the primary's disk process restarts.
    RecentWritesEndWithProcess,
    /// B9: a replica whose data alone went back keeps the high-water mark of its superblock.
    OlderDataKeepsVersion,
    /// O1: an idle primary checks its timeouts only at the next ping, even if a request has arrived.
    StaysIdle,
    /// W1: requests of any run are admitted.
    AnyRun,
    /// W8: writes of zeroes do not count against the limit on bytes in flight.
    ZeroesNotCounted,
    /// S7: a replica that was only slow stays failed.
    SlowFailsForGood,
    /// O8: a member that has failed stays in the in-sync set until the guest writes.
    FailedMemberStays,
    /// J11: an outdated replica begins its join, and so becomes inconsistent, although no member can be read.
    JoinsWithoutSource,
    /// S7: the time in which a replica's thread does not run counts against its device.
    CpuTimeFailsDevice,
    /// S7: a slow replica is reopened although one of its writes has failed.
    ReopenAfterError,
    /// R3: a repair copies from the usual source instead of the named replica.
    RepairFromAnyMember,
    /// S3: a write does not wait until its extent is in the activity log.
    WriteBeforeLog,
    /// S3: only the primary keeps an activity log.
    LogOnlyAtPrimary,
    /// S3: an extent leaves the activity log when its writes are on all members, flushed or not.
    LeavesUnflushed,
    /// S4: an extent leaves the activity log before the bitmaps that take over for it are durable.
    MarksNotStored,
    /// S3: when two extents are merged, the writes to the second are forgotten.
    MergeForgetsHalf,
    /// S3: when an extent is split, its second half leaves the activity log.
    SplitForgetsHalf,
    /// S3: extents are merged however few writes there were.
    ExtentsGrowUnearned,
    /// W9: an expected flush is answered at once, even after a write without FUA.
    ExpectedFlushNeverSyncs,
    /// C1: new writes are not held for a cut.
    CutHoldsNothing,
    /// C1: a cut does not wait for the writes in flight.
    CutWithoutDrain,
    /// C1: a replica that is being resynced takes part in a cut.
    CutOnJoiningReplica,
    /// C10: only the target of a copy counts it as a change.
    CopyNotTracked,
    /// C8: the guest is admitted before the rollback has finished.
    ServesDuringRollback,
    /// C14: the file of a temporary cut claims to have old data.
    TemporaryDataOutlivesCrash,
    /// C14: a release includes a chunk of which it covers only the beginning.
    ReleaseRoundsOutwards,
    /// C14: a write to a released chunk does not count as a change.
    ReleasedWriteNotTracked,
    /// C15: chunks that have changed since the cut are linked too.
    LinksChangedChunks,
    /// C4: after a crash, the activity log does not stand in for the bits that a cut has lost.
    ActivityLogIgnored,
    /// O2: a reconnection restarts `t_out`.
    ReconnectEndsHold,
    /// J5: a connected replica that finishes its join is treated as a lost member.
    JoinTimesOut,
    /// J5: a release waits for a joining replica whose device hangs.
    ReleaseWaitsForJoin,
    /// 5.1: pings are not answered while the superblock is stored.
    NoPongDuringStore,
    /// 5.1: pings are answered however long that store takes.
    PongDuringStalledStore,
    /// O5: a disk still counts as suspended after a replica has joined.
    SuspendedAfterJoin,
    /// O5: a disk counts as suspended although its last member has reconnected.
    SuspendedAfterReconnect,
    /// J5: the refusal of an `InSync` outdates a replica that has left `must_ack` meanwhile.
    LateRefusalOutdates,
    /// O7: a slow joining replica loses its link although it is in `must_ack`.
    SlowJoinLosesLink,
    /// J6: a copy may stay unanswered for as long as the data connection works.
    CopyNeverTimesOut,
    /// J6: the digest that precedes a copy has no timeout.
    DigestNeverTimesOut,
    /// H4: a cancellation that arrives during a promotion leaves `quiesced` set.
    ResumeLostInPromotion,
    /// J7: a member's reconnection is delayed like a join.
    MemberBacksOff,
    /// S7: a replica that has run out of space is never reopened.
    FullFailsForGood,
    /// S7: a replica is reopened without storing the epoch and `start` that it used while it had failed.
    RecoveryForgetsSession,
    /// 5.5: resyncs and verifications ignore the request to yield.
    NeverYields,
    /// O7: a slow replica is never dropped.
    SlowReplicaKept,
    /// O7: a slow replica is dropped although the replicas are known to differ.
    SlowReplicaDroppedDespiteDifference,
    /// 5.6: the copies that were planned from a lost source are still awaited.
    CopiesOutliveSource,
    /// 5.6: a promotion without a source waits for all members, although one would do.
    WaitsForEverySource,
    /// R1: a member is read first however often that has failed.
    FailedReadsForgotten,
    /// R4: an unreadable block is rewritten although the replicas are known to differ.
    RewriteDespiteDifference,
    /// R4: a repair does not wait for the restore of a bad block in the same chunk.
    RepairBesideBadBlock,
    /// R5: a kept digest still counts after its extent was written.
    StaleDigestTrusted,
    /// R5: a write goes unnoticed while the digest of its extent is being stored.
    WriteDuringDigestStoreMissed,
    /// R5: the primary's kept digest counts without those of the other members.
    OneDigestSuffices,
    /// R5: the range lock is released between the decision and the copy.
    SelfRepairUnlocks,
    /// R5: the data of a self-repair is not checked against the kept digest.
    SelfRepairCopiesUnchecked,
    /// R5: an accused member's own digest does not count without those of the others.
    AccusationNeedsEveryDigest,
    /// J9: a resync copies an accused source's damage over the agreed content.
    ResyncSpreadsDamage,
    /// J9: the kept digest does not count for a copy of a part of its extent.
    PartOfExtentNotSpared,
    /// J10: a resync overwrites what may be the only intact copy, without a cut.
    ResyncKeepsNothing,
    /// J10: the copies begin before that cut is durable.
    CopiesBeforeCutIsDurable,
    /// J10: the resync goes on if that cut has failed.
    ResyncDespiteFailedCut,
    /// J10: a resync that has begun before the finding goes on without a cut.
    LateFindingKeepsNothing,
    /// J10: a resync does not wait until a difference that its primary has just met is recorded.
    CopiesBeforeFinding,
}
