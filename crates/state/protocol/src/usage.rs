//! What guests use at present: their load, the space of their disks, and their file systems (`docs/operating/usage.md`).

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

/// The mean load of a guest in its last samples. A figure that was not measured is `None`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct GuestLoad {
    /// The number of its node's CPUs that it has kept busy, including the emulation of devices.
    pub cpus: Option<f64>,
    pub disks: Option<DiskLoad>,
    /// Bytes per second that it has received and sent.
    pub network: Option<[f64; 2]>,
}

/// The load on all disks of a guest together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DiskLoad {
    /// Bytes per second that it has read and written.
    pub bytes: [f64; 2],
    /// Completed reads, writes and flushes per second.
    pub requests: f64,
    /// Their mean duration; `None` if there were none.
    pub latency_ms: Option<f64>,
}

/// A writable file system, as a guest's agent reports it. The guest chooses its texts and figures.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuestFileSystem {
    pub mount_point: String,
    /// Such as `ext4` or `NTFS`.
    #[serde(rename = "type")]
    pub kind: String,
    pub used_bytes: u64,
    /// Without the space that is reserved for root.
    pub total_bytes: u64,
}

impl GuestFileSystem {
    /// From this share on, it counts as full.
    pub const FULL_PERCENT: u64 = 95;
    /// Below this share, it no longer does.
    pub const CLEARED_PERCENT: u64 = 92;

    /// The used share in percent, as `df` computes it.
    pub fn used_percent(&self) -> u64 {
        (u128::from(self.used_bytes) * 100).div_ceil(self.total_bytes.max(1).into()).min(100) as u64
    }

    /// Returns the one with the largest used share.
    pub fn fullest(all: &[Self]) -> Option<&Self> {
        all.iter().rev().max_by_key(|file_system| file_system.used_percent())
    }
}

/// Converts allocated bytes. Rounding up would make every full replica larger than its disk, because of its trailer.
pub fn nearest_mib(bytes: u64) -> u64 {
    bytes.saturating_add(1 << 19) >> 20
}

/// What instances are ranked by.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Ranking {
    /// Busy CPUs
    #[default]
    Cpu,
    /// Bytes read and written
    Io,
    /// Disk requests
    Iops,
    /// Duration of disk requests
    Latency,
    /// Bytes received and sent
    Network,
    /// Space that the disks take
    Space,
}

impl Ranking {
    /// Returns the query field with the figure.
    pub fn field(self) -> &'static str {
        match self {
            Self::Cpu => "load.cpus",
            Self::Io => "load.io",
            Self::Iops => "load.iops",
            Self::Latency => "load.latency",
            Self::Network => "load.network",
            Self::Space => "disk_allocated",
        }
    }
}

/// Puts the largest figure first, and rows without one last. Equal rows keep their order.
pub fn rank<T>(rows: &mut [T], figure: impl Fn(&T) -> Option<f64>) {
    let key = |row: &T| figure(row).unwrap_or(f64::NEG_INFINITY);
    rows.sort_by(|one, other| key(other).total_cmp(&key(one)));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_figure_ranks_below_zero() {
        let mut rows = [("a", None), ("b", Some(0.0)), ("c", Some(9.0)), ("d", Some(10.0)), ("e", Some(0.0))];
        rank(&mut rows, |row| row.1);
        assert_eq!(rows.map(|row| row.0), ["d", "c", "b", "e", "a"]);
    }

    #[test]
    fn any_figures_give_a_share() {
        for (used_bytes, total_bytes, percent) in
            [(1, 1000, 1), (0, 0, 0), (u64::MAX, u64::MAX, 100), (u64::MAX, 1, 100)]
        {
            let file_system = GuestFileSystem { mount_point: "/".into(), kind: "xfs".into(), used_bytes, total_bytes };
            assert_eq!(file_system.used_percent(), percent);
        }
    }
}
