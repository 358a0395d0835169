//! The report on projects.

use model::Timestamp;
use model::project::{Quota, Usage};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A project. A member gets it without the other members, the groups and the instances of others.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ProjectInfo {
    pub name: String,
    /// The users who are members by name.
    pub members: Vec<String>,
    /// The groups whose users are members.
    pub groups: Vec<String>,
    pub templates: Vec<String>,
    /// The default is first.
    pub networks: Vec<String>,
    /// The default is first.
    pub pools: Vec<String>,
    /// The limits of the whole project; sizes are in MiB.
    #[schemars(with = "std::collections::BTreeMap<String, u64>")]
    pub quota: Quota,
    /// The limits of each member.
    #[schemars(with = "std::collections::BTreeMap<String, u64>")]
    pub member_quota: Quota,
    /// What the whole project uses; for a member, what that member uses.
    pub usage: Usage,
    pub ends: Option<Timestamp>,
    /// Whether the end is less than a week away.
    pub ends_soon: bool,
    pub has_ended: bool,
    /// In the order of their names.
    pub instances: Vec<ProjectInstance>,
}

/// An instance of a project.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ProjectInstance {
    pub name: String,
    /// The user whose instance it is.
    pub member: Option<String>,
    /// The template from which a reset makes it again.
    pub template: Option<String>,
}
