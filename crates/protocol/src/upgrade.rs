//! The reply to [`Request::UpgradeStatus`](crate::wire::Request::UpgradeStatus), and the result of
//! [`ClusterUpgrade`](crate::op::ClusterUpgrade).

use model::Level;
use serde::{Deserialize, Serialize};

/// Progress of a rolling upgrade.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradeStatus {
    /// The cluster's feature level.
    pub level: Level,
    /// The highest level that a node supports. Equal to `level` where there is nothing to finish.
    pub target: Level,
    /// All nodes, witnesses included.
    pub nodes: Vec<NodeUpgrade>,
    /// What blocks finishing the upgrade and how to resolve it, one sentence each.
    pub blockers: Vec<String>,
}

impl UpgradeStatus {
    /// Formats the blockers, one per line.
    pub fn blocker_list(&self) -> String {
        self.blockers.iter().map(|blocker| format!("\n  - {blocker}")).collect()
    }

    /// Returns the error message of `finish` while there are blockers.
    pub fn refusal(&self) -> String {
        format!(
            "The upgrade to feature level {} can't be finished yet. Nothing was changed.{}",
            self.target,
            self.blocker_list()
        )
    }
}

/// One node of an [`UpgradeStatus`]. The options are `None` for a node that does not answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeUpgrade {
    /// Its name.
    pub node: String,
    /// The version of its daemon.
    pub version: Option<String>,
    /// The highest level that this version supports.
    pub supported: Option<Level>,
    /// The level that its store is stamped with: it can't go back to a version that supports less.
    pub stamped: Option<Level>,
    /// Its copy of the state at the newest checkpoint.
    pub state: StateCheck,
}

/// How a node's copy of the state compares with the majority's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StateCheck {
    /// It is the same.
    Same,
    /// It differs, and the node fetches the majority's.
    Differs,
    /// It differs from another node's, and no majority of the voters agrees.
    Undecided,
    /// There is no hash to compare.
    Unknown,
}

/// The result of `OP_CLUSTER_UPGRADE`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradeResult {
    /// The nodes, in the order of their updates.
    pub nodes: Vec<UpdatedNode>,
}

/// What an update has done on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdatedNode {
    /// Its name.
    pub node: String,
    /// The version of its daemon afterwards.
    pub version: String,
    /// The number of packages that were installed or upgraded.
    pub installed: usize,
    /// The packages whose newer versions apt did not install.
    pub kept_back: Vec<String>,
    /// Whether it was rebooted.
    pub rebooted: bool,
    /// Why it still needs a reboot.
    pub reboot_reason: Option<String>,
}
