//! Changes of directories, and of their users.

use std::sync::Arc;

use super::{exists, unknown};
use crate::command::{Applied, Rejection};
use crate::directory::{DirectoryChange, External, Person, check_name};
use crate::history::HistoryEvent;
use crate::ids::Timestamp;
use crate::limits::{DIRECTORIES, DIRECTORY_USERS};
use crate::state::State;
use crate::user::{Accounts, User, UserChange, UserRole};

impl State {
    pub(super) fn change_directory(
        &mut self,
        name: &str,
        change: &DirectoryChange,
        by: &str,
        at: Timestamp,
    ) -> Result<Applied, Rejection> {
        check_name(name)?;
        let accounts = Arc::make_mut(&mut self.accounts);
        let description = match (change, accounts.directories.get_mut(name)) {
            (DirectoryChange::Add(_), Some(_)) => return Err(exists("Directory", name)),
            (DirectoryChange::Add(directory), None) => {
                let within_limit = DIRECTORIES.check(accounts.directories.len() + 1);
                within_limit
                    .map_err(|limit| Rejection::State(format!("Another directory {limit}; remove one first")))?;
                let suffix = format!("@{name}");
                if let Some(user) = accounts.users.keys().find(|user| user.ends_with(&suffix)) {
                    reject!(
                        State,
                        "The names of this directory's users would end with '{suffix}', as that of the local user \
                         '{user}' does. Nothing was changed; give the directory another name"
                    );
                }
                accounts.directories.insert(name.to_owned(), (**directory).clone());
                "added"
            }
            (_, None) => return Err(unknown("Directory", name)),
            (DirectoryChange::Modify(directory), Some(old)) => {
                if old.kind != directory.kind {
                    reject!(Invalid, "The kind of a directory can't change; add another directory");
                }
                old.clone_from(directory);
                "changed"
            }
            (DirectoryChange::Remove, Some(_)) => {
                for user in Vec::from_iter(accounts.users_of(name).map(|(user, ..)| user.clone())) {
                    self.change_user(&user, &UserChange::Remove, by, at)?;
                }
                let accounts = Arc::make_mut(&mut self.accounts);
                accounts.directories.remove(name);
                for group in accounts.groups.values_mut() {
                    group.directory_groups.retain(|mapped| mapped.directory != name);
                }
                "removed"
            }
            (DirectoryChange::Confirm { people, may_add }, Some(_)) => {
                return self.confirm_people(name, people, *may_add, by, at);
            }
            (DirectoryChange::KeepToken { id, refresh_token }, Some(_)) => {
                if let Some((_, external)) = accounts.external_mut(name, id) {
                    external.refresh_token = Some(refresh_token.clone());
                }
                return Ok(Applied::Done);
            }
            (DirectoryChange::Withdraw { id }, Some(_)) => {
                if let Some(user) = accounts.withdraw(name, id, at) {
                    let change = "no longer confirmed by the provider".into();
                    self.record(at, HistoryEvent::UserChanged { user, change, by: by.into() });
                }
                return Ok(Applied::Done);
            }
        };
        // No user's name has a colon.
        let (user, change) = (format!("directory:{name}"), description.to_owned());
        self.record(at, HistoryEvent::UserChanged { user, change, by: by.into() });
        Ok(Applied::Done)
    }

    fn confirm_people(
        &mut self,
        directory: &str,
        people: &[Person],
        may_add: bool,
        by: &str,
        at: Timestamp,
    ) -> Result<Applied, Rejection> {
        let accounts = Arc::make_mut(&mut self.accounts);
        // A mapping may have ended since the directory was asked.
        let mapped = accounts.mapped_groups(directory);
        let is_new = |person: &&Person| {
            let is_known = accounts.users_of(directory).any(|(_, _, external)| external.id == person.id);
            may_add && !is_known && !person.groups.is_disjoint(&mapped)
        };
        let known = accounts.users.values().filter(|user| user.external.is_some()).count();
        DIRECTORY_USERS.check(known + people.iter().filter(is_new).count()).map_err(|limit| {
            Rejection::State(format!("Another user of a directory {limit}; an admin must remove those who have left"))
        })?;
        let mut changes = Vec::new();
        for person in people {
            let (user, groups) = (accounts.name_of(directory, person), &person.groups & &mapped);
            let refresh_token = accounts.users.get(&user).and_then(|old| old.external.as_ref()?.refresh_token.clone());
            let external = External {
                directory: directory.to_owned(),
                id: person.id.clone(),
                groups,
                confirmed: at,
                refresh_token,
            };
            if person.is_disabled {
                accounts.tokens.retain(|_, token| token.user != user);
                accounts.revoke_grants(|holder, grant| holder == user && grant.token.is_some());
            }
            changes.extend(accounts.confirm(&user, external, may_add).map(|change| (user, change)));
        }
        for (user, change) in changes {
            self.record(at, HistoryEvent::UserChanged { user, change: change.into(), by: by.into() });
        }
        Ok(Applied::Done)
    }
}

impl Accounts {
    fn external_mut(&mut self, directory: &str, id: &str) -> Option<(&String, &mut External)> {
        let mut all = self.users.iter_mut().filter_map(|(name, user)| Some((name, user.external.as_mut()?)));
        all.find(|(_, external)| external.directory == directory && external.id == id)
    }

    /// Returns the user's name, if that has had access until now.
    fn withdraw(&mut self, directory: &str, id: &str, at: Timestamp) -> Option<String> {
        let name = self.external_mut(directory, id)?.0.clone();
        let had_access = self.lapse(self.users.get(&name)?, at).is_none();
        let (_, external) = self.external_mut(directory, id)?;
        (external.confirmed, external.refresh_token) = (Timestamp(0), None);
        self.end_sessions(&name, None);
        had_access.then_some(name)
    }

    /// Stores what a directory says of a user, and describes the change.
    fn confirm(&mut self, name: &str, external: External, may_add: bool) -> Option<&'static str> {
        let (at, has_access) = (external.confirmed, !external.groups.is_empty());
        let Some(user) = self.users.get(name) else {
            if !(may_add && has_access) {
                return None;
            }
            let user = User { external: Some(external), ..User::new(UserRole::None, None, at) };
            self.users.insert(name.to_owned(), user);
            self.removed.retain(|removed| removed != name);
            return Some("added from the directory");
        };
        let is_same = user.external.as_ref().is_some_and(|old| old.groups == external.groups);
        // A session that has lapsed must not come back to life with the next sign-in.
        if !has_access || self.lapse(user, at).is_some() {
            self.end_sessions(name, None);
        }
        let user = self.users.get_mut(name)?;
        user.external = Some(external);
        if is_same {
            return None;
        }
        user.mtime = at;
        Some(match has_access {
            true => "groups changed in the directory",
            false => "disabled, deleted or in no mapped group of the directory",
        })
    }
}
