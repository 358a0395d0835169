//! The recent load of an instance.

use model::Timestamp;
use serde::{Deserialize, Serialize};

/// Seconds between two samples.
pub const SAMPLE_INTERVAL_S: u64 = 10;
/// Seconds for which a node keeps a sample.
pub const SAMPLE_TTL_S: u64 = 1800;

/// An instance's average load since the previous sample.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct LoadSample {
    /// When it was taken.
    pub at: Timestamp,
    /// CPU time, in percent of all its vCPUs. It includes the emulation of devices.
    pub cpu_percent: f32,
    /// The node's physical memory that it occupies, in bytes.
    pub memory: f32,
    /// Bytes per second that it read from its disks.
    pub read: f32,
    /// Bytes per second that it wrote to its disks.
    pub written: f32,
    /// Bytes per second that it received.
    pub received: f32,
    /// Bytes per second that it sent.
    pub sent: f32,
}
