//! The replicated record of each mirrored disk (protocol, sections 2 and 3).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ids::{NodeId, PoolId, ReplicaId, RunId, Timestamp, Uuid};
use crate::instance::{Disk, Instance, NodeGeneration};
use crate::snapshot::{Cut, SnapshotId};

/// Maximum number of replicas of a disk, which is the number of slots.
pub const MAX_REPLICAS: usize = 3;

/// Epoch of a disk, incremented whenever its primary changes. Ordered lexicographically.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Epoch {
    /// The cluster's incarnation in which it began.
    pub n: u64,
    /// Number within the incarnation.
    pub e: u64,
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.n, self.e)
    }
}

/// Version of a disk's configuration, incremented by every accepted command on the disk, even one that changes nothing
/// else. Ordered lexicographically.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
pub struct Version {
    /// The cluster's incarnation in which it was reached.
    pub n: u64,
    /// Number within the incarnation.
    pub v: u64,
}

impl Version {
    /// Returns the following version.
    pub fn next(self) -> Self {
        Self { n: self.n, v: self.v + 1 }
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.n, self.v)
    }
}

/// The rules under which a disk's primary may continue without a peer (protocol, section 7).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MirrorMode {
    /// With three or more voters: no write is acknowledged without a member until the Raft log has outdated it.
    Strict,
    /// Otherwise: the primary may, if so configured, continue alone without the Raft log, and an operator decides what
    /// happens to the instances of a lost node.
    #[default]
    Manual,
}

/// One node's replica of a mirrored disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorReplica {
    /// The node that holds the replica.
    pub node: NodeId,
    /// Its place in the other replicas' bitmaps: 0 to 2, unique within the disk.
    pub slot: u8,
    /// The node's boot id when the replica joined the in-sync set; `None` for a non-member. A member whose node has
    /// rebooted since is *shaken*: it may have lost unflushed writes.
    pub member: Option<String>,
    /// The last version in which it was a member.
    pub left: Version,
    /// Its node was away when the disk was created, so it has no storage. It never becomes a member: it only holds the
    /// place of the replica that replaces it (protocol, section 3).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deferred: bool,
}

impl MirrorReplica {
    /// Returns a replica that needs a full resync.
    pub fn added(node: NodeId, slot: u8) -> Self {
        Self { node, slot, member: None, left: Version::default(), deferred: false }
    }
}

/// A forced promotion. Writes that another replica acknowledged between these two versions constitute a split brain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forced {
    /// The last version that the promoted replica had followed.
    pub base: Version,
    /// The version that the promotion created.
    pub at: Version,
}

/// The latest comparison of a disk's replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Comparison {
    /// Completion time.
    pub at: Timestamp,
    /// Bytes that differ between the replicas, excluding those repaired.
    pub differing: u64,
}

/// Parameters of a disk that is replicated by the kernel's DRBD instead of the built-in mirror.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KernelDrbd {
    /// Minor number of `/dev/drbd<minor>` on both nodes. Unique in the cluster; assigned when the disk is added.
    pub minor: u32,
    /// TCP port for replication.
    pub port: u16,
    /// Shared secret for peer authentication.
    pub secret: Uuid,
}

impl KernelDrbd {
    /// The port of minor 0, as in Ganeti.
    const FIRST_PORT: u16 = 11_000;
    /// Size of the port range, and hence the maximum number of such disks.
    const MAX_MINORS: u16 = 4_000;

    /// Assigns the lowest free minor number and its port. Returns `None` if none is free.
    pub(crate) fn with_free_minor(self, used: &BTreeSet<u32>) -> Option<Self> {
        let number = (0..Self::MAX_MINORS).find(|number| !used.contains(&u32::from(*number)))?;
        Some(Self { minor: number.into(), port: Self::FIRST_PORT + number, ..self })
    }
}

/// The replicated record of a mirrored disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mirror {
    pub mode: MirrorMode,
    pub epoch: Epoch,
    /// Version of this record.
    pub ver: Version,
    /// The node and generation that serve the guest.
    pub primary: Option<NodeGeneration>,
    /// The run that may write.
    pub run: Option<RunId>,
    /// Set after forced recovery: the in-sync set is not trusted, and only [`crate::Command::Force`] promotes.
    #[serde(rename = "doubtful")]
    pub unverified: bool,
    pub replicas: BTreeMap<ReplicaId, MirrorReplica>,
    /// The replicas that went back in time and have not been in sync since, each with the version that recorded it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub rewound: BTreeMap<ReplicaId, Version>,
    /// Forced promotions, in order.
    #[serde(default)]
    pub forces: Vec<Forced>,
    /// Result of the latest comparison of the replicas.
    #[serde(default)]
    pub compared: Option<Comparison>,
    /// Set if the kernel's DRBD replicates it.
    #[serde(default)]
    pub kernel: Option<KernelDrbd>,
    /// Its parts of snapshots and baselines. They change without a new version.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub cuts: BTreeMap<SnapshotId, Cut>,
    /// The cuts since which changes are tracked for backups, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub baselines: BTreeMap<String, SnapshotId>,
    /// The cut to which the disk must be rolled back before it is served.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollback: Option<SnapshotId>,
    /// Set while the disk lacks chunks that only its source has (protocol, section 22).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fill: Option<crate::fill::DiskFill>,
    /// The version at the end of its filling. A replica that left the in-sync set before that may lack chunks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub filled: Option<Version>,
    /// The targets of unfinished moves between pools. Only a replica's node knows which pool has it meanwhile.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub moving_to: BTreeSet<PoolId>,
}

impl Mirror {
    /// Creates a disk without a primary. All replicas, given with node and boot id, start in sync because they read as
    /// zeroes. [`AddInstance`](crate::Command::AddInstance) sets the incarnation in the epoch and version.
    pub fn new(mode: MirrorMode, replicas: impl IntoIterator<Item = (ReplicaId, NodeId, String)>) -> Self {
        let replicas = replicas.into_iter().zip(0u8..).map(|((rid, node, boot), slot)| {
            (rid, MirrorReplica { member: Some(boot), ..MirrorReplica::added(node, slot) })
        });
        Self {
            mode,
            epoch: Epoch::default(),
            ver: Version::default(),
            primary: None,
            run: None,
            unverified: false,
            replicas: replicas.collect(),
            rewound: BTreeMap::new(),
            forces: Vec::new(),
            compared: None,
            kernel: None,
            cuts: BTreeMap::new(),
            baselines: BTreeMap::new(),
            rollback: None,
            fill: None,
            filled: None,
            moving_to: BTreeSet::new(),
        }
    }

    /// Defers the replica on `node` of a disk that is yet to be created.
    pub fn defer(&mut self, node: NodeId) {
        for replica in self.replicas.values_mut().filter(|replica| replica.node == node) {
            (replica.member, replica.deferred) = (None, true);
        }
    }

    /// Whether a node's replica is [deferred](MirrorReplica::deferred).
    pub fn is_deferred_on(&self, node: NodeId) -> bool {
        self.replica_on(node).is_some_and(|(_, replica)| replica.deferred)
    }

    /// Returns the in-sync set: the replicas that hold every acknowledged write.
    pub fn in_sync(&self) -> BTreeSet<ReplicaId> {
        self.replicas.iter().filter(|(_, replica)| replica.member.is_some()).map(|(rid, _)| *rid).collect()
    }

    /// Whether a replica is in the in-sync set.
    pub fn is_member(&self, rid: ReplicaId) -> bool {
        self.replicas.get(&rid).is_some_and(|replica| replica.member.is_some())
    }

    /// Whether a replica has ever left the in-sync set, which a new one that is still joining has not.
    pub fn has_left(&self, rid: ReplicaId) -> bool {
        self.replicas.get(&rid).is_some_and(|replica| replica.left.v > 0)
    }

    /// Returns the replica on `node`.
    pub fn replica_on(&self, node: NodeId) -> Option<(ReplicaId, &MirrorReplica)> {
        self.replicas.iter().find(|(_, replica)| replica.node == node).map(|(rid, replica)| (*rid, replica))
    }

    /// Whether a node's replica is in the in-sync set.
    pub fn is_member_on(&self, node: NodeId) -> bool {
        self.replica_on(node).is_some_and(|(_, replica)| replica.member.is_some())
    }
}

impl Disk {
    /// Returns the nodes whose replica is [deferred](MirrorReplica::deferred).
    pub fn deferred_nodes(&self) -> impl Iterator<Item = NodeId> {
        let replicas = self.mirror.iter().flat_map(|mirror| mirror.replicas.values());
        replicas.filter(|replica| replica.deferred).map(|replica| replica.node)
    }

    /// Whether it is mirrored, and a node's replica is deferred.
    pub fn is_deferred_on(&self, node: NodeId) -> bool {
        self.mirror.as_ref().is_some_and(|mirror| mirror.is_deferred_on(node))
    }
}

impl Instance {
    /// Returns the nodes on which the replica of any disk is deferred.
    pub fn deferred_nodes(&self) -> BTreeSet<NodeId> {
        self.disks.iter().flat_map(Disk::deferred_nodes).collect()
    }
}

/// A live migration in progress, ended by exactly one of [`Handover`](crate::Command::Handover) and
/// [`Cancel`](crate::Command::Cancel).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Migration {
    pub id: Uuid,
    /// The target node.
    pub to: NodeGeneration,
    /// The instance's run on the target node.
    pub run: RunId,
}

/// The reasons for rejecting a command on a mirrored disk that its primary must distinguish.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DiskRejection {
    /// The disk's record has changed. The primary must reread it, and propose again if still necessary.
    #[error("the disk's configuration is at version {now}, the command was made for {then}")]
    VersionMoved {
        /// The current version.
        now: Version,
        /// The version in the command.
        then: Version,
    },
    /// The proposer is no longer the primary: a new epoch has begun, or the disk has no primary.
    #[error("the disk is in epoch {now}; the primary of epoch {then} has been replaced")]
    Deposed {
        /// The current epoch.
        now: Epoch,
        /// The epoch in the command.
        then: Epoch,
    },
    /// The proposer's generation has ended.
    #[error("node {} made this request in generation {}, which has ended", .0.node, .0.generation)]
    #[serde(rename = "life_ended")]
    GenerationEnded(NodeGeneration),
}
