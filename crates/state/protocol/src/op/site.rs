//! Operations on all instances of another cluster, or on those with a tag.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Not;

use model::instance_list::LastState;
use model::{DiskTemplate, Timestamp, Uuid};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Parameters of `OP_BACKUP_RESTORE_SITE`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct BackupRestoreSite {
    /// Name of the backup target.
    pub target: String,
    /// Name or UUID of the cluster that made the backups; default: the only other one that has any there.
    pub cluster: Option<String>,
    /// Only the instances that had one of these tags; default: all.
    #[serde(default)]
    pub tags: BTreeSet<String>,
    /// Restore the site as it was at this time, in seconds since 1970; default: as it was last.
    pub at: Option<u64>,
    /// Assert that the guests no longer run in that cluster. Without this, none is started.
    #[serde(default)]
    pub source_is_off: bool,
    /// Start each guest that has mirrored disks before these are copied.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub start_now: bool,
    /// Disk template of all instances; default: the one that each had.
    pub disk_template: Option<DiskTemplate>,
    /// Storage pool for all disks; default: the one that each had, if it exists.
    pub pool: Option<String>,
    /// Ignore instance policy violations.
    #[serde(default)]
    pub ignore_ipolicy: bool,
}

/// What the restore of a site has done or, after a dry run, would do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RestoredSite {
    /// The name of the cluster that made the backups.
    pub cluster: String,
    /// Its UUID, unless the backups are from before feature level 9.
    pub cluster_id: Option<Uuid>,
    /// The instances, in their start order.
    pub instances: Vec<SiteInstance>,
}

/// An instance in the plan for a site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SiteInstance {
    /// Its name in this cluster.
    pub name: String,
    #[schemars(with = "Uuid")]
    pub uuid: model::InstanceId,
    /// The state that it had.
    pub state: LastState,
    pub action: SiteAction,
    /// Whether its guest is started.
    pub start: bool,
    /// The ID of the backup that is restored.
    pub backup: Option<String>,
    /// The instant that this backup holds.
    #[schemars(with = "Option<u64>")]
    pub time: Option<Timestamp>,
    /// Why it is not restored.
    pub reason: Option<String>,
}

/// What the restore of a site does with an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SiteAction {
    Restore,
    /// This cluster has it, and keeps its disks and its configuration.
    Keep,
    /// It does not belong to the site any more.
    Skip,
    /// It belongs to the site, and can't be restored. The job restores the others, and then fails.
    Fail,
}

/// Parameters of `OP_STANDBY_FOLLOW`. An omitted setting stays as it is.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct StandbyFollow {
    /// Name of the backup target.
    pub target: String,
    /// Name or UUID of the cluster to follow; default: the only other one that has backups there.
    pub cluster: Option<String>,
    /// Also follow the instances with one of these tags; without any, all.
    #[serde(default)]
    pub tags: BTreeSet<String>,
    /// The age in seconds above which a new copy is a problem; initially 36 hours.
    pub max_age_s: Option<u64>,
    /// For networks and bridges of the other cluster, those of this one.
    #[serde(default)]
    pub network_map: BTreeMap<String, String>,
    /// Disk template of new copies; initially the first enabled one that has snapshots.
    pub disk_template: Option<DiskTemplate>,
    /// Storage pool for the disks of new copies; initially the one that each has at its source, if it exists.
    pub pool: Option<String>,
    /// Change no setting, and only add the copies that are missing. The master submits this by itself.
    #[serde(default)]
    pub only_missing: bool,
}

/// Parameters of `OP_STANDBY_UNFOLLOW`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct StandbyUnfollow {
    /// Name of the backup target.
    pub target: String,
    /// Name or UUID of the cluster; default: all that are followed through this target.
    pub cluster: Option<String>,
}
