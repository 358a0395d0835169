//! Planned absences of nodes.

use clap::Args;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::shutdown_timeout;

/// Parameters of `OP_NODE_MAINTENANCE`. The result is `{"jobs": [[true, 17], …]}`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct NodeMaintenance {
    /// Its name.
    #[arg(skip)]
    pub node_name: String,
    /// Whether the maintenance begins or ends.
    #[arg(skip)]
    pub on: bool,
    /// Begin although the other voters would be no majority without this node.
    #[serde(default)]
    #[arg(long)]
    pub ignore_quorum: bool,
    /// How long a guest that can't be migrated has to shut down by itself, in seconds.
    #[serde(default = "shutdown_timeout")]
    #[arg(long, value_name = "SECONDS", default_value_t = shutdown_timeout())]
    pub shutdown_timeout: u32,
}

/// Parameters of `OP_INSTANCE_EVACUATE`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct InstanceEvacuate {
    /// Its name.
    pub instance_name: String,
    /// The node that it has to leave. Nothing is done if it does not run there.
    pub node_name: String,
    /// How long a guest that can't be migrated has to shut down by itself, in seconds.
    #[serde(default = "shutdown_timeout")]
    pub shutdown_timeout: u32,
}

/// Parameters of `OP_INSTANCE_RETURN`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct InstanceReturn {
    /// Its name.
    pub instance_name: String,
    /// The node that it goes back to.
    pub node_name: String,
}

/// Parameters of `OP_CLUSTER_SHUTDOWN`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct ClusterShutdown {
    /// Undo a shutdown: start the guests again without rebooting their nodes.
    #[serde(default)]
    #[arg(long)]
    pub cancel: bool,
    /// How long each guest has to shut down by itself, in seconds.
    #[serde(default = "shutdown_timeout")]
    #[arg(long, value_name = "SECONDS", default_value_t = shutdown_timeout())]
    pub shutdown_timeout: u32,
}
