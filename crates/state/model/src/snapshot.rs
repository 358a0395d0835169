//! Snapshots, and the baselines of change tracking (protocol, section 17).
//!
//! A [`Snapshot`] describes an instance at one instant. A mirrored disk has a [`Cut`] with the snapshot's ID, which
//! says what the replicas keep of that instant. A cut outlives its snapshot while a baseline names it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::disk::{Epoch, Mirror};
pub use crate::ids::SnapshotId;
use crate::ids::{DiskId, InstanceId, JobId, NodeId, ReplicaId, Timestamp};
use crate::instance::{Disk, Instance, Nic, NodeGeneration};
use crate::limits;
use crate::params::Params;
use crate::state::State;

/// Maximum number of an instance's snapshots of [`Purpose::User`].
pub const MAX_SNAPSHOTS: usize = limits::INSTANCE_SNAPSHOTS.value;

/// Why a snapshot was created.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Purpose {
    /// At a user's request. It stays until it is removed; all others are temporary.
    User,
    Backup,
    Clone,
    Export,
}

/// An instance's disks at one instant.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Snapshot {
    pub id: SnapshotId,
    pub instance: InstanceId,
    /// Its name, unique among the instance's snapshots of [`Purpose::User`].
    pub name: String,
    /// Why it was created.
    pub purpose: Purpose,
    /// The job that created it. When that ends, the snapshot is removed if it is temporary or was not taken.
    pub job: Option<JobId>,
    /// When it was taken; until then, when it was begun.
    pub time: Timestamp,
    /// Whether the disks have been cut.
    pub taken: bool,
    /// Whether the guest's file systems were frozen.
    pub frozen: bool,
    /// Whether the guest was running.
    pub running: bool,
    /// The instance's configuration at that time.
    pub config: SnapshotConfig,
    /// Why it can no longer be read: one of its disks has lost its last holder.
    pub given_up: Option<String>,
}

/// What a clone needs of an [`Instance`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SnapshotConfig {
    /// See [`Instance::hypervisor`].
    pub hypervisor: String,
    /// See [`Instance::os`].
    pub os: String,
    /// See [`Instance::hvparams`].
    pub hvparams: Params,
    /// See [`Instance::beparams`].
    pub beparams: Params,
    /// See [`Instance::osparams`].
    pub osparams: Params,
    /// The disks, without their replication records. A disk that leaves the instance leaves this list too.
    pub disks: Vec<Disk>,
    /// See [`Instance::nics`].
    pub nics: Vec<Nic>,
}

/// What the holders of a [`Cut`] keep. All of them track which blocks have changed since.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Keeps {
    /// The old content of those blocks, durably.
    Data,
    /// The old content, for as long as the replica stays open.
    TemporaryData,
    /// Nothing else.
    Changes,
}

/// One disk's part of a snapshot or a baseline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cut {
    /// The disk's size at that time.
    pub size_mib: u64,
    /// What is kept.
    pub keeps: Keeps,
    /// The replicas that have it. Empty until the snapshot is taken.
    pub holders: BTreeSet<ReplicaId>,
    /// Set while a holder's copy may be damaged (C12).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub doubt: Option<Doubt>,
    /// Set for good once its bitmaps may lack a correction of data that was read from it (C11).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub tracking_ended: bool,
}

/// What can end the doubt about a [`Cut`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Doubt {
    /// The holders whose copy is as good as their replica, which a copy that was fetched since is not. Without any,
    /// only an operator can end the doubt.
    pub originals: BTreeSet<ReplicaId>,
}

/// The master's changes to snapshots and baselines.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SnapshotChange {
    /// Announces a snapshot. Committed before the disks are cut, because replicas delete cuts that the state lacks.
    Begin {
        /// A fresh identity.
        id: SnapshotId,
        instance: InstanceId,
        /// See [`Snapshot::name`].
        name: String,
        /// See [`Snapshot::purpose`].
        purpose: Purpose,
        /// See [`Snapshot::job`].
        job: Option<JobId>,
    },
    /// Records that the disks were cut.
    Taken {
        id: SnapshotId,
        /// The replicas that confirmed the cut, for each disk.
        holders: BTreeMap<DiskId, BTreeSet<ReplicaId>>,
        /// See [`Snapshot::frozen`].
        frozen: bool,
        /// See [`Snapshot::running`].
        running: bool,
        /// Set for a fault-tolerant instance.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        source: Option<crate::ft::CutSource>,
    },
    /// Removes a snapshot, if it exists. The replicas free its space by themselves.
    Remove { id: SnapshotId },
    /// Returns the disks of an unowned instance to a snapshot. Their next primary does that before it serves them.
    Rollback { id: SnapshotId },
    /// Ends an unfinished rollback, and leaves the disks as they are.
    AbortRollback {
        /// The instance, which has no owner.
        instance: InstanceId,
    },
    /// Makes a snapshot the instance's baseline of this name.
    SetBaseline {
        /// The baseline.
        name: String,
        snapshot: SnapshotId,
    },
    /// Decides about the copies of one disk of a snapshot (C12).
    Judge {
        id: SnapshotId,
        disk: DiskId,
        /// The holders that keep their copy. The other replicas fetch it from them.
        holders: BTreeSet<ReplicaId>,
        /// Whether that copy is right. If not, it is in doubt until an operator chooses one.
        trusted: bool,
    },
    /// Records that the replicas of a disk were made equal to one of them, whose snapshots the others then fetch.
    Repaired {
        disk: DiskId,
        /// The replica that was copied.
        source: ReplicaId,
    },
    /// Changes what is known about damage.
    Damage(crate::damage::DamageChange),
    /// Removes a baseline, if it exists.
    RemoveBaseline {
        /// The baseline.
        name: String,
        /// The instance; `None` for all.
        instance: Option<InstanceId>,
    },
}

/// What a node reports about a cut on its own replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CutReport {
    pub by: NodeGeneration,
    pub disk: DiskId,
    /// The node's replica.
    pub replica: ReplicaId,
    /// The cut.
    pub id: SnapshotId,
    /// What has happened.
    pub what: CutEvent,
}

/// The content of a [`CutReport`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CutEvent {
    /// The replica has fetched the cut from a holder, or has taken it before its resync (J10).
    Held,
    /// The replica no longer has it, for this reason.
    Lost(String),
    /// The primary of this epoch has finished the rollback to it, and flushed all members.
    RolledBack(Epoch),
}

/// Checks the name of a snapshot or a baseline.
pub fn check_name(name: &str) -> Result<(), String> {
    limits::SNAPSHOT_NAME_LENGTH.check(name.len()).map_err(|limit| format!("The name {limit}"))?;
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if !name.starts_with(|first: char| first.is_ascii_alphanumeric()) || !name.bytes().all(is_allowed) {
        return Err(format!(
            "The name '{}' is not valid: begin with a letter or digit, and use only those, '.', '_' and '-'",
            name.escape_debug()
        ));
    }
    Ok(())
}

impl Mirror {
    /// Whether the last comparison found a difference, and there is still more than one replica.
    pub fn differs(&self) -> bool {
        self.replicas.len() > 1 && self.compared.is_some_and(|comparison| comparison.differing > 0)
    }

    /// Returns whether an operator has yet to decide which data is right.
    pub fn is_in_doubt(&self) -> bool {
        self.unverified || self.differs() || !self.rewound.is_empty() || self.rollback.is_some()
    }

    /// Whether a promotion for a comparison would change none of its replicas.
    pub fn is_ready_for_comparison(&self) -> bool {
        let is_settled = !self.unverified && self.rollback.is_none() && self.moving_to.is_empty();
        is_settled && self.kernel.is_none() && self.replicas.len() > 1 && self.in_sync().len() == self.replicas.len()
    }

    /// Whether an incremental copy may build on a cut (C11).
    pub fn tracks(&self, id: SnapshotId) -> bool {
        !self.differs() && self.cuts.get(&id).is_some_and(|cut| !cut.tracking_ended)
    }

    /// Returns the doubt about a cut, if there is one.
    pub fn doubt(&self, id: SnapshotId) -> Option<&Doubt> {
        self.cuts.get(&id)?.doubt.as_ref()
    }

    /// Whether the replica on `node` holds a cut.
    pub fn holds(&self, id: SnapshotId, node: NodeId) -> bool {
        self.replica_on(node).zip(self.cuts.get(&id)).is_some_and(|((rid, _), cut)| cut.holders.contains(&rid))
    }
}

impl Instance {
    /// Whether the replicas of one of its disks [differ](Mirror::differs).
    pub fn replicas_differ(&self) -> bool {
        self.mirrors().any(Mirror::differs)
    }

    /// Whether a holder's copy of one of its snapshots may be damaged.
    pub fn is_in_doubt(&self, snapshot: SnapshotId) -> bool {
        self.mirrors().any(|mirror| mirror.doubt(snapshot).is_some())
    }
}

impl State {
    /// Returns the snapshot that was last made an instance's baseline of this name. It may have been removed since.
    pub fn baseline(&self, instance: &Instance, name: &str) -> Option<SnapshotId> {
        let mut all = instance.mirrors().map(|mirror| &mirror.baselines).chain(self.ceph.baselines.get(&instance.id));
        all.find_map(|baselines| baselines.get(name).copied())
    }

    /// Returns the snapshot of an instance's unfinished rollback.
    pub fn rollback(&self, instance: &Instance) -> Option<SnapshotId> {
        instance.disks.iter().find_map(|disk| self.rollback_of(disk))
    }

    pub(crate) fn rollback_of(&self, disk: &Disk) -> Option<SnapshotId> {
        disk.mirror.as_ref().map_or_else(|| self.ceph.rollbacks.get(&disk.id).copied(), |mirror| mirror.rollback)
    }

    /// Returns an instance's snapshots of all purposes, oldest first.
    pub fn snapshots_of(&self, instance: InstanceId) -> Vec<&Snapshot> {
        let mut found: Vec<_> = self.snapshots.values().filter(|snapshot| snapshot.instance == instance).collect();
        found.sort_by_key(|snapshot| snapshot.time);
        found
    }

    /// Looks up a snapshot of [`Purpose::User`].
    pub fn snapshot_by_name(&self, instance: InstanceId, name: &str) -> Option<&Snapshot> {
        self.snapshots.values().find(|it| it.instance == instance && it.purpose == Purpose::User && it.name == name)
    }

    /// Returns the nodes that hold all disks of a snapshot.
    pub fn snapshot_holders(&self, id: SnapshotId) -> BTreeSet<NodeId> {
        let snapshot = self.snapshots.get(&id).filter(|snapshot| snapshot.given_up.is_none());
        let Some(instance) = snapshot.and_then(|it| self.instances.get(&it.instance)) else { return BTreeSet::new() };
        if instance.disk_template.is_in_ceph() {
            return self
                .nodes
                .keys()
                .copied()
                .filter(|node| self.why_no_ceph_access(instance, *node).is_none())
                .collect();
        }
        let mirrors = || instance.mirrors().filter(|mirror| mirror.cuts.contains_key(&id));
        let nodes = mirrors().flat_map(|mirror| mirror.replicas.values()).map(|replica| replica.node);
        nodes.filter(|node| mirrors().all(|mirror| mirror.holds(id, *node))).collect()
    }
}
