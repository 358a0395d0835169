//! Operations on standby copies.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use model::DiskTemplate;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Opcode, shutdown_timeout, yes};

/// Seconds for which a test waits for each guest to boot.
pub const DEFAULT_TEST_TIMEOUT: u32 = 300;

/// Parameters of `OP_STANDBY_ADD`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct StandbyAdd {
    /// Name of the instance in the backups, or in this cluster if it exists here.
    pub instance_name: String,
    /// Name of the backup target.
    pub target: String,
    /// Follow the instance and the cluster of the backup whose ID begins with this.
    pub backup_id: Option<String>,
    /// Allow that a stopped instance of this cluster becomes the copy, after a last backup of its disks.
    #[serde(default)]
    pub replace: bool,
    /// The age in seconds above which the copy is a problem; initially 36 hours.
    pub max_age_s: Option<u64>,
    /// For networks and bridges of the other cluster, those of this one.
    #[serde(default)]
    pub network_map: BTreeMap<String, String>,
    /// Primary node of a new copy; default: chosen automatically.
    pub pnode: Option<String>,
    /// Secondary node of a new copy.
    pub snode: Option<String>,
    /// Disk template of a new copy; default: the first enabled one that has snapshots.
    pub disk_template: Option<DiskTemplate>,
    /// Storage pool for the disks of a new copy; default: the one that each has at its source, if it exists.
    pub pool: Option<String>,
    /// Add the networks that the copy needs and this cluster lacks, and at its promotion its services.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub with_networks: bool,
}

/// Parameters of `OP_STANDBY_UPDATE`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct StandbyUpdate {
    /// Name of the copy.
    #[arg(skip)]
    pub instance_name: String,
    /// Read the copy's whole disks, and fetch whatever differs from the backup.
    #[serde(default)]
    #[arg(long)]
    pub full: bool,
    /// Choose the backup as for a new copy, even if it precedes the one that the copy holds. It implies `full`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[arg(long, help = "After forged backups or marks: choose the backup as for a new copy, even if it is older")]
    pub reset: bool,
}

/// Parameters of `OP_STANDBY_TEST`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct StandbyTest {
    /// Names of the copies.
    pub instance_names: BTreeSet<String>,
    /// Seconds to wait for each guest to boot.
    #[serde(default = "test_timeout")]
    pub timeout: u32,
    /// Seconds for which the guests then keep running.
    #[serde(default)]
    pub keep_s: u64,
}

/// Parameters of `OP_STANDBY_PROMOTE`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct StandbyPromote {
    /// Names of the copies.
    pub instance_names: BTreeSet<String>,
    /// Refuse unless the other cluster has handed all of them over, so that nothing is lost.
    #[serde(default)]
    pub planned: bool,
    /// First fetch a newer backup, if the target answers and has one.
    #[serde(default = "yes")]
    pub update: bool,
    /// Start them.
    #[serde(default = "yes")]
    pub start: bool,
    /// For networks and bridges of the other cluster, those of this one.
    #[serde(default)]
    pub network_map: BTreeMap<String, String>,
}

/// Parameters of `OP_STANDBY_HANDOVER`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct StandbyHandover {
    /// Name of the instance.
    #[arg(skip)]
    pub instance_name: String,
    /// Name of the backup target.
    #[arg(skip)]
    pub target: String,
    /// Seconds to wait for a clean shutdown. A guest that takes longer keeps running, and the handover fails.
    #[serde(default = "shutdown_timeout")]
    #[arg(long, value_name = "SECONDS", default_value_t = shutdown_timeout())]
    pub shutdown_timeout: u32,
}

fn test_timeout() -> u32 {
    DEFAULT_TEST_TIMEOUT
}

impl Opcode {
    /// Returns the instances of an operation of this module, and none for any other.
    pub fn standby_names(&self) -> Vec<&String> {
        match self {
            Self::StandbyAdd(StandbyAdd { instance_name, .. })
            | Self::StandbyUpdate(StandbyUpdate { instance_name, .. })
            | Self::StandbyHandover(StandbyHandover { instance_name, .. }) => vec![instance_name],
            Self::StandbyTest(StandbyTest { instance_names, .. })
            | Self::StandbyPromote(StandbyPromote { instance_names, .. }) => instance_names.iter().collect(),
            _ => Vec::new(),
        }
    }
}
