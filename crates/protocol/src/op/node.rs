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
    /// Name of the machine; resolved on the master.
    #[arg(skip)]
    pub node_name: String,
    /// Its address; resolved from the name unless given.
    #[arg(long, value_name = "ADDRESS")]
    pub primary_ip: Option<Ipv4Addr>,
    /// Its address on the network for replication.
    #[arg(short, long, value_name = "ADDRESS")]
    pub secondary_ip: Option<Ipv4Addr>,
    /// Group to put it in.
    #[arg(short = 'g', long = "node-group", value_name = "GROUP")]
    pub group: Option<String>,
    /// Whether it may become master.
    #[serde(default = "yes")]
    #[arg(long, value_name = "YES/NO", value_parser = yes_no, action = clap::ArgAction::Set, default_value = "yes")]
    pub master_capable: bool,
    /// Whether it may run instances.
    #[serde(default = "yes")]
    #[arg(long, value_name = "YES/NO", value_parser = yes_no, action = clap::ArgAction::Set, default_value = "yes")]
    pub vm_capable: bool,
    /// It is a node already: take it back into service, at its new address if it has one.
    #[serde(default)]
    #[arg(long, conflicts_with_all = ["group", "master_capable", "vm_capable"])]
    pub readd: bool,
    /// With that: it has lost its state, so it is removed and joins again, with its settings and new replicas (not in Ganeti).
    #[serde(default)]
    #[arg(long, requires = "readd")]
    pub reinstalled: bool,
    /// Node parameters; `null`: back to its group's.
    #[serde(default)]
    #[arg(skip)]
    pub ndparams: BTreeMap<String, Option<ParamValue>>,
}

/// Parameters of `OP_NODE_SET_PARAMS`; absent ones stay.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct NodeSetParams {
    /// Its name.
    #[arg(skip)]
    pub node_name: String,
    /// Whether it may become master now.
    #[arg(short = 'C', long, value_name = "YES/NO", value_parser = yes_no)]
    pub master_candidate: Option<bool>,
    /// Whether it is marked as away.
    #[arg(short = 'O', long, value_name = "YES/NO", value_parser = yes_no)]
    pub offline: Option<bool>,
    /// Whether it takes no new instances.
    #[arg(short = 'D', long, value_name = "YES/NO", value_parser = yes_no)]
    pub drained: Option<bool>,
    /// Whether it may be a master candidate.
    #[arg(long, value_name = "YES/NO", value_parser = yes_no)]
    pub master_capable: Option<bool>,
    /// Whether it may run instances.
    #[arg(long, value_name = "YES/NO", value_parser = yes_no)]
    pub vm_capable: Option<bool>,
    /// Its address on the network for replication.
    #[arg(short, long, value_name = "ADDRESS")]
    pub secondary_ip: Option<Ipv4Addr>,
    /// Changes nothing: no check of a change can be waived.
    #[serde(default)]
    #[arg(short, long)]
    pub force: bool,
    /// Make another node a master candidate if this one is none any more.
    #[serde(default)]
    #[arg(long)]
    pub auto_promote: bool,
    /// Whether it is known to be switched on.
    #[arg(long = "node-powered", value_name = "YES/NO", value_parser = yes_no)]
    pub powered: Option<bool>,
    /// Node parameters; `null`: back to its group's.
    #[serde(default)]
    #[arg(skip)]
    pub ndparams: BTreeMap<String, Option<ParamValue>>,
}

/// Parameters of `OP_NODE_REMOVE`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodeRemove {
    /// Its name.
    pub node_name: String,
}

/// Parameters of `OP_NODE_REMOVE_ORPHANS`. The result is the list of the replicas that were deleted.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodeRemoveOrphans {
    /// Its name.
    pub node_name: String,
}

/// Parameters of `OP_NODE_MIGRATE`. The result is `{"jobs": [[true, 17], …]}`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct NodeMigrate {
    /// Its name.
    #[arg(skip)]
    pub node_name: String,
    /// Whether guests run on while their memory is sent.
    #[serde(default)]
    #[arg(long = "migration-mode", value_enum, default_value_t)]
    pub mode: MigrationMode,
    /// Fail over what can't be migrated, because it does not run.
    #[serde(default)]
    #[arg(long)]
    pub allow_failover: bool,
    /// Do it whatever the instance policy says.
    #[serde(default)]
    #[arg(long)]
    pub ignore_ipolicy: bool,
    /// The node that they go to; each to one that can take it unless given.
    #[arg(short = 'n', long, value_name = "NODE")]
    pub target_node: Option<String>,
}

/// What is moved off a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum EvacuationMode {
    /// The instances that run there.
    #[serde(rename = "primary-only")]
    PrimaryOnly,
    /// The second replicas that it holds.
    #[serde(rename = "secondary-only")]
    SecondaryOnly,
    /// Both.
    #[default]
    #[serde(rename = "all")]
    All,
}

/// Parameters of `OP_NODE_EVACUATE`. The result is `{"jobs": [[true, 17], …]}`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct NodeEvacuate {
    /// Its name.
    #[arg(skip)]
    pub node_name: String,
    /// What is moved.
    #[serde(default)]
    #[arg(skip)]
    pub mode: EvacuationMode,
    /// Node for the second replicas; chosen by free space unless given.
    #[arg(short = 'n', long = "new-secondary", value_name = "NODE")]
    pub remote_node: Option<String>,
}

/// Parameters of `OP_NODE_QUERY_STORAGE`. The result is a list of rows.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodeQueryStorage {
    /// Columns: `node`, `type`, `name`, `size`, `used`, `free`, `allocatable`.
    pub output_fields: Vec<String>,
    /// `file`, `lvm-vg` or `lvm-pv`; absent: the first.
    pub storage_type: Option<String>,
    /// Of these nodes, by name; none: of all.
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
    /// Its device, `/dev/sdb1`.
    pub name: String,
    /// What is changed: `{"allocatable": false}`.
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

/// Parameters of `OP_NODE_QUERYVOLS`. The result is a list of rows.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodeQueryVols {
    /// Columns: `node`, `phys`, `vg`, `name`, `size`, `instance`.
    pub output_fields: Vec<String>,
    /// Of these nodes, by name; none: of all.
    #[serde(default)]
    pub nodes: Vec<String>,
}

/// Parameters of `OP_RESTRICTED_COMMAND`. The result is `[[true, output], [false, why], …]`, in the order of the nodes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RestrictedCommand {
    /// Name of the program.
    pub command: String,
    /// Names of the nodes.
    pub nodes: Vec<String>,
    /// Let no other job change the nodes meanwhile.
    #[serde(default)]
    pub use_locking: bool,
}

/// Parameters of `OP_NODE_POWERCYCLE`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct NodePowercycle {
    /// Its name.
    #[arg(skip)]
    pub node_name: String,
    /// Also the master.
    #[serde(default)]
    #[arg(short, long)]
    pub force: bool,
}

/// What is asked for of a machine from outside.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum OobAction {
    /// Switch it on.
    PowerOn,
    /// Switch it off.
    PowerOff,
    /// Switch it off and on.
    PowerCycle,
    /// Is it on?
    PowerStatus,
    /// How is it?
    Health,
}

/// Parameters of `OP_OOB_COMMAND`. The result is a list of `[[0, node], [state, value]]`, as cells of tables are.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct OobCommand {
    /// Names of the nodes; none: all.
    #[serde(default)]
    pub node_names: Vec<String>,
    /// What is asked for.
    pub command: OobAction,
    /// Switch a node off although it is not marked offline.
    #[serde(default)]
    pub ignore_status: bool,
    /// Seconds between two nodes that are switched on.
    #[serde(default)]
    pub power_delay: f64,
    /// Seconds that an `oob_program` may take; 60 unless given.
    pub timeout: Option<u16>,
}
