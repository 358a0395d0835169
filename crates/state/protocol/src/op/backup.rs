//! Operations on exported instances.

use clap::Args;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{shutdown_timeout, yes};

/// Parameters of `OP_BACKUP_EXPORT`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct BackupExport {
    /// Name of the instance.
    #[arg(skip)]
    pub instance_name: String,
    /// Node on which to store the export.
    #[arg(short = 'n', long = "node", value_name = "NODE")]
    pub target_node: String,
    /// Stop the instance while its disks are copied. Otherwise they are copied as they were at one instant.
    #[serde(default = "yes")]
    #[arg(long = "noshutdown", action = clap::ArgAction::SetFalse)]
    #[arg(help = "Leave the instance running, and copy its disks as they were at one instant")]
    pub shutdown: bool,
    /// Seconds to wait for a clean guest shutdown; 0 stops the guest immediately.
    #[serde(default = "shutdown_timeout")]
    #[arg(long, value_name = "SECONDS", default_value_t = shutdown_timeout())]
    pub shutdown_timeout: u32,
    /// Remove the instance afterwards.
    #[serde(default)]
    #[arg(long)]
    pub remove_instance: bool,
}

/// Parameters of `OP_BACKUP_REMOVE`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct BackupRemove {
    /// Name of the exported instance.
    pub instance_name: String,
}

/// Parameters of `OP_BACKUP_PREPARE`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct BackupPrepare {
    /// Name of the instance.
    pub instance_name: String,
}
