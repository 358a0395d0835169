//! Operations on storage pools.

use clap::Args;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::DeviceId;

/// Parameters of `OP_POOL_ADD`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct PoolAdd {
    /// Name of the pool.
    #[arg(value_name = "NAME")]
    pub pool_name: String,
    /// Directory on each server, for disks of the templates drbd and file.
    #[arg(long, value_name = "PATH")]
    pub directory: Option<String>,
    /// LVM volume group on each server, for disks of the templates drbd and plain.
    #[arg(long, value_name = "VG")]
    pub volume_group: Option<String>,
    /// The settings that can be changed later.
    #[serde(flatten)]
    #[command(flatten)]
    pub settings: PoolSettings,
}

/// Parameters of `OP_POOL_SET_PARAMS`. Omitted settings are unchanged.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct PoolSetParams {
    /// Name of the pool.
    #[arg(value_name = "NAME")]
    pub pool_name: String,
    /// Its new name.
    #[arg(long, value_name = "NAME")]
    pub new_name: Option<String>,
    /// Excluded servers that have the pool now.
    #[serde(default)]
    #[arg(long, value_name = "NODE,...", value_delimiter = ',')]
    pub include: Vec<String>,
    /// The changes.
    #[serde(flatten)]
    #[command(flatten)]
    pub settings: PoolSettings,
}

/// The modifiable settings of a pool.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct PoolSettings {
    /// Servers that do not have the pool.
    #[serde(default)]
    #[arg(long, value_name = "NODE,...", value_delimiter = ',')]
    pub exclude: Vec<String>,
    /// Whether the directory has to be a mount point; initially yes.
    #[arg(long, value_name = "yes|no", value_parser = super::yes_no)]
    pub mount_point: Option<bool>,
}

/// Parameters of `OP_POOL_REMOVE`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct PoolRemove {
    /// Name of the pool.
    #[arg(value_name = "NAME")]
    pub pool_name: String,
}

/// Parameters of `OP_POOL_REBUILD`. The result has the `jobs` that it has submitted.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct PoolRebuild {
    /// Name of the pool.
    #[arg(value_name = "NAME")]
    pub pool_name: String,
    /// The server whose drive is new.
    #[arg(value_name = "NODE")]
    pub node_name: String,
}

/// Parameters of `OP_INSTANCE_MOVE_DISK`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct InstanceMoveDisk {
    /// Name of the instance.
    #[arg(value_name = "INSTANCE")]
    pub instance_name: String,
    /// Index, name or UUID of the disk; default: all disks.
    #[arg(value_name = "DISK")]
    pub disk: Option<DeviceId>,
    /// The pool that is to have it.
    #[arg(long, value_name = "NAME")]
    pub pool: String,
}
