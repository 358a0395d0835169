//! The cluster's health: the codes of problems, what a node reports about itself, and the reply to `cardume status`.

use std::collections::BTreeMap;

use model::Timestamp;
use model::ft::FtState;
use model::health::{ObjectKind, Problem, ProblemId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Defines an enum whose variants each have one stable name, in JSON and in tables.
macro_rules! named {
    ($(#[$doc:meta])* $name:ident { $($(#[$variant_doc:meta])* $variant:ident = $text:literal,)+ }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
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

mod codes;
mod facts;

pub use self::codes::{Code, InVerify};
pub use self::facts::*;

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
        /// Its node does not answer, or can't examine it.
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
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct Copies {
    /// Replicas that are in sync, on nodes that are up.
    pub in_sync: usize,
    /// All replicas.
    pub wanted: usize,
}

/// Reply to [`Request::Health`](crate::wire::Request::Health).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct HealthReport {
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
    /// The memory in MiB of the largest further mirrored instance that could start with all takeovers still fitting.
    /// Only the master knows it, and only while two servers of a group take instances.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub room_mib: Option<u64>,
    /// The problems, the most urgent first.
    pub problems: Vec<Problem>,
    /// For each problem that follows from another: the one at the root.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub causes: BTreeMap<ProblemId, ProblemId>,
    /// The warnings of the last inspection, which leave the verdict unchanged. Only the master knows them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<Note>,
    /// When the master last inspected the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inspected_at: Option<Timestamp>,
    /// What the checks behind the problems have found, in the terms of `cardume cluster verify`. Only that needs them.
    #[serde(skip)]
    pub findings: Vec<crate::agent::Problem>,
}

/// Something that an owner should know, and may have intended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Note {
    /// Its code in `cardume cluster verify`.
    pub code: String,
    pub kind: ObjectKind,
    /// The name of the object.
    pub name: String,
    pub text: String,
}

/// A node in a [`HealthReport`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodeHealth {
    pub name: String,
    /// `master`, `server` or `witness`.
    pub role: String,
    /// Whether it is in service.
    pub state: NodeState,
    /// Whether it is in maintenance but still has guests or the master role, and so must not be powered off.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub emptying: bool,
    /// Whether it is emptying, but has a guest that no job is moving. `cardume node maintenance on` tries again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stalled: bool,
    /// Whether it is in maintenance and empty, and neither the majority nor a running guest needs it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_power_off: bool,
    /// Whether it votes.
    pub voter: bool,
    /// The number of instances whose primary node it is.
    pub instances: usize,
    /// The version of its daemon, if it has answered.
    pub version: Option<String>,
}

/// An instance in a [`HealthReport`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct InstanceHealth {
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
    /// Its fault tolerance, if it has `ft=on`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ft: Option<FtHealth>,
    /// Whether it is a standby copy, which only a test or its promotion starts.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub standby: bool,
}

/// The fault tolerance of an instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FtHealth {
    /// Whether a takeover would resume the guest.
    pub state: FtState,
    /// The node that receives its checkpoints.
    pub backup: Option<String>,
    /// The outcome of its last takeover.
    pub takeover: Option<FtTakeover>,
    /// Why that takeover booted the guest.
    pub takeover_reason: Option<String>,
}

named! {
    /// The outcome of the takeover of an instance with `ft=on`.
    FtTakeover {
        /// The guest continued from its last checkpoint.
        Resumed = "resumed",
        /// The guest lost its memory.
        Booted = "booted",
    }
}

/// A virtual service in a [`HealthReport`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ServiceHealth {
    pub name: String,
    pub address: std::net::SocketAddrV4,
    /// `tcp` or `udp`.
    pub protocol: String,
    /// The gateway node.
    pub node: Option<String>,
    /// The number of its backends.
    pub backends: usize,
    /// How many of them pass the health check. It is unknown if the gateway node has not answered, or if some are
    /// [`unchecked`](Self::unchecked).
    pub up: Option<usize>,
    /// How many of them run and get connections, although the service has no health check.
    #[serde(default)]
    pub unchecked: usize,
}
