//! Operations on tags.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The kinds of object that can have tags (Ganeti's names).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum TagKind {
    /// The cluster.
    Cluster,
    /// A node group.
    NodeGroup,
    /// A node.
    Node,
    /// An instance.
    Instance,
    /// An IP network.
    Network,
}

/// Parameters of `OP_TAGS_GET`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TagsGet {
    /// Kind of object.
    pub kind: TagKind,
    /// Name of the object; omitted for the cluster.
    pub name: Option<String>,
}

/// Parameters of `OP_TAGS_SEARCH`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TagsSearch {
    /// A regular expression that matches anywhere in a tag.
    pub pattern: String,
}

/// Parameters of `OP_TAGS_SET` and `OP_TAGS_DEL`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Tags {
    /// Kind of object.
    pub kind: TagKind,
    /// Name of the object; omitted for the cluster.
    pub name: Option<String>,
    /// The tags.
    pub tags: BTreeSet<String>,
}
