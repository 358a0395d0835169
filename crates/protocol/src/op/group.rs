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
    /// Its name.
    pub group_name: String,
    /// Whether new instances go there; `preferred` if absent.
    pub alloc_policy: Option<AllocPolicy>,
    /// Node parameters that differ from the cluster's.
    #[serde(default)]
    pub ndparams: BTreeMap<String, Option<ParamValue>>,
    /// Parameters of disk templates that differ from the cluster's.
    #[serde(default)]
    pub diskparams: BTreeMap<DiskTemplate, BTreeMap<String, Option<ParamValue>>>,
    /// Parts of the instance policy that differ from the cluster's.
    #[serde(default)]
    pub ipolicy: PolicyChange,
}

/// Parameters of `OP_GROUP_SET_PARAMS`; absent ones stay, `null` gives one back to the cluster's.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct GroupSetParams {
    /// Its name.
    pub group_name: String,
    /// Whether new instances go there.
    pub alloc_policy: Option<AllocPolicy>,
    /// Node parameters.
    #[serde(default)]
    pub ndparams: BTreeMap<String, Option<ParamValue>>,
    /// Parameters of disk templates.
    #[serde(default)]
    pub diskparams: BTreeMap<DiskTemplate, BTreeMap<String, Option<ParamValue>>>,
    /// Parts of the instance policy.
    #[serde(default)]
    pub ipolicy: PolicyChange,
}

/// Parameters of `OP_GROUP_REMOVE`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct GroupRemove {
    /// Its name.
    pub group_name: String,
}

/// Parameters of `OP_GROUP_RENAME`. The result is the new name.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct GroupRename {
    /// Its name.
    pub group_name: String,
    /// The name that it gets.
    pub new_name: String,
}

/// Parameters of `OP_GROUP_ASSIGN_NODES`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct GroupAssignNodes {
    /// The group that they come to.
    pub group_name: String,
    /// Names of the nodes.
    pub nodes: BTreeSet<String>,
    /// Even if that divides the nodes of a mirrored instance between groups.
    #[serde(default)]
    pub force: bool,
}

/// Parameters of `OP_GROUP_EVACUATE`. The result is `{"jobs": [[true, 17], …]}`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct GroupEvacuate {
    /// Its name.
    #[arg(skip)]
    pub group_name: String,
    /// Group to go to; may be given several times. All others are considered unless given.
    #[arg(long = "to", value_name = "GROUP")]
    pub target_groups: Option<Vec<String>>,
    /// Move one instance after the other, and stop at the first that fails.
    #[serde(default)]
    #[arg(long)]
    pub sequential: bool,
    /// Stop and start instances instead of migrating them.
    #[serde(default)]
    #[arg(long)]
    pub force_failover: bool,
}
