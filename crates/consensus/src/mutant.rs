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
}
