//! Status of mirrored disks: the equivalent of `/proc/drbd`, plus each disk's record in the replicated state.

use std::collections::BTreeMap;

use model::{Comparison, DiskId, ReplicaId, RunId, Version};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Status of a mirrored disk, with the report of each of its nodes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct DiskReport {
    /// Name of its instance.
    pub instance: String,
    /// Index of the disk in the instance.
    pub index: usize,
    pub disk: DiskId,
    /// Its size, MiB.
    pub size_mib: u64,
    /// `strict` or `manual`.
    pub mode: String,
    /// Epoch in the replicated state, such as `0.3`.
    pub epoch: String,
    /// Version of the disk record, such as `0.7`.
    pub version: String,
    /// Nodes whose replicas hold every acknowledged write, by name.
    pub in_sync: Vec<String>,
    /// Name of the node that serves it.
    pub primary: Option<String>,
    /// Number of its device, `/dev/drbd<minor>`, if the kernel's DRBD replicates it.
    #[serde(default)]
    pub minor: Option<u32>,
    /// Result of the latest replica verification.
    #[serde(default)]
    pub compared: Option<Comparison>,
    /// Its replicas, the primary's first.
    pub replicas: Vec<NodeReplica>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodeReplica {
    /// Name of the node.
    pub node: String,
    /// The node's report; `None` if the node is unreachable or has no such replica.
    pub report: Option<ReplicaReport>,
    /// Why there is no report.
    pub why: Option<String>,
    /// The replica has no storage yet, because its node was away when the disk was created.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deferred: bool,
}

/// A node's report on its replica of a disk, in DRBD's terms.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ReplicaReport {
    pub disk: DiskId,
    pub replica: ReplicaId,
    /// `Primary`, `Secondary`, `Unknown`.
    pub role: String,
    /// `UpToDate`, `Outdated`, `Inconsistent`, `Failed`, `Diskless`, `DUnknown`.
    pub state: String,
    /// The other replicas, as this one sees them.
    pub peers: Vec<PeerReport>,
    /// The run that is served here.
    pub serving: Option<RunId>,
    /// Bytes since the replica was opened.
    pub counters: DiskCounters,
    /// Guest writes in flight.
    pub pending: u64,
    /// Guest requests that are waiting, for any reason.
    pub waiting: u64,
    /// Whether acknowledgements are held for a member that does not answer.
    pub holding: bool,
    /// Whether its guest is suspended, because nothing can be acknowledged.
    pub suspended: bool,
    /// The current or latest online verification since this replica became primary.
    #[serde(default)]
    pub verify: Option<VerifyReport>,
    /// Why it can't be used, if it can't.
    pub failed: Option<String>,
    /// The disk record version that this replica's data corresponds to, as needed for a forced promotion. `None` while
    /// the data is inconsistent or unreadable.
    #[serde(default)]
    pub held: Option<Version>,
    /// After kernel DRBD has detected a split brain: this replica's generation identifiers, from `drbdadm get-gi`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generations: Option<String>,
    /// Set while its node slows a backup, resync, comparison or move of this replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slowdown: Option<model::pacing::Slowdown>,
}

/// A peer replica, as seen from the reporting replica.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PeerReport {
    /// Name of its node.
    pub node: String,
    /// `Connected`, `WFConnection`, `StandAlone`, `SyncSource`, `SyncTarget`.
    pub connection: String,
    /// Its role, with the values of [`ReplicaReport::role`].
    pub role: String,
    /// The state of its data, with the values of [`ReplicaReport::state`].
    pub state: String,
    /// Bytes that it lacks or may lack.
    pub out_of_sync: u64,
    /// The running resync to this peer.
    pub resync: Option<ResyncReport>,
    /// Why the peer is refused (for example, it has diverged), if it is.
    pub refused: Option<String>,
}

/// Progress of a resync.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ResyncReport {
    /// Total bytes to copy.
    pub total: u64,
    /// Bytes copied so far.
    pub done: u64,
    /// Latest measured rate, in bytes per second.
    pub rate: u64,
    /// Estimated seconds remaining; `None` if not yet known.
    pub eta_s: Option<u64>,
}

/// Progress and result of an online verification. All amounts are in bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VerifyReport {
    /// Bytes compared so far.
    pub done: u64,
    /// Size of the disk.
    pub total: u64,
    /// The first differing ranges, as offset and length, ascending.
    pub differing: Vec<(u64, u64)>,
    /// Total bytes that differ.
    pub differing_bytes: u64,
    /// Bytes that could not be compared with every replica.
    pub unchecked_bytes: u64,
    /// The nodes on which unreadable blocks were rewritten, with the number of bytes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rewritten: Vec<(model::NodeId, u64)>,
    /// The nodes that the kept digests show to be damaged, with the bytes of the extents that were not repaired.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub damaged: Vec<(model::NodeId, u64)>,
    /// Likewise for the extents that were repaired. These do not count as differing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub self_repaired: Vec<(model::NodeId, u64)>,
    /// What the replicas hold where they differ. Reported at the end, from feature level 10.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub differences: Option<model::damage::Differences>,
    /// Whether the verification has finished.
    pub finished: bool,
}

/// Result of comparing a disk's replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DiskComparison {
    /// Index of the disk in the instance.
    pub index: usize,
    /// Names of the nodes whose replicas were compared, the primary one first.
    pub replicas: Vec<String>,
    /// Size of the disk in bytes.
    pub bytes: u64,
    /// The first differing ranges, as offset and length in bytes, ascending. The granularity is 4 MiB for disks that
    /// can't be served.
    pub differing: Vec<(u64, u64)>,
    /// Total bytes that differ.
    pub differing_bytes: u64,
    /// Bytes that could not be compared with every replica.
    pub unchecked_bytes: u64,
    /// The unreadable bytes that were rewritten from another replica, by the name of the node that had them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub rewritten: BTreeMap<String, u64>,
    /// The bytes of the differing extents that kept digests show to be damaged, by the name of their node.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub damaged: BTreeMap<String, u64>,
    /// Likewise for the extents that a self-repair has corrected. These do not count as differing.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub self_repaired: BTreeMap<String, u64>,
    /// Whether the differing ranges were overwritten from the primary's replica.
    pub repaired: bool,
    /// The snapshots that keep what a repair has overwritten, by the name of the node that had it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub kept: BTreeMap<String, String>,
}

/// I/O counters in bytes (DRBD's `nr`, `ns`, `dw`, `dr`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DiskCounters {
    /// Sent to other replicas.
    pub sent: u64,
    /// Received from other replicas.
    pub received: u64,
    /// Written to the backing device.
    pub written: u64,
    /// Read from the backing device.
    pub read: u64,
}
