//! Jobs: the queue, its locks, and the operations.
//!
//! [`queue`] decides which job starts next and [`locks`] which job may hold which lock; neither does I/O. [`Runner`]
//! executes jobs on the master. Each [operation](ops) is an `async fn` whose side effects are [steps](Context::step),
//! recorded in the replicated state before and after they run. A new master replays the function from the start: it
//! skips completed steps and repeats the one that was in progress. Every node RPC must therefore be idempotent.

mod brief_lock;
mod context;
mod entry;
mod filters;
pub mod grants;
pub mod guests;
mod hooks;
mod latency;
pub mod locks;
pub mod members;
pub mod ops;
mod preflight;
pub mod queue;
mod reservations;
mod runner;
mod timeline;
pub mod visibility;
mod world;

pub use context::{Context, Halt, NodeCall};
pub use entry::Entry;
pub use latency::{Latencies, Latency};
pub use ops::inspect;
pub use preflight::{DRY_RUN, has_acted};
pub use protocol::agent::{CallError, killed};
pub use runner::Runner;
pub use world::{Authority, ProposeError, Quorum, World, decode_reply};
