//! What opcodes return, as the result of their job. The table gives each opcode its type.
//!
//! Scripts read this JSON, so a type may gain keys but lose none. The tuples are arrays, as in Ganeti. A dry run that
//! stops before its first change returns `null`, whatever the type.

use model::backup::Gap;
use model::drill::DrillResult;
use model::{Applied, JobId, SnapshotId, Timestamp, Uuid};
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::Opcode;
use crate::backups::BackupEntry;
use crate::disks::DiskComparison;

/// What a client submits. The parameters of a row that has a reply type bring that type with them.
pub trait Submittable {
    type Reply: DeserializeOwned;

    fn into_opcode(self) -> Opcode;
}

/// For a client that ignores the result, or passes it on unread.
impl Submittable for Opcode {
    type Reply = Value;

    fn into_opcode(self) -> Opcode {
        self
    }
}

/// The jobs that do the work. They may still be running.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SubmittedJobs {
    /// `[true, ID]` for a job in the queue, and `[false, error]` for one that could not be submitted.
    pub jobs: Vec<SubmittedJob>,
}

impl SubmittedJobs {
    /// Returns the jobs that a Raft entry has queued.
    pub fn of(applied: Vec<Applied>) -> Self {
        let job = |applied| if let Applied::Job(id) = applied { Some(SubmittedJob(Ok(id))) } else { None };
        Self { jobs: applied.into_iter().filter_map(job).collect() }
    }

    pub fn queued(&self) -> impl Iterator<Item = JobId> + '_ {
        self.jobs.iter().filter_map(|job| job.0.as_ref().ok().copied())
    }

    /// Returns why the other jobs could not be submitted.
    pub fn refusals(&self) -> impl Iterator<Item = &str> {
        self.jobs.iter().filter_map(|job| job.0.as_ref().err().map(String::as_str))
    }
}

/// A new file system.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Formatted {
    /// The UUID of the file system.
    pub uuid: Uuid,
    /// The jobs that recreate the replicas of the drive that it replaces.
    pub jobs: Vec<SubmittedJob>,
}

/// A job's ID, or why it could not be submitted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(from = "JobPair", into = "JobPair")]
pub struct SubmittedJob(pub Result<JobId, String>);

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
enum JobPair {
    Queued(bool, JobId),
    Refused(bool, String),
}

impl From<SubmittedJob> for JobPair {
    fn from(job: SubmittedJob) -> Self {
        match job.0 {
            Ok(id) => Self::Queued(true, id),
            Err(why) => Self::Refused(false, why),
        }
    }
}

impl From<JobPair> for SubmittedJob {
    fn from(pair: JobPair) -> Self {
        match pair {
            JobPair::Queued(_, id) => Self(Ok(id)),
            JobPair::Refused(_, why) => Self(Err(why)),
        }
    }
}

/// Each parameter that was changed, and its new value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Modified(pub Vec<(String, String)>);

/// The node, the command's exit code and its output. If the command could not be run, the code is null and the output
/// is the error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CommandOutput(pub String, pub Option<i32>, pub String);

/// Whether the command has succeeded, and its output or the error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RestrictedOutput(pub bool, pub String);

/// The node, and the error if it did not get the file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CopiedFile(pub String, pub Option<String>);

/// The path of an object, such as `/cluster` or `/instances/vm1`, and its tag.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FoundTag(pub String, pub String);

/// The drill's record, as `cardume drill list --json` shows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PassedDrill(#[schemars(with = "Map<String, Value>")] pub DrillResult);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Migrated {
    /// Its duration in milliseconds, if the hypervisor reports that.
    pub total_ms: Option<u64>,
    /// Milliseconds for which the guest was paused, if the hypervisor reports that.
    pub downtime_ms: Option<u64>,
    /// Bytes of memory that were sent.
    pub bytes: u64,
}

/// The node, the disk's name, such as `disk/0`, and its path on that node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ActiveDisk(pub String, pub String, pub String);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ComparedDisks {
    /// For each disk, its `differing_bytes`, its `unchecked_bytes`, and whether it was `repaired`.
    pub disks: Vec<DiskComparison>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TakenSnapshot {
    /// Name of the instance.
    pub instance: String,
    /// Name of the snapshot.
    pub name: String,
    /// Identity of the snapshot.
    #[schemars(with = "Uuid")]
    pub uuid: SnapshotId,
    /// Whether the guest's file systems were frozen.
    pub frozen: bool,
    /// The nodes that hold it.
    pub nodes: Vec<String>,
}

/// How far a guest was seen to boot. Writes prove nothing, since a rescue shell makes them too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Evidence {
    Agent,
    Prompt,
    Writes,
}

impl Evidence {
    pub fn describe(self) -> &'static str {
        match self {
            Self::Agent => "its guest agent answers",
            Self::Prompt => "its serial console shows a login prompt",
            Self::Writes => "it writes to its disks and keeps running, but shows no guest agent and no serial login",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Booted {
    /// What shows that the guest has booted: its guest agent, a login prompt, or only writes to its disks.
    pub evidence: Evidence,
}

/// Whether the export has succeeded, and the same for each disk. All are true, because a failure fails the job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ExportStatus(pub bool, pub Vec<bool>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RestoredBackup {
    /// Name of the restored instance.
    pub instance_name: String,
    /// The backup that was restored.
    pub backup: BackupEntry,
    /// With `allow_gaps`: the `disk`, `offset` and `length` of the first ranges that read as zeroes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Vec<Map<String, Value>>>")]
    pub gaps: Option<Vec<Gap>>,
    /// With `allow_gaps`: the size of all gaps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_lost: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RestoredConfig {
    /// What was added to the cluster.
    pub restored: Vec<String>,
    /// What could not be added. The job log says why.
    pub skipped: Vec<String>,
    /// The settings that stay different from the backup's. Only the job's user, root and owners see them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub different: Vec<DifferentSetting>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DifferentSetting {
    /// Its key in a configuration file, such as `ha.grace_s`.
    pub key: String,
    /// Its value in the backup.
    pub saved: serde_json::Value,
    /// Its value in the cluster; `null` if it has none.
    pub present: serde_json::Value,
    /// The shell command that sets the backup's value.
    pub command: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VerifiedBackups {
    /// The number of backups that were checked.
    pub backups: u64,
    /// Bytes that were read from the target.
    pub bytes_read: u64,
    /// The damaged files of the repository, which a prune replaces.
    pub damaged_packs: Vec<String>,
    /// The IDs of the backups that may hold wrong data.
    pub in_doubt: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Pruned {
    /// Bytes that were freed; 0 in a bucket that keeps versions.
    pub bytes_freed: u64,
    /// In such a bucket: the bytes that were deleted, and remain as old versions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_in_old_versions: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BootedBackup {
    /// The backup that was tested.
    pub backup: BackupEntry,
    /// What shows that it has booted. If there are only `writes`, the job fails with the reason `unproven`.
    pub evidence: Evidence,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MountedBackup {
    /// The backup that was mounted.
    pub backup: BackupEntry,
    /// The node that has the files.
    pub node: String,
    /// The file of each disk.
    pub paths: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnmountedBackup {
    /// The node that had the files.
    pub node: String,
    /// The backup's ID.
    pub backup: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AttachedBackup {
    /// The backup that was attached.
    pub backup: BackupEntry,
    /// The serial numbers of its disks in the guest.
    pub serials: Vec<String>,
}

/// What a standby copy holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HeldBackup {
    /// The backup's ID; null if the disks have data that no backup has.
    pub backup: Option<String>,
    /// The instant that the backup holds, in microseconds since 1970.
    #[schemars(with = "Option<u64>")]
    pub time: Option<Timestamp>,
    /// Whether it is the last backup of a handover.
    pub is_final: bool,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn submitted_jobs_are_written_and_read_as_ganeti_does() {
        let written = json!({"jobs": [[true, 75], [false, "the queue is full"]]});
        let read = SubmittedJobs::deserialize(&written).unwrap();
        assert_eq!(Vec::from_iter(read.queued()), [JobId(75)]);
        assert_eq!(Vec::from_iter(read.refusals()), ["the queue is full"]);
        assert_eq!(json!(read), written);
    }
}
