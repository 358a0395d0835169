//! The directories in which the remote API may name files.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Parameters of `OP_CLUSTER_SET_ALLOWED_PATHS`. Only `root` may.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterSetAllowedPaths {
    /// Absolute paths of directories to list.
    #[serde(default)]
    pub add: Vec<String>,
    /// Those to take off the list.
    #[serde(default)]
    pub remove: Vec<String>,
}
