//! What a node does on request, and the local state that it needs for that.
//!
//! It consists of parts, each a directory with one type that owns the part's state. A part uses only those that
//! [`Agent::start`] creates before it, and the [`Member`], which exists while the node is in a cluster. [`Agent`] composes
//! the parts, and dispatches the node RPCs to them. `docs/internals/architecture.md` lists what each part owns.
//!
//! Nothing here knows whether this node is the master: the crates `master` and `daemon` build on these two types.

// What the parts share.
mod certificates;
mod config;
mod host;
pub mod mounts;
mod records;
mod run_locks;
mod secrets;
pub mod state_dir;
mod tasks;
mod tunnel;

// The parts.
mod backups;
mod capture;
mod ceph;
pub mod copier;
mod disks;
mod drives;
pub mod ft;
mod guests;
mod hypervisors;
pub mod image;
mod inspector;
mod lease;
mod machines;
mod member;
pub mod migration;
pub mod networks;
mod observer;

// What is built on them.
mod agent;
mod drill;

#[cfg(test)]
mod frozen;

// Not `rpc::offload`, whose few permits a hung disk would exhaust.
use fsutil::blocking;
use protocol::{Failure, chain};

pub use self::agent::{Agent, run_ceph, run_guard_updates, run_upkeep};
pub use self::backups::{probe_repository, relay as backup_relay};
pub use self::certificates::hosts;
pub use self::config::{Config, OS_SEARCH_PATH, QEMU_USER, lease_duration, master_ip_lease};
pub use self::guests::{kill_protected, without_daemon};
pub use self::host::fencing::run as run_fence_agent;
pub use self::host::programs::check_program;
pub use self::inspector::{equipment, host_names};
pub use self::machines::firewall::Firewall;
pub use self::member::{AGENT_PATH, Member, greeting, is_destroyed, names, now, report, to_fault};
pub use self::secrets::{CaSigner, KeySet, Readers};
pub use fault;
pub use host_drives::Scope as DriveScope;

/// The latest results of this node's probes, for the cluster's health. Each probe writes its own fields.
pub type SharedProbes = parking_lot::Mutex<protocol::health::Probes>;

/// Converts an error, with its chain of causes, to a [`Failure`].
pub fn to_failure(error: impl std::error::Error) -> Failure {
    Failure::failed(chain(&error))
}
