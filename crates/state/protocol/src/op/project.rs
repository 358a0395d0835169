//! Operations on projects, and on many clones at once.

use std::borrow::Cow;
use std::ops::Not;

use clap::Args;
use model::Timestamp;
use model::project::Resource;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use super::yes;

/// The value of a quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged, expecting = "expected a whole number or 'none'")]
pub enum QuotaLimit {
    AtMost(u64),
    Lifted(Lifted),
}

/// The word that lifts a quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Lifted {
    None,
}

impl JsonSchema for QuotaLimit {
    fn schema_name() -> Cow<'static, str> {
        "QuotaLimit".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({"oneOf": [{"type": "integer", "minimum": 0}, {"type": "string", "enum": ["none"]}]})
    }
}

fn limit(text: &str, number: Option<u64>) -> Option<QuotaLimit> {
    if text.eq_ignore_ascii_case("none") {
        Some(QuotaLimit::Lifted(Lifted::None))
    } else {
        number.map(QuotaLimit::AtMost)
    }
}

fn count_limit(text: &str) -> Result<QuotaLimit, &'static str> {
    limit(text, text.parse().ok()).ok_or("expected a whole number or 'none'")
}

fn size_limit(text: &str) -> Result<QuotaLimit, &'static str> {
    limit(text, size(text).ok()).ok_or("expected a size such as 512m or 4g, or 'none'")
}

fn size(text: &str) -> Result<u64, &'static str> {
    model::params::input::size(text).ok_or("expected a size such as 512m or 4g")
}

/// Reads a project's end: a day, which is included and counted in UTC, or a time with its offset. `none` is no end.
pub fn parse_project_end(text: &str) -> Result<Option<Timestamp>, &'static str> {
    if text.eq_ignore_ascii_case("none") {
        return Ok(None);
    }
    let time = text.parse::<jiff::Timestamp>().or_else(|_| format!("{text}{END_OF_DAY}").parse());
    let micros = time.ok().and_then(|time| u64::try_from(time.as_microsecond()).ok());
    micros
        .map(|micros| Some(Timestamp(micros)))
        .ok_or("expected a day such as 2030-06-30, a time such as 2030-06-30T18:00+02:00, or 'none'")
}

/// Writes a project's end as [`parse_project_end`] reads it.
pub fn project_end_text(ends: Timestamp) -> String {
    let time = i64::try_from(ends.0).ok().and_then(|micros| jiff::Timestamp::from_microsecond(micros).ok());
    time.map(|time| time.to_string().trim_end_matches(END_OF_DAY).to_owned()).unwrap_or_default()
}

const END_OF_DAY: &str = "T23:59:59Z";

/// Parameters of `OP_PROJECT_ADD` and `OP_PROJECT_SET_PARAMS`. An omitted setting stays, and a list is replaced.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct ProjectSettings {
    /// Name of the project.
    #[arg(value_name = "NAME")]
    pub project_name: String,
    /// Users who are members.
    #[arg(long, value_name = "USERS", value_delimiter = ',')]
    pub members: Option<Vec<String>>,
    /// Groups whose users are members.
    #[arg(long, value_name = "GROUPS", value_delimiter = ',')]
    pub groups: Option<Vec<String>>,
    /// Templates that members may clone.
    #[arg(long, value_name = "INSTANCES", value_delimiter = ',')]
    pub templates: Option<Vec<String>>,
    /// Networks that members may use, the default first; initially a new private network.
    #[arg(long, value_name = "NETWORKS", value_delimiter = ',')]
    pub networks: Option<Vec<String>>,
    /// Storage pools that members may use, the default first; initially those of each template.
    #[arg(long, value_name = "POOLS", value_delimiter = ',')]
    pub pools: Option<Vec<String>>,
    /// Last day, as in 2030-06-30, after which its instances are stopped; 'none' for no end.
    #[arg(long, value_name = "DATE")]
    pub ends: Option<String>,
    /// Limit on the instances of the project. For each limit, 'none' lifts it.
    #[arg(long, value_name = "N", value_parser = count_limit)]
    pub max_instances: Option<QuotaLimit>,
    /// Limit on its running instances.
    #[arg(long, value_name = "N", value_parser = count_limit)]
    pub max_running: Option<QuotaLimit>,
    /// Limit on the vCPUs of its running instances.
    #[arg(long, value_name = "N", value_parser = count_limit)]
    pub max_vcpus: Option<QuotaLimit>,
    /// Limit on the memory of its running instances, in MiB.
    #[arg(long, value_name = "SIZE", value_parser = size_limit)]
    pub max_memory: Option<QuotaLimit>,
    /// Limit on its disks and snapshots, in MiB.
    #[arg(long, value_name = "SIZE", value_parser = size_limit)]
    pub max_disk: Option<QuotaLimit>,
    /// Limit on its snapshots.
    #[arg(long, value_name = "N", value_parser = count_limit)]
    pub max_snapshots: Option<QuotaLimit>,
    /// Limit on each member's instances.
    #[arg(long, value_name = "N", value_parser = count_limit)]
    pub member_instances: Option<QuotaLimit>,
    /// Limit on each member's running instances.
    #[arg(long, value_name = "N", value_parser = count_limit)]
    pub member_running: Option<QuotaLimit>,
    /// Limit on the vCPUs of each member's running instances.
    #[arg(long, value_name = "N", value_parser = count_limit)]
    pub member_vcpus: Option<QuotaLimit>,
    /// Limit on the memory of each member's running instances, in MiB.
    #[arg(long, value_name = "SIZE", value_parser = size_limit)]
    pub member_memory: Option<QuotaLimit>,
    /// Limit on each member's disks and snapshots, in MiB.
    #[arg(long, value_name = "SIZE", value_parser = size_limit)]
    pub member_disk: Option<QuotaLimit>,
    /// Limit on each member's snapshots.
    #[arg(long, value_name = "N", value_parser = count_limit)]
    pub member_snapshots: Option<QuotaLimit>,
}

impl ProjectSettings {
    /// Returns what it says of a resource: the limit of the project, and that of each member.
    pub fn limits(&self, resource: Resource) -> [Option<QuotaLimit>; 2] {
        match resource {
            Resource::Instances => [self.max_instances, self.member_instances],
            Resource::Running => [self.max_running, self.member_running],
            Resource::Vcpus => [self.max_vcpus, self.member_vcpus],
            Resource::Memory => [self.max_memory, self.member_memory],
            Resource::Disk => [self.max_disk, self.member_disk],
            Resource::Snapshots => [self.max_snapshots, self.member_snapshots],
        }
    }
}

/// Parameters of `OP_PROJECT_REMOVE`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct ProjectRemove {
    /// Name of the project.
    #[arg(value_name = "NAME")]
    pub project_name: String,
    /// Remove its instances too, with their disks and snapshots.
    #[serde(default, skip_serializing_if = "Not::not")]
    #[arg(long = "instances")]
    pub with_instances: bool,
    /// Keep the private network and the rule set that were made for it.
    #[serde(default, skip_serializing_if = "Not::not")]
    #[arg(long)]
    pub keep_network: bool,
}

impl ProjectRemove {
    pub(super) fn loss(&self) -> String {
        let instances = if self.with_instances { ", with all its instances and their data" } else { "" };
        format!("Project {} will be removed{instances}.", self.project_name)
    }
}

/// Parameters of `OP_PROJECT_RESET`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct ProjectReset {
    /// Name of the project.
    #[arg(value_name = "NAME")]
    pub project_name: String,
    /// Only the instances of this member.
    #[arg(long, value_name = "USER")]
    pub member: Option<String>,
    /// Only the clones of this template.
    #[arg(long = "template", value_name = "INSTANCE")]
    pub source_name: Option<String>,
}

impl ProjectReset {
    pub(super) fn loss(&self) -> String {
        format!("The clones in project {} will lose their data and their snapshots.", self.project_name)
    }
}

/// Parameters of `OP_PROJECT_ASSIGN`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct ProjectAssign {
    /// Name of the instance.
    #[arg(value_name = "INSTANCE")]
    pub instance_name: String,
    /// Name of the project, or 'none' to take the instance out of its project.
    #[arg(value_name = "PROJECT")]
    pub project_name: String,
    /// The member whose instance it becomes; default: nobody's.
    #[arg(long, value_name = "USER")]
    pub member: Option<String>,
}

/// Parameters of `OP_PROJECT_CREATE_INSTANCE`. This is all that a member can choose for a new instance.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct ProjectCreateInstance {
    /// Name of the project.
    #[arg(value_name = "PROJECT")]
    pub project_name: String,
    /// A template of the project, or one of the member's instances in it.
    #[arg(value_name = "SOURCE")]
    pub source_name: String,
    /// Name of the new instance. A member gives one word, and the instance is called PROJECT-MEMBER-WORD.
    #[arg(value_name = "NEW-NAME")]
    pub instance_name: String,
    /// The member whose instance it becomes. A member can name nobody else.
    #[arg(long, value_name = "USER")]
    pub member: Option<String>,
    /// Number of vCPUs; default: the source's.
    #[arg(long, value_name = "N")]
    pub vcpus: Option<u32>,
    /// Memory in MiB; default: the source's.
    #[arg(long, value_name = "SIZE", value_parser = size)]
    pub memory: Option<u64>,
    /// One of the project's networks; default: its first.
    #[arg(long, value_name = "NETWORK")]
    pub network: Option<String>,
    /// One of the project's storage pools; default: its first.
    #[arg(long, value_name = "POOL")]
    pub pool: Option<String>,
    /// Start the new instance.
    #[serde(default = "yes")]
    #[arg(long = "no-start", action = clap::ArgAction::SetFalse, help = "Don't start the new instance")]
    pub start: bool,
}

/// Parameters of `OP_INSTANCE_CLONE_MANY`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct InstanceCloneMany {
    /// Name of the instance to copy.
    pub source_name: String,
    /// The clones are called PREFIX-01, PREFIX-02 and so on, or PREFIX-MEMBER.
    pub prefix: String,
    /// Number of clones.
    pub count: Option<u32>,
    /// In place of a number: one clone for each member of the project, which belongs to that member.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub each_member: bool,
    /// The project of the clones.
    pub project: Option<String>,
    /// Snapshot to copy; default: the disks as they are now.
    pub snapshot_name: Option<String>,
    /// Tags that each clone gets.
    #[serde(default)]
    pub tags: std::collections::BTreeSet<String>,
    /// Start the clones.
    #[serde(default)]
    pub start: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_end_is_a_whole_day_or_a_time_with_its_offset() {
        let text = |typed| parse_project_end(typed).map(|ends| ends.map(project_end_text));
        assert_eq!(parse_project_end("1970-01-01"), Ok(Some(Timestamp(86_399_000_000))));
        assert_eq!(text("2030-06-30"), Ok(Some("2030-06-30".into())));
        assert_eq!(text("2030-06-30T18:00+02:00"), Ok(Some("2030-06-30T16:00:00Z".into())));
        assert_eq!(text("none"), Ok(None));
        for wrong in ["", "30.6.2030", "2030-02-30", "2030-06-30T18:00", "1969-01-01"] {
            assert!(text(wrong).is_err(), "{wrong}");
        }
    }
}
