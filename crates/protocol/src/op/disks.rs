//! Operations on the disks of instances.

use clap::Args;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What a replacement of disks replaces.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum ReplaceMode {
    /// The replica goes to another node.
    #[default]
    #[serde(rename = "replace_new_secondary")]
    NewSecondary,
    /// The replica on the secondary node is made anew.
    #[serde(rename = "replace_on_secondary")]
    OnSecondary,
    /// The replica on the primary node is made anew: the job takes the instance to a secondary node before, and back afterwards.
    #[serde(rename = "replace_on_primary")]
    OnPrimary,
    /// The replica on the secondary node is made anew if it is broken.
    #[serde(rename = "replace_auto")]
    Auto,
}

/// Parameters of `OP_INSTANCE_REPLACE_DISKS`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct InstanceReplaceDisks {
    /// Its name.
    #[arg(skip)]
    pub instance_name: String,
    /// What is replaced.
    #[serde(default)]
    #[arg(skip)]
    pub mode: ReplaceMode,
    /// Give it this node as secondary node: the disks are copied there, then the old secondary's replicas are removed.
    #[arg(short = 'n', long = "new-secondary", value_name = "NODE")]
    pub remote_node: Option<String>,
    /// The secondary node whose replicas are replaced; needed only where there are two (not a parameter of Ganeti).
    #[serde(default)]
    #[arg(skip)]
    pub old_secondary: Option<String>,
    /// Do it whatever the instance policy says.
    #[serde(default)]
    #[arg(long)]
    pub ignore_ipolicy: bool,
}

/// Parameters of `OP_INSTANCE_ADD_REPLICA` and `OP_INSTANCE_REMOVE_REPLICA`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct InstanceReplica {
    /// Name of the instance.
    pub instance_name: String,
    /// Name of the node whose replicas are made or taken away.
    pub node_name: String,
}

/// Parameters of `OP_INSTANCE_GROW_DISK`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct InstanceGrowDisk {
    /// Its name.
    #[arg(skip)]
    pub instance_name: String,
    /// Which disk, from 0.
    #[arg(skip)]
    pub disk: usize,
    /// By how many MiB, or to how many.
    #[arg(skip)]
    pub amount: u64,
    /// AMOUNT is the size that the disk has afterwards.
    #[serde(default)]
    #[arg(long)]
    pub absolute: bool,
    /// Do it whatever the instance policy says.
    #[serde(default)]
    #[arg(long)]
    pub ignore_ipolicy: bool,
}

/// Parameters of `OP_INSTANCE_ACTIVATE_DISKS`. The result is a list of `[node, name, path]`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct InstanceActivateDisks {
    /// Its name.
    #[arg(skip)]
    pub instance_name: String,
    /// Wait until all replicas are in sync.
    #[serde(default)]
    #[arg(long)]
    pub wait_for_sync: bool,
}

/// Parameters of `OP_INSTANCE_DEACTIVATE_DISKS`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct InstanceDeactivateDisks {
    /// Its name.
    #[arg(skip)]
    pub instance_name: String,
    /// Even if somebody has them open.
    #[serde(default)]
    #[arg(short, long)]
    pub force: bool,
}

/// Parameters of `OP_INSTANCE_VERIFY_DISKS`. The result is `{"disks": […]}`, a
/// [`DiskComparison`](crate::disks::DiskComparison) for each.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct InstanceVerifyDisks {
    /// Its name.
    pub instance_name: String,
    /// Copy what differs from the primary node's replicas to the others. Only while the disks are in use.
    #[serde(default)]
    pub repair: bool,
    /// Copy what differs from this node's replicas to the others. Instead of `repair`; needs feature level 3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repair_from: Option<String>,
}

/// Parameters of `OP_INSTANCE_RECREATE_DISKS`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct InstanceRecreateDisks {
    /// Its name.
    pub instance_name: String,
    /// Which disks, from 0, each with what is to be different: `[[0, {"size": 2048}]]`. None: all.
    #[serde(default)]
    pub disks: Vec<(usize, RecreatedDisk)>,
    /// Other nodes for the instance, the primary one first. Only for all of its disks.
    #[serde(default)]
    pub nodes: Vec<String>,
}

/// What is different of a disk that is made anew.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RecreatedDisk {
    /// Size in MiB.
    pub size: Option<u64>,
}
