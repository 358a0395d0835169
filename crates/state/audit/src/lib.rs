//! A server's copy of the audit trail (`docs/internals/audit-format.md`).
//!
//! The trail is a set of records outside the replicated state. Each server holds all of it, and nothing orders their
//! writes: two versions of a record have the same position and are merged, so copies converge in any order.
//!
//! | module | job |
//! |---|---|
//! | `follower` | derives the records of jobs and takeovers from the state |
//! | `trail` | queues records, so that no caller depends on the disk |
//! | `store` | keeps them in a redb file, and searches them |
//! | `shares` | says whose space a record takes |
//! | `syslog` | passes them on |
//!
//! `daemon::audit` exchanges records with the other servers.

mod follower;
mod shares;
mod store;
mod syslog;
#[cfg(test)]
mod testing;
mod trail;

use model::Timestamp;
use protocol::audit::{Kind, Outcome, Record};

pub use self::follower::{Follower, of_job};
pub use self::store::{Arrivals, Batch, Error, Store};
pub use self::trail::{Settings, Trail};

/// Returns the note of a gap on the day of `at`. One text has one position each day, so repeating it takes no space.
pub fn gap_of_day(at: Timestamp, user: &str, text: &str) -> Record {
    let day = at.0 - at.0 % DAY_US;
    let gap = Record::new(Timestamp(day), hash(text), Kind::Gap, user, text);
    gap.end(Timestamp(day.saturating_add(DAY_US)), Outcome::Unknown, None)
}

/// Hashes a text to a key of the index or a record's ID. It is part of the stored format.
fn hash(text: &str) -> u64 {
    let digest = ring::digest::digest(&ring::digest::SHA256, text.as_bytes());
    digest.as_ref().first_chunk().copied().map_or(0, u64::from_be_bytes)
}

const DAY_US: u64 = 86_400_000_000;
