//! Grants: the rights of a user or an API token on single instances, in addition to the cluster role.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::user::{Accounts, UserRole};
use crate::{Instance, InstanceId, Rejection, State, Timestamp};

/// What may be done with one instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Permissions {
    /// The role on the instance.
    pub role: UserRole,
    /// Whether its consoles may be opened.
    pub console: bool,
}

impl Permissions {
    /// Returns the permissions of a role, which may be given the console. An admin always has that.
    pub fn new(role: UserRole, console: bool) -> Self {
        Self { role, console: console || role == UserRole::Admin }
    }

    /// Returns whether they allow everything that `other` allows.
    pub fn include(self, other: Self) -> bool {
        self.union(other) == self
    }

    fn union(self, other: Self) -> Self {
        Self { role: self.role.max(other.role), console: self.console || other.console }
    }

    fn intersection(self, other: Self) -> Self {
        Self { role: self.role.min(other.role), console: self.console && other.console }
    }
}

impl fmt::Display for Permissions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "role {}{}", self.role, if self.console { " with the console" } else { "" })
    }
}

/// The instances to which a grant applies. In requests and reports, `I` is an instance's name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum GrantTarget<I = InstanceId> {
    /// One instance, under any name.
    Instance(I),
    /// Each instance, for as long as it has this tag.
    Tag(String),
}

impl GrantTarget {
    /// Returns it with the instance's name. A restored grant may precede its instance, and then has the UUID.
    pub fn named(&self, state: &State) -> GrantTarget<String> {
        match self {
            Self::Instance(id) => GrantTarget::Instance(
                state.instances.get(id).map_or_else(|| id.to_string(), |found| found.name.clone()),
            ),
            Self::Tag(tag) => GrantTarget::Tag(tag.clone()),
        }
    }

    fn selects(&self, instance: &Instance) -> bool {
        match self {
            Self::Instance(id) => *id == instance.id,
            Self::Tag(tag) => instance.tags.contains(tag),
        }
    }
}

impl<I: fmt::Display> fmt::Display for GrantTarget<I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Instance(instance) => write!(f, "instance '{instance}'"),
            Self::Tag(tag) => write!(f, "tag '{tag}'"),
        }
    }
}

/// One of the grants of a user or a group.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Grant {
    /// The name of the user's token that holds it; `None` if the user does.
    pub token: Option<String>,
    /// Where it applies.
    pub target: GrantTarget,
    /// What it allows.
    pub permissions: Permissions,
    /// From when it allows nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<Timestamp>,
}

/// Adds, replaces or revokes a grant.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct GrantChange<I = InstanceId> {
    /// See [`Grant::token`].
    pub token: Option<String>,
    /// See [`Grant::target`].
    pub target: GrantTarget<I>,
    /// `None` revokes the grant.
    pub permissions: Option<Permissions>,
    /// See [`Grant::expires`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<Timestamp>,
}

impl<I> GrantChange<I> {
    /// Returns the same change for another form of its target.
    pub fn with_target<J>(&self, target: GrantTarget<J>) -> GrantChange<J> {
        GrantChange { token: self.token.clone(), target, permissions: self.permissions, expires: self.expires }
    }

    /// Checks what does not depend on the state.
    pub fn check(&self) -> Result<(), Rejection> {
        if let Some(token) = &self.token {
            crate::user::check_name("token", token)?;
        }
        if let GrantTarget::Tag(tag) = &self.target {
            crate::tags::check(tag).map_err(Rejection::Invalid)?;
        }
        if self.permissions.is_some_and(|permissions| permissions.role == UserRole::None) {
            let text = "The role of a grant is read, operate or admin. To take rights away, revoke the grant";
            return Err(Rejection::Invalid(text.into()));
        }
        Ok(())
    }
}

impl<I: fmt::Display> fmt::Display for GrantChange<I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.permissions {
            Some(permissions) => write!(f, "{permissions} granted on {}", self.target)?,
            None => write!(f, "grant on {} revoked", self.target)?,
        }
        self.token.iter().try_for_each(|token| write!(f, " for token '{token}'"))
    }
}

/// A login whose grants decide on a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grantee {
    /// The user's name.
    pub user: String,
    /// The name of the API token, if the login is one.
    pub token: Option<String>,
}

/// The rights of a [`Grantee`] in one state.
#[derive(Clone, Debug)]
pub struct Rights<'a> {
    role: UserRole,
    /// Those of the user, the user's tokens and the user's groups that have not expired.
    grants: Vec<&'a Grant>,
    /// The name and the role of a token that has a role of its own. Any other token has its user's rights.
    limited_token: Option<(&'a str, UserRole)>,
    /// The user's name, if the login has the user's rights in projects.
    member: Option<(&'a Accounts, &'a str)>,
}

impl Rights<'_> {
    /// Returns what may be done with an instance.
    pub fn on(&self, instance: &Instance) -> Permissions {
        let is_own = self.member.is_some_and(|(accounts, user)| accounts.owns(user, instance.id));
        if is_own { Permissions::new(UserRole::Admin, true) } else { self.granted_on(instance) }
    }

    /// Like [`Self::on`], without the role that a project's member has on the own instances. That role allows fewer
    /// operations than a grant's.
    pub fn granted_on(&self, instance: &Instance) -> Permissions {
        self.given_by(|target| target.selects(instance))
    }

    /// Returns the user's name, unless the login has no rights in projects.
    pub fn member(&self) -> Option<&str> {
        self.member.map(|(_, user)| user)
    }

    /// Returns whether an instance is visible.
    pub fn shows(&self, instance: &Instance) -> bool {
        self.on(instance).role >= UserRole::Read
    }

    /// Returns what the cluster role allows, together with the grants for whose targets `applies` is true.
    pub fn given_by(&self, applies: impl Fn(&GrantTarget) -> bool) -> Permissions {
        let held = |token: Option<&str>, role| {
            let grants = self.grants.iter().filter(|grant| grant.token.as_deref() == token && applies(&grant.target));
            grants.map(|grant| grant.permissions).fold(Permissions::new(role, false), Permissions::union)
        };
        let of_user = held(None, self.role);
        self.limited_token.map_or(of_user, |(token, role)| of_user.intersection(held(Some(token), role)))
    }
}

impl Accounts {
    /// Returns a login's rights. A user or token that does not exist has none, and neither has a user who has expired
    /// or has left the mapped groups of a directory.
    pub fn rights(&self, grantee: &Grantee) -> Rights<'_> {
        let found = || {
            let limited_token = match &grantee.token {
                Some(name) => {
                    let token = self.token(&grantee.user, name)?;
                    token.max_role.map(|role| (token.name.as_str(), role))
                }
                None => None,
            };
            if !self.has_rights(&grantee.user) {
                return None;
            }
            let own = self.grants.get(&grantee.user).into_iter().flatten();
            let all = own.chain(self.groups_of(&grantee.user).flat_map(|(_, group)| &group.grants));
            let grants = all.filter(|grant| !self.has_expired(grant)).collect();
            let (user, _) = self.users.get_key_value(&grantee.user)?;
            let member = limited_token.is_none().then_some((self, user.as_str()));
            Some(Rights { role: self.role(&grantee.user)?, grants, limited_token, member })
        };
        found().unwrap_or(Rights { role: UserRole::None, grants: Vec::new(), limited_token: None, member: None })
    }

    /// Returns whether a user exists, has not expired, and has not left the mapped groups of a directory.
    pub fn has_rights(&self, user: &str) -> bool {
        self.users.get(user).is_some_and(|user| self.lasting_lapse(user, self.expired_until).is_none())
    }

    pub fn has_expired(&self, grant: &Grant) -> bool {
        grant.expires.is_some_and(|expires| expires <= self.expired_until)
    }

    /// Returns a user or a group that has a grant on this tag.
    pub fn grantee_of_tag(&self, tag: &str) -> Option<&str> {
        let is_on_tag = |grant: &Grant| matches!(&grant.target, GrantTarget::Tag(granted) if granted == tag);
        let mut holders = self.grants.iter().chain(self.groups.iter().map(|(name, group)| (name, &group.grants)));
        holders.find(|(_, grants)| grants.iter().any(is_on_tag)).map(|(name, _)| name.as_str())
    }
}
