//! A node's work on backup repositories. Long work runs in the background, and the master repeats the RPC to follow it.

use model::backup::{Account, Gap, Loss, Onto, Part, Rotation};
use model::{InstanceId, Level, RunId, Secret, Timestamp, Uuid};
use serde::{Deserialize, Serialize};

use super::{CaptureSource, DiskRef, InstanceSpec};
use crate::backups::BackupEntry;
use crate::op::replies::Evidence;

/// A repository that a node has opened.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenedRepository {
    /// The ID in its configuration.
    pub id: String,
    /// Whether the node has just created it.
    pub created: bool,
    /// Why a test write has failed. Only a node that may create the repository tries one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub write_error: Option<String>,
    /// Whether the bucket keeps old versions of what is deleted. Only such a node finds out.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_versions: bool,
}

/// A comparison of a repository's backups with their receipts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Audit {
    /// Whether the receipts have the mark that an adoption leaves.
    pub is_begun: bool,
    /// Whether any cluster has adopted the backups, and the roster has been lost since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_lost_roster: bool,
    /// The IDs of the backups that have a receipt and are not listed, sorted.
    pub missing: Vec<String>,
    /// What the receipts say of the first of them.
    pub described: Vec<BackupEntry>,
    /// Whether this cluster has a stand-in. Only those of other clusters are among the missing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_stand_in: bool,
}

impl Audit {
    /// Begins the ID of a *stand-in*: a receipt of no backup, by which a cluster stops the prunes of all others while its
    /// count misses backups that may have left no receipt. That cluster's UUID follows.
    pub const STAND_IN_PREFIX: &str = "00000000";

    /// Returns what to record. `before` is from before the audit, which may have preceded the end of an adoption.
    pub fn loss(&self, before: &Account) -> Option<Loss> {
        let count = self.missing.len() as u64;
        let lacks_receipts = self.has_lost_roster || before.is_adopted && !self.is_begun;
        let first = self.missing.iter().take(Loss::MAX_NAMED).cloned().collect();
        (count > 0 || lacks_receipts).then_some(Loss { count, first, lacks_receipts })
    }
}

/// Long work on a repository.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupTask {
    /// Stores a backup. Ends with [`BackupProgress::Stored`].
    Store(Box<NewBackup>),
    /// Writes a backup's disks to disks of this node. Ends with [`BackupProgress::Restored`].
    Restore {
        /// The backup's ID.
        backup: String,
        /// The name of each disk in the backup, and the new disk.
        disks: Vec<(String, DiskRef)>,
        /// The run that may write to the disks, if they are mirrored.
        run: Option<RunId>,
        /// Whether damaged data is restored as zeroes. It then ends with [`BackupProgress::RestoredWithGaps`].
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        allow_gaps: bool,
        /// What the disks hold. Unless they are new or gaps are allowed, it ends with [`BackupProgress::Updated`].
        #[serde(default, skip_serializing_if = "Onto::is_new")]
        onto: Onto,
    },
    /// Checks backups. Ends with [`BackupProgress::Verified`].
    Verify {
        /// Their IDs; empty for all.
        backups: Vec<String>,
        read_data: bool,
        /// The only part of the data that is read.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        part: Option<Part>,
    },
    /// Deletes the data that no backup needs. Ends with [`BackupProgress::Pruned`] or [`BackupProgress::Busy`].
    Prune,
    /// Deletes the damaged packs whose data is safe elsewhere, and checks all backups for the damage that is left. Ends
    /// with [`BackupProgress::Verified`] or [`BackupProgress::Busy`].
    Repair,
    /// Marks the backups that hold data of a damaged replica. Ends with [`BackupProgress::Examined`].
    Examine(Box<model::damage::Examination>),
    /// Ends the doubt about the suspect backup with this ID. Ends with [`BackupProgress::Examined`].
    Clear(String),
    /// Boots a backup, and discards what the guest writes. Ends with [`BackupProgress::Booted`], or fails if the test
    /// could not be completed.
    Boot(Box<BootTask>),
}

impl BackupTask {
    /// Returns the level that it needs.
    pub(super) fn since(&self) -> Level {
        match self {
            Self::Examine(_) | Self::Clear(_) => Level::KNOWN_DAMAGE,
            Self::Boot(_) => Level::BOOT_TESTS,
            Self::Store(_) | Self::Restore { .. } | Self::Verify { .. } | Self::Prune | Self::Repair => Level::MIN,
        }
    }
}

/// A backup to store.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NewBackup {
    /// See [`BackupEntry::instance`].
    pub instance: String,
    /// See [`BackupEntry::instance_id`].
    pub instance_id: InstanceId,
    /// See [`BackupEntry::cluster`].
    pub cluster: String,
    /// See [`BackupEntry::cluster_id`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<Uuid>,
    /// See [`BackupEntry::time`].
    pub time: Timestamp,
    /// See [`BackupEntry::schedule`].
    pub schedule: Option<String>,
    /// See [`BackupEntry::frozen`].
    pub frozen: bool,
    /// See [`BackupEntry::site`].
    #[serde(default, skip_serializing_if = "model::standby::SiteNote::is_empty")]
    pub site: model::standby::SiteNote,
    /// See [`BackupEntry::replicas_differed`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replicas_differed: bool,
    /// The capture that is read.
    pub capture: Uuid,
    /// The previous backup, and the capture since which the sources report changes. The node uses those only if that
    /// backup was made from that capture.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub baseline: Option<(String, Uuid)>,
    /// How fast the unchanged data is compared with the disks, if at all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compare: Option<Rotation>,
    /// Whether the stored data is read back, and stored again where that fails.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub read_back: bool,
    /// Whether the snapshot is told what is no longer needed. The task may then end with [`BackupProgress::Released`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub release: bool,
    /// Unused. Version 0.9.0 writes it as null.
    pub parent: Option<(String, Uuid)>,
    /// The configuration, as JSON. Its secrets are not encrypted.
    pub manifest: Secret,
    /// The name of each disk in the backup, its size in MiB and its source.
    pub disks: Vec<(String, u64, CaptureSource)>,
}

/// A backup to boot.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BootTask {
    /// The backup's ID.
    pub backup: String,
    /// The instance as the backup describes it. It gets no NIC and no device of the node.
    pub spec: InstanceSpec,
    /// For each of its disks, the file in the backup.
    pub files: Vec<String>,
    /// Seconds that the guest may take to boot.
    pub timeout_s: u32,
    /// Whether a picture of the screen is saved, as by [`Call::SavePicture`](super::Call::SavePicture).
    pub saves_picture: bool,
}

/// Backups to remove.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Expiry {
    /// Those with these IDs, if they exist.
    Backups(Vec<String>),
    /// Those with these IDs that [`Audit::missing`] names. Their receipts are cancelled, also on an append-only target.
    Vanished(Vec<String>),
}

/// The state of a [`BackupTask`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupProgress {
    /// It is still running.
    Running {
        /// What it does.
        stage: String,
        /// Bytes of this stage that are done.
        done: u64,
        /// Bytes of this stage in all, if known.
        total: Option<u64>,
    },
    /// The backup is complete and durable.
    Stored {
        backup: BackupEntry,
        /// Bytes that were read from the disks.
        bytes_read: u64,
        /// Bytes that were added to the repository.
        bytes_stored: u64,
        /// The name of each disk that was read entirely, and why.
        full_reads: Vec<(String, String)>,
        /// The name of each disk that differed from the previous backup where nothing was written, and in how many bytes.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        differing: Vec<(String, u64)>,
    },
    /// The disks are written and flushed.
    Restored,
    /// Likewise, where gaps were allowed.
    RestoredWithGaps {
        /// The first gaps.
        gaps: Vec<Gap>,
        /// The number of all gaps, which may be 0.
        count: u64,
        bytes_lost: u64,
    },
    /// The disks, which were not new, hold the backup and are flushed.
    Updated {
        /// The size of the chunks that were fetched, before compression.
        bytes_fetched: u64,
    },
    /// The guest of a boot test has been judged.
    Booted {
        /// What shows that it has booted, or a clause about its failure.
        outcome: Result<Evidence, String>,
        duration_s: u64,
        has_picture: bool,
    },
    /// The suspect backups have been examined.
    Examined {
        /// The IDs of those that were marked, oldest first.
        marked: Vec<String>,
    },
    /// The check has ended.
    Verified {
        /// The number of backups that were checked.
        backups: u64,
        /// Bytes that were read.
        bytes_read: u64,
        /// The ID of each damaged backup, and what is wrong with it.
        damaged: Vec<(String, String)>,
        /// For the first damaged packs, the name and what is wrong.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        packs: Vec<String>,
    },
    /// The unused data is deleted.
    Pruned {
        bytes_freed: u64,
        /// The first damaged files that were removed without loss.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        replaced: Vec<String>,
        /// Whether the bucket keeps the deleted data as old versions.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        keeps_versions: bool,
    },
    /// Nothing was pruned, because other work has locked the repository.
    Busy,
    /// No backup was stored, because it needed data that was released, and that the guest has overwritten.
    Released,
}

/// What shows from outside how far a guest has booted. The guest controls all of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootSigns {
    /// Whether its VM exists and is not paused.
    pub is_running: bool,
    /// Whether its guest agent answers.
    pub has_agent: bool,
    /// Whether its serial console shows a login prompt.
    pub has_prompt: bool,
    /// Whether its serial console shows a kernel panic or an emergency shell.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_failed: bool,
    /// Bytes that it has written to its disks; 0 if the hypervisor does not tell.
    pub bytes_written: u64,
}
