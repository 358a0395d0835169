//! Deliberate faults, for the tests that show that the simulation finds them. Only the feature `testing` can choose one.

/// A rule that is left out (protocol, 8.7).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// V1: a vote is requested once, and not waited for as long as an fsync may take.
    VoteTimesOut,
    /// V2: a voter grants pre-votes while its vote is being stored.
    PreVoteWhileVoting,
    /// V3: the answer to a heartbeat waits for pending writes.
    HeartbeatWaitsForFlush,
    /// A3: an entry without a signature is applied.
    UnsignedEntryApplied,
    /// A3: any signature is accepted on an entry.
    SignatureNotVerified,
    /// A3: the position of a signed entry is not compared with that of the last one.
    ReplayedEntryApplied,
    /// A4: a snapshot from a witness is installed without a valid signature.
    UnsignedSnapshotInstalled,
    /// A4: every snapshot from a witness is refused, even a signed one.
    SignedSnapshotRefused,
    /// A4: members also make snapshots that no master candidate has signed.
    SnapshotMadeUnsigned,
}
