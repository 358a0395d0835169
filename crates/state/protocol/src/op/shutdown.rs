//! Node maintenance and cluster shutdown.

use clap::Args;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::shutdown_timeout;

/// Parameters of `OP_NODE_MAINTENANCE`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct NodeMaintenance {
    /// Name of the node.
    #[arg(skip)]
    pub node_name: String,
    /// `true` to enter maintenance, `false` to leave it.
    #[arg(skip)]
    pub on: bool,
    /// Enter maintenance even if the remaining voters have no quorum without this node.
    #[serde(default)]
    #[arg(long)]
    pub ignore_quorum: bool,
    /// Move a guest even if its replicas on the target may be damaged. Requires feature level 10.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[arg(long)]
    pub ignore_damage: bool,
    /// Seconds to wait for a clean shutdown of a guest that cannot be migrated.
    #[serde(default = "shutdown_timeout")]
    #[arg(long, value_name = "SECONDS", default_value_t = shutdown_timeout())]
    pub shutdown_timeout: u32,
}

/// Parameters of `OP_INSTANCE_EVACUATE`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct InstanceEvacuate {
    /// Name of the instance.
    pub instance_name: String,
    /// Node to move the instance off. Nothing is done if the instance does not run there.
    pub node_name: String,
    /// Fail if the guest cannot be migrated, instead of restarting it or shutting it down.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub migrate_only: bool,
    /// Move the instance even if its replicas on the target may be damaged. Requires feature level 10.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ignore_damage: bool,
    /// Seconds to wait for a clean shutdown of a guest that cannot be migrated.
    #[serde(default = "shutdown_timeout")]
    pub shutdown_timeout: u32,
}

/// Parameters of `OP_INSTANCE_RETURN`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct InstanceReturn {
    /// Name of the instance.
    pub instance_name: String,
    /// Node to return the instance to.
    pub node_name: String,
}

/// Parameters of `OP_CLUSTER_SHUTDOWN`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct ClusterShutdown {
    /// Undo a shutdown: start the guests again without rebooting their nodes.
    #[serde(default)]
    #[arg(long)]
    pub cancel: bool,
    /// Seconds to wait for a clean shutdown of each guest.
    #[serde(default = "shutdown_timeout")]
    #[arg(long, value_name = "SECONDS", default_value_t = shutdown_timeout())]
    pub shutdown_timeout: u32,
}
