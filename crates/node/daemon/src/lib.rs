//! The daemon of a node: its membership in a cluster, and the wiring of the crates `agent` and `master`.
//!
//! It initializes, joins and leaves a cluster, performs forced recovery, and evacuates the node before a shutdown. While the
//! node is a member it serves the node port, runs the background tasks of agent and master, and routes clients' requests to the
//! master. The API reaches all of this through one [`Handle`](protocol::handle::Handle), see [`Daemon::handle`].

mod audit;
mod authority;
mod backup_files;
mod bootstrap;
mod console;
mod daemon;
mod events;
#[cfg(test)]
mod frozen;
#[cfg(test)]
mod fuzz;
mod generations;
mod joining;
mod load;
mod recovery;
mod report;
mod requests;
mod restricted;
mod scrape;
mod service;
mod shutdown;
mod ssconf;
mod transport;

use protocol::chain;

pub use self::bootstrap::is_taken;
pub use self::daemon::{Daemon, StartError, start};

/// Threads for work that grows with the replicated state: applying log entries, snapshots, and the tasks that scan all instances.
static STATE_POOL: rpc::pool::Pool = rpc::pool::Pool::new("state", 2, guard::priority::daemon_thread);
