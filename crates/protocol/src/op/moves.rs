//! Moving instances.

use clap::Args;
use model::RunId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::shutdown_timeout;

/// How an instance is migrated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, clap::ValueEnum)]
pub enum MigrationMode {
    /// It runs on meanwhile.
    #[default]
    #[serde(rename = "live")]
    Live,
    /// It is paused first, so that nothing has to be sent twice.
    #[serde(rename = "non-live")]
    NonLive,
}

/// Parameters of `OP_INSTANCE_MIGRATE`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct InstanceMigrate {
    /// Its name.
    #[arg(skip)]
    pub instance_name: String,
    /// Whether guests run on while their memory is sent.
    #[serde(default)]
    #[arg(long = "migration-mode", value_enum, default_value_t)]
    pub mode: MigrationMode,
    /// Only clear up after a migration that was interrupted: finds out where the guest runs, and ends what is left over.
    #[serde(default)]
    #[arg(long)]
    pub cleanup: bool,
    /// Where it can't be migrated (it does not run, say), fail it over instead.
    #[serde(default)]
    #[arg(long, conflicts_with = "cleanup")]
    pub allow_failover: bool,
    /// The secondary node to go to, where it has two.
    #[serde(default)]
    #[arg(short = 'n', long, value_name = "NODE", conflicts_with = "cleanup")]
    pub target_node: Option<String>,
    /// Do it whatever the instance policy says.
    #[serde(default)]
    #[arg(long)]
    pub ignore_ipolicy: bool,
}

/// Parameters of `OP_INSTANCE_FAILOVER`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct InstanceFailover {
    /// Its name.
    #[arg(skip)]
    pub instance_name: String,
    /// How long the guest has to shut down by itself, in seconds; 0 ends it at once.
    #[serde(default = "shutdown_timeout")]
    #[arg(long, value_name = "SECONDS", default_value_t = shutdown_timeout())]
    pub shutdown_timeout: u32,
    /// The instance's node is off, and does not come back soon: start the instance from the other node's replicas, whatever
    /// they may lack. What its node wrote alone is lost.
    #[serde(default)]
    #[arg(long)]
    pub ignore_consistency: bool,
    /// The secondary node to go to, where it has two.
    #[serde(default)]
    #[arg(short = 'n', long, value_name = "NODE")]
    pub target_node: Option<String>,
    /// Do it whatever the instance policy says.
    #[serde(default)]
    #[arg(long)]
    pub ignore_ipolicy: bool,
}

/// Parameters of `OP_INSTANCE_RESTART`. Nothing is done if the instance has been started, stopped or moved meanwhile.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct InstanceRestart {
    /// Its name.
    pub instance_name: String,
    /// The run that has ended; absent: it was in none.
    pub run: Option<RunId>,
    /// Name of the node to start it on: its primary node, or one with replicas of all of its disks.
    pub target_node: String,
}

/// Parameters of `OP_INSTANCE_MOVE`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct InstanceMove {
    /// Its name.
    #[arg(skip)]
    pub instance_name: String,
    /// Where it goes.
    #[arg(short = 'n', long = "node", value_name = "NODE")]
    pub target_node: String,
    /// How long the guest has to shut down by itself, in seconds; 0 ends it at once.
    #[serde(default = "shutdown_timeout")]
    #[arg(long, value_name = "SECONDS", default_value_t = shutdown_timeout())]
    pub shutdown_timeout: u32,
    /// Do it whatever the instance policy says.
    #[serde(default)]
    #[arg(long)]
    pub ignore_ipolicy: bool,
}

/// Parameters of `OP_INSTANCE_CHANGE_GROUP`. The result is `{"jobs": [[true, 17]]}`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct InstanceChangeGroup {
    /// Its name.
    #[arg(skip)]
    pub instance_name: String,
    /// Group to go to; may be given several times. All others are considered unless given.
    #[arg(long = "to", value_name = "GROUP")]
    pub target_groups: Option<Vec<String>>,
}
