//! What can happen.

use crate::set::Set;

/// One event. Nodes are named by their place, and so are blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// The guest of that node writes.
    Write(u8),
    /// It flushes.
    Flush(u8),
    /// A write has ended on a node's medium, and is answered if there is a link.
    Done(u8, u8),
    /// A copy has.
    Copied(u8, u8),
    /// Something of an older link gets to the medium.
    Late(u8, u8),
    /// A primary opens a link.
    Hello(u8, u8),
    /// The link between a primary and a replica breaks.
    Break(u8, u8),
    /// A primary waits no longer for a member (O3, 5.6).
    Timeout(u8, u8),
    /// A command is committed.
    Commit(u8),
    /// A primary hears what became of its command.
    Hear(u8),
    /// It gives up waiting for that.
    Forget(u8),
    /// It reads the log.
    See(u8),
    /// It begins to serve, as the log says.
    Promote(u8),
    /// The master declares the owner dead, and gives the instance to that node.
    Takeover(u8),
    /// A node begins a life.
    Join(u8),
    /// A daemon is restarted.
    Restart(u8),
    /// A node loses its power; of what was not flushed, these blocks are kept.
    Power(u8, Set),
    /// The instance is stopped in good order.
    Stop,
    /// It is started on that node.
    Start(u8),
    /// A migration to that node begins.
    Prepare(u8),
    /// The memory has arrived: the guest stands still on both nodes.
    Arrive,
    /// The source is closed, drained and flushed (H4).
    Quiesce,
    /// The master asks for the handover (H5).
    Handover,
    /// It asks to cancel the migration.
    Cancel,
    /// Another master takes office.
    Office,
    /// The source lets its guest go on.
    Continue,
}
