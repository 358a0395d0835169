//! Groups of users, and what a user has through them.

use std::collections::BTreeSet;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::command::Rejection;
use crate::directory::DirectoryGroup;
use crate::grant::{Grant, GrantChange};
use crate::ids::Timestamp;
use crate::user::{Accounts, SESSION_TTL, User, UserRole};

/// Users who share a role and grants.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct UserGroup {
    /// The lowest cluster role of its members.
    pub role: UserRole,
    /// The users that were added by name. Each exists.
    pub members: BTreeSet<String>,
    /// The groups of directories whose users are members too. Each directory exists.
    pub directory_groups: BTreeSet<DirectoryGroup>,
    /// None of them has a token.
    pub grants: Vec<Grant>,
    pub ctime: Timestamp,
}

impl UserGroup {
    fn contains(&self, name: &str, user: &User) -> bool {
        self.members.contains(name) || self.maps(user)
    }

    /// Whether the user is a member through a directory.
    pub fn maps(&self, user: &User) -> bool {
        user.external.as_ref().is_some_and(|external| {
            let is_in = |it: &DirectoryGroup| it.directory == external.directory && external.groups.contains(&it.group);
            self.directory_groups.iter().any(is_in)
        })
    }
}

/// What to change in a group. Additions of what it has, and removals of what it lacks, do nothing.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct GroupEdit {
    pub role: Option<UserRole>,
    pub add_members: BTreeSet<String>,
    pub remove_members: BTreeSet<String>,
    pub add_directory_groups: BTreeSet<DirectoryGroup>,
    pub remove_directory_groups: BTreeSet<DirectoryGroup>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UserGroupChange {
    /// Adds an empty group with the role `none`, and edits it.
    Add(GroupEdit),
    Modify(GroupEdit),
    /// Adds, replaces or revokes a grant.
    SetGrant(GrantChange),
    Remove,
}

/// What was done: for the history.
impl fmt::Display for UserGroupChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (verb, edit) = match self {
            Self::Add(edit) => ("added", edit),
            Self::Modify(edit) => ("changed", edit),
            Self::SetGrant(change) => return write!(f, "{change}"),
            Self::Remove => return f.write_str("removed"),
        };
        f.write_str(verb)?;
        edit.role.iter().try_for_each(|role| write!(f, ", role {role}"))?;
        write_names(f, "with", &edit.add_members)?;
        write_names(f, "with", &edit.add_directory_groups)?;
        write_names(f, "without", &edit.remove_members)?;
        write_names(f, "without", &edit.remove_directory_groups)
    }
}

fn write_names<T: fmt::Display>(f: &mut fmt::Formatter<'_>, word: &str, names: &BTreeSet<T>) -> fmt::Result {
    const SHOWN: usize = 5;
    if !names.is_empty() {
        write!(f, ", {word}")?;
    }
    names.iter().take(SHOWN).try_for_each(|name| write!(f, " {name}"))?;
    if names.len() > SHOWN { write!(f, " and {} more", names.len() - SHOWN) } else { Ok(()) }
}

/// Why a user who exists has no access.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Lapse {
    /// The user's expiry time has passed.
    Expired,
    /// The directory has disabled or deleted the user, or the user is in none of its mapped groups.
    Unmapped,
    /// The directory has not confirmed the user for too long. Signing in renews that.
    Unconfirmed,
}

impl fmt::Display for Lapse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Expired => "expired",
            Self::Unmapped => "no access by the directory",
            Self::Unconfirmed => "must sign in again",
        })
    }
}

impl Accounts {
    /// Returns a user's groups, with their names, whether or not the user [has access](Self::lapse) now.
    pub fn groups_of<'a>(&'a self, user: &str) -> impl Iterator<Item = (&'a str, &'a UserGroup)> + use<'a> {
        let found = self.users.get_key_value(user);
        let groups = self.groups.iter().map(|(name, group)| (name.as_str(), group));
        groups.filter(move |(_, group)| found.is_some_and(|(name, user)| group.contains(name, user)))
    }

    /// Returns the names of a group's known members, in order. A directory's user is known after signing in or being
    /// imported.
    pub fn members_of<'a>(&'a self, group: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        let found = self.groups.get(group);
        let members = self.users.iter().filter(move |(name, user)| found.is_some_and(|it| it.contains(name, user)));
        members.map(|(name, _)| name.as_str())
    }

    /// Returns whether a user is a member of a group.
    pub fn is_member(&self, user: &str, group: &str) -> bool {
        self.groups.get(group).zip(self.users.get(user)).is_some_and(|(group, found)| group.contains(user, found))
    }

    /// Returns the highest of a user's own role and those of the user's groups.
    pub fn role(&self, user: &str) -> Option<UserRole> {
        let own = self.users.get(user)?.role;
        Some(self.groups_of(user).map(|(_, group)| group.role).fold(own, UserRole::max))
    }

    /// Returns whether the user, one of the user's tokens or one of the user's groups has a grant.
    pub fn has_grants(&self, user: &str) -> bool {
        self.grants.contains_key(user) || self.groups_of(user).any(|(_, group)| !group.grants.is_empty())
    }

    /// Returns why none of a user's passwords, sessions and tokens is a login at this time.
    pub fn lapse(&self, user: &User, now: Timestamp) -> Option<Lapse> {
        if let Some(lapse) = self.lasting_lapse(user, now) {
            return Some(lapse);
        }
        let external = user.external.as_ref()?;
        let lifetime_s = self.directories.get(&external.directory).map_or(0, |directory| directory.lifetime_s);
        external.confirmed.has_elapsed(lifetime_s, now).then_some(Lapse::Unconfirmed)
    }

    /// Returns when a session ends that a user opens now. Without a refresh token, only a sign-in renews the
    /// confirmation of a provider, and it opens another session.
    pub fn session_end(&self, user: &User, now: Timestamp) -> Timestamp {
        let of_provider = user.external.as_ref().filter(|it| it.refresh_token.is_none()).and_then(|external| {
            let provider = self.directories.get(&external.directory).filter(|it| !it.kind.is_searchable())?;
            Some(external.confirmed.plus_seconds(provider.lifetime_s))
        });
        [user.expires, of_provider].into_iter().flatten().fold(now.plus_seconds(SESSION_TTL.as_secs()), Ord::min)
    }

    /// Like [`Self::lapse`], but not for want of a confirmation: a job that was submitted in time may still run.
    pub(crate) fn lasting_lapse(&self, user: &User, now: Timestamp) -> Option<Lapse> {
        if user.expires.is_some_and(|expires| expires <= now) {
            return Some(Lapse::Expired);
        }
        (user.external.is_some() && !self.groups.values().any(|group| group.maps(user))).then_some(Lapse::Unmapped)
    }

    /// Returns the expiry times of all users and grants.
    pub fn expiries(&self) -> impl Iterator<Item = Timestamp> {
        let grants = self.grants.values().chain(self.groups.values().map(|group| &group.grants)).flatten();
        self.users.values().filter_map(|user| user.expires).chain(grants.filter_map(|grant| grant.expires))
    }

    /// Returns whether [`Self::expired_until`] is on the wrong side of an expiry time.
    pub fn is_expiry_due(&self, now: Timestamp) -> bool {
        self.expiries().any(|expires| (expires <= now) != (expires <= self.expired_until))
    }
}

/// Checks the name of a group.
pub fn check_name(name: &str) -> Result<(), Rejection> {
    crate::user::check_name("group", name)
}
