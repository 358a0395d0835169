//! The primary's state for each replica. Its own replica is tracked like the others, but has no link.

use model::{NodeId, ReplicaId, Version};

use super::event::Conn;
use super::old_data::OldData;
use super::slow::Lag;
use super::{Bitmap, Micros};
use crate::wire::{Link, Range, ReplicaState};

/// A replica's progress towards membership. The order of the variants matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    /// No link; it will be retried.
    Down,
    /// The data connection is being established.
    Opening,
    /// Hello was sent.
    Greeting,
    /// A member that has answered during promotion. It gets copies, but no writes yet.
    Ready,
    /// Its resync is starting; from here on it gets every write.
    Starting,
    /// Dirty blocks are being copied to it.
    Syncing,
    /// Everything was copied; waiting for the flush with this number.
    Flushing(u64),
    /// It is in `must_ack`, and must still acknowledge the writes up to this number.
    Confirming(u64),
    /// `FinishSync` was sent.
    Finishing,
    /// It is durably consistent; its `InSync` is due or pending.
    Joined,
    /// It is in the in-sync set.
    Member,
}

/// Writes that a replica has acknowledged but is not known to have flushed.
#[derive(Debug, Default)]
pub(super) struct Unflushed {
    /// Acknowledged since the last flush was sent.
    fresh: Bitmap,
    /// Acknowledged before the flush with this number was sent.
    flushing: Vec<(u64, Bitmap)>,
}

impl Unflushed {
    pub fn record_ack(&mut self, range: Range) {
        self.fresh.set(range);
    }

    /// Records that a flush was sent.
    pub fn begin(&mut self, upto: u64) {
        self.flushing.push((upto, std::mem::take(&mut self.fresh)));
    }

    /// Records that a flush, and thus every earlier one, is confirmed. Returns the blocks covered.
    pub fn confirm(&mut self, upto: u64) -> Bitmap {
        let mut covered = Bitmap::default();
        self.flushing.retain(|(number, bits)| {
            if *number <= upto {
                covered.add(bits);
            }
            *number > upto
        });
        covered
    }

    pub fn is_empty(&self) -> bool {
        self.fresh.is_empty() && self.flushing.iter().all(|(_, bits)| bits.is_empty())
    }

    pub fn all(&self) -> Bitmap {
        let mut all = self.fresh.clone();
        for (_, bits) in &self.flushing {
            all.add(bits);
        }
        all
    }
}

/// Acknowledgements that are held for a member whose link was lost (O1).
#[derive(Clone, Copy)]
pub(super) struct Hold {
    pub since: Micros,
    /// The hold lasts until the member has answered all writes and flushes with a lower sequence number.
    pub next_seq: u64,
}

pub(super) struct Peer {
    pub rid: ReplicaId,
    pub slot: u8,
    pub node: NodeId,
    /// Whether this is the primary's own replica.
    pub local: bool,
    pub stage: Stage,
    pub link: Link,
    pub data: Option<Conn>,
    /// The resync connection, and whether it is established.
    pub resync: Option<(Conn, bool)>,
    pub last_heard: Micros,
    pub last_ping: Micros,
    /// Since when an operation has been waiting for it while connected.
    pub waiting_since: Option<Micros>,
    pub hold: Option<Hold>,
    pub lag: Lag,
    /// When it last answered a copy.
    pub last_copied: Micros,
    /// When it last answered the digest that precedes a copy.
    pub last_digested: Micros,
    /// How often it was lost during a read, or could not read for a copy (R1).
    pub failed_reads: u64,
    pub retry_at: Micros,
    /// Its last reply to a Hello.
    pub state: Option<Box<ReplicaState>>,
    /// The boot ID of its node when it became a member.
    pub boot: Option<String>,
    /// The highest sequence number that it has acknowledged.
    pub acked: u64,
    pub unflushed: Unflushed,
    /// The bitmap is known to cover everything that it lacks, even if it loses its unflushed writes.
    pub exact: bool,
    /// The last writes before it was lost (B4).
    pub recent: Vec<Range>,
    /// When they were noted.
    pub lost_at: Micros,
    pub old_data: OldData,
    /// Blocks to copy.
    pub todo: Bitmap,
    /// The blocks of `todo` that may well be equal, and are compared by digest first.
    pub compare_first: Bitmap,
    pub cursor: u64,
    /// Bytes copied since the last flush.
    pub copied: u64,
    pub joins: Vec<Micros>,
    /// Why it was last refused, to report each reason once.
    pub refused: Option<&'static str>,
    /// It has announced that it is shutting down.
    pub left: bool,
    /// The version that it has adopted.
    pub adopted: Version,
    /// The version named by the last `InSync` that was proposed for it.
    pub proposed: Option<Version>,
}

impl Peer {
    pub fn new(rid: ReplicaId, slot: u8, node: NodeId, local: bool, now: Micros) -> Self {
        Self {
            rid,
            slot,
            node,
            local,
            stage: Stage::Down,
            link: Link::default(),
            data: None,
            resync: None,
            last_heard: now,
            last_ping: now,
            waiting_since: None,
            hold: None,
            lag: Lag::default(),
            last_copied: now,
            last_digested: now,
            failed_reads: 0,
            retry_at: now,
            state: None,
            boot: None,
            acked: 0,
            unflushed: Unflushed::default(),
            exact: false,
            recent: Vec::new(),
            lost_at: now,
            old_data: OldData::NotKept,
            todo: Bitmap::default(),
            compare_first: Bitmap::default(),
            cursor: 0,
            copied: 0,
            joins: Vec::new(),
            refused: None,
            left: false,
            adopted: Version::default(),
            proposed: None,
        }
    }

    /// Returns the next run of blocks to copy, of at most `max_len` bytes.
    pub fn next_todo(&self, max_len: u64) -> Option<Range> {
        self.todo.next_run(self.cursor, max_len).or_else(|| self.todo.next_run(0, max_len))
    }

    /// Whether it receives the guest's writes.
    pub fn receives_writes(&self) -> bool {
        self.stage >= Stage::Starting
    }

    /// Whether it can be sent requests.
    pub fn is_linked(&self) -> bool {
        self.stage >= Stage::Ready
    }

    /// Whether it can receive copies: windows during promotion, dirty blocks during a resync and, as a member, repairs
    /// after a verification or a read error.
    pub fn receives_copies(&self) -> bool {
        matches!(self.stage, Stage::Ready | Stage::Syncing | Stage::Member)
    }
}
