//! Operations on nodes.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use clap::Args;
use model::ParamValue;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{MigrationMode, yes, yes_no};

/// Parameters of `OP_NODE_ADD`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct NodeAdd {
    /// Host name of the node; resolved on the master.
    #[arg(skip)]
    pub node_name: String,
    /// Primary IP address; default: resolved from the name.
    #[arg(long, value_name = "ADDRESS")]
    pub primary_ip: Option<Ipv4Addr>,
    /// IP address on the replication network.
    #[arg(short, long, value_name = "ADDRESS")]
    pub secondary_ip: Option<Ipv4Addr>,
    /// Node group to add the node to.
    #[arg(short = 'g', long = "node-group", value_name = "GROUP")]
    pub group: Option<String>,
    /// Whether the node may become master.
    #[serde(default = "yes")]
    #[arg(long, value_name = "YES/NO", value_parser = yes_no, action = clap::ArgAction::Set, default_value = "yes")]
    pub master_capable: bool,
    /// Whether the node may run instances.
    #[serde(default = "yes")]
    #[arg(long, value_name = "YES/NO", value_parser = yes_no, action = clap::ArgAction::Set, default_value = "yes")]
    pub vm_capable: bool,
    /// Return an existing node to service, at its new address if that has changed.
    #[serde(default)]
    #[arg(long, conflicts_with_all = ["group", "master_capable", "vm_capable"])]
    pub readd: bool,
    /// When re-adding a node that has lost its state: remove it and let it join again, with its old settings and new
    /// replicas (not in Ganeti).
    #[serde(default)]
    #[arg(long, requires = "readd")]
    pub reinstalled: bool,
    /// Minutes that the machine has to join, 1 to 1440; default: 5 (not in Ganeti).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(long, value_name = "MINUTES")]
    pub join_minutes: Option<u32>,
    /// Set by `node admit`, which hands the token to the machine itself. The job log then has none (not in Ganeti).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[arg(skip)]
    pub by_code: bool,
    /// Node parameters; `null` restores the group's value.
    #[serde(default)]
    #[arg(skip)]
    pub ndparams: BTreeMap<String, Option<ParamValue>>,
}

/// Parameters of `OP_NODE_SET_PARAMS`. Omitted settings are unchanged.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct NodeSetParams {
    /// Name of the node.
    #[arg(skip)]
    pub node_name: String,
    /// Whether the node is a master candidate.
    #[arg(short = 'C', long, value_name = "YES/NO", value_parser = yes_no)]
    pub master_candidate: Option<bool>,
    /// Whether the node is marked offline.
    #[arg(short = 'O', long, value_name = "YES/NO", value_parser = yes_no)]
    pub offline: Option<bool>,
    /// Whether the node is drained (takes no new instances).
    #[arg(short = 'D', long, value_name = "YES/NO", value_parser = yes_no)]
    pub drained: Option<bool>,
    /// Whether the node may be a master candidate.
    #[arg(long, value_name = "YES/NO", value_parser = yes_no)]
    pub master_capable: Option<bool>,
    /// Whether the node may run instances.
    #[arg(long, value_name = "YES/NO", value_parser = yes_no)]
    pub vm_capable: Option<bool>,
    /// IP address on the replication network.
    #[arg(short, long, value_name = "ADDRESS")]
    pub secondary_ip: Option<Ipv4Addr>,
    /// Don't ask on a terminal if the change reduces the protection.
    #[serde(default)]
    #[arg(short, long)]
    pub force: bool,
    /// Promote another node to master candidate if this one is demoted.
    #[serde(default)]
    #[arg(long)]
    pub auto_promote: bool,
    /// Record whether the node is powered on.
    #[arg(long = "node-powered", value_name = "YES/NO", value_parser = yes_no)]
    pub powered: Option<bool>,
    /// Node parameters; `null` restores the group's value.
    #[serde(default)]
    #[arg(skip)]
    pub ndparams: BTreeMap<String, Option<ParamValue>>,
}

/// Parameters of `OP_NODE_REMOVE`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodeRemove {
    /// Name of the node.
    pub node_name: String,
}

/// Parameters of `OP_NODE_REMOVE_ORPHANS`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodeRemoveOrphans {
    /// Name of the node.
    pub node_name: String,
}

/// Parameters of `OP_NODE_MIGRATE`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct NodeMigrate {
    /// Name of the node.
    #[arg(skip)]
    pub node_name: String,
    /// Whether guests keep running while their memory is transferred.
    #[serde(default)]
    #[arg(long = "migration-mode", value_enum, default_value_t)]
    pub mode: MigrationMode,
    /// Fail over stopped instances, which cannot be migrated.
    #[serde(default)]
    #[arg(long)]
    pub allow_failover: bool,
    /// Ignore instance policy violations.
    #[serde(default)]
    #[arg(long)]
    pub ignore_ipolicy: bool,
    /// Target node; default: chosen for each instance.
    #[arg(short = 'n', long, value_name = "NODE")]
    pub target_node: Option<String>,
}

/// What is moved off a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum EvacuationMode {
    /// The instances whose primary it is.
    #[serde(rename = "primary-only")]
    PrimaryOnly,
    /// The secondary replicas that it holds.
    #[serde(rename = "secondary-only")]
    SecondaryOnly,
    /// Both.
    #[default]
    #[serde(rename = "all")]
    All,
}

/// Parameters of `OP_NODE_EVACUATE`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct NodeEvacuate {
    /// Name of the node.
    #[arg(skip)]
    pub node_name: String,
    /// What to move off the node.
    #[serde(default)]
    #[arg(skip)]
    pub mode: EvacuationMode,
    /// New secondary node; default: chosen by the placement goals.
    #[arg(short = 'n', long = "new-secondary", value_name = "NODE")]
    pub remote_node: Option<String>,
}

/// Parameters of `OP_NODE_QUERY_STORAGE`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodeQueryStorage {
    /// Columns: `node`, `type`, `name`, `size`, `used`, `free`, `allocatable`.
    pub output_fields: Vec<String>,
    /// `file` (default), `lvm-vg` or `lvm-pv`.
    pub storage_type: Option<String>,
    /// Node names; default: all.
    #[serde(default)]
    pub nodes: Vec<String>,
    /// Only the storage of this name.
    pub name: Option<String>,
}

/// Parameters of `OP_NODE_MODIFY_STORAGE`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodeModifyStorage {
    /// Name of the node.
    pub node_name: String,
    /// `lvm-pv`.
    pub storage_type: String,
    /// Device path, such as `/dev/sdb1`.
    pub name: String,
    /// Settings to change: `{"allocatable": false}`.
    #[serde(default)]
    pub changes: BTreeMap<String, bool>,
}

/// Parameters of `OP_REPAIR_NODE_STORAGE`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RepairNodeStorage {
    /// Name of the node.
    pub node_name: String,
    /// `lvm-vg`.
    pub storage_type: String,
    /// Name of the volume group.
    pub name: String,
}

/// Parameters of `OP_NODE_QUERYVOLS`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodeQueryVols {
    /// Columns: `node`, `phys`, `vg`, `name`, `size`, `instance`, and `allocated`, which is null where it is unknown.
    pub output_fields: Vec<String>,
    /// Node names; default: all.
    #[serde(default)]
    pub nodes: Vec<String>,
}

/// Parameters of `OP_RESTRICTED_COMMAND`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RestrictedCommand {
    /// Name of the program.
    pub command: String,
    /// Names of the nodes.
    pub nodes: Vec<String>,
    /// Lock the nodes against other jobs while the command runs.
    #[serde(default)]
    pub use_locking: bool,
}

/// Parameters of `OP_NODE_POWERCYCLE`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct NodePowercycle {
    /// Name of the node.
    #[arg(skip)]
    pub node_name: String,
    /// Allow power-cycling the master.
    #[serde(default)]
    #[arg(short, long)]
    pub force: bool,
}

/// An out-of-band management command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum OobAction {
    /// Power the node on.
    PowerOn,
    /// Power the node off.
    PowerOff,
    /// Power-cycle the node.
    PowerCycle,
    /// Query the power state.
    PowerStatus,
    /// Query the hardware health.
    Health,
}

/// Parameters of `OP_OOB_COMMAND`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct OobCommand {
    /// Node names; default: all.
    #[serde(default)]
    pub node_names: Vec<String>,
    /// The command to run.
    pub command: OobAction,
    /// Power a node off even if it is not marked offline.
    #[serde(default)]
    pub ignore_status: bool,
    /// Seconds to wait between powering on two nodes.
    #[serde(default)]
    pub power_delay: f64,
    /// Timeout for the `oob_program` in seconds; default: 60.
    pub timeout: Option<u16>,
}
