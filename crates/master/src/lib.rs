//! The master: what a node does while it is the Raft leader, and the other nodes' side of those duties.
//!
//! [`ControlPlane`] lives as long as the node is a member. It owns the node's vote on leases, its job [`archive`] and, while the
//! node is master, the [`MasterTerm`] of that term. That in turn owns the lease server, the job runner, the HA controller and the
//! master IP. Both use the node's handles in [`agent::Member`], which refers to neither.
//!
//! The loop is [`watch_leadership`]. It waits until Raft elects this node, commits an entry that makes it master for that term, and runs
//! the term's tasks. When the term ends it drops them all and removes the master IP.
//!
//! Invariants:
//! - The master acts only after that entry is committed. Its proposals and node RPCs carry its term, so the state machine and
//!   the nodes reject those of a deposed master.
//! - Nothing in memory is passed from one term to the next. A new master resumes jobs and takeovers from the replicated state.
//! - A lease is granted only after a quorum has confirmed the term (L2).
//! - A leader whose state has a fault, or that lacks the cluster key, transfers the leadership instead of becoming master (U6).

pub mod archive;
mod control;
mod disks;
mod explain;
pub mod leases;
mod lookup;
mod office;
mod requests;
mod scrub;
mod secrets;
pub mod upgrade;
mod users;

use protocol::chain;

pub use self::control::ControlPlane;
pub use self::lookup::{ADDRESS_PROBE_TIMEOUT, resolve};
pub use self::office::{MasterTerm, uplinks, watch_leadership};
pub use self::requests::{
    as_master, confirmed_state, has_master, is_master, job_wait_timeout, no_candidate, no_master,
};
pub use self::secrets::KEYS_PATH;
