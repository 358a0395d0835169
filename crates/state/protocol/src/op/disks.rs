//! Operations on the disks of instances.

use clap::Args;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Which replica a disk replacement replaces.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum ReplaceMode {
    /// Move the replica to a new secondary node.
    #[default]
    #[serde(rename = "replace_new_secondary")]
    NewSecondary,
    /// Recreate the replica on the secondary node.
    #[serde(rename = "replace_on_secondary")]
    OnSecondary,
    /// Recreate the replica on the primary node. The job first moves the instance to a secondary node, and moves it
    /// back afterwards.
    #[serde(rename = "replace_on_primary")]
    OnPrimary,
    /// Recreate the replica on the secondary node if it is faulty.
    #[serde(rename = "replace_auto")]
    Auto,
}

/// Parameters of `OP_INSTANCE_REPLACE_DISKS`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct InstanceReplaceDisks {
    /// Name of the instance.
    #[arg(skip)]
    pub instance_name: String,
    /// Which replica to replace.
    #[serde(default)]
    #[arg(skip)]
    pub mode: ReplaceMode,
    /// New secondary node: the disks are copied to it, then the old secondary's replicas are removed.
    #[arg(short = 'n', long = "new-secondary", value_name = "NODE")]
    pub remote_node: Option<String>,
    /// Secondary node whose replicas are replaced; required only if there are two (not in Ganeti).
    #[serde(default)]
    #[arg(skip)]
    pub old_secondary: Option<String>,
    /// Indices, names or UUIDs of the disks whose replicas are recreated on their node; default: all (not in Ganeti).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[arg(skip)]
    pub only_disks: Vec<super::DeviceId>,
    /// Only create the replicas that were deferred because the secondary node was away, and don't wait for their resync
    /// (not in Ganeti). Requires the mode `replace_on_secondary`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[arg(skip)]
    pub only_deferred: bool,
    /// Ignore instance policy violations.
    #[serde(default)]
    #[arg(long)]
    pub ignore_ipolicy: bool,
}

/// Parameters of `OP_INSTANCE_ADD_REPLICA` and `OP_INSTANCE_REMOVE_REPLICA`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct InstanceReplica {
    /// Name of the instance.
    pub instance_name: String,
    /// Node on which to add or remove the replicas.
    pub node_name: String,
}

/// Parameters of `OP_INSTANCE_GROW_DISK`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct InstanceGrowDisk {
    /// Name of the instance.
    #[arg(skip)]
    pub instance_name: String,
    /// Disk index, starting at 0.
    #[arg(skip)]
    pub disk: usize,
    /// Refuse the request unless the disk at that index has this UUID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(long, value_name = "UUID")]
    pub uuid: Option<String>,
    /// MiB to add, or the new size with `absolute`.
    #[arg(skip)]
    pub amount: u64,
    /// Treat AMOUNT as the new size rather than an increment.
    #[serde(default)]
    #[arg(long)]
    pub absolute: bool,
    /// Ignore instance policy violations.
    #[serde(default)]
    #[arg(long)]
    pub ignore_ipolicy: bool,
}

/// Parameters of `OP_INSTANCE_ACTIVATE_DISKS`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct InstanceActivateDisks {
    /// Name of the instance.
    #[arg(skip)]
    pub instance_name: String,
    /// Wait until all replicas are in sync.
    #[serde(default)]
    #[arg(long)]
    pub wait_for_sync: bool,
    /// Only resynchronise: deactivate the disks again when they are in sync, or when another job has to wait.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[arg(skip)]
    pub resync_only: bool,
}

/// Parameters of `OP_INSTANCE_DEACTIVATE_DISKS`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct InstanceDeactivateDisks {
    /// Name of the instance.
    #[arg(skip)]
    pub instance_name: String,
    /// Deactivate the disks even if they are open.
    #[serde(default)]
    #[arg(short, long)]
    pub force: bool,
}

/// Parameters of `OP_INSTANCE_VERIFY_DISKS`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct InstanceVerifyDisks {
    /// Name of the instance.
    pub instance_name: String,
    /// Fail if a difference is left that no digest decides. Below feature level 10: overwrite differing ranges from the
    /// primary node's replicas, unless the digests show damage there.
    #[serde(default)]
    pub repair: bool,
    /// Overwrite differing ranges from this node's replicas. Alternative to `repair`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repair_from: Option<String>,
    /// With `repair_from`: that node's copies of older snapshots replace the others for good.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replace_snapshots: bool,
    /// Repair where the digests of an earlier comparison show which replica is damaged, as every comparison does from
    /// feature level 10.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub self_repair: bool,
}

/// Parameters of `OP_INSTANCE_RECREATE_DISKS`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct InstanceRecreateDisks {
    /// Name of the instance.
    pub instance_name: String,
    /// Disk indices, each with its changed settings: `[[0, {"size": 2048}]]`. Default: all disks.
    #[serde(default)]
    pub disks: Vec<(usize, RecreatedDisk)>,
    /// New nodes for the instance, the primary first. Requires that all disks are recreated.
    #[serde(default)]
    pub nodes: Vec<String>,
}

/// Settings to change when a disk is recreated.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RecreatedDisk {
    /// Size in MiB.
    pub size: Option<u64>,
}
