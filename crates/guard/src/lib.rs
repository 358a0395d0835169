//! The guard: a small process beside the daemon that renews the node's lease and pauses protected guests when it expires
//! (protocol, section 8); and [`GuardLink`], the daemon's connection to it.
//!
//! The process owns the lease, the list of watched guests, the hardware watchdog, and the daemon, which it starts and restarts.
//!
//! One task does all the work ([`run`]). It waits for its timer, a message of the daemon, an answer of the master or the exit of
//! a guest, passes that to [`ha_rules::guard::Guard`], which takes every decision, and executes the effects.
//!
//! Invariants:
//! - A protected guest runs only while the lease is valid. The guard does no I/O on guests' disks, locks its memory and has
//!   real-time priority, so that it pauses guests in time whatever else hangs on the node.
//! - The lease is renewed only while the daemon responds (L9).
//! - The lease is enforced while the guard restarts, too: by [`lookout()`] and by [`GuardLink`]. The next guard reads the list
//!   of watched guests from the run directory.

mod clock;
pub mod files;
#[cfg(test)]
mod frozen;
#[cfg(test)]
mod fuzz;
mod guests;
mod lease_enforcer;
mod link;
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

use protocol::chain;

pub use clock::{boot_id, boottime};
pub use ha_rules::Times;
pub use lease_enforcer::enforce_lease;
pub use link::{GuardError, GuardLink};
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
