//! Jobs: the queue, its locks, and the operations.
//!
//! *Decisions without I/O*: [`queue`] says which job starts next, [`locks`] who may hold what. *Carrying out*: [`Runner`]
//! runs jobs on the master; each [operation](ops) is an `async fn` whose effects are [steps](Context::step), recorded in the
//! replicated state before and after they are done. A new master runs the function again from its beginning; what is
//! recorded as done is not done again, and what was under way is repeated. So every request to a node ([`protocol::agent`]) is
//! written to be repeatable.

mod context;
mod entry;
mod filters;
mod hooks;
mod latency;
pub mod locks;
pub mod ops;
pub mod queue;
mod reservations;
mod runner;
mod threshold;
pub mod visibility;
mod world;

pub use context::{Context, Halt};
pub use entry::Entry;
pub use latency::{Latencies, Latency};
pub use protocol::agent::{CallError, killed};
pub use runner::Runner;
pub use threshold::DRY_RUN;
pub use world::{Authority, ProposeError, Quorum, World, decode_reply};
