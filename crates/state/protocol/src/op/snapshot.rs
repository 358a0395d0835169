//! Snapshots and clones.

use std::collections::BTreeSet;

use clap::Args;
use model::DiskTemplate;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{NicRequest, yes};

/// Parameters of `OP_SNAPSHOT_CREATE`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct SnapshotCreate {
    /// Name of the instance.
    #[arg(value_name = "INSTANCE")]
    pub instance_name: String,
    /// Name of the new snapshot.
    #[arg(value_name = "NAME")]
    pub snapshot_name: String,
    /// Freeze the guest's file systems, if its agent runs.
    #[serde(default = "yes")]
    #[arg(long = "no-freeze", action = clap::ArgAction::SetFalse, help = "Don't freeze the guest's file systems")]
    pub freeze: bool,
}

/// Parameters of `OP_SNAPSHOT_REMOVE`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct SnapshotRemove {
    /// Name of the instance.
    #[arg(value_name = "INSTANCE")]
    pub instance_name: String,
    /// Name of the snapshot.
    #[arg(value_name = "NAME")]
    pub snapshot_name: String,
    /// Keep tracking the changes since the snapshot, as the baseline of this name.
    #[serde(default)]
    #[arg(long, value_name = "BASELINE")]
    pub baseline: Option<String>,
}

/// Parameters of `OP_SNAPSHOT_ROLLBACK`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct SnapshotRollback {
    /// Name of the instance.
    #[arg(value_name = "INSTANCE")]
    pub instance_name: String,
    /// Name of the snapshot.
    #[arg(value_name = "NAME")]
    pub snapshot_name: String,
    /// Use this node's copy of a snapshot that is in doubt, and replace the others by it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(long = "from", value_name = "NODE")]
    pub source_node: Option<String>,
}

impl SnapshotRollback {
    pub(super) fn loss(&self) -> String {
        let Self { instance_name, snapshot_name, source_node } = self;
        let copies =
            source_node.as_ref().map(|node| format!(" The snapshot's copy on {node} will replace the others."));
        format!(
            "All that instance {instance_name} has written since snapshot {snapshot_name} will be lost.{}",
            copies.unwrap_or_default()
        )
    }
}

/// Parameters of `OP_SNAPSHOT_ABORT_ROLLBACK`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct SnapshotAbortRollback {
    /// Name of the instance.
    #[arg(value_name = "INSTANCE")]
    pub instance_name: String,
}

/// Parameters of `OP_SNAPSHOT_REMOVE_BASELINE`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct SnapshotRemoveBaseline {
    /// Name of the instance.
    #[arg(value_name = "INSTANCE")]
    pub instance_name: String,
    /// Name of the baseline.
    #[arg(value_name = "BASELINE")]
    pub baseline: String,
}

/// Parameters of `OP_SNAPSHOT_QUERY_EXPORTS`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct SnapshotQueryExports {
    /// Name of the instance.
    #[arg(value_name = "INSTANCE")]
    pub instance_name: String,
    /// Name of the snapshot.
    #[arg(value_name = "NAME")]
    pub snapshot_name: String,
    /// Node to read on; default: a secondary that holds the snapshot.
    #[serde(default)]
    #[arg(short, long = "node", value_name = "NODE")]
    pub node_name: Option<String>,
    /// A baseline or an earlier snapshot, for the changes since then.
    #[serde(default)]
    #[arg(long, value_name = "NAME")]
    pub since: Option<String>,
}

/// How to read one disk of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SnapshotExport {
    /// Index of the disk when the snapshot was taken.
    pub disk: usize,
    /// What it holds, if it is a state disk.
    #[schemars(with = "Option<String>")]
    pub role: Option<model::DiskRole>,
    /// Its size in bytes.
    pub size: u64,
    /// The node on which the URI is valid.
    pub node: String,
    /// The NBD URI.
    pub uri: String,
    /// The metadata context with the changed ranges; null if they were not requested or are unknown.
    pub context: Option<String>,
    /// Whether this copy may have damaged blocks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_doubt: bool,
}

/// Parameters of `OP_INSTANCE_CLONE`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct InstanceClone {
    /// Name of the new instance.
    #[arg(skip)]
    pub instance_name: String,
    /// Name of the instance to copy.
    #[arg(skip)]
    pub source_name: String,
    /// Snapshot to copy; default: the disks as they are now.
    #[serde(default)]
    #[arg(long = "snapshot", value_name = "NAME")]
    pub snapshot_name: Option<String>,
    /// Primary node, which must hold the source's disks; default: the source's.
    #[serde(default)]
    #[arg(skip)]
    pub pnode: Option<String>,
    /// Secondary node; default: another node of the source.
    #[serde(default)]
    #[arg(skip)]
    pub snode: Option<String>,
    /// Disk template; default: the source's.
    #[serde(default)]
    #[arg(skip)]
    pub disk_template: Option<DiskTemplate>,
    /// NICs; default: the source's, with new MAC addresses.
    #[serde(default)]
    #[arg(skip)]
    pub nics: Option<Vec<NicRequest>>,
    /// Give a NIC an IP address even if that is in use.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[arg(long)]
    pub no_ip_check: bool,
    /// Freeze the source's file systems, if its agent runs.
    #[serde(default = "yes")]
    #[arg(long = "no-freeze", action = clap::ArgAction::SetFalse, help = "Don't freeze the source's file systems")]
    pub freeze: bool,
    /// Start the new instance.
    #[serde(default)]
    #[arg(long)]
    pub start: bool,
    /// Project that the clone belongs to. It then gets the project's network, and none of the source's tags.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(long, value_name = "PROJECT")]
    pub project: Option<String>,
    /// Member of the project whose instance it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(long, value_name = "USER", requires = "project")]
    pub member: Option<String>,
    /// Tags that it gets in addition.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    #[arg(skip)]
    pub tags: BTreeSet<String>,
    /// Choose its primary node as for a new instance, even if it has to be moved there.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[arg(long)]
    pub spread: bool,
    /// Ignore instance policy violations.
    #[serde(default)]
    #[arg(long)]
    pub ignore_ipolicy: bool,
}
