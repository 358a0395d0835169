//! Boot tests of backups and of standby copies. Only an instance's last result is kept, and its picture is a file on a
//! node.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Backups;
use crate::{InstanceId, JobId, NodeId, Timestamp};

/// The longest time that a guest may be given to boot, in seconds.
pub const MAX_BOOT_TIMEOUT_S: u32 = 3600;

/// How a [`Schedule`](super::Schedule) tests its backups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootSchedule {
    /// Seconds between two tests of an instance.
    pub interval_s: u64,
    /// Seconds that a guest may take to boot.
    pub timeout_s: u32,
}

/// What a boot test has shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum BootVerdict {
    Passed,
    /// The guest has run, but has shown neither success nor failure.
    Unknown,
    Failed,
}

/// A boot test that was completed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootTest {
    pub job: JobId,
    /// When it ended.
    pub at: Timestamp,
    /// The name of the target that has the backup.
    pub target: String,
    /// The ID of the backup.
    pub backup: String,
    pub verdict: BootVerdict,
    /// What was seen of the guest, without a full stop.
    pub text: String,
    /// Seconds from its start to the verdict.
    pub duration_s: u64,
    /// The node that has a picture of the guest's screen.
    pub picture: Option<NodeId>,
    /// Whether an earlier test has passed, and only schedules have tested since. Such a guest can prove its boot, so an
    /// unknown verdict is a bad sign. A person who tests by hand sees the verdict, and thereby accepts it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub used_to_pass: bool,
}

impl BootTest {
    /// Returns whether it has failed, or lacks the proof that the guest used to give.
    pub fn is_problem(&self) -> bool {
        self.verdict == BootVerdict::Failed || self.verdict == BootVerdict::Unknown && self.used_to_pass
    }

    /// Returns [`Self::used_to_pass`] for the scheduled test that follows it.
    pub fn has_passed(&self) -> bool {
        self.verdict == BootVerdict::Passed || self.used_to_pass
    }
}

/// The last boot test that a schedule has queued for an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootAttempt {
    pub job: JobId,
    /// When it was queued.
    pub queued: Timestamp,
    /// When the first attempt since the last result was queued; `None` once there is a new result.
    pub waiting_since: Option<Timestamp>,
}

/// A change of an instance's boot tests.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BootChange {
    /// Like [`BackupChange::Queued`](super::BackupChange::Queued), for a boot test.
    Queued {
        /// The job of the [`BootAttempt`] that the proposer has seen.
        previous: Option<JobId>,
    },
    /// Records a result, unless the instance or the target is gone.
    Ended(Box<BootTest>),
}

impl Backups {
    /// Returns the last boot test of an instance's backup, or of a standby copy.
    pub fn boot_test(&self, instance: InstanceId) -> Option<&BootTest> {
        self.records.get(&instance)?.boot_test.as_ref()
    }

    /// Returns the last boot test that a schedule has queued for an instance.
    pub fn boot_attempt(&self, instance: InstanceId) -> Option<&BootAttempt> {
        self.records.get(&instance)?.boot_attempt.as_ref()
    }
}
