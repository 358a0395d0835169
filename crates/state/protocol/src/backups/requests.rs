//! The parameters of the requests for backup targets and schedules. Their rows are in [`crate::wire::requests`].

use std::ops::Not;

use clap::Args;
use model::backup::{Access, Location, Repository, Retention};
use model::{Secret, Uuid};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct BackupHistory {
    /// The name of the target.
    #[arg(skip)]
    pub target: String,
    /// Only the backups of this instance.
    pub instance: Option<String>,
    /// A random ID for this listing, from a client that shows its [progress](crate::Failure::is_in_progress) and repeats the
    /// request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    #[arg(skip)]
    pub poll: Option<Uuid>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AddBackupTarget {
    /// The name of the target.
    pub name: String,
    /// Its location and key.
    #[schemars(with = "Map<String, Value>")]
    pub repository: Box<Repository>,
    /// Refuse a name that is in use, instead of replacing its target's location and credentials.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub no_replace: bool,
    /// What the cluster may do there: full, append-only or read-only. By default what it might before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub access: Option<Access>,
    /// No backup that is younger than this many seconds is removed. By default as before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_age_s: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ModifyBackupTarget {
    /// The name of the target.
    pub name: String,
    /// What the cluster may do there: full, append-only or read-only.
    #[schemars(with = "Option<String>")]
    pub access: Option<Access>,
    /// No backup that is younger than this many seconds is removed.
    pub min_age_s: Option<u64>,
    /// The bandwidth limit in Mbit/s, or 0 for none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bandwidth_mbit: Option<u32>,
}

impl ModifyBackupTarget {
    /// Returns the changes as options, for the audit log.
    pub(crate) fn options(&self) -> String {
        let options = [
            self.access.map(|access| format!(" --access {access}")),
            self.min_age_s.map(|seconds| format!(" --min-age {seconds}s")),
            self.bandwidth_mbit.map(|mbit| format!(" --bandwidth-limit {mbit}")),
        ];
        options.into_iter().flatten().collect()
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct RemoveBackupTarget {
    /// The name of the target.
    pub name: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct ProtectBackups {
    /// The name of the target.
    #[arg(skip)]
    pub target: String,
    /// The IDs of the backups, which may be abbreviated.
    #[arg(long = "id", value_name = "ID", required = true, help = "The ID of a backup; may be repeated")]
    pub backup_ids: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct UnprotectBackups {
    /// The name of the target.
    #[arg(skip)]
    pub target: String,
    /// The IDs of the backups, which may be abbreviated.
    #[arg(long = "id", value_name = "ID", required = true, help = "The ID of a backup; may be repeated")]
    pub backup_ids: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct RecoverySheet {
    /// The name of the target.
    #[arg(value_name = "NAME")]
    pub target: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct SetSchedule {
    /// The name of the schedule.
    pub name: String,
    /// The name of the target.
    #[arg(skip)]
    pub target: String,
    /// Further targets, which are used in turn with the first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[arg(long = "alternate", value_name = "NAME")]
    #[arg(help = "Use this target in turn with the first, skipping disks that are not connected; may be repeated")]
    pub alternates: Vec<String>,
    /// Back up these instances (default, without a tag: all that lack the tag no-backup).
    #[serde(default)]
    #[arg(value_name = "INSTANCE")]
    pub instances: Vec<String>,
    /// Instances with one of these tags are backed up too.
    #[serde(default)]
    #[arg(long = "tag", value_name = "TAG", help = "Back up the instances that have this tag; may be repeated")]
    pub tags: Vec<String>,
    /// Seconds between backups.
    #[arg(long = "every", value_name = "DURATION", value_parser = seconds)]
    #[arg(help = "Time between backups, such as 4h, 1d or 1w")]
    pub interval_s: u64,
    /// One of the times at which backups are due, in seconds since 1970; by default now, or as before.
    #[arg(skip)]
    pub start: Option<u64>,
    /// The time of the first backups: HH:MM, 'Sun HH:MM', or a date and time (default: now, or as before).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(long, value_name = "TIME")]
    pub at: Option<String>,
    /// Which backups are kept; by default all.
    #[serde(default)]
    #[arg(skip)]
    pub keep: Retention,
    /// Fail if there is a schedule of this name.
    #[serde(default, skip_serializing_if = "Not::not")]
    #[arg(long)]
    pub no_replace: bool,
    /// Verify all of the target, and compare all unchanged data with the disks, in N days; 0 for never (default: 30).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(long, value_name = "N")]
    pub verify_days: Option<u32>,
    /// Seconds between tests that boot each instance's newest backup; by default there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(long = "boot-test-every", value_name = "DURATION", value_parser = seconds)]
    #[arg(help = "Boot each instance's newest backup this often, such as 1w (default: never)")]
    pub boot_test_interval_s: Option<u64>,
    /// Seconds that a guest may take in a boot test, from 1 to 3600 (default: 300).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(long = "boot-test-timeout", value_name = "SECONDS")]
    pub boot_test_timeout_s: Option<u32>,
    /// Read the time in this zone, such as Europe/Lisbon, and follow its daylight saving time (default: fixed intervals).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(long, value_name = "ZONE")]
    pub time_zone: Option<String>,
    /// Back up all instances, even if the schedule that is replaced names some.
    #[serde(default, skip_serializing_if = "Not::not")]
    #[arg(long, conflicts_with_all = ["tags", "instances"])]
    pub all: bool,
}

impl SetSchedule {
    pub(crate) fn has_boot_tests(&self) -> bool {
        self.boot_test_interval_s.is_some() || self.boot_test_timeout_s.is_some()
    }

    /// Returns the names in it, whose length is limited.
    pub(crate) fn names(&self) -> impl Iterator<Item = &String> {
        let lists = self.instances.iter().chain(&self.tags).chain(&self.alternates);
        lists.chain(&self.time_zone).chain([&self.name, &self.target])
    }
}

fn seconds(text: &str) -> Result<u64, &'static str> {
    crate::op::duration(text).ok_or("write seconds, or 30m, 12h, 2d")
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct RemoveSchedule {
    /// The name of the schedule.
    pub name: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HostKeys {
    /// The name or address of the server.
    pub host: String,
    pub port: u16,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TargetLocation {
    /// The name of the target.
    pub name: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetTargetLocation {
    /// The name of the target.
    pub name: String,
    /// Where its repository is now, and how to log in there.
    #[schemars(with = "Map<String, Value>")]
    pub location: Location,
    /// Refuse the request unless this is still the location, as it is shown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Map<String, Value>>")]
    pub previous: Option<Box<Location>>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CheckTargetKey {
    /// The name of the target.
    pub name: String,
    /// The copy of its key.
    #[schemars(with = "String")]
    pub key: Secret,
}
