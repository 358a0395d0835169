//! Changes of grants.

use std::fmt;
use std::sync::Arc;

use super::unknown;
use crate::grant::{Grant, GrantChange, GrantTarget};
use crate::limits::{GRANTS, GRANTS_PER_USER};
use crate::user::Accounts;
use crate::{InstanceId, Rejection, State};

impl State {
    /// Applies a change of an existing user's grants, and describes it. The instance need not exist, because a restore
    /// of the configuration precedes those of the instances.
    pub(super) fn change_grant(&mut self, user: &str, change: &GrantChange) -> Result<String, Rejection> {
        let named = change.with_target(change.target.named(self));
        if let Some(name) = &change.token {
            let token =
                self.accounts.token(user, name).ok_or_else(|| unknown("Token", format_args!("{user}/{name}")))?;
            // Whoever grants one instance to such a token would take it for limited to that instance.
            if token.max_role.is_none() {
                reject!(
                    State,
                    "Token '{name}' has all the rights of user '{user}', so it has no grants of its own. Create a \
                     token with '--role none' for them"
                );
            }
        }
        let held = self.accounts.grants.get(user).map_or(&[][..], Vec::as_slice);
        self.accounts.check_grant(held, change, &named, format_args!("user grants {user}"))?;
        let grants = &mut Arc::make_mut(&mut self.accounts).grants;
        replace_grant(grants.entry(user.to_owned()).or_default(), change);
        grants.retain(|_, held| !held.is_empty());
        Ok(named.to_string())
    }

    /// Revokes the grants on a removed instance, whose UUID a restore could bring back.
    pub(super) fn revoke_grants_on(&mut self, instance: InstanceId) {
        if self.accounts.grants.is_empty() && self.accounts.groups.is_empty() {
            return;
        }
        let (accounts, target) = (Arc::make_mut(&mut self.accounts), GrantTarget::Instance(instance));
        accounts.revoke_grants(|_, grant| grant.target == target);
        for group in accounts.groups.values_mut() {
            group.grants.retain(|grant| grant.target != target);
        }
    }
}

fn is_meant(grant: &Grant, change: &GrantChange) -> bool {
    grant.token == change.token && grant.target == change.target
}

pub(super) fn replace_grant(held: &mut Vec<Grant>, change: &GrantChange) {
    held.retain(|grant| !is_meant(grant, change));
    if let Some(permissions) = change.permissions {
        let GrantChange { token, target, expires, .. } = change.clone();
        held.push(Grant { token, target, permissions, expires });
    }
}

impl Accounts {
    /// Checks a change of the grants that a user or a group holds. The command `listing` shows those.
    pub(super) fn check_grant(
        &self,
        held: &[Grant],
        change: &GrantChange,
        named: &GrantChange<String>,
        listing: fmt::Arguments<'_>,
    ) -> Result<(), Rejection> {
        if held.iter().any(|grant| is_meant(grant, change)) {
            return Ok(());
        }
        if change.permissions.is_none() {
            reject!(State, "There is no such grant on {}; see 'cardume {listing}'", named.target);
        }
        let total: usize = self.grants.values().chain(self.groups.values().map(|it| &it.grants)).map(Vec::len).sum();
        let within_limits = GRANTS_PER_USER.check(held.len() + 1).and(GRANTS.check(total + 1));
        within_limits
            .map_err(|limit| Rejection::State(format!("Another grant {limit}; replace several by one on a tag")))
    }

    /// `is_revoked` gets each grant with the name of its user.
    pub(super) fn revoke_grants(&mut self, is_revoked: impl Fn(&str, &Grant) -> bool) {
        self.grants.retain(|user, grants| {
            grants.retain(|grant| !is_revoked(user, grant));
            !grants.is_empty()
        });
    }
}
