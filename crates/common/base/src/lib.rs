//! Identifiers, named limits and text: what crates share without knowing the cluster's state.

mod errors;
mod ids;
pub mod limits;
pub mod paths;
pub mod spelling;
pub mod text;
// It reads the clock, but decides only what is logged.
#[allow(clippy::disallowed_methods, clippy::disallowed_types)]
mod throttle;
mod time;

pub use errors::chain;
pub use ids::{
    DiskId, Generation, GroupId, Incarnation, InstanceId, JobId, NetworkId, NodeId, ReplicaId, RunId, SnapshotId, Uuid,
};
pub use throttle::LogThrottle;
pub use time::{CLOCK_MARGIN_S, Timestamp};
