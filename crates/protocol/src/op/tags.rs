//! Operations on tags.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What can have tags (Ganeti's words).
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

/// Parameters of `OP_TAGS_GET`. The result is a list of tags.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TagsGet {
    /// What has them.
    pub kind: TagKind,
    /// Its name; none of the cluster.
    pub name: Option<String>,
}

/// Parameters of `OP_TAGS_SEARCH`. The result is a list of `[path, tag]`; a path is `/cluster`, `/instances/vm1`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TagsSearch {
    /// A regular expression that matches anywhere in a tag.
    pub pattern: String,
}

/// Parameters of `OP_TAGS_SET` and `OP_TAGS_DEL`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Tags {
    /// What gets or loses them.
    pub kind: TagKind,
    /// Its name; none of the cluster.
    pub name: Option<String>,
    /// They.
    pub tags: BTreeSet<String>,
}
