//! The cluster's health: the codes of problems, what a node reports about itself, and the reply to `cardume status`.

use std::collections::{BTreeMap, BTreeSet};

use model::health::Problem;
use model::{DiskId, Level, RunId, Timestamp};
use serde::{Deserialize, Serialize};

use crate::disks::ResyncReport;

/// Defines an enum whose variants each have one stable name, in JSON and in tables.
macro_rules! named {
    ($(#[$doc:meta])* $name:ident { $($(#[$variant_doc:meta])* $variant:ident = $text:literal,)+ }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub enum $name {
            $($(#[$variant_doc])* #[serde(rename = $text)] $variant,)+
        }

        impl $name {
            /// All values.
            pub const ALL: &[Self] = &[$(Self::$variant),+];

            /// Its stable name.
            pub fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $text,)+
                }
            }
        }
    };
}

named! {
    /// The kind of a problem (`docs/reference/problems.md`). Causes come before their effects.
    Code {
        /// There is no master that a majority follows.
        NoQuorum = "no_quorum",
        /// A node's Raft store went back in time.
        NodeRewound = "node_rewound",
        /// A replica went back in time.
        ReplicaRewound = "replica_rewound",
        /// A server is dead or unreachable.
        NodeDown = "node_down",
        /// A witness is dead or unreachable.
        WitnessAway = "witness_away",
        /// An operator has taken a node out of service.
        NodeMaintenance = "node_maintenance",
        /// A file system is nearly full.
        DiskFilling = "disk_filling",
        /// A node cannot set up private networks, DHCP or virtual services.
        NetworkFailing = "network_failing",
        /// A guest that should run does not.
        GuestDown = "guest_down",
        /// A guest is paused.
        GuestPaused = "guest_paused",
        /// Backends of a virtual service fail their health check.
        BackendDown = "backend_down",
        /// A mirrored instance has only one usable copy.
        SingleCopy = "single_copy",
        /// The replicas of a disk hold different data.
        ReplicasDiffer = "replicas_differ",
        /// A replica is being resynchronised, or waits for that.
        Resync = "resync",
        /// A rollback was begun, and no node is working on it.
        RollbackUnfinished = "rollback_unfinished",
        /// A snapshot has lost its data.
        SnapshotGivenUp = "snapshot_given_up",
        /// The failure of a server would need an operator.
        NoAutomaticFailover = "no_automatic_failover",
        /// An instance would not fit or start on another node.
        NoTakeoverTarget = "no_takeover_target",
        /// Running instances break a placement rule.
        RuleBroken = "rule_broken",
        /// A node's Raft log is on a slow disk.
        SlowFsync = "slow_fsync",
        /// A node's clock differs from the master's.
        ClockSkew = "clock_skew",
        /// The master's clock has recently been stepped.
        ClockJumped = "clock_jumped",
        /// Something is recorded as having happened in the future.
        TimeInFuture = "time_in_future",
        /// A certificate expires soon, or has expired.
        CertificateExpiring = "certificate_expiring",
        /// Nodes support a higher feature level than the cluster has.
        UpgradeUnfinished = "upgrade_unfinished",
        /// The last drill failed.
        DrillFailed = "drill_failed",
        /// A scheduled drill has not run.
        DrillOverdue = "drill_overdue",
        /// The last backup of an instance failed.
        BackupFailed = "backup_failed",
        /// A disk differed from its previous backup where nothing had been written.
        BackupDiffered = "backup_differed",
        /// A scheduled backup has not been made.
        BackupOverdue = "backup_overdue",
        /// A backup target has damaged or vanished backups, or cannot be verified or pruned.
        BackupTargetFailing = "backup_target_failing",
        /// Alerts cannot be delivered to a target.
        AlertFailing = "alert_failing",
    }
}

named! {
    /// The cluster's health in one word.
    Verdict {
        /// There is no problem.
        Ok = "ok",
        /// The worst problem is a warning.
        Warning = "warning",
        /// There is a critical problem.
        Critical = "critical",
        /// No problem is known, but facts are missing.
        Unknown = "unknown",
    }
}

impl Verdict {
    /// The exit code of a monitoring plugin.
    pub fn exit_code(self) -> u8 {
        match self {
            Self::Ok => 0,
            Self::Warning => 1,
            Self::Critical => 2,
            Self::Unknown => 3,
        }
    }
}

named! {
    /// Whether a node is in service.
    NodeState {
        /// It is.
        Up = "up",
        /// It is up, and in maintenance or about to shut down.
        Maintenance = "maintenance",
        /// It was shut down cleanly.
        ShutDown = "shut_down",
        /// It is marked offline.
        Offline = "offline",
        /// It does not answer, and was not declared dead.
        Unreachable = "unreachable",
        /// It was declared dead.
        Dead = "dead",
    }
}

named! {
    /// What an instance's guest is doing.
    GuestState {
        /// It runs.
        Running = "running",
        /// It is paused.
        Paused = "paused",
        /// It is paused after an I/O error.
        IoError = "io_error",
        /// It is stopped, as configured.
        Stopped = "stopped",
        /// A job is creating, starting, stopping or moving it.
        Changing = "changing",
        /// It should run, and does not.
        Down = "down",
        /// Its node does not answer.
        Unknown = "unknown",
    }
}

named! {
    /// What the failure of its node means for an instance.
    Protection {
        /// Another node takes it over.
        Automatic = "automatic",
        /// Its data survives, but it needs an operator to run again.
        Manual = "manual",
        /// It is mirrored, but has only one usable copy.
        Degraded = "degraded",
        /// Its disks are only on its node.
        None = "none",
    }
}

/// The copies of an instance's least protected mirrored disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Copies {
    /// Replicas that are in sync, on nodes that are up.
    pub in_sync: usize,
    /// All replicas.
    pub wanted: usize,
}

/// Reply to [`Request::Health`](crate::wire::Request::Health).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct HealthReport {
    /// The verdict.
    pub verdict: Verdict,
    /// The reason for it, in one line.
    pub summary: String,
    /// Name of the cluster.
    pub cluster: String,
    /// The master; `None` if there is none that a majority follows.
    pub master: Option<String>,
    /// The node that made the report. Unless that is the master, its configuration may be out of date.
    pub reported_by: String,
    /// The time on that node.
    pub at: Timestamp,
    /// The nodes, by name.
    pub nodes: Vec<NodeHealth>,
    /// The instances, by name.
    pub instances: Vec<InstanceHealth>,
    /// The virtual services, by name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<ServiceHealth>,
    /// Seconds between two checks of automatic balancing, if that is on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub balance_interval_s: Option<u64>,
    /// The problems, the most urgent first.
    pub problems: Vec<Problem>,
}

/// A node in a [`HealthReport`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NodeHealth {
    /// Its name.
    pub name: String,
    /// `master`, `server` or `witness`.
    pub role: String,
    /// Whether it is in service.
    pub state: NodeState,
    /// Whether it votes.
    pub voter: bool,
    /// The number of instances whose primary node it is.
    pub instances: usize,
    /// The version of its daemon, if it has answered.
    pub version: Option<String>,
}

/// An instance in a [`HealthReport`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct InstanceHealth {
    /// Its name.
    pub name: String,
    /// Its primary node.
    pub node: String,
    /// Its secondary nodes.
    #[serde(default)]
    pub secondaries: Vec<String>,
    /// What its guest is doing.
    pub state: GuestState,
    /// Its copies, if it is mirrored.
    pub copies: Option<Copies>,
    /// What the failure of its node means for it.
    pub protection: Protection,
}

/// A virtual service in a [`HealthReport`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ServiceHealth {
    /// Its name.
    pub name: String,
    /// Its address.
    pub address: std::net::SocketAddrV4,
    /// `tcp` or `udp`.
    pub protocol: String,
    /// The gateway node.
    pub node: Option<String>,
    /// The number of its backends.
    pub backends: usize,
    /// How many of them pass the health check, if the gateway node has answered.
    pub up: Option<usize>,
}

/// What a node reports about itself. Any member may ask, and the answer waits for no disk.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeFacts {
    /// The version of its daemon.
    pub version: String,
    /// The highest feature level that it supports.
    pub supported: Level,
    /// Its clock.
    pub time: Timestamp,
    /// When the first of its certificates expires, in seconds since 1970.
    pub certificate_expiry: Option<i64>,
    /// The runs that have a VM.
    pub guests: BTreeMap<RunId, GuestState>,
    /// The latest measurements of its storage.
    pub storage: StorageFacts,
    /// The state of its private networks and services.
    #[serde(skip_serializing_if = "NetworkFacts::is_empty")]
    pub network: NetworkFacts,
}

/// The state of a node's private networks and services.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkFacts {
    /// Why the node cannot set them up.
    pub error: Option<String>,
    /// On the gateway node: the backends that pass their health check, by service.
    pub up: BTreeMap<String, BTreeSet<model::InstanceId>>,
}

impl NetworkFacts {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// Measurements of a node's storage.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct StorageFacts {
    /// The latency of fsync beside the Raft log, in microseconds; `None` before the first measurement.
    pub fsync_us: Option<u64>,
    /// The fullest of the file systems that Cardume writes to; `None` before the first measurement.
    pub fullest: Option<FileSystem>,
    /// The resyncs whose source is this node.
    pub resyncs: BTreeMap<DiskId, ResyncReport>,
    /// The disks whose replica on this node cannot be used, with the reason.
    pub failed: BTreeMap<DiskId, String>,
}

/// The space on a file system.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FileSystem {
    /// A directory on it.
    pub path: String,
    /// Used space, MiB.
    pub used_mib: u64,
    /// Space that is available without privileges, MiB.
    pub free_mib: u64,
}

impl FileSystem {
    /// The used share in percent, as `df` computes it.
    pub fn used_percent(&self) -> u64 {
        self.used_mib.saturating_mul(100).div_ceil(self.used_mib.saturating_add(self.free_mib).max(1))
    }
}
