//! A node's work on backup repositories. Long work runs in the background, and the master repeats the RPC to follow it.

use model::backup::Retention;
use model::{InstanceId, RunId, Secret, Timestamp, Uuid};
use serde::{Deserialize, Serialize};

use super::{CaptureSource, DiskRef};
use crate::backups::BackupEntry;

/// A repository that a node has opened.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenedRepository {
    /// The ID in its configuration.
    pub id: String,
    /// Whether the node has just created it.
    pub created: bool,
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
    },
    /// Checks backups. Ends with [`BackupProgress::Verified`].
    Verify {
        /// Their IDs; empty for all.
        backups: Vec<String>,
        /// Whether their data is read.
        read_data: bool,
    },
    /// Deletes the data that no backup needs. Ends with [`BackupProgress::Pruned`] or [`BackupProgress::Busy`].
    Prune,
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
    /// See [`BackupEntry::time`].
    pub time: Timestamp,
    /// See [`BackupEntry::schedule`].
    pub schedule: Option<String>,
    /// See [`BackupEntry::frozen`].
    pub frozen: bool,
    /// The capture that is read.
    pub capture: Uuid,
    /// The previous backup, and the capture since which the sources report changes. The node uses those only if that
    /// backup was made from that capture.
    pub parent: Option<(String, Uuid)>,
    /// The configuration, as JSON. Its secrets are not encrypted.
    pub manifest: Secret,
    /// The name of each disk in the backup, its size in MiB and its source.
    pub disks: Vec<(String, u64, CaptureSource)>,
}

/// Backups to remove.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Expiry {
    /// Those with these IDs, if they exist.
    Backups(Vec<String>),
    /// Those of an instance that the rules do not keep.
    Retention {
        /// The instance.
        instance: InstanceId,
        /// Consider only the backups of this cluster and schedule, by their names.
        series: Option<(String, String)>,
        /// The rules.
        keep: Retention,
    },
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
        /// The backup.
        backup: BackupEntry,
        /// Bytes that were read from the disks.
        bytes_read: u64,
        /// Bytes that were added to the repository.
        bytes_stored: u64,
        /// The name of each disk that was read entirely, and why.
        full_reads: Vec<(String, String)>,
    },
    /// The disks are written and flushed.
    Restored,
    /// The check has ended.
    Verified {
        /// The number of backups that were checked.
        backups: u64,
        /// Bytes that were read.
        bytes_read: u64,
        /// The ID of each damaged backup, and what is wrong with it.
        damaged: Vec<(String, String)>,
    },
    /// The unused data is deleted.
    Pruned {
        /// Its size.
        bytes_freed: u64,
    },
    /// Nothing was pruned, because other work has locked the repository.
    Busy,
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
    /// Bytes that it has written to its disks; 0 if the hypervisor does not tell.
    pub bytes_written: u64,
}
