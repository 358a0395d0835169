//! Storage that went back in time, because it was restored from an older image (protocol, section 18).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::{DiskId, NodeId, ReplicaId};
use crate::instance::{Instance, NodeGeneration};
use crate::state::State;

/// The counters `start` that replicas have stored durably (B1).
pub type Starts = BTreeMap<ReplicaId, u64>;

/// What a node reports about its replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplicaEvent {
    /// Their counters have reached these values (B1).
    Starts(Starts),
    /// The counter of its replica of a disk is below the recorded one (B2).
    Rewound(DiskId, ReplicaId),
    /// As the primary of this epoch, it has filled a disk so far (Z7).
    Filling { disk: DiskId, epoch: crate::Epoch, progress: crate::fill::FillProgress },
}

/// A [`ReplicaEvent`] and its sender.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicasReport {
    pub by: NodeGeneration,
    /// What has happened.
    pub what: ReplicaEvent,
}

/// The steps by which a node whose Raft store went back returns to service, in their order. Each names its old ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RewindChange {
    /// Records the node's own report (B7).
    Exclude(NodeId),
    /// Reserves its new ID, for which it may then get a certificate (B8).
    Reserve(NodeId),
    /// Gives its record, instances and replicas to the new ID, under which it answers by now (B8).
    Renumber(NodeId),
}

impl State {
    /// Returns the highest counter that a replica has reported.
    pub fn recorded_start(&self, node: NodeId, replica: ReplicaId) -> u64 {
        self.replica_starts.get(&node).and_then(|starts| starts.get(&replica)).copied().unwrap_or_default()
    }

    /// Whether the Raft store that belongs to this ID went back in time.
    pub fn is_rewound(&self, node: NodeId) -> bool {
        self.rewound.contains_key(&node)
    }

    /// Returns the ID that a rewound node has been given.
    pub fn successor(&self, node: NodeId) -> Option<NodeId> {
        self.rewound.get(&node).copied().flatten()
    }

    /// Returns the old ID of a rewound node that has not joined under its new ID yet. `node` is either of them.
    pub fn awaits_readding(&self, node: NodeId) -> Option<NodeId> {
        if self.is_rewound(node) {
            return Some(node);
        }
        let (old, _) = self.rewound.iter().find(|(_, new)| **new == Some(node))?;
        self.nodes.get(&node)?.boot.is_empty().then_some(*old)
    }
}

impl Instance {
    /// Returns the node of each replica that went back in time, and has not been compared since.
    pub fn rewound_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.mirrors().flat_map(|mirror| mirror.rewound.keys().filter_map(|rid| Some(mirror.replicas.get(rid)?.node)))
    }

    /// Whether the last in-sync replica of a disk went back in time, so that only a forced failover can start it.
    pub fn lacks_current_data(&self) -> bool {
        self.mirrors().any(|mirror| mirror.in_sync().is_empty())
    }
}
