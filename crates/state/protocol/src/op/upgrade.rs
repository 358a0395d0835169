//! Updates of the nodes' packages.

use clap::{Args, ValueEnum};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::shutdown_timeout;

/// Parameters of `OP_CLUSTER_UPGRADE`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct ClusterUpgrade {
    /// The nodes to update; by default, all that are not offline.
    #[serde(default)]
    #[arg(long = "node", value_name = "NODE")]
    pub node_names: Vec<String>,
    /// When to reboot a node.
    #[serde(default)]
    #[arg(long, value_name = "WHEN", value_enum, default_value_t)]
    pub reboot: RebootPolicy,
    /// Install no packages; only reboot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[arg(long)]
    pub no_install: bool,
    /// Before a reboot, restart elsewhere or shut down the guests that cannot be migrated.
    #[serde(default)]
    #[arg(long)]
    pub stop_guests: bool,
    /// Seconds to wait for a clean shutdown of such a guest.
    #[serde(default = "shutdown_timeout")]
    #[arg(long, value_name = "SECONDS", default_value_t = shutdown_timeout())]
    pub shutdown_timeout: u32,
}

impl Default for ClusterUpgrade {
    fn default() -> Self {
        Self {
            node_names: Vec::new(),
            reboot: RebootPolicy::default(),
            no_install: false,
            stop_guests: false,
            shutdown_timeout: shutdown_timeout(),
        }
    }
}

/// When an update reboots a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum RebootPolicy {
    /// If it has a new kernel, Xen or microcode, or a package asks for a reboot.
    #[default]
    Needed,
    /// Even if nothing was installed.
    Always,
    /// Only report that it needs a reboot.
    Never,
}
