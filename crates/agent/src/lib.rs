//! What a node does on request, and the local state that it needs for that.
//!
//! [`Agent`] manages the guests, disks and NICs of this node, whether or not the node is in a cluster. [`Member`] adds the
//! handles of a node in a cluster: its identity, the Raft log and the client for other nodes. It checks the sender and the
//! term of each node RPC before the agent executes it, and runs the node's side of [`migration`] and of [`remus`].
//!
//! Nothing here knows whether this node is the master: the crates `master` and `daemon` build on a [`Member`].

mod agent;
mod certificates;
mod cloud_init;
mod config;
pub mod fault;
#[cfg(test)]
mod frozen;
pub mod library;
mod master_ip;
mod member;
pub mod migration;
pub mod mounts;
pub mod networks;
pub mod remus;
mod repositories;
mod secrets;
pub mod state_dir;

use protocol::{Failure, chain};

pub use self::agent::upkeep::run as run_upkeep;
pub use self::agent::{Agent, check_program, kill_protected, without_daemon};
pub use self::certificates::hosts;
pub use self::config::{Config, OS_SEARCH_PATH, QEMU_USER, master_ip_lease};
pub use self::member::updates::run_guard_updates;
pub use self::member::{AGENT_PATH, Member, greeting, is_destroyed, names, now, report, to_fault};
pub use self::secrets::{CaSigner, KeySet, Readers};

/// Converts an error, with its chain of causes, to a [`Failure`].
pub fn to_failure(error: impl std::error::Error) -> Failure {
    Failure::failed(chain(&error))
}
