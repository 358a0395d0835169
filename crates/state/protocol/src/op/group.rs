//! Operations on node groups.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use model::policy::PolicyChange;
use model::{AllocPolicy, DiskTemplate, ParamValue};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Parameters of `OP_GROUP_ADD`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct GroupAdd {
    /// Name of the node group.
    pub group_name: String,
    /// Allocation policy for new instances; default: `preferred`.
    pub alloc_policy: Option<AllocPolicy>,
    /// Node parameters that differ from the cluster's.
    #[serde(default)]
    pub ndparams: BTreeMap<String, Option<ParamValue>>,
    /// Disk parameters that differ from the cluster's, by disk template.
    #[serde(default)]
    pub diskparams: BTreeMap<DiskTemplate, BTreeMap<String, Option<ParamValue>>>,
    /// Instance policy settings that differ from the cluster's.
    #[serde(default)]
    pub ipolicy: PolicyChange,
}

/// Parameters of `OP_GROUP_SET_PARAMS`. Omitted settings are unchanged; `null` restores the cluster's value.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct GroupSetParams {
    /// Name of the node group.
    pub group_name: String,
    /// Allocation policy for new instances.
    pub alloc_policy: Option<AllocPolicy>,
    /// Node parameters.
    #[serde(default)]
    pub ndparams: BTreeMap<String, Option<ParamValue>>,
    /// Disk parameters, by disk template.
    #[serde(default)]
    pub diskparams: BTreeMap<DiskTemplate, BTreeMap<String, Option<ParamValue>>>,
    /// Instance policy settings.
    #[serde(default)]
    pub ipolicy: PolicyChange,
}

/// Parameters of `OP_GROUP_REMOVE`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct GroupRemove {
    /// Name of the node group.
    pub group_name: String,
}

/// Parameters of `OP_GROUP_RENAME`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct GroupRename {
    /// Name of the node group.
    pub group_name: String,
    /// The new name.
    pub new_name: String,
}

/// Parameters of `OP_GROUP_ASSIGN_NODES`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct GroupAssignNodes {
    /// Name of the target group.
    pub group_name: String,
    /// Names of the nodes.
    pub nodes: BTreeSet<String>,
    /// Proceed even if this splits the nodes of a mirrored instance across groups.
    #[serde(default)]
    pub force: bool,
}

/// Parameters of `OP_GROUP_EVACUATE`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct GroupEvacuate {
    /// Name of the node group.
    #[arg(skip)]
    pub group_name: String,
    /// Target group; may be repeated. Default: any other group.
    #[arg(long = "to", value_name = "GROUP")]
    pub target_groups: Option<Vec<String>>,
    /// Move the instances one at a time, and stop at the first failure.
    #[serde(default)]
    #[arg(long)]
    pub sequential: bool,
    /// Stop and start instances instead of migrating them.
    #[serde(default)]
    #[arg(long)]
    pub force_failover: bool,
}
