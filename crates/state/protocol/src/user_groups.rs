//! The requests about groups of users. Their rows are in [`crate::wire::requests`].

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use model::Timestamp;
use model::grant::{GrantTarget, Permissions};
use model::user::UserRole;
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct AddUserGroup {
    /// The name of the group.
    #[arg(value_name = "GROUP")]
    pub name: String,
    /// The cluster role that its members have at least; by default none.
    #[arg(long, value_parser = role())]
    pub role: Option<UserRole>,
    /// Its members, separated by commas.
    #[serde(default)]
    #[arg(long = "member", value_name = "USERS", value_delimiter = ',')]
    pub members: Vec<String>,
    /// A directory's group whose users are members too.
    #[serde(default)]
    #[arg(long = "directory-group", value_name = "DIRECTORY:GROUP")]
    pub directory_groups: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct ModifyUserGroup {
    /// The name of the group.
    #[arg(value_name = "GROUP")]
    pub name: String,
    /// The cluster role that its members have at least.
    #[arg(long, value_parser = role())]
    pub role: Option<UserRole>,
    /// Add these members, separated by commas.
    #[serde(default)]
    #[arg(long = "add-member", value_name = "USERS", value_delimiter = ',')]
    pub add_members: Vec<String>,
    /// Remove these members.
    #[serde(default)]
    #[arg(long = "remove-member", value_name = "USERS", value_delimiter = ',')]
    pub remove_members: Vec<String>,
    /// Make the users of a directory's group members.
    #[serde(default)]
    #[arg(long = "add-directory-group", value_name = "DIRECTORY:GROUP")]
    pub add_directory_groups: Vec<String>,
    /// End that for a directory's group.
    #[serde(default)]
    #[arg(long = "remove-directory-group", value_name = "DIRECTORY:GROUP")]
    pub remove_directory_groups: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct RemoveUserGroup {
    /// The name of the group.
    #[arg(value_name = "GROUP")]
    pub name: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct UserGroupInfo {
    pub name: String,
    /// The cluster role that its members have at least.
    pub role: UserRole,
    /// The users that were added by name.
    pub members: Vec<String>,
    /// As `DIRECTORY:GROUP`.
    pub directory_groups: Vec<String>,
    /// The other members: those users of the directory groups who have signed in or were imported.
    pub directory_members: Vec<String>,
    pub grants: Vec<GroupGrantInfo>,
    pub ctime: Timestamp,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct GroupGrantInfo {
    /// Where it applies.
    #[serde(flatten)]
    pub target: GrantTarget<String>,
    /// What it allows.
    #[serde(flatten)]
    pub permissions: Permissions,
    /// From when it allows nothing.
    pub expires: Option<Timestamp>,
    /// Whether that time has come.
    pub expired: bool,
}

fn role() -> impl TypedValueParser<Value = UserRole> {
    one_of(&["none", "read", "operate", "admin"])
}

/// Returns the parser of an option whose values are these variants of an enum.
pub(crate) fn one_of<T>(names: &'static [&'static str]) -> impl TypedValueParser<Value = T>
where
    T: DeserializeOwned + Clone + Send + Sync + 'static,
{
    PossibleValuesParser::new(names.iter().copied()).try_map(|name| serde_json::from_value::<T>(name.into()))
}

/// Returns the line of a request in the audit trail. A malformed name is left out, since it may be a misplaced secret.
pub(crate) fn describe(verb: &str, group: &str, lists: &[(&str, &[String])], role: Option<UserRole>) -> String {
    let is_valid = |name: &&String| {
        model::user::check_name("user", name).is_ok() || name.parse::<model::directory::DirectoryGroup>().is_ok()
    };
    let group = if model::user_group::check_name(group).is_ok() { group } else { "(malformed)" };
    let mut line = format!("user-group {verb} {group}");
    line.extend(role.map(|role| format!(" --role {role}")));
    for (option, names) in lists.iter().filter(|(_, names)| !names.is_empty()) {
        let names = Vec::from_iter(names.iter().filter(is_valid).map(String::as_str));
        line += &format!(" --{option} {}", names.join(","));
    }
    line
}

impl AddUserGroup {
    pub(crate) fn describe(&self) -> String {
        let lists = [("member", &self.members[..]), ("directory-group", &self.directory_groups[..])];
        describe("add", &self.name, &lists, self.role)
    }
}

impl ModifyUserGroup {
    pub(crate) fn describe(&self) -> String {
        let lists = [
            ("add-member", &self.add_members[..]),
            ("remove-member", &self.remove_members[..]),
            ("add-directory-group", &self.add_directory_groups[..]),
            ("remove-directory-group", &self.remove_directory_groups[..]),
        ];
        describe("modify", &self.name, &lists, self.role)
    }
}
