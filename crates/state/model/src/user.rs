//! The cluster's users of the remote API, and their API tokens.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::command::Rejection;
use crate::directory::{Directory, External};
use crate::grant::{Grant, GrantChange};
use crate::ids::Timestamp;
use crate::image::is_sha256;
use crate::limits::{PASSWORD_LENGTH, TOKEN_LIFETIME, USER_NAME_LENGTH};
use crate::secret::Secret;
use crate::user_group::UserGroup;

/// Characters of names besides letters and digits: the same as in a node's users file. There is no colon, so `rapi:NAME`,
/// the owner of a user's jobs, is never the name of another kind of caller.
const NAME_PUNCTUATION: &str = "._-@+";
/// Names that could be mistaken for other owners of jobs. The list can't grow, because released versions accept the rest.
const RESERVED_NAMES: [&str; 4] = ["root", "watcher", "schedule", "uplink"];

/// How long a session lasts.
pub const SESSION_TTL: Duration = Duration::from_secs(12 * 3600);
/// How long an owner has the owner's rights after signing in again.
pub const OWNER_TTL: Duration = Duration::from_mins(15);
/// The fewest characters of a password that [`check_password`] accepts.
const MIN_PASSWORD_LENGTH: usize = 8;

/// What a user may do. Each role includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum UserRole {
    /// Only what [grants](crate::grant) allow.
    None,
    /// Query.
    Read,
    /// Start, stop, move, freeze and take snapshots of existing instances.
    Operate,
    /// Every method of the remote API.
    Admin,
}

impl fmt::Display for UserRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            UserRole::None => "none",
            UserRole::Read => "read",
            UserRole::Operate => "operate",
            UserRole::Admin => "admin",
        })
    }
}

/// All users and API tokens.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Accounts {
    /// By name.
    pub users: BTreeMap<String, User>,
    /// By the SHA-256 of the token, in hexadecimal. A token has 256 random bits, so its hash is no secret.
    pub tokens: BTreeMap<String, ApiToken>,
    /// By the SHA-256 of the session's token, like `tokens`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sessions: BTreeMap<String, Session>,
    /// The grants of each user who has any, and of that user's tokens.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub grants: BTreeMap<String, Vec<Grant>>,
    /// The names of the users that were removed last, oldest first. An entry in a node's users file, which such a user has
    /// shadowed, must not come back to life.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    pub removed: VecDeque<String>,
    /// The projects, which give their members rights.
    #[serde(default, skip_serializing_if = "crate::project::Projects::is_empty")]
    pub projects: crate::project::Projects,
    /// By name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub groups: BTreeMap<String, UserGroup>,
    /// By name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub directories: BTreeMap<String, Directory>,
    /// The time by which [`Self::rights`] judges what has expired, so that it needs no clock. The master sets it whenever
    /// its clock passes an expiry time, also backwards. Nothing is deleted, so a wrong clock does no lasting harm.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub expired_until: Timestamp,
}

fn is_unset(time: &Timestamp) -> bool {
    time.0 == 0
}

/// A user of the remote API.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct User {
    /// The user's own role. Groups can raise it: see [`Accounts::role`].
    pub role: UserRole,
    /// The password's Argon2 hash; `None`: the user logs in with tokens only.
    pub password_hash: Option<Secret>,
    /// Whether the user gets root's rights by signing in again. An owner is an admin and has a password. This is not a
    /// role, so that no token can inherit it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub owner: bool,
    /// When the user was added.
    pub ctime: Timestamp,
    /// When the user was last modified.
    pub mtime: Timestamp,
    /// The second factor. With it, the password alone is no login.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub totp: Option<Totp>,
    /// From when the user has no access. An owner never expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<Timestamp>,
    /// Set for a directory's user, who has no password here and is never an owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external: Option<External>,
}

impl User {
    /// Returns a local user who is added at this time.
    pub fn new(role: UserRole, password_hash: Option<Secret>, at: Timestamp) -> Self {
        Self { role, password_hash, owner: false, ctime: at, mtime: at, totp: None, expires: None, external: None }
    }
}

/// A user's key for time-based one-time passwords.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Totp {
    /// The key, in Base32.
    pub secret: Secret,
    /// The time step of the last code that was used. No code of it or of an earlier one is accepted again.
    pub last_step: u64,
}

/// A login of the web interface.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Session {
    /// The user's name.
    pub user: String,
    /// Expiry time.
    pub expires: Timestamp,
    /// Until when it has the owner's rights.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner_until: Option<Timestamp>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ApiToken {
    /// The owning user.
    pub user: String,
    /// Unique among that user's tokens.
    pub name: String,
    /// The highest role that the token grants; `None` means the user's current role.
    pub max_role: Option<UserRole>,
    /// When it was created.
    pub ctime: Timestamp,
    /// Expiry time.
    pub expires: Option<Timestamp>,
}

impl Session {
    /// Whether it has the owner's rights. A clock that is set back does not prolong them.
    pub fn acts_as_owner(&self, now: Timestamp) -> bool {
        self.owner_until.is_some_and(|until| now < until && !until.is_future(now.plus_seconds(OWNER_TTL.as_secs())))
    }

    /// Whether it has expired, or was opened at a time in the future and would last too long.
    pub fn is_expired(&self, now: Timestamp) -> bool {
        self.expires <= now || self.expires.is_future(now.plus_seconds(SESSION_TTL.as_secs()))
    }
}

impl ApiToken {
    /// Whether it has expired.
    pub fn is_expired(&self, now: Timestamp) -> bool {
        self.expires.is_some_and(|expires| expires <= now)
    }
}

impl Accounts {
    /// For `skip_serializing_if`.
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Looks up one of a user's tokens by its name.
    pub fn token(&self, user: &str, name: &str) -> Option<&ApiToken> {
        self.tokens.values().find(|token| token.user == user && token.name == name)
    }

    /// The role that a token gives: never more than its user has now.
    pub fn role_of(&self, token: &ApiToken) -> Option<UserRole> {
        let role = self.role(&token.user)?;
        Some(token.max_role.map_or(role, |max| max.min(role)))
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UserChange {
    /// Adds the user.
    Add {
        /// See [`User::role`].
        role: UserRole,
        /// See [`User::password_hash`].
        password_hash: Option<Secret>,
    },
    /// Changes the given attributes.
    Modify {
        role: Option<UserRole>,
        /// The hash of a new password.
        password_hash: Option<Secret>,
        /// The user logs in with tokens only from now on.
        remove_password: bool,
    },
    /// Adds the user as an owner, or makes the user one. It replaces the password and ends the sessions, because an admin
    /// may have chosen the old password.
    SetOwner {
        /// The hash of the new password.
        password_hash: Secret,
    },
    /// Makes an owner an ordinary admin.
    RevokeOwner,
    /// Sets the password that the user has chosen, and ends the user's other sessions.
    ChangePassword {
        /// The hash of the new password.
        password_hash: Secret,
        /// The SHA-256 of the session that goes on.
        session: Option<String>,
    },
    /// Removes the user, and revokes the user's tokens.
    Remove,
    /// Adds an API token.
    CreateToken {
        /// See [`ApiToken::name`].
        name: String,
        /// See [`Accounts::tokens`].
        sha256: String,
        /// See [`ApiToken::max_role`].
        max_role: Option<UserRole>,
        /// Seconds until it expires; `None`: it does not.
        lifetime_s: Option<u64>,
    },
    /// Deletes an API token.
    RevokeToken { name: String },
    /// Adds, replaces or revokes a grant.
    SetGrant(GrantChange),
    /// Adds a session.
    OpenSession {
        /// See [`Accounts::sessions`].
        sha256: String,
        /// The time step of the code that was verified, for a user with TOTP.
        totp_step: Option<u64>,
        /// Whether it begins with the owner's rights.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        as_owner: bool,
    },
    /// Ends the user's sessions.
    EndSessions {
        /// The SHA-256 of the one to end; `None` for all.
        only: Option<String>,
    },
    /// Sets or removes the second factor.
    SetTotp(Option<Totp>),
    /// Sets or removes [`User::expires`].
    SetExpiry(Option<Timestamp>),
}

impl UserChange {
    /// Whether it needs [`crate::Level::USER_GROUPS`].
    pub fn has_expiry(&self) -> bool {
        matches!(self, UserChange::SetExpiry(_) | UserChange::SetGrant(GrantChange { expires: Some(_), .. }))
    }

    /// Whether it concerns sessions, TOTP or the own password, which users may change for themselves.
    pub fn is_sign_in(&self) -> bool {
        matches!(
            self,
            UserChange::OpenSession { .. }
                | UserChange::EndSessions { .. }
                | UserChange::SetTotp(_)
                | UserChange::ChangePassword { .. }
        )
    }

    /// The secret that it sets.
    pub fn secret_mut(&mut self) -> Option<&mut Secret> {
        match self {
            UserChange::SetTotp(totp) => totp.as_mut().map(|totp| &mut totp.secret),
            other => other.password_hash_mut(),
        }
    }

    /// The password hash that it sets.
    pub fn password_hash_mut(&mut self) -> Option<&mut Secret> {
        match self {
            UserChange::Add { password_hash, .. } | UserChange::Modify { password_hash, .. } => password_hash.as_mut(),
            UserChange::SetOwner { password_hash } | UserChange::ChangePassword { password_hash, .. } => {
                Some(password_hash)
            }
            _ => None,
        }
    }

    /// Checks what does not depend on the state. `user` is the name of the user.
    pub fn check(&self, user: &str) -> Result<(), Rejection> {
        check_name("user", user)?;
        let invalid = |text: String| Err(Rejection::Invalid(text));
        match self {
            UserChange::Add { .. } | UserChange::SetOwner { .. }
                if RESERVED_NAMES.iter().any(|name| name.eq_ignore_ascii_case(user)) =>
            {
                invalid(format!("The name '{user}' is reserved for an owner of jobs in the cluster; choose another"))
            }
            UserChange::Modify { role: None, password_hash: None, remove_password: false } => {
                invalid("Nothing to change: give --role, --expires, --password or --no-password".into())
            }
            UserChange::Modify { password_hash: Some(_), remove_password: true, .. } => {
                invalid("A password can't be set and removed at once".into())
            }
            UserChange::CreateToken { name, sha256, lifetime_s, .. } => {
                if !is_sha256(sha256) {
                    return invalid("The hash of an API token has 64 lower-case hexadecimal digits".into());
                }
                if *lifetime_s == Some(0) {
                    return invalid("The lifetime of an API token is at least one second".into());
                }
                let days = usize::try_from(lifetime_s.unwrap_or(0).div_ceil(86_400)).unwrap_or(usize::MAX);
                TOKEN_LIFETIME
                    .check(days)
                    .map_err(|limit| Rejection::Invalid(format!("The token's lifetime {limit}")))?;
                check_name("token", name)
            }
            UserChange::SetGrant(change) => change.check(),
            UserChange::RevokeToken { name } => check_name("token", name),
            UserChange::OpenSession { sha256, .. }
            | UserChange::EndSessions { only: Some(sha256) }
            | UserChange::ChangePassword { session: Some(sha256), .. }
                if !is_sha256(sha256) =>
            {
                invalid("The hash of a session has 64 lower-case hexadecimal digits".into())
            }
            _ => Ok(()),
        }
    }
}

/// What was done, without a secret: for the history and the audit log.
impl fmt::Display for UserChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            UserChange::Add { role, password_hash: Some(_) } => write!(f, "added with role {role}"),
            UserChange::Add { role, password_hash: None } => write!(f, "added with role {role} and no password"),
            UserChange::Modify { role, password_hash, remove_password } => {
                let parts = [
                    role.map(|role| format!("role set to {role}")),
                    password_hash.is_some().then(|| "password changed".into()),
                    remove_password.then(|| "password removed".into()),
                ];
                f.write_str(&parts.into_iter().flatten().collect::<Vec<_>>().join(", "))
            }
            UserChange::SetOwner { .. } => f.write_str("made an owner, with a new password"),
            UserChange::RevokeOwner => f.write_str("no longer an owner"),
            UserChange::ChangePassword { .. } => f.write_str("password changed"),
            UserChange::SetGrant(change) => write!(f, "{change}"),
            UserChange::Remove => f.write_str("removed"),
            UserChange::CreateToken { name, .. } => write!(f, "token '{name}' created"),
            UserChange::RevokeToken { name } => write!(f, "token '{name}' revoked"),
            UserChange::OpenSession { as_owner: true, .. } => f.write_str("signed in again as an owner"),
            UserChange::OpenSession { .. } => f.write_str("signed in"),
            UserChange::EndSessions { only: Some(_) } => f.write_str("signed out"),
            UserChange::EndSessions { only: None } => f.write_str("signed out everywhere"),
            UserChange::SetTotp(Some(_)) => f.write_str("TOTP turned on"),
            UserChange::SetTotp(None) => f.write_str("TOTP turned off"),
            UserChange::SetExpiry(Some(_)) => f.write_str("expiry set"),
            UserChange::SetExpiry(None) => f.write_str("expiry removed"),
        }
    }
}

/// Refuses a password that is too long, or among the first that anyone would try. Released commands only warn.
pub fn check_password(user: &str, password: &str) -> Result<(), String> {
    const OBVIOUS: [&str; 4] = ["01234567890", "abcdefghijkl", "qwertyuiop", "password1234"];
    PASSWORD_LENGTH.check(password.len()).map_err(|limit| format!("The password {limit}"))?;
    let lower = password.to_lowercase();
    let is_repetitive = std::collections::BTreeSet::from_iter(lower.chars()).len() < 3;
    let is_obvious = lower.eq_ignore_ascii_case(user) || OBVIOUS.iter().any(|text| text.contains(&lower));
    if password.chars().count() < MIN_PASSWORD_LENGTH || is_repetitive || is_obvious {
        return Err(format!(
            "This password is easy to guess. Use at least {MIN_PASSWORD_LENGTH} characters, and neither the user's name \
             nor a simple sequence"
        ));
    }
    Ok(())
}

/// The rejection does not repeat the name, which may be a secret that was typed in the wrong place.
pub fn check_name(kind: &str, name: &str) -> Result<(), Rejection> {
    USER_NAME_LENGTH.check(name.len()).map_err(|limit| Rejection::Invalid(format!("The {kind}'s name {limit}")))?;
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || NAME_PUNCTUATION.contains(c);
    if !name.is_empty() && !name.starts_with('-') && name.chars().all(is_allowed) {
        return Ok(());
    }
    Err(Rejection::Invalid(format!(
        "The name of a {kind} has letters, digits and characters of '{NAME_PUNCTUATION}', and does not begin with '-'"
    )))
}
