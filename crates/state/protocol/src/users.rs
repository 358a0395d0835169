//! Users and API tokens in the daemon's API.

use std::collections::BTreeMap;

use model::directory::DirectoryKind;
use model::grant::{GrantTarget, Permissions};
use model::user::{UserChange, UserRole};
use model::user_group::Lapse;
use model::{Instance, InstanceId, Secret, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::wire::Request;

/// How the hash of a cluster user's password begins. No other cost is accepted: every login has to pay it.
pub const PASSWORD_HASH_PREFIX: &str = "$argon2id$v=19$m=19456,t=2,p=1$";
/// How an API token begins; 64 hexadecimal digits follow. It is thus longer than any name of a user or token.
pub const TOKEN_PREFIX: &str = "cardume_api_";
/// How the token of a session begins; 64 hexadecimal digits follow.
pub const SESSION_PREFIX: &str = "cardume_session_";

/// Reply to [`Request::Users`](crate::wire::Request::Users). Has no secrets.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct UserReport {
    /// Sorted by name.
    pub users: Vec<UserInfo>,
    /// Sorted by user and name.
    pub tokens: Vec<TokenInfo>,
    /// Sorted by user.
    #[serde(default)]
    pub grants: Vec<GrantInfo>,
    /// The recent changes, oldest first. The audit trail has all.
    pub history: Vec<UserEvent>,
    /// The directories through which further users can sign in.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub directories: BTreeMap<String, DirectoryKind>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct UserInfo {
    /// The user's name.
    pub name: String,
    /// What the user may do.
    pub role: UserRole,
    /// The user's own role, if a group gives a higher one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub own_role: Option<UserRole>,
    /// The names of the user's groups.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// The directory through which the user signs in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub directory: Option<String>,
    /// From when the user has no access.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<Timestamp>,
    /// Why the user has no access now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lapse: Option<Lapse>,
    /// Whether the user has a password.
    pub password: bool,
    /// Whether the user is an owner.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub owner: bool,
    /// Whether the user has a second factor.
    #[serde(default)]
    pub totp: bool,
    /// The number of sessions that have not expired.
    #[serde(default)]
    pub sessions: usize,
    /// When the user was added.
    pub ctime: Timestamp,
    /// When the user was last modified.
    pub mtime: Timestamp,
}

/// An API token.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TokenInfo {
    /// The token's owner.
    pub user: String,
    pub name: String,
    /// The token's effective role.
    pub role: UserRole,
    /// When it was created.
    pub ctime: Timestamp,
    /// When it expires.
    pub expires: Option<Timestamp>,
    /// Whether it has expired, by the master's clock.
    pub expired: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct GrantInfo {
    /// The user's name.
    pub user: String,
    /// The name of the user's token that holds it; `None` if the user does.
    pub token: Option<String>,
    /// Where it applies.
    #[serde(flatten)]
    pub target: GrantTarget<String>,
    /// What it allows.
    #[serde(flatten)]
    pub permissions: Permissions,
    /// From when it allows nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<Timestamp>,
    /// Whether that time has come.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub expired: bool,
}

/// What a login may do with one instance, by its cluster role and all of its grants.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct InstanceRights {
    /// The instance's name.
    pub name: String,
    pub uuid: InstanceId,
    /// What is allowed.
    #[serde(flatten)]
    pub permissions: Permissions,
    /// Whether the role comes from a project, and so allows only what members may do.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub as_member: bool,
}

impl InstanceRights {
    /// Describes the permissions on an instance.
    pub fn new(instance: &Instance, permissions: Permissions) -> Self {
        Self { name: instance.name.clone(), uuid: instance.id, permissions, as_member: false }
    }
}

/// A change of a user or a token.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct UserEvent {
    /// Time of the change.
    pub at: Timestamp,
    /// Who made it.
    pub by: String,
    /// Which user was changed.
    pub user: String,
    /// What was done.
    pub change: String,
}

/// The identity that a remote API client claims.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Claim {
    /// The user of this name.
    User(String),
    /// The holder of the token with this SHA-256.
    Token(String),
    /// The holder of the session's token with this SHA-256.
    Session(String),
}

/// What the cluster knows about a [`Claim`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Credential {
    /// The user's name.
    pub user: String,
    /// The role of the user, or of the token.
    pub role: UserRole,
    /// Whether the user, or one of the user's tokens, has a grant.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_grants: bool,
    /// For [`Claim::User`]: the hash of the password, decrypted by the master, if there is one.
    pub password_hash: Option<Secret>,
    /// Whether the user is an owner. A token never is.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_owner: bool,
    /// For [`Claim::Session`]: whether it has the owner's rights now.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub acts_as_owner: bool,
    /// For [`Claim::User`]: whether the name belongs to a directory, which has the password. If that user has not signed
    /// in yet, `user` is empty.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_external: bool,
    /// For [`Claim::User`]: the seconds that a new session lasts, if the user's expiry or provider shortens it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session_s: Option<u64>,
    /// For [`Claim::Token`]: the token's name.
    pub token: Option<String>,
    /// For [`Claim::User`]: the TOTP key, decrypted by the master, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub totp_secret: Option<Secret>,
}

/// Returns the request for an addition or a modification, and for a new expiry if there is one.
pub fn change_request(user: String, change: UserChange, expires: Option<Option<Timestamp>>) -> Request {
    match (change, expires) {
        (change, None) | (change @ UserChange::Add { .. }, Some(None)) => Request::ChangeUser { user, change },
        (UserChange::Modify { role: None, password_hash: None, remove_password: false }, Some(expires)) => {
            Request::ChangeUser { user, change: UserChange::SetExpiry(expires) }
        }
        (change, Some(expires)) => Request::ChangeUserWithExpiry { user, change, expires },
    }
}

/// The body with which the remote API adds or changes a user. The API hashes the password.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UserSettings {
    pub role: Option<UserRole>,
    pub password: Option<String>,
    /// A date in UTC, an RFC 3339 time, a duration such as `90d`, `now` or `never`.
    pub expires: Option<String>,
}

/// The body with which users change their own password.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PasswordChange {
    pub password: String,
    pub new_password: String,
}

/// The body with which the remote API grants rights, on either an instance or a tag.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GrantSettings {
    pub instance: Option<String>,
    pub tag: Option<String>,
    pub token: Option<String>,
    pub role: Option<UserRole>,
    #[serde(default)]
    pub console: bool,
    /// A date in UTC, an RFC 3339 time, or a duration such as `90d`.
    pub expires: Option<String>,
}
