//! Changes of groups of users.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::grants::replace_grant;
use super::{exists, unknown};
use crate::command::{Applied, Rejection};
use crate::history::HistoryEvent;
use crate::ids::Timestamp;
use crate::limits::{MAPPED_GROUPS, USER_GROUPS};
use crate::state::State;
use crate::user::{Accounts, UserRole};
use crate::user_group::{GroupEdit, UserGroup, UserGroupChange, check_name};

impl State {
    pub(super) fn change_user_group(
        &mut self,
        name: &str,
        change: &UserGroupChange,
        by: &str,
        at: Timestamp,
    ) -> Result<Applied, Rejection> {
        check_name(name)?;
        let mut description = change.to_string();
        let changed = match (change, self.accounts.groups.get(name).cloned()) {
            (UserGroupChange::Add(_), Some(_)) => return Err(exists("User group", name)),
            (UserGroupChange::Add(edit), None) => {
                let within_limit = USER_GROUPS.check(self.accounts.groups.len() + 1);
                within_limit.map_err(|limit| Rejection::State(format!("Another group {limit}; remove one first")))?;
                let empty = UserGroup {
                    role: UserRole::None,
                    members: BTreeSet::new(),
                    directory_groups: BTreeSet::new(),
                    grants: Vec::new(),
                    ctime: at,
                };
                Some(self.accounts.edited(empty, edit)?)
            }
            (_, None) => return Err(unknown("User group", name)),
            (UserGroupChange::Modify(edit), Some(group)) => Some(self.accounts.edited(group, edit)?),
            (UserGroupChange::SetGrant(change), Some(mut group)) => {
                change.check()?;
                if change.token.is_some() {
                    reject!(Invalid, "A group has no tokens");
                }
                let named = change.with_target(change.target.named(self));
                self.accounts.check_grant(&group.grants, change, &named, format_args!("user-group info {name}"))?;
                replace_grant(&mut group.grants, change);
                description = named.to_string();
                Some(group)
            }
            (UserGroupChange::Remove, Some(_)) => {
                if let Some((project, _)) = self.accounts.projects.all.iter().find(|(_, it)| it.groups.contains(name)) {
                    reject!(
                        State,
                        "The members of group '{name}' would lose their access to project '{project}'. Nothing was \
                         changed; take the group out first, with 'cardume project modify --groups'"
                    );
                }
                None
            }
        };
        let accounts = Arc::make_mut(&mut self.accounts);
        match changed {
            Some(group) => accounts.groups.insert(name.to_owned(), group),
            None => accounts.groups.remove(name),
        };
        accounts.forget_unmapped_groups();
        // No user's name has a colon.
        self.record(
            at,
            HistoryEvent::UserChanged { user: format!("group:{name}"), change: description, by: by.into() },
        );
        Ok(Applied::Done)
    }
}

impl Accounts {
    fn edited(&self, mut group: UserGroup, edit: &GroupEdit) -> Result<UserGroup, Rejection> {
        if let Some(name) = edit.add_members.iter().find(|name| !self.users.contains_key(*name)) {
            crate::user::check_name("user", name)?;
            return Err(unknown("User", name));
        }
        if let Some(mapped) = edit.add_directory_groups.iter().find(|it| !self.directories.contains_key(&it.directory))
        {
            return Err(unknown("Directory", &mapped.directory));
        }
        group.role = edit.role.unwrap_or(group.role);
        group.members = &(&group.members | &edit.add_members) - &edit.remove_members;
        group.directory_groups =
            &(&group.directory_groups | &edit.add_directory_groups) - &edit.remove_directory_groups;
        let within_limit = MAPPED_GROUPS.check(group.directory_groups.len());
        within_limit.map_err(|limit| Rejection::State(format!("The list of directory groups {limit}")))?;
        Ok(group)
    }

    /// Nobody keeps a membership up to date that is not mapped, so it must not count when it is mapped again.
    fn forget_unmapped_groups(&mut self) {
        for directory in Vec::from_iter(self.directories.keys().cloned()) {
            let mapped = self.mapped_groups(&directory);
            let users = self.users.values_mut().filter_map(|user| user.external.as_mut());
            for external in users.filter(|external| external.directory == directory) {
                external.groups.retain(|group| mapped.contains(group));
            }
        }
    }
}
