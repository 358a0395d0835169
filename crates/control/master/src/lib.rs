//! The master: what a node does while it is the Raft leader, and the other nodes' side of those duties.
//!
//! [`ControlPlane`] lives as long as the node is a member. It owns the node's vote on leases, its job [`archive`] and, while the
//! node is master, the [`MasterTerm`] of that term. That in turn owns the lease server, the job runner, the HA controller and the
//! master IP. Both use the node's [`agent::Member`] and [`agent::Agent`], which refer to neither.
//!
//! The loop is [`watch_leadership`]. The module `term` describes it, and lists the invariants.

mod admission;
pub mod alerts;
pub mod archive;
mod backups;
mod balance;
pub mod certificate;
mod config;
mod control;
mod directories;
mod disks;
mod drives;
mod edits;
mod expiry;
mod explain;
mod grants;
pub mod health;
pub mod leases;
mod live;
mod names;
mod preview;
mod projects;
mod requests;
mod restricted;
mod scrub;
mod secrets;
pub mod ssh_servers;
mod term;
pub mod upgrade;
mod user_groups;
mod users;

use protocol::chain;

pub use self::control::ControlPlane;
pub use self::requests::{
    as_master, confirmed_state, has_master, is_master, job_wait_timeout, no_candidate, wait_timed_out,
};
pub use self::secrets::KEYS_PATH;
pub use self::term::{MasterTerm, uplinks, watch_leadership};
pub use self::users::credential;

/// Timeout for probing an address on the local network. An unused address stays silent for longer.
pub const ADDRESS_PROBE_TIMEOUT: std::time::Duration = std::time::Duration::from_millis(300);
