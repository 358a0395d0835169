//! The last results of an instance.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Attempt, BootAttempt, BootTest, Failed};
use crate::{JobId, Timestamp};

/// The last results of one instance.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Record {
    /// By the name of the target.
    pub targets: BTreeMap<String, Outcome>,
    /// By the name of the schedule.
    pub schedules: BTreeMap<String, Attempt>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot_test: Option<BootTest>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot_attempt: Option<BootAttempt>,
}

/// The last results of one instance on one target.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Outcome {
    /// The last backup.
    pub success: Option<Success>,
    /// The last failure, unless a backup has succeeded since.
    pub failure: Option<Failed>,
}

/// A complete backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Success {
    /// Its ID in the repository.
    pub backup: String,
    /// The instant that it holds, in microseconds since 1970.
    #[schemars(with = "u64")]
    pub time: Timestamp,
    /// The job that made it.
    pub job: JobId,
    /// Bytes that were read from the disks.
    pub bytes_read: u64,
    /// Bytes that were added to the repository.
    pub bytes_stored: u64,
    /// Bytes that differed from the previous backup although nothing had written them, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_differing: Option<u64>,
    /// Set if the guest should have been frozen, and was not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_freeze: Option<FailedFreeze>,
}

/// Why a backup is like the disks after a power failure.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FailedFreeze {
    /// For how many of the instance's backups in a row the freeze has failed.
    pub count: u32,
    /// The cause of the last failure.
    pub why: String,
}
