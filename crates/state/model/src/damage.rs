//! Known damage to replicas, and the backups that may have read it (protocol, C16 to C18).
//!
//! Its size follows neither the size of the disks nor that of the damage: beyond [`MAX_SAMPLES`], backups become suspect
//! without being read.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::snapshot::{Keeps, MAX_SNAPSHOTS};
use crate::{Disk, DiskId, Instance, InstanceId, JobId, Mirror, NodeId, ReplicaId, SnapshotId, State, Timestamp, Uuid};

/// The most differing ranges of a disk whose digests are recorded.
pub const MAX_SAMPLES: usize = 256;
/// Resyncs may exceed an instance's limit up to this, so that a user's snapshots leave room for intact data (J10).
pub const MAX_SNAPSHOTS_WITH_KEPT: usize = 2 * MAX_SNAPSHOTS;

/// What the cluster knows about damage.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Damage {
    /// See [`State::finding`].
    pub findings: BTreeMap<DiskId, Finding>,
    /// Oldest first.
    pub suspicions: Vec<Suspicion>,
    /// For the disks that were compared after a backup.
    pub cleared: BTreeMap<DiskId, Cleared>,
}

/// An instance's last backup on each target, by the target's ID.
pub type LastBackups = BTreeMap<Uuid, Bound>;

/// The backups that had ended before a clean comparison of a disk began. They can't have damage that is found later.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Cleared {
    /// The last of them.
    pub last: LastBackups,
    /// What the next clean comparison clears. It may have joined one whose job was killed, so the first one counts.
    pub pending: Option<LastBackups>,
}

/// A place among an instance's backups on one target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bound {
    /// The ID of the backup there.
    pub backup: String,
    /// Its instant. The repository orders no later backup below that, whatever the clocks do.
    pub time: Timestamp,
}

/// The backups on one target that may have read some damage.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Window {
    /// The last backup before them; `None` if no comparison has cleared any.
    pub after: Option<Bound>,
    /// The ID of the first backup after them, if there is one yet.
    pub before: Option<String>,
}

/// A disk whose replicas have differed. It ends with a clean comparison, unless the damage may have been copied.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Finding {
    /// When it began, which identifies it.
    pub at: Timestamp,
    /// The replicas that were compared, and still exist.
    pub replicas: BTreeSet<ReplicaId>,
    /// The bytes of each replica that the digests accuse, or that it has got from such a replica.
    pub damaged: BTreeMap<ReplicaId, u64>,
    /// Whether a damaged replica was the source of a resync, after which equal replicas prove nothing.
    pub is_copied: bool,
    /// Whether the replicas also differ where no digest decides.
    pub is_undecided: bool,
    /// Those ranges; `None` if not all are known.
    pub samples: Option<Vec<Sample>>,
    /// Whether an operator, a removal or a rewind has since said which replicas are right there.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_settled: bool,
    /// The snapshots that resyncs have left, oldest first. A replica's last entry outlasts its snapshot.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept: Vec<Kept>,
}

/// A snapshot of one disk, as a replica had it before a resync from one that may be damaged (J10).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kept {
    pub snapshot: SnapshotId,
    pub replica: ReplicaId,
    /// The time of the disk's last comparison then. A later one may find damage in data that is newer than the snapshot.
    pub compared: Option<Timestamp>,
}

/// What the replicas hold where a comparison has found them to differ.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Differences {
    /// The first [`MAX_SAMPLES`] ranges.
    pub samples: Vec<Sample>,
    /// Whether there are more.
    pub is_partial: bool,
    /// Whether no digest decides one of them, listed or not.
    pub is_undecided: bool,
}

/// A range that differs: an extent if the kept digests decide it, and otherwise a block.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Sample {
    /// Its first byte.
    pub offset: u64,
    /// Its length in bytes.
    pub len: u64,
    /// The hexadecimal SHA-256 of each replica's content.
    pub digests: BTreeMap<ReplicaId, String>,
    /// The replica that the kept digests accuse.
    pub damaged: Option<ReplicaId>,
}

/// Backups that may hold a damaged replica's data, and have not been examined yet.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Suspicion {
    /// The instance, which may have been removed since.
    pub instance: InstanceId,
    /// The disk, likewise.
    pub disk: DiskId,
    /// See [`Finding::at`].
    pub finding: Timestamp,
    /// When it last changed, as by the repair. With the disk, this identifies it.
    pub at: Timestamp,
    /// The last job that had been submitted by then.
    pub last_job: JobId,
    /// How to tell the bad backups; `None` if that is unknown, so that all are suspect.
    pub probes: Option<Vec<Probe>>,
    /// By the IDs of the backup targets that are yet to be examined.
    pub targets: BTreeMap<Uuid, Window>,
}

/// One target's part of a [`Suspicion`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Examination {
    /// See [`Suspicion::instance`].
    pub instance: InstanceId,
    /// See [`Suspicion::disk`].
    pub disk: DiskId,
    /// See [`Suspicion::at`].
    pub at: Timestamp,
    /// See [`Suspicion::probes`].
    pub probes: Option<Vec<Probe>>,
    /// The backups to examine.
    pub window: Window,
}

/// A range in which a replica was damaged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probe {
    /// Its first byte.
    pub offset: u64,
    /// Its length in bytes.
    pub len: u64,
    /// The digest of the damaged content.
    pub wrong: String,
    /// The digest of the right content, if the kept digests have proven it.
    pub right: Option<String>,
}

/// The master's changes to [`Damage`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DamageChange {
    /// Records that a comparison begins; see [`Cleared`].
    Comparing { disk: DiskId },
    /// Records the details of a comparison that has met a difference. It precedes its [`crate::Command::Compared`].
    Found {
        disk: DiskId,
        /// The bytes of each replica that the digests accuse, and that were not repaired.
        damaged: BTreeMap<ReplicaId, u64>,
        /// The replicas that it has repaired.
        repaired: BTreeSet<ReplicaId>,
        /// Where they differ.
        differences: Differences,
    },
    /// Records that an operator has named the replica with the right data.
    Chosen { disk: DiskId, source: ReplicaId },
    /// Records that a target has the marks for a suspicion. It has no effect if that has changed meanwhile.
    Examined {
        /// The ID of the backup target.
        target: Uuid,
        /// See [`Suspicion::disk`].
        disk: DiskId,
        /// See [`Suspicion::at`].
        at: Timestamp,
    },
}

/// Why a guest should not begin to read a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    /// The digests accuse it.
    Damaged,
    /// It differs from another one, and nothing shows which is right.
    Differs,
}

impl Damage {
    /// Whether nothing is known, as in every state below its level.
    pub fn is_unused(&self) -> bool {
        self.findings.is_empty() && self.suspicions.is_empty() && self.cleared.is_empty()
    }
}

impl Finding {
    pub(crate) fn last_kept(&self, replica: ReplicaId) -> Option<&Kept> {
        self.kept.iter().rfind(|kept| kept.replica == replica)
    }

    /// Returns the ID for a replica's next cut before a resync. It changes only when that replica reports the cut, so
    /// neither the primary nor the replica has to wait for a commit (J10).
    pub fn reserved_cut(&self, replica: ReplicaId) -> SnapshotId {
        // The replica's ID is random, which makes the series unique.
        let first = replica.0.as_u128() ^ (u128::from(self.at.0) << 64);
        let last = self.last_kept(replica).map_or(first, |kept| kept.snapshot.0.as_u128());
        SnapshotId(Uuid::from_u128(last.wrapping_add(1 << 32)))
    }

    /// Whether a resync of a replica may overwrite the only intact copy of something, which no snapshot has (J10).
    pub fn endangers(&self, mirror: &Mirror, replica: ReplicaId) -> bool {
        let is_other_damaged = self.damaged.keys().any(|other| *other != replica);
        let may_be_better = if mirror.differs() {
            is_other_damaged || self.is_undecided
        } else {
            // The members are equal, and all count as damaged. This one may have been away since before that.
            is_other_damaged && !self.damaged.contains_key(&replica)
        };
        let is_kept = self.last_kept(replica).is_some_and(|kept| {
            kept.compared == mirror.compared.map(|comparison| comparison.at) && mirror.cuts.contains_key(&kept.snapshot)
        });
        may_be_better && !is_kept
    }
}

impl Mirror {
    /// Whether a replica may save its data before a resync. If it has to and may not, the resync waits (J10).
    pub fn has_room_for_kept_cut(&self) -> bool {
        self.cuts.values().filter(|cut| cut.keeps == Keeps::Data).count() < MAX_SNAPSHOTS_WITH_KEPT
    }
}

impl Suspicion {
    /// Returns what is left to do on the target with this ID.
    pub fn examination(&self, target: Uuid) -> Option<Examination> {
        let (probes, window) = (self.probes.clone(), self.targets.get(&target)?.clone());
        Some(Examination { instance: self.instance, disk: self.disk, at: self.at, probes, window })
    }
}

impl Window {
    /// Returns its positions among the IDs of an instance's backups, which are in the order in which they were made. A
    /// bound that was forgotten leaves its end open.
    pub fn positions(&self, ids: &[String]) -> Range<usize> {
        let position = |wanted: &String| ids.iter().position(|id| id == wanted);
        let start = self.after.as_ref().and_then(|after| position(&after.backup)).map_or(0, |last| last + 1);
        start..self.before.as_ref().and_then(position).unwrap_or(ids.len()).max(start)
    }
}

impl State {
    /// Returns what is known about the differences of a disk. A disk that was recreated has left that behind.
    pub fn finding(&self, disk: &Disk) -> Option<&Finding> {
        let (finding, mirror) = self.damage.findings.get(&disk.id).zip(disk.mirror.as_ref())?;
        let mut concerned = finding.replicas.iter().chain(finding.damaged.keys());
        concerned.any(|replica| mirror.replicas.contains_key(replica)).then_some(finding)
    }

    /// Whether a copy of an instance may have wrong data: its replicas differ, or damage has reached all of them.
    pub fn may_be_damaged(&self, instance: &Instance) -> bool {
        instance.replicas_differ() || instance.disks.iter().any(|disk| self.is_damaged(disk))
    }

    /// Whether any replica of a disk is known to be damaged.
    pub fn is_damaged(&self, disk: &Disk) -> bool {
        self.finding(disk).is_some_and(|finding| !finding.damaged.is_empty())
    }

    /// Whether a node's replica of a disk is known to be damaged.
    pub fn is_damaged_on(&self, disk: &Disk, node: NodeId) -> bool {
        let replica = disk.mirror.as_ref().and_then(|mirror| mirror.replica_on(node));
        self.finding(disk).zip(replica).is_some_and(|(finding, (replica, _))| finding.damaged.contains_key(&replica))
    }

    /// Returns the nodes whose replicas of a disk are known to be damaged.
    pub fn damaged_nodes(&self, disk: &Disk) -> BTreeSet<NodeId> {
        let replicas = disk.mirror.iter().flat_map(|mirror| mirror.replicas.values());
        replicas.map(|replica| replica.node).filter(|node| self.is_damaged_on(disk, *node)).collect()
    }

    /// Returns the nodes whose replicas of a disk are in sync, and not known to be damaged.
    pub fn undamaged_nodes(&self, disk: &Disk) -> BTreeSet<NodeId> {
        let replicas = disk.mirror.iter().flat_map(|mirror| mirror.replicas.values());
        let members = replicas.filter(|replica| replica.member.is_some()).map(|replica| replica.node);
        members.filter(|node| !self.is_damaged_on(disk, *node)).collect()
    }

    /// Returns the index of the first disk whose replica on `node` may be worse than another one.
    pub fn flaw_on(&self, instance: &Instance, node: NodeId) -> Option<(usize, Flaw)> {
        let flaw = |disk: &Disk| {
            disk.mirror.as_ref().filter(|mirror| mirror.differs() && mirror.replica_on(node).is_some())?;
            let Some(finding) = self.finding(disk) else { return Some(Flaw::Differs) };
            if finding.replicas.len() < 2 {
                // The other replicas are copies of the one that is left.
                return None;
            }
            if self.is_damaged_on(disk, node) {
                return Some(Flaw::Damaged);
            }
            finding.is_undecided.then_some(Flaw::Differs)
        };
        instance.disks.iter().enumerate().find_map(|(index, disk)| Some((index, flaw(disk)?)))
    }

    /// Returns a clause that says what is wrong with an instance's replicas on a node.
    pub fn describe_flaw(&self, instance: &Instance, node: NodeId) -> Option<String> {
        let ((index, flaw), node) = (self.flaw_on(instance, node)?, self.node_name(node));
        let accused = self.damaged_nodes(instance.disks.get(index)?).first().map(|other| self.node_name(*other));
        Some(match (flaw, accused) {
            (Flaw::Damaged, _) => format!("the replica of disk {index} on {node} is damaged"),
            (Flaw::Differs, Some(other)) => {
                format!("the replica of disk {index} on {other} is damaged, and the one on {node} is not proven intact")
            }
            (Flaw::Differs, None) => {
                format!("the replicas of disk {index} differ, and the one on {node} may be damaged")
            }
        })
    }

    /// Returns the node whose data a copy of an instance should have: the one that the guest has read, unless that is
    /// proven worse than another (C13).
    pub fn best_source(&self, instance: &Instance, served: NodeId) -> NodeId {
        if !instance.disks.iter().any(|disk| self.is_damaged_on(disk, served)) {
            return served;
        }
        let is_sound = |node: &NodeId| {
            self.live(*node).is_some() && instance.disks.iter().all(|disk| self.undamaged_nodes(disk).contains(node))
        };
        instance.secondaries.iter().copied().chain([instance.primary]).find(is_sound).unwrap_or(served)
    }

    /// Returns the backups on a target that may have read what is found wrong with a disk now.
    pub fn uncleared_backups(&self, disk: DiskId, target: Uuid) -> Window {
        let cleared = self.damage.cleared.get(&disk).and_then(|cleared| cleared.last.get(&target));
        Window { after: cleared.cloned(), before: None }
    }

    /// Returns an instance's last backup on each target.
    pub fn last_backups(&self, instance: InstanceId) -> LastBackups {
        let last = |name: &str| {
            let success = self.backups.outcome(instance, name)?.success.as_ref()?;
            Some(Bound { backup: success.backup.clone(), time: success.time })
        };
        self.backups.targets.iter().filter_map(|(name, target)| Some((target.id, last(name)?))).collect()
    }

    /// Whether a suspicion is why an instance needs a new backup on a target.
    pub fn needs_new_backup(&self, suspicion: &Suspicion, target: &str) -> bool {
        let window = self.writable_backup_target(target).ok().and_then(|target| suspicion.targets.get(&target.id));
        window.is_some_and(|window| window.before.is_none())
            && self.backups.outcome(suspicion.instance, target).is_some_and(|outcome| outcome.success.is_some())
            && !self.sites.is_copy(suspicion.instance)
    }
}
