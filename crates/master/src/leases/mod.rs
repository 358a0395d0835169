//! Leases on a node of the cluster (protocol, section 8): as a voter, and as the master in office.
//!
//! The decisions are in [`ha`]; here they meet the log, the clock and the other nodes. Messages about leases have a
//! [lane](rpc::Lane::Lease) and tasks of their own: whatever the daemon is busy with, they wait for nobody.

mod desk;
mod doubts;
mod length;
mod voting;

pub(crate) use desk::{Desk, Inbox};
pub(crate) use doubts::Doubts;
pub use length::{FSYNC_PATH, follow_length, time_fsync};
pub(crate) use voting::Voting;

/// Path of the master's question whether it is deposed: [`ha_rules::message::Confirm`], answered by a bool.
pub const CONFIRM_PATH: &str = "/confirm";
/// Path of the question about older masters: [`ha_rules::message::Fence`], answered by [`ha_rules::message::Fenced`], or none.
pub const FENCE_PATH: &str = "/fence";
