//! The guard: a small process that owns the node's lease, handles to the watched VMs, the watchdog, the master IP, and
//! the daemon and the [disk process](disks), which it starts and restarts (protocol, section 8). [`GuardLink`] is the
//! daemon's connection to it.
//!
//! One task runs the loop ([`run`]). It passes timer ticks, the daemon's messages, the master's answers and VM exits to
//! [`ha_rules::guard::Guard`], which takes every decision, and executes the effects.
//!
//! Invariants:
//! - No protected guest runs without a lease (L8). To meet that deadline whatever else hangs, the guard takes no part
//!   in disk I/O, locks its memory, and runs at real-time priority.
//! - Renewals stop if the daemon or the disk process stays silent or keeps crashing (L9).
//! - While the guard restarts, [`enforce_lease`] and [`GuardLink`] enforce the lease. The watched runs are saved in the
//!   run directory, so that the next guard enforces it before any daemon connects.

mod clock;
pub mod disks;
pub mod files;
#[cfg(test)]
mod frozen;
#[cfg(test)]
mod fuzz;
mod guests;
mod lease_enforcer;
mod link;
mod listener;
pub mod priority;
mod process;
mod renewals;
mod server;
mod shutdown;
mod supervisor;
mod timer;
mod watchdog;
mod wire;

#[cfg(test)]
mod tests;

use base::chain;

pub use clock::{boot_id, boottime, next_tick};
pub use ha_rules::Times;
pub use lease_enforcer::enforce_lease;
pub use link::{GuardError, GuardLink};
pub use listener::{Listener, SOCKET_CHECK_INTERVAL};
pub use process::{GuardConfig, GuardStartError, run};
pub use renewals::LEASE_PATH;
pub use shutdown::{kill_paused, kill_protected};
pub use wire::{MasterIp, Peers};

/// The guard's socket in the run directory.
const SOCKET: &str = "guard.sock";
/// The file, in the run directory, in which the guard saves its runs for its successor.
const RUNS_FILE: &str = "guard.runs";
/// The file, in the run directory, that the active guard locks.
const LOCK_FILE: &str = "guard.lock";

/// Returns the guard's initial times, from the lease duration that the daemon last recorded.
pub fn times(state_dir: &std::path::Path) -> Times {
    Times::for_lease(std::time::Duration::from_millis(crate::files::saved_lease_ms(state_dir).into()))
}
