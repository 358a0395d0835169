//! Directories: outside services that say who a user is, and in which of their groups. They supply nothing else.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::command::Rejection;
use crate::ids::Timestamp;
use crate::limits::{DIRECTORY_NAME_LENGTH, DIRECTORY_TEXT_LENGTH, USER_NAME_LENGTH};
use crate::secret::Secret;
use crate::user::{Accounts, SESSION_TTL, User};

/// Who the history names for a change that a directory has caused. No caller has this name.
pub const AUTHOR: &str = "directory";
/// The defaults of [`Directory::recheck_s`] and [`Directory::lifetime_s`].
pub const DEFAULT_RECHECK_S: u64 = 120;
pub const DEFAULT_LIFETIME_S: u64 = 3600;
/// The allowed values of [`Directory::recheck_s`].
pub const RECHECK_RANGE_S: RangeInclusive<u64> = 1..=900;
/// The allowed values of [`Directory::lifetime_s`].
pub const LIFETIME_RANGE_S: RangeInclusive<u64> = 10..=SESSION_TTL.as_secs();

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DirectoryKind {
    /// Active Directory, by Microsoft or Samba.
    Ad,
    /// Another LDAP server, such as OpenLDAP or FreeIPA.
    Ldap,
    /// An OpenID Connect provider.
    Oidc,
}

impl DirectoryKind {
    /// Whether the cluster can look users up, and check their passwords. Otherwise it hears of a user when the
    /// browser returns from the provider, and when it redeems [`External::refresh_token`].
    pub fn is_searchable(self) -> bool {
        self != Self::Oidc
    }
}

impl fmt::Display for DirectoryKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ad => "ad",
            Self::Ldap => "ldap",
            Self::Oidc => "oidc",
        })
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Directory {
    pub kind: DirectoryKind,
    /// The LDAP servers, in the order in which they are tried, or the one issuer.
    pub urls: Vec<String>,
    /// What the cluster signs in as: the name of an LDAP bind, or the client ID.
    pub account: String,
    /// That account's password, or the client secret.
    pub secret: Secret,
    /// Where users and groups are searched; `None` for the server's default.
    pub base: Option<String>,
    /// An LDAP filter that users must match too.
    pub filter: Option<String>,
    /// The attribute or claim that has a user's name; `None` for the kind's usual one.
    pub name_attribute: Option<String>,
    /// The claim that lists a user's groups; `None` for `groups`.
    pub groups_claim: Option<String>,
    /// The certificates, in PEM, of the CAs that are trusted in place of the system's.
    pub ca_certificate: Option<String>,
    /// The SHA-256 hashes, in hexadecimal, of the only server certificates that are accepted.
    pub fingerprints: Vec<String>,
    /// Seconds between the master's checks of the users who have a session or a token.
    pub recheck_s: u64,
    /// Seconds for which a user has access after the directory's last confirmation.
    pub lifetime_s: u64,
}

/// A group of a directory. As text it is `DIRECTORY:GROUP`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct DirectoryGroup {
    pub directory: String,
    /// As the person who mapped it spelled it.
    pub group: String,
}

impl fmt::Display for DirectoryGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.directory, self.group)
    }
}

impl FromStr for DirectoryGroup {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        DIRECTORY_TEXT_LENGTH.check(text.len()).map_err(|limit| format!("The name of a directory's group {limit}"))?;
        match text.split_once(':').map(|(directory, group)| (directory.trim(), group.trim())) {
            Some((directory, group)) if check_name(directory).is_ok() && !group.is_empty() => {
                Ok(Self { directory: directory.to_owned(), group: group.to_owned() })
            }
            _ => Err("Write a directory's group as DIRECTORY:GROUP, such as 'school:Teachers'".into()),
        }
    }
}

impl TryFrom<String> for DirectoryGroup {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<DirectoryGroup> for String {
    fn from(group: DirectoryGroup) -> Self {
        group.to_string()
    }
}

/// What ties a user to a directory.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct External {
    pub directory: String,
    /// See [`Person::id`].
    pub id: String,
    /// See [`Person::groups`].
    pub groups: BTreeSet<String>,
    /// When the directory last said so; 0 if a provider has since refused to.
    pub confirmed: Timestamp,
    /// With this the master asks an OpenID Connect provider again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refresh_token: Option<Secret>,
}

/// What a directory says of a user.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Person {
    /// What identifies the user for good: `objectGUID`, `entryUUID`, or the issuer with `sub`.
    pub id: String,
    /// The name there, from which a new user's name is made.
    pub name: String,
    /// Those of the user's groups that are mapped, spelled as in [`DirectoryGroup::group`]. Empty for a user who is
    /// disabled or gone.
    pub groups: BTreeSet<String>,
    /// Whether the directory has said so. Only that revokes tokens for good: a user also seems to be gone, or in no group,
    /// after a mistake in the settings.
    pub is_disabled: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DirectoryChange {
    Add(Box<Directory>),
    /// Replaces the settings. The kind stays.
    Modify(Box<Directory>),
    /// Also removes its users, and its groups from the cluster's groups.
    Remove,
    /// Records what the directory says. A user without a mapped group loses the sessions, and a disabled one the tokens.
    Confirm {
        people: Vec<Person>,
        /// Whether people who are no users yet become users, if they have a mapped group.
        may_add: bool,
    },
    /// Stores the refresh token of the user with this [`Person::id`].
    KeepToken {
        id: String,
        refresh_token: Secret,
    },
    /// Ends the confirmation, the sessions and the refresh token of the user with this [`Person::id`]. The groups stay:
    /// a provider refuses an expired token in the same words as that of a disabled user.
    Withdraw {
        id: String,
    },
}

impl DirectoryChange {
    pub(crate) fn secret_mut(&mut self) -> Option<&mut Secret> {
        match self {
            Self::Add(directory) | Self::Modify(directory) => Some(&mut directory.secret),
            Self::KeepToken { refresh_token, .. } => Some(refresh_token),
            Self::Remove | Self::Confirm { .. } | Self::Withdraw { .. } => None,
        }
    }
}

impl Accounts {
    /// Splits `NAME@DIRECTORY`. No local user has such a name.
    pub fn directory_of<'a>(&self, user: &'a str) -> Option<(&'a str, &'a str)> {
        user.rsplit_once('@').filter(|(_, directory)| self.directories.contains_key(*directory))
    }

    /// Returns a directory's users, with their names.
    pub fn users_of<'a>(&'a self, directory: &str) -> impl Iterator<Item = (&'a String, &'a User, &'a External)> {
        let users = self.users.iter().filter_map(|(name, user)| Some((name, user, user.external.as_ref()?)));
        users.filter(move |(_, _, external)| external.directory == directory)
    }

    /// Returns the name of the user that a person is, or would become. A user keeps the name for good, so a person whose
    /// name another has had gets a number.
    pub fn name_of(&self, directory: &str, person: &Person) -> String {
        if let Some((name, ..)) = self.users_of(directory).find(|(_, _, external)| external.id == person.id) {
            return name.clone();
        }
        let is_kept = |position: usize, c: char| c.is_ascii_alphanumeric() || (position > 0 && ".-@+".contains(c));
        let letters = person.name.chars().enumerate();
        let stem: String = letters.map(|(at, c)| if is_kept(at, c) { c.to_ascii_lowercase() } else { '_' }).collect();
        let mut number = 1;
        loop {
            let suffix = if number == 1 { format!("@{directory}") } else { format!("+{number}@{directory}") };
            let room = USER_NAME_LENGTH.value.saturating_sub(suffix.len());
            let name = format!("{}{suffix}", &stem[..stem.len().min(room)]);
            if !self.users.contains_key(&name) {
                return name;
            }
            number += 1;
        }
    }

    /// Returns a directory's groups that some group of the cluster maps.
    pub fn mapped_groups(&self, directory: &str) -> BTreeSet<String> {
        let all = self.groups.values().flat_map(|group| &group.directory_groups);
        all.filter(|mapped| mapped.directory == directory).map(|mapped| mapped.group.clone()).collect()
    }
}

/// Returns a setting as it is stored. An empty one means the default.
pub fn stored_text(typed: &str) -> Option<String> {
    Some(typed.trim().replace('\r', "")).filter(|text| !text.is_empty())
}

/// Returns a fingerprint without the prefix and the separators that other programs print.
pub fn stored_fingerprint(typed: &str) -> String {
    typed.to_ascii_lowercase().trim_start_matches("sha256").replace([':', ' '], "")
}

/// Checks the name of a directory, with which the names of its users end.
pub fn check_name(name: &str) -> Result<(), Rejection> {
    DIRECTORY_NAME_LENGTH
        .check(name.len())
        .map_err(|limit| Rejection::Invalid(format!("The directory's name {limit}")))?;
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || ".-".contains(c);
    if name.starts_with(|c: char| c.is_ascii_alphanumeric()) && name.chars().all(is_allowed) {
        return Ok(());
    }
    Err(Rejection::Invalid(
        "The name of a directory has lower-case letters, digits, and after the first also '.' and '-'".into(),
    ))
}
