//! Operations on backups in a target's repository.

use clap::Args;
use model::DiskTemplate;
use model::backup::Retention;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{shutdown_timeout, yes};

/// Parameters of `OP_BACKUP_RUN`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct BackupRun {
    /// Name of the instance.
    #[arg(skip)]
    pub instance_name: String,
    /// Name of the backup target.
    #[arg(skip)]
    pub target: String,
    /// Freeze the guest's file systems for an instant, if it has an agent.
    #[serde(default = "yes")]
    #[arg(long = "no-freeze", action = clap::ArgAction::SetFalse, help = "Don't freeze the guests' file systems")]
    pub freeze: bool,
    /// Read the whole disks, and not only the blocks that have changed.
    #[serde(default)]
    #[arg(long)]
    pub full: bool,
    /// The schedule that has queued the job; only the cluster may set it.
    #[arg(skip)]
    pub schedule: Option<String>,
}

/// Parameters of `OP_BACKUP_RESTORE`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct BackupRestore {
    /// Name of the instance that was backed up.
    // The command has no name with --all or --tag, and requires one of the three.
    #[arg(value_name = "INSTANCE", default_value = "", hide_default_value = true)]
    pub instance_name: String,
    /// Name of the backup target.
    #[arg(skip)]
    pub target: String,
    /// Restore the last backup up to this time, in seconds since 1970; default: the newest.
    #[arg(skip)]
    pub at: Option<u64>,
    /// Restore the backup whose ID begins with this.
    #[arg(skip)]
    pub backup_id: Option<String>,
    /// Only the backups that the cluster with this name or UUID has made.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(skip)]
    pub cluster: Option<String>,
    /// The instance takes the place of a lost one. It keeps the UUID and the tags even under `new_name`, and its
    /// mirrored disks may be on a single server. With `start_now`, the start is left to the caller.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[arg(skip)]
    pub recovery: bool,
    /// Restore under this name.
    #[arg(long = "as", value_name = "NAME")]
    pub new_name: Option<String>,
    /// Replace the disks and the configuration of the instance, if it exists.
    #[serde(default)]
    #[arg(skip)]
    pub replace: bool,
    /// Assert that the node of the instance that is replaced is powered off, if it does not answer.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[arg(long)]
    pub ignore_consistency: bool,
    /// Start the instance afterwards. One that was running is started anyway.
    #[serde(default)]
    #[arg(long)]
    pub start: bool,
    /// Start the guest at once, and copy its data while it runs. Requires feature level 10.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[arg(long, help = "Start the guest at once, and copy its data while it runs")]
    pub start_now: bool,
    /// Assert that the guest no longer runs in the cluster that made the backup, and keep that cluster from starting it
    /// again. Requires feature level 10.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[arg(
        long,
        help = "You are certain that the guests no longer run in the cluster that made the backups: keep it from \
                starting them again. With --all or --tag, also start those that ran"
    )]
    pub source_is_off: bool,
    /// Restore it without NICs.
    #[serde(default)]
    #[arg(long)]
    pub no_nics: bool,
    /// Restore damaged data as zeroes, instead of failing. The result then has the `gaps` and `bytes_lost`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[arg(long, help = "If the backup is damaged, restore what can be read, fill the gaps with zeroes, and list them")]
    pub allow_gaps: bool,
    /// Primary node of a new instance, or of one whose nodes are all down; default: chosen automatically.
    #[arg(skip)]
    pub pnode: Option<String>,
    /// Secondary node of a new instance.
    #[arg(skip)]
    pub snode: Option<String>,
    /// Disk template of a new instance; default: that of the backup.
    #[arg(skip)]
    pub disk_template: Option<DiskTemplate>,
    /// Storage pool for all disks; default: the one that each had, if it exists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(long, value_name = "NAME")]
    pub pool: Option<String>,
    /// Seconds to wait for a clean shutdown of the guest that is replaced.
    #[serde(default = "shutdown_timeout")]
    #[arg(long, value_name = "SECONDS", default_value_t = shutdown_timeout())]
    pub shutdown_timeout: u32,
    /// Ignore instance policy violations.
    #[serde(default)]
    #[arg(long)]
    pub ignore_ipolicy: bool,
}

/// Parameters of `OP_BACKUP_FINISH_RESTORE`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct BackupFinishRestore {
    /// Name of the instance that is being restored.
    #[arg(value_name = "INSTANCE")]
    pub instance_name: String,
    /// Fill what is damaged in the backup with zeroes.
    #[serde(default)]
    #[arg(long)]
    pub allow_gaps: bool,
    /// Assert that nothing was written to the original disks of an import, although they seem changed, and go on copying.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[arg(long, conflicts_with = "allow_gaps")]
    pub source_is_unchanged: bool,
}

/// Parameters of `OP_BACKUP_CANCEL_RESTORE`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct BackupCancelRestore {
    /// Name of the instance that is being restored.
    #[arg(value_name = "INSTANCE")]
    pub instance_name: String,
}

/// Parameters of `OP_BACKUP_RESTORE_CONFIG`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct BackupRestoreConfig {
    /// Name of the backup target.
    pub target: String,
    /// Use the last backup up to this time, in seconds since 1970; default: the newest.
    pub at: Option<u64>,
    /// Use the backup whose ID begins with this.
    pub backup_id: Option<String>,
    /// Only the backups that the cluster with this name or UUID has made.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
}

/// Parameters of `OP_BACKUP_VERIFY`. It fails if a backup is damaged or has vanished.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct BackupVerify {
    /// Name of the backup target.
    #[arg(skip)]
    pub target: String,
    /// Only the backups of this instance.
    #[arg(value_name = "INSTANCE")]
    pub instance_name: Option<String>,
    /// Only the backup whose ID begins with this.
    #[arg(long = "id", value_name = "ID")]
    pub backup_id: Option<String>,
    /// Check that all data exists, without reading it.
    #[serde(default)]
    #[arg(long)]
    pub quick: bool,
    /// Read only the next part of all data, as the daily verification does.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[arg(long, conflicts_with_all = ["instance_name", "backup_id", "quick"])]
    pub next_part: bool,
    /// End the doubt about the backup `backup_id`, which is marked as suspect. Requires feature level 10.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[arg(
        long,
        requires = "backup_id",
        help = "With --id: you have checked the data of this suspect backup, so end the doubt about it"
    )]
    pub accept_suspect: bool,
}

/// Parameters of `OP_BACKUP_FORGET`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct BackupForget {
    /// Name of the backup target.
    pub target: String,
    /// Remove the backups whose IDs begin with these.
    #[serde(default)]
    pub backup_ids: Vec<String>,
    /// Instead, remove this instance's backups that `keep` does not keep.
    pub instance_name: Option<String>,
    /// How many of the `last`, `daily`, `weekly` and `monthly` backups are kept.
    #[serde(default)]
    pub keep: Retention,
}

/// Parameters of `OP_BACKUP_PRUNE`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct BackupPrune {
    /// Name of the backup target.
    #[arg(skip)]
    pub target: String,
    /// Also if backups have vanished from the repository: delete their data for good.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[arg(long)]
    pub accept_vanished: bool,
}
