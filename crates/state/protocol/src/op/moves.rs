//! Moving instances.

use clap::Args;
use model::RunId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::shutdown_timeout;

/// How an instance is migrated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, clap::ValueEnum)]
pub enum MigrationMode {
    /// The guest keeps running during the transfer.
    #[default]
    #[serde(rename = "live")]
    Live,
    /// The guest is paused first, so that no memory is sent twice.
    #[serde(rename = "non-live")]
    NonLive,
}

/// Parameters of `OP_INSTANCE_MIGRATE`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct InstanceMigrate {
    /// Name of the instance.
    #[arg(skip)]
    pub instance_name: String,
    /// Whether the guest keeps running while its memory is transferred.
    #[serde(default)]
    #[arg(long = "migration-mode", value_enum, default_value_t)]
    pub mode: MigrationMode,
    /// Only clean up after an interrupted migration: find where the guest runs and stop any leftover process.
    #[serde(default)]
    #[arg(long)]
    pub cleanup: bool,
    /// Fail the instance over if it cannot be migrated (for example, because it is stopped).
    #[serde(default)]
    #[arg(long, conflicts_with = "cleanup")]
    pub allow_failover: bool,
    /// Target secondary node, if the instance has two.
    #[serde(default)]
    #[arg(short = 'n', long, value_name = "NODE", conflicts_with = "cleanup")]
    pub target_node: Option<String>,
    /// Ignore instance policy violations.
    #[serde(default)]
    #[arg(long)]
    pub ignore_ipolicy: bool,
    /// Move the instance even if its replicas on the target may be damaged. Requires feature level 10.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[arg(long)]
    pub ignore_damage: bool,
}

/// Parameters of `OP_INSTANCE_FAILOVER`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct InstanceFailover {
    /// Name of the instance.
    #[arg(skip)]
    pub instance_name: String,
    /// Seconds to wait for a clean guest shutdown; 0 stops the guest immediately.
    #[serde(default = "shutdown_timeout")]
    #[arg(long, value_name = "SECONDS", default_value_t = shutdown_timeout())]
    pub shutdown_timeout: u32,
    /// Start the instance from the secondary's replicas even if they are out of sync. Use only if the primary node is
    /// powered off and will not return soon, or, with a target node, if all replicas that are in sync have failed. Writes
    /// that the target lacks are lost.
    #[serde(default)]
    #[arg(long)]
    pub ignore_consistency: bool,
    /// Target secondary node, if the instance has two.
    #[serde(default)]
    #[arg(short = 'n', long, value_name = "NODE")]
    pub target_node: Option<String>,
    /// Ignore instance policy violations.
    #[serde(default)]
    #[arg(long)]
    pub ignore_ipolicy: bool,
    /// Move the instance even if its replicas on the target may be damaged. Requires feature level 10.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[arg(long)]
    pub ignore_damage: bool,
}

impl InstanceFailover {
    /// Returns a failover to the default target, with no checks skipped.
    pub fn new(name: &str, shutdown_timeout: u32) -> Self {
        let instance_name = name.into();
        Self {
            instance_name,
            shutdown_timeout,
            ignore_consistency: false,
            target_node: None,
            ignore_ipolicy: false,
            ignore_damage: false,
        }
    }
}

/// Parameters of `OP_INSTANCE_RESTART`. Nothing is done if the instance has been started, stopped or moved meanwhile.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct InstanceRestart {
    /// Name of the instance.
    pub instance_name: String,
    /// The run that ended, if there was one.
    pub run: Option<RunId>,
    /// Name of the node to start it on: its primary node, or one with replicas of all of its disks.
    pub target_node: String,
}

/// Parameters of `OP_INSTANCE_MOVE`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct InstanceMove {
    /// Name of the instance.
    #[arg(skip)]
    pub instance_name: String,
    /// Target node.
    #[arg(short = 'n', long = "node", value_name = "NODE")]
    pub target_node: String,
    /// Seconds to wait for a clean guest shutdown; 0 stops the guest immediately.
    #[serde(default = "shutdown_timeout")]
    #[arg(long, value_name = "SECONDS", default_value_t = shutdown_timeout())]
    pub shutdown_timeout: u32,
    /// Ignore instance policy violations.
    #[serde(default)]
    #[arg(long)]
    pub ignore_ipolicy: bool,
}

/// Parameters of `OP_INSTANCE_CHANGE_GROUP`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct InstanceChangeGroup {
    /// Name of the instance.
    #[arg(skip)]
    pub instance_name: String,
    /// Target group; may be repeated. Default: any other group.
    #[arg(long = "to", value_name = "GROUP")]
    pub target_groups: Option<Vec<String>>,
}
