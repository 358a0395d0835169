//! Operations on storage pools.

use std::collections::BTreeMap;

use clap::Args;
use model::Secret;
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
    /// Ceph pool, for disks of the template rbd.
    #[arg(long, value_name = "POOL")]
    pub rbd: Option<String>,
    /// For each server, the UUID of an XFS file system that it mounts on the directory. Nothing is formatted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(long, value_name = "NODE=UUID,...", value_parser = parse_drives)]
    pub drives: Option<BTreeMap<String, String>>,
    /// The settings that can be changed later.
    #[serde(flatten)]
    #[command(flatten)]
    pub settings: PoolSettings,
    /// How the servers reach Ceph.
    #[serde(flatten)]
    #[command(flatten)]
    pub ceph: CephSettings,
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
    /// For each server, the UUID of an XFS file system that it mounts on the directory. Nothing is formatted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(long, value_name = "NODE=UUID,...", value_parser = parse_drives)]
    pub drives: Option<BTreeMap<String, String>>,
    /// The changes.
    #[serde(flatten)]
    #[command(flatten)]
    pub settings: PoolSettings,
    /// How the servers reach Ceph.
    #[serde(flatten)]
    #[command(flatten)]
    pub ceph: CephSettings,
}

fn parse_drives(text: &str) -> Result<BTreeMap<String, String>, &'static str> {
    let pair = |pair: &str| pair.split_once('=').map(|(node, uuid)| (node.to_owned(), uuid.to_owned()));
    text.split(',').map(pair).collect::<Option<_>>().ok_or("write NODE=UUID, separated by commas")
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

/// The connection to Ceph, which is common to all its pools. The first pool needs every setting.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct CephSettings {
    /// IPv4 addresses of Ceph's monitors.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[arg(long = "monitors", value_name = "ADDRESS[:PORT],...", value_delimiter = ',')]
    pub ceph_monitors: Vec<String>,
    /// Ceph user who manages the images and the blocklist.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[arg(long = "user", value_name = "NAME")]
    pub ceph_user: Option<String>,
    /// The key of that user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    #[arg(skip)]
    pub ceph_key: Option<Secret>,
    /// Ceph user for the guests' QEMU.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[arg(long = "guest-user", value_name = "NAME")]
    pub ceph_guest_user: Option<String>,
    /// The key of that user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    #[arg(skip)]
    pub ceph_guest_key: Option<Secret>,
}

/// Parameters of `OP_POOL_REMOVE`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct PoolRemove {
    /// Name of the pool.
    #[arg(value_name = "NAME")]
    pub pool_name: String,
}

/// Parameters of `OP_POOL_REBUILD`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct PoolRebuild {
    /// Name of the pool.
    #[arg(value_name = "NAME")]
    pub pool_name: String,
    /// The server whose drive is new.
    #[arg(value_name = "NODE")]
    pub node_name: String,
}

const MOVE_HELP: &str = "\
Between local pools, the guest keeps running, all replicas stay in sync, and snapshots move along. A move to or from \
Ceph needs a stopped instance.

EXAMPLES
  cardume disk move --pool hdd vm1 1
  cardume disk move --pool default vm1";

/// Parameters of `OP_INSTANCE_MOVE_DISK`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
#[command(after_help = MOVE_HELP)]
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
    /// Secondary node of disks that leave Ceph; default: the server with the most free space in the pool.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[arg(long, value_name = "NODE")]
    pub secondary: Option<String>,
}
