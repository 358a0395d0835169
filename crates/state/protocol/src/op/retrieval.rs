//! Operations that look into a backup without replacing an instance.

use clap::Args;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The default of [`BackupVerifyBoot::timeout`].
pub const DEFAULT_BOOT_TIMEOUT: u32 = 300;

pub(super) fn boot_timeout() -> u32 {
    DEFAULT_BOOT_TIMEOUT
}

/// Parameters of `OP_BACKUP_VERIFY_BOOT`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct BackupVerifyBoot {
    /// Name of the instance that was backed up.
    pub instance_name: String,
    /// Name of the backup target.
    pub target: String,
    /// Use the backup whose ID begins with this; default: the newest.
    pub backup_id: Option<String>,
    /// Seconds that the guest may take to boot, from 1 to 3600.
    #[serde(default = "boot_timeout")]
    pub timeout: u32,
}

/// Parameters of `OP_BACKUP_MOUNT`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct BackupMount {
    /// Name of the instance that was backed up.
    #[arg(value_name = "INSTANCE")]
    pub instance_name: String,
    /// Name of the backup target.
    #[arg(skip)]
    pub target: String,
    /// Use the last backup up to this time, in seconds since 1970; default: the newest.
    #[arg(skip)]
    pub at: Option<u64>,
    /// Use the backup whose ID begins with this.
    #[arg(skip)]
    pub backup_id: Option<String>,
    /// The node that gets the files; default: the master.
    #[arg(short, long = "node", value_name = "NODE")]
    pub node_name: Option<String>,
}

/// Parameters of `OP_BACKUP_UNMOUNT`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct BackupUnmount {
    /// Unmount the backup whose ID begins with this; default: all.
    #[arg(value_name = "ID")]
    pub backup_id: Option<String>,
}

/// Parameters of `OP_BACKUP_ATTACH`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct BackupAttach {
    /// Name of the instance that was backed up.
    #[arg(value_name = "INSTANCE")]
    pub instance_name: String,
    /// Name of the backup target.
    #[arg(skip)]
    pub target: String,
    /// Use the last backup up to this time, in seconds since 1970; default: the newest.
    #[arg(skip)]
    pub at: Option<u64>,
    /// Use the backup whose ID begins with this.
    #[arg(skip)]
    pub backup_id: Option<String>,
    /// The instance that gets the disks; default: the one that was backed up.
    #[arg(long = "to", value_name = "INSTANCE")]
    pub to_instance: Option<String>,
}

/// Parameters of `OP_BACKUP_DETACH`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct BackupDetach {
    /// Name of the instance that has the disks.
    #[arg(value_name = "INSTANCE")]
    pub instance_name: String,
}
