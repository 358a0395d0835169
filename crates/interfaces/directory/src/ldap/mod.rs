//! Looks users up in Active Directory or another LDAP server, and checks their passwords.

mod entry;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ldap3::{Ldap, LdapConnAsync, LdapConnSettings, LdapError, Scope, SearchEntry, SearchOptions};
use model::Timestamp;
use model::directory::{Directory, DirectoryKind};
use model::limits::{DIRECTORY_MEMBERSHIPS, DIRECTORY_USERS, PASSWORD_LENGTH};
use rustls::pki_types::CertificateDer;
use tokio::task::JoinSet;

use self::entry::Entry;
use crate::{Error, Identity, quoted, tls};

/// The time that one server has for the connection, TLS and the bind, before the next is tried.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// The time for each reply on an open connection.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
const ANY: &str = "(objectClass=*)";

// The result codes of RFC 4511.
const SUCCESS: u32 = 0;
const SIZE_LIMIT_EXCEEDED: u32 = 4;
const REFERRAL: u32 = 10;
const CONSTRAINT_VIOLATION: u32 = 19;
const NO_SUCH_OBJECT: u32 = 32;
const INAPPROPRIATE_AUTHENTICATION: u32 = 48;
const INVALID_CREDENTIALS: u32 = 49;
const UNWILLING_TO_PERFORM: u32 = 53;

/// Active Directory takes a bind with an empty password for an anonymous one, which succeeds. A server that is written
/// in C may end the password at a NUL.
pub(crate) fn is_real_password(password: &str) -> bool {
    (1..=PASSWORD_LENGTH.value).contains(&password.len()) && !password.contains('\0')
}

/// A search that finds too much concerns only the user who was looked up.
fn failed_search(error: LdapError) -> Error {
    match error {
        LdapError::LdapResult { result } if result.rc == SIZE_LIMIT_EXCEEDED => {
            Error::Refused("the server does not list so many entries; this user may be in too many groups".into())
        }
        other => unavailable(other),
    }
}

fn unavailable(error: LdapError) -> Error {
    Error::Unavailable(match error {
        LdapError::Timeout { .. } => "the server does not answer".into(),
        LdapError::OpSend { .. } | LdapError::ResultRecv { .. } | LdapError::EndOfStream => {
            "the server has closed the connection".into()
        }
        LdapError::Io { source } => quoted(source),
        other => quoted(other),
    })
}

/// A connection on which the cluster's account is bound.
pub struct Connection<'a> {
    directory: &'a Directory,
    /// The server that has answered.
    pub url: &'a str,
    ldap: Ldap,
    /// Where users are searched.
    base: String,
    /// Where groups are searched: the whole domain, since a group of a user in `base` can be anywhere.
    context: String,
    /// The groups that contain a group, by its DN. Users of one directory share most of them.
    parents: BTreeMap<String, Vec<Group>>,
    now: Timestamp,
    /// Reads and writes the socket until it is dropped.
    _driver: JoinSet<()>,
}

#[derive(Clone)]
struct Group {
    dn: String,
    name: String,
}

impl<'a> Connection<'a> {
    /// Connects to the first server that works. `directory` has its secret decrypted, and `now` decides which accounts
    /// have expired.
    pub async fn open(directory: &'a Directory, now: Timestamp) -> Result<Self, Error> {
        let (roots, mut failures) = (tls::roots(directory).await?, Vec::new());
        for url in &directory.urls {
            match tokio::time::timeout(CONNECT_TIMEOUT, Self::open_at(directory, url, &roots, now)).await {
                Ok(Ok(connection)) => return Ok(connection),
                Ok(Err(error)) => failures.push(format!("{url}: {error}")),
                Err(_) => failures.push(format!("{url}: the server does not answer")),
            }
        }
        Err(Error::Unavailable(failures.join("; ")))
    }

    async fn open_at(
        directory: &'a Directory,
        url: &'a str,
        roots: &[CertificateDer<'static>],
        now: Timestamp,
    ) -> Result<Self, Error> {
        let verifier = tls::Verifier::new(roots, &directory.fingerprints);
        let config = verifier.client_config().map_err(|error| Error::Unavailable(error.to_string()))?;
        // With ldaps://, the library ignores StartTLS. So there is TLS either way.
        let settings = LdapConnSettings::new().set_config(config).set_starttls(true);
        let connected = LdapConnAsync::with_settings(settings, url).await;
        let (socket, mut ldap) =
            connected.map_err(|error| verifier.refusal().map_or_else(|| unavailable(error), Error::Unavailable))?;
        let mut driver = JoinSet::new();
        // Its error also fails the operation that is under way.
        driver.spawn(async move { drop(socket.drive().await) });

        let bound = ldap.simple_bind(&directory.account, &directory.secret.0).await.map_err(unavailable)?;
        if bound.rc == INVALID_CREDENTIALS {
            return Err(Error::Unavailable("it refuses the name or the password of the cluster's account".into()));
        }
        bound.success().map_err(unavailable)?;
        let (base, context, parents) = Default::default();
        let mut connection = Self { directory, url, ldap, base, context, parents, now, _driver: driver };
        connection.locate().await?;
        Ok(connection)
    }

    /// Finds the bases of the searches. One that does not exist is an error, since all users would seem to be deleted.
    async fn locate(&mut self) -> Result<(), Error> {
        let root = self.read("", ANY, "defaultNamingContext namingContexts").await?;
        let offered =
            root.iter().flat_map(|root| root.texts("defaultNamingContext").chain(root.texts("namingContexts")));
        let offered = Vec::from_iter(offered.filter(|context| !context.is_empty()));
        let base = self.directory.base.as_deref().or(offered.first().copied());
        let base = base.ok_or_else(|| Error::Unavailable("it names no default base. Give one".into()))?;
        self.context = (*offered.iter().find(|context| is_within(base, context)).unwrap_or(&base)).to_owned();
        self.base = base.to_owned();
        match self.read(base, ANY, "objectClass").await? {
            Some(_) => Ok(()),
            None => Err(Error::Unavailable("the base does not exist, or the account may not read it".into())),
        }
    }

    /// A search that hits a limit of the server fails, so a list is never silently short.
    async fn request(
        &mut self,
        base: &str,
        scope: Scope,
        filter: &str,
        attributes: &str,
    ) -> Result<Vec<Entry>, LdapError> {
        let limit = SearchOptions::new().sizelimit(DIRECTORY_MEMBERSHIPS.value as i32 + 1);
        let attributes = Vec::from_iter(attributes.split_ascii_whitespace().map(str::to_owned));
        let ldap = self.ldap.with_timeout(REPLY_TIMEOUT).with_search_options(limit);
        let (entries, _) = ldap.search(base, scope, filter, attributes).await?.success()?;
        Ok(entries.into_iter().map(|found| SearchEntry::construct(found).into()).collect())
    }

    /// Returns one entry, if this server has it and it matches.
    async fn read(&mut self, dn: &str, filter: &str, attributes: &str) -> Result<Option<Entry>, Error> {
        match self.request(dn, Scope::Base, filter, attributes).await {
            Ok(mut entries) => Ok(entries.pop()),
            Err(LdapError::LdapResult { result }) if [NO_SUCH_OBJECT, REFERRAL].contains(&result.rc) => Ok(None),
            Err(error) => Err(unavailable(error)),
        }
    }

    fn user_attributes(&self) -> String {
        format!("{} {}", entry::name_attribute(self.directory), entry::USER_ATTRIBUTES)
    }

    async fn find_user(&mut self, condition: &str) -> Result<Option<Entry>, Error> {
        let (base, filter, attributes) =
            (self.base.clone(), entry::users(self.directory, condition), self.user_attributes());
        let mut found = self.request(&base, Scope::Subtree, &filter, &attributes).await.map_err(failed_search)?;
        if found.len() > 1 {
            return Err(Error::Refused("several users of the directory have this name".into()));
        }
        Ok(found.pop())
    }

    async fn find_groups(&mut self, filter: &str) -> Result<Vec<Group>, Error> {
        let (context, kind) = (self.context.clone(), self.directory.kind);
        let found =
            self.request(&context, Scope::Subtree, filter, "sAMAccountName groupType").await.map_err(failed_search)?;
        let group = |entry: &Entry| Some(Group { dn: entry.dn.clone(), name: entry.group_name(kind)?.to_owned() });
        Ok(found.iter().filter_map(group).collect())
    }

    /// Follows the memberships upwards. Unlike Active Directory's matching rule for chains, that works on every server,
    /// and also finds what contains the primary group.
    async fn identify(&mut self, user: &Entry) -> Result<Identity, Error> {
        let mut open = self.find_groups(&user.direct_groups()).await?;
        let mut groups = BTreeMap::new();
        while let Some(Group { dn, name }) = open.pop() {
            // Groups can contain each other.
            if groups.insert(dn.clone(), name).is_some() {
                continue;
            }
            crate::check_memberships(groups.len())?;
            if !self.parents.contains_key(&dn) {
                let filter = entry::containing([&dn]);
                let parents = self.find_groups(&filter).await?;
                self.parents.insert(dn.clone(), parents);
            }
            open.extend_from_slice(&self.parents[&dn]);
        }
        let kind = self.directory.kind;
        let unreadable = || Error::Refused("the cluster's account may not read whether this user is disabled".into());
        let is_disabled = user.is_disabled(kind, self.now).ok_or_else(unreadable)?;
        let name = user.text(entry::name_attribute(self.directory)).unwrap_or_default();
        Identity::new(user.id(kind).unwrap_or_default(), name, groups.into_values().collect(), is_disabled)
    }

    /// Finds the user who signs in with this name. `known_id` is that of the cluster's user of this name, who may have
    /// been renamed in the directory since.
    async fn find_named(&mut self, name: &str, known_id: Option<&str>) -> Result<Option<Entry>, Error> {
        let found = self.find_user(&entry::named(self.directory, name)).await?;
        match (found, known_id) {
            (None, Some(id)) => self.find_user(&entry::with_id(self.directory.kind, id)).await,
            (found, _) => Ok(found),
        }
    }

    /// Looks a user up without a password.
    pub async fn by_name(&mut self, name: &str, known_id: Option<&str>) -> Result<Option<Identity>, Error> {
        match self.find_named(name, known_id).await? {
            Some(user) => self.identify(&user).await.map(Some),
            None => Ok(None),
        }
    }

    /// Returns `None` if the user is deleted, or no longer matches the base and the filter.
    pub async fn by_id(&mut self, id: &str) -> Result<Option<Identity>, Error> {
        match self.find_user(&entry::with_id(self.directory.kind, id)).await? {
            Some(user) => self.identify(&user).await.map(Some),
            None => Ok(None),
        }
    }

    /// Checks a password. That ends the connection, because it is then bound as the user.
    pub async fn sign_in(mut self, name: &str, known_id: Option<&str>, password: &str) -> Result<Identity, Error> {
        if !is_real_password(password) || name.is_empty() {
            return Err(Error::WrongPassword);
        }
        let user = self.find_named(name, known_id).await?.ok_or(Error::WrongPassword)?;
        // Why a user is refused is told only to someone who has the password.
        let identity = self.identify(&user).await;
        let bound = self.ldap.with_timeout(REPLY_TIMEOUT).simple_bind(&user.dn, password).await.map_err(unavailable)?;
        match bound.rc {
            SUCCESS => identity.and_then(|it| if it.is_disabled { Err(Error::WrongPassword) } else { Ok(it) }),
            // Active Directory gives these two codes only for the right password.
            INVALID_CREDENTIALS if ["data 532", "data 773"].iter().any(|code| bound.text.contains(code)) => {
                Err(Error::Refused("the password has expired. Change it in the directory first".into()))
            }
            INVALID_CREDENTIALS | INAPPROPRIATE_AUTHENTICATION | UNWILLING_TO_PERFORM | CONSTRAINT_VIOLATION => {
                Err(Error::WrongPassword)
            }
            _ => Err(unavailable(bound.into())),
        }
    }

    /// Returns the users that these groups list, and those of the groups in them.
    pub async fn members(&mut self, groups: &BTreeSet<String>) -> Result<Vec<Identity>, Error> {
        let (mut open, mut users) = (Vec::new(), BTreeMap::new());
        for name in groups {
            let dn = match self.directory.kind {
                DirectoryKind::Ad => {
                    self.find_groups(&entry::equals("sAMAccountName", name)).await?.pop().map(|it| it.dn)
                }
                DirectoryKind::Ldap | DirectoryKind::Oidc => self.read(name, ANY, "objectClass").await?.map(|it| it.dn),
            };
            open.push(dn.ok_or_else(|| Error::Refused(format!("the directory has no group '{name}'")))?);
        }
        let (mut seen, filter, attributes) =
            (BTreeSet::new(), entry::users(self.directory, ""), self.user_attributes());
        while let Some(dn) = open.pop() {
            if !seen.insert(dn.clone()) {
                continue;
            }
            DIRECTORY_USERS
                .check(seen.len())
                .map_err(|limit| Error::Refused(format!("the list of members {limit}")))?;
            if let Some(user) = self.read(&dn, &filter, &attributes).await? {
                users.extend(is_within(&user.dn, &self.base).then(|| (user.dn.clone(), user)));
            } else if let Some(group) = self.read(&dn, ANY, "member uniqueMember memberUid").await? {
                if group.is_partial() {
                    return Err(Error::Refused(format!("the server lists only a part of the group '{}'", quoted(&dn))));
                }
                open.extend(group.texts("member").chain(group.texts("uniqueMember")).map(str::to_owned));
                for filter in Vec::from_iter(group.texts("memberUid").map(|uid| entry::equals("uid", uid))) {
                    users.extend(self.find_user(&filter).await?.map(|user| (user.dn.clone(), user)));
                }
            }
        }
        let mut identities = Vec::new();
        for user in users.values() {
            identities.push(self.identify(user).await?);
        }
        Ok(identities)
    }
}

/// Returns whether an entry is `base`, or below it.
fn is_within(dn: &str, base: &str) -> bool {
    let [dn, base] = [dn, base].map(|name| format!(",{}", crate::comparable(DirectoryKind::Ldap, name)));
    dn.ends_with(&base)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_that_a_server_could_take_for_none_is_none() {
        assert_eq!(["", "\0", "\0secret", " ", "secret"].map(is_real_password), [false, false, false, true, true]);
    }

    #[test]
    fn a_base_contains_only_whole_parts_of_a_name() {
        let within = ["CN=Ana,OU=Staff,DC=example", "ou=staff, dc=example", "CN=Eva,OU=Oldou=Staff,DC=example"];
        assert_eq!(within.map(|dn| is_within(dn, "OU=Staff,DC=example")), [true, true, false]);
    }
}
