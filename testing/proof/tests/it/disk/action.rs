//! The actions of the model.

use super::set::Set;

/// One action. Nodes and blocks are identified by index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// The guest on this node writes.
    Write(u8),
    /// The guest on this node flushes.
    Flush(u8),
    /// A write completes on a node's device, and is acknowledged if there is a link.
    Done(u8, u8),
    /// A resync copy completes on a node's device.
    Copied(u8, u8),
    /// A write from an older link reaches the device.
    Late(u8, u8),
    /// A primary opens a link.
    Hello(u8, u8),
    /// The link between a primary and a replica breaks.
    Break(u8, u8),
    /// A primary stops waiting for a member (O3, 5.6).
    Timeout(u8, u8),
    /// A command is committed.
    Commit(u8),
    /// A primary learns the outcome of its command.
    LearnOutcome(u8),
    /// A primary stops waiting for that outcome.
    AbandonProposal(u8),
    /// A primary reads the Raft log.
    ReadLog(u8),
    /// A node is promoted, as the Raft log says.
    Promote(u8),
    /// The master declares the owner dead and assigns the instance to this node.
    Takeover(u8),
    /// A node starts a new generation.
    Join(u8),
    /// A daemon is restarted.
    Restart(u8),
    /// A node loses power. Of its unflushed blocks, these survive.
    Power(u8, Set),
    /// The instance is stopped cleanly.
    Stop,
    /// The instance is started on this node.
    Start(u8),
    /// A migration to this node starts.
    Prepare(u8),
    /// The memory has arrived, and the guest is paused on both nodes.
    Arrive,
    /// The source is closed, drained and flushed (H4).
    Quiesce,
    /// The master proposes the handover (H5).
    Handover,
    /// The master proposes to cancel the migration.
    Cancel,
    /// Another node becomes master.
    NewMaster,
    /// The source resumes its guest.
    Continue,
}
