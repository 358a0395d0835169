//! The mirror engine: the disk replication protocol, without I/O (protocol, sections 2 to 6 and 10).
//!
//! A [`Replica`] owns the protocol state of one replica of one disk, as primary or secondary: its superblock, activity
//! log, bitmaps and write window, its links, and the guest requests in flight.
//!
//! It is a state machine. The driver's loop passes it an [`Event`] and the time, then executes the [`Effect`]s that it
//! returns. The engine has no clock, thread, socket or file, so the simulator runs exactly the code that ships.
//!
//! # Invariants
//! - A write is acknowledged only when every replica in `must_ack` has it (W5), and `must_ack` always contains the
//!   committed in-sync set (W6). A *member* is a replica in that set.
//! - An epoch is durable before anything is applied or acknowledged in it, and lower epochs are rejected from then on
//!   (S1).
//! - An extent is durable in the activity log before a write to it reaches the backing device (S3).
//! - Every block that may differ from a non-member is in that replica's bitmap or in the activity log (S4).
//! - A replica that loses its role holds guest requests; it never fails them (W1).
//!
//! # What the driver guarantees
//! - The effects of one step start in order. A change to the *boot-scoped* record ([`Effect::Boot`]) completes before
//!   the next effect starts: it is a plain write to a file on a tmpfs.
//! - Every [`Effect::Io`], [`Effect::Cut`], [`Effect::Store`] and [`Effect::Propose`] completes exactly once, in any order. An I/O is
//!   never reported as complete while it is still running.
//! - The frames of one connection are delivered in order, or the connection ends. Nothing is delivered after
//!   [`Event::Disconnected`] or [`Effect::Close`], and frames sent on a closed connection are dropped.
//! - A [`View`] is a committed state. Views may be late, skip states and repeat. [`Event::Promote`] carries one that
//!   was read with a barrier after the promotion was committed.
//! - A boot-scoped record from another boot is cleared before the replica is opened, and passed as absent.
//! - Guest requests lie within the disk, and the export bounds their number.

mod activity;
mod base;
mod bitmap;
mod config;
mod cut;
mod effect;
mod event;
mod flush;
mod guest;
mod link;
mod locks;
pub(crate) mod mutant;
mod old_data;
mod outdate;
mod peer;
mod position;
mod primary;
mod promote;
mod quiesce;
mod rate_limit;
mod read;
mod replica;
mod resync;
mod secondary;
mod seek;
mod self_repair;
mod slow;
mod solo;
mod status;
mod stored;
mod unreadable;
mod verify;
mod write;
mod write_through;

pub(crate) use bitmap::Words;
pub use bitmap::{BLOCK, Bitmap};
pub use config::Config;
pub use cut::rollback_run;
pub use effect::{BootChange, DiskCommand, Effect, GuestError, GuestReply, Io, Notice, StoreKind};
pub use event::{Conn, Event, GuestOp, GuestRequest, IoFailed, IoId, IoResult, Outcome, ProposalId, RequestId, View};
#[cfg(feature = "mutants")]
pub use mutant::Mutant;
pub use position::WritePosition;
pub use replica::{OpenParams, Replica};
pub use status::{HeldBack, PeerStatus, ReplicaStatus, RoleStatus, Status, VerifyStatus};
pub use stored::{Activity, BootRecord, MarkRecord, Recorded, Session, Stored, Superblock, Trailer, WindowEntry};

/// A time on the driver's monotonic clock, in microseconds from an arbitrary origin.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Micros(pub u64);

impl Micros {
    /// Returns the time `ms` milliseconds later.
    pub fn plus_ms(self, ms: u64) -> Self {
        Self(self.0 + ms * 1000)
    }

    /// Returns the milliseconds since `earlier`.
    pub fn ms_since(self, earlier: Micros) -> u64 {
        self.0.saturating_sub(earlier.0) / 1000
    }
}
