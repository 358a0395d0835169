//! Asks a directory who a user is: by LDAP, or by OpenID Connect.
//!
//! It keeps nothing between calls, and decides no rights. Every connection has verified TLS, and every text of a server
//! that leaves this crate is bounded and printable. The caller limits the time of a whole call.

pub mod ldap;
pub mod oidc;
mod settings;
mod signatures;
mod tls;

use std::collections::BTreeSet;

use base::text::escaped;
use model::directory::{DirectoryKind, Person};
use model::limits::{DIRECTORY_MEMBERSHIPS, DIRECTORY_TEXT_LENGTH};

pub use settings::{Invalid, normalise};

/// The most characters of a server's own message that are passed on.
const MAX_MESSAGE_CHARS: usize = 300;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The directory can't be used, by anyone. That says nothing about the user.
    #[error("{0}")]
    Unavailable(String),
    /// The directory works, and this user or this attempt can't sign in.
    #[error("{0}")]
    Refused(String),
    /// The user is unknown or disabled, or the password is wrong.
    #[error("the user name or password is wrong")]
    WrongPassword,
}

/// Returns a server's text as it may be shown.
fn quoted(text: impl std::fmt::Display) -> String {
    escaped(&format!("{:.MAX_MESSAGE_CHARS$}", text.to_string().trim_end_matches('\0')), &[]).into_owned()
}

/// What a directory says of a user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// See [`Person::id`].
    pub id: String,
    pub name: String,
    /// All groups, the nested ones too.
    pub groups: BTreeSet<String>,
    pub is_disabled: bool,
}

impl Identity {
    /// Drops the groups that nobody could map, because their names are too long or unprintable.
    fn new(id: String, name: &str, mut groups: BTreeSet<String>, is_disabled: bool) -> Result<Self, Error> {
        let is_usable = |text: &String| {
            (1..=DIRECTORY_TEXT_LENGTH.value).contains(&text.len()) && !text.chars().any(base::text::is_unprintable)
        };
        if !is_usable(&id) || name.is_empty() {
            return Err(Error::Refused("the directory gives this user no usable ID or name".into()));
        }
        check_memberships(groups.len())?;
        groups.retain(is_usable);
        Ok(Self { id, name: quoted(name), groups, is_disabled })
    }

    /// Returns what the cluster stores: of the groups, only those that are `mapped`, and in their spelling.
    pub fn person(&self, kind: DirectoryKind, mapped: &BTreeSet<String>) -> Person {
        let own = BTreeSet::from_iter(self.groups.iter().map(|group| comparable(kind, group)));
        let groups = mapped.iter().filter(|group| !self.is_disabled && own.contains(&comparable(kind, group)));
        Person {
            id: self.id.clone(),
            name: self.name.clone(),
            groups: groups.cloned().collect(),
            is_disabled: self.is_disabled,
        }
    }
}

fn check_memberships(count: usize) -> Result<(), Error> {
    DIRECTORY_MEMBERSHIPS
        .check(count)
        .map_err(|limit| Error::Refused(format!("the list of this user's groups {limit}")))
}

/// Returns a group's name in a form that is equal for the spellings that the directory takes for the same group.
fn comparable(kind: DirectoryKind, group: &str) -> String {
    match kind {
        DirectoryKind::Ad => group.to_lowercase(),
        DirectoryKind::Ldap => group.to_lowercase().replace(", ", ","),
        DirectoryKind::Oidc => group.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set<const N: usize>(texts: [&str; N]) -> BTreeSet<String> {
        texts.map(str::to_owned).into()
    }

    #[test]
    fn only_mapped_groups_of_an_enabled_user_count() {
        let groups = set(["Teachers", "cn=Staff,dc=example", "Other", "\u{1b}[2J"]);
        let ana = Identity::new("1".into(), "ana\n", groups, false).unwrap();
        assert_eq!((ana.groups.len(), ana.name.contains('\n')), (3, false));
        let mapped = set(["teachers", "CN=staff, DC=example", "Admins"]);
        assert_eq!(ana.person(DirectoryKind::Ad, &mapped).groups, set(["teachers"]));
        assert_eq!(ana.person(DirectoryKind::Ldap, &mapped).groups, set(["teachers", "CN=staff, DC=example"]));
        assert_eq!(ana.person(DirectoryKind::Oidc, &mapped).groups, set([]));
        assert_eq!(Identity { is_disabled: true, ..ana }.person(DirectoryKind::Ad, &mapped).groups, set([]));
    }

    #[test]
    fn a_user_needs_an_id_and_a_bounded_number_of_groups() {
        let groups = |count: usize| (0..count).map(|number| number.to_string()).collect();
        assert!(Identity::new("1".into(), "ana", groups(DIRECTORY_MEMBERSHIPS.value), false).is_ok());
        assert!(Identity::new("1".into(), "ana", groups(DIRECTORY_MEMBERSHIPS.value + 1), false).is_err());
        assert!(Identity::new(String::new(), "ana", groups(0), false).is_err());
    }
}
