//! Changes of users and API tokens.

use std::sync::Arc;

use super::{exists, unknown};
use crate::command::{Applied, Rejection};
use crate::history::HistoryEvent;
use crate::ids::Timestamp;
use crate::limits::{API_TOKENS, USERS};
use crate::state::State;
use crate::user::{ApiToken, User, UserChange, UserRole};

impl State {
    pub(super) fn change_user(
        &mut self,
        user: &str,
        change: &UserChange,
        by: &str,
        at: Timestamp,
    ) -> Result<Applied, Rejection> {
        change.check(user)?;
        if let Some((_, directory)) = self.accounts.directory_of(user)
            && matches!(
                change,
                UserChange::Add { .. }
                    | UserChange::SetOwner { .. }
                    | UserChange::ChangePassword { .. }
                    | UserChange::Modify { password_hash: Some(_), .. }
            )
        {
            reject!(
                State,
                "A name that ends with '@{directory}' belongs to that directory, which has the user and the password. \
                 Nothing was changed; give a local user or an owner another name"
            );
        }
        if matches!(change, UserChange::SetOwner { .. }) && !self.accounts.users.contains_key(user) {
            self.change_user(user, &UserChange::Add { role: UserRole::Admin, password_hash: None }, by, at)?;
        }
        let accounts = Arc::make_mut(&mut self.accounts);
        let is_named = |token: &ApiToken, name: &str| token.user == user && token.name == name;
        // The users of directories have their own limit, so that they can't keep root from adding an owner.
        let within_limit = USERS.check(accounts.users.values().filter(|user| user.external.is_none()).count() + 1);
        match (change, accounts.users.get_mut(user)) {
            (UserChange::Add { .. }, Some(_)) => return Err(exists("User", user)),
            (UserChange::Add { role, password_hash }, None) => {
                within_limit.map_err(|limit| Rejection::State(format!("Another user {limit}; remove one first")))?;
                accounts.users.insert(user.to_owned(), User::new(*role, password_hash.clone(), at));
                accounts.removed.retain(|name| name != user);
            }
            (_, None) => return Err(unknown("User", user)),
            (UserChange::Modify { role, password_hash, remove_password }, Some(found)) => {
                found.role = role.unwrap_or(found.role);
                found.owner &= found.role == UserRole::Admin && !remove_password;
                found.mtime = at;
                if password_hash.is_some() || *remove_password {
                    found.password_hash = password_hash.clone();
                    accounts.end_sessions(user, None);
                }
            }
            (UserChange::SetOwner { password_hash }, Some(found)) => {
                (found.role, found.owner, found.expires) = (UserRole::Admin, true, None);
                (found.password_hash, found.mtime) = (Some(password_hash.clone()), at);
                accounts.end_sessions(user, None);
            }
            (UserChange::RevokeOwner, Some(found)) => (found.owner, found.mtime) = (false, at),
            (UserChange::ChangePassword { password_hash, session }, Some(found)) => {
                // Otherwise a change that was under way could undo the reset that has ended its session.
                if session.as_ref().map_or(found.owner, |hash| !accounts.sessions.contains_key(hash)) {
                    reject!(State, "The session has ended, and the password was not changed; sign in again");
                }
                (found.password_hash, found.mtime) = (Some(password_hash.clone()), at);
                accounts.sessions.retain(|hash, other| other.user != user || session.as_ref() == Some(hash));
            }
            (UserChange::Remove, Some(_)) => {
                accounts.users.remove(user);
                if self.level >= crate::Level::REMOVED_USERS {
                    if accounts.removed.len() >= USERS.value {
                        accounts.removed.pop_front();
                    }
                    accounts.removed.push_back(user.to_owned());
                }
                accounts.grants.remove(user);
                accounts.projects.forget_user(user);
                for group in accounts.groups.values_mut() {
                    group.members.remove(user);
                }
                accounts.tokens.retain(|_, token| token.user != user);
                accounts.end_sessions(user, None);
            }
            (UserChange::CreateToken { name, sha256, max_role, lifetime_s }, Some(_)) => {
                if accounts.tokens.iter().any(|(hash, token)| hash == sha256 || is_named(token, name)) {
                    return Err(exists("Token", format_args!("{user}/{name}")));
                }
                let within_limit = API_TOKENS.check(accounts.tokens.len() + 1);
                within_limit.map_err(|limit| Rejection::State(format!("Another token {limit}; revoke one first")))?;
                let expires = lifetime_s.map(|seconds| Timestamp(at.0.saturating_add(seconds * 1_000_000)));
                let token = ApiToken { user: user.into(), name: name.clone(), max_role: *max_role, ctime: at, expires };
                accounts.tokens.insert(sha256.clone(), token);
            }
            (UserChange::RevokeToken { name }, Some(_)) => {
                if !accounts.tokens.values().any(|token| is_named(token, name)) {
                    return Err(unknown("Token", format_args!("{user}/{name}")));
                }
                accounts.tokens.retain(|_, token| !is_named(token, name));
                accounts.revoke_grants(|holder, grant| holder == user && grant.token.as_ref() == Some(name));
            }
            (UserChange::SetGrant(change), Some(_)) => {
                let change = self.change_grant(user, change)?;
                self.record(at, HistoryEvent::UserChanged { user: user.into(), change, by: by.into() });
                return Ok(Applied::Done);
            }
            (UserChange::OpenSession { sha256, totp_step, as_owner }, Some(_)) => {
                accounts.open_session(user, sha256, *totp_step, *as_owner, at)?;
                // Ordinary sessions are too frequent for the history; the audit log has them.
                if !as_owner {
                    return Ok(Applied::Done);
                }
            }
            (UserChange::EndSessions { only }, Some(_)) => {
                accounts.end_sessions(user, only.as_deref());
                if only.is_some() {
                    return Ok(Applied::Done);
                }
            }
            (UserChange::SetTotp(totp), Some(found)) => (found.totp, found.mtime) = (totp.clone(), at),
            (UserChange::SetExpiry(expires), Some(found)) => {
                if found.owner && expires.is_some() {
                    reject!(State, "An owner does not expire. Nothing was changed");
                }
                let had_expired = found.expires.is_some_and(|old| old <= at);
                (found.expires, found.mtime) = (*expires, at);
                if had_expired {
                    accounts.end_sessions(user, None);
                }
            }
        }
        self.record(at, HistoryEvent::UserChanged { user: user.into(), change: change.to_string(), by: by.into() });
        Ok(Applied::Done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::apply::testing::{cluster_of, run};
    use crate::{Command, Secret};

    fn change(state: &mut State, user: &str, change: UserChange) -> Result<(), String> {
        let command = Command::ChangeUser { user: user.into(), change, by: "root".into() };
        run(state, vec![command]).map(drop).map_err(|rejection| rejection.to_string())
    }

    fn add(role: UserRole) -> UserChange {
        UserChange::Add { role, password_hash: Some(Secret::new("hash".into())) }
    }

    fn modify(role: Option<UserRole>, hash: Option<&str>, remove_password: bool) -> UserChange {
        UserChange::Modify { role, password_hash: hash.map(|hash| Secret::new(hash.into())), remove_password }
    }

    fn token(name: &str, number: usize, max_role: Option<UserRole>, lifetime_s: Option<u64>) -> UserChange {
        UserChange::CreateToken { name: name.into(), sha256: format!("{number:064x}"), max_role, lifetime_s }
    }

    #[test]
    fn a_token_never_gives_more_than_its_user_has_and_goes_with_the_user() {
        let mut state = cluster_of("c");
        let roles = |state: &State| -> Vec<UserRole> {
            state.accounts.tokens.values().map(|token| state.accounts.role_of(token).unwrap()).collect()
        };
        change(&mut state, "alice", add(UserRole::Admin)).unwrap();
        change(&mut state, "bob", add(UserRole::Operate)).unwrap();
        change(&mut state, "alice", token("ci", 1, None, None)).unwrap();
        change(&mut state, "alice", token("ops", 2, Some(UserRole::Operate), None)).unwrap();
        change(&mut state, "bob", token("ci", 3, Some(UserRole::Admin), None)).unwrap();
        assert_eq!(roles(&state), [UserRole::Admin, UserRole::Operate, UserRole::Operate]);
        change(&mut state, "alice", modify(Some(UserRole::Read), None, false)).unwrap();
        assert_eq!(roles(&state), [UserRole::Read, UserRole::Read, UserRole::Operate]);
        assert!(state.accounts.users["alice"].password_hash.is_some());

        change(&mut state, "alice", UserChange::RevokeToken { name: "ci".into() }).unwrap();
        assert_eq!(roles(&state), [UserRole::Read, UserRole::Operate]);
        change(&mut state, "alice", UserChange::Remove).unwrap();
        change(&mut state, "alice", add(UserRole::Admin)).unwrap();
        assert_eq!(roles(&state), [UserRole::Operate]);
    }

    #[test]
    fn password_hashes_are_among_the_secrets() {
        let mut state = cluster_of("c");
        for what in [add(UserRole::Read), modify(None, Some("hash"), false)] {
            let mut command = Command::ChangeUser { user: "alice".into(), change: what, by: "root".into() };
            assert_eq!(command.secrets_mut(), ["hash"]);
            run(&mut state, vec![command]).unwrap();
            assert!(state.secrets_mut().iter().any(|secret| *secret == "hash"));
        }
    }

    #[test]
    fn a_token_expires_after_its_lifetime() {
        let mut state = cluster_of("c");
        change(&mut state, "alice", add(UserRole::Read)).unwrap();
        change(&mut state, "alice", token("ci", 1, None, Some(60))).unwrap();
        let token = state.accounts.tokens.values().next().unwrap();
        let expired = [59_999_999, 60_000_000].map(|micros| token.is_expired(Timestamp(token.ctime.0 + micros)));
        assert_eq!(expired, [false, true]);
    }

    #[test]
    fn a_bad_change_is_rejected_and_leaves_no_trace() {
        let mut state = cluster_of("c");
        change(&mut state, "alice", add(UserRole::Read)).unwrap();
        change(&mut state, "alice", token("ci", 1, None, None)).unwrap();
        let before = state.clone();
        let short_hash =
            UserChange::CreateToken { name: "x".into(), sha256: "00".into(), max_role: None, lifetime_s: None };
        for (user, bad, words) in [
            ("alice", add(UserRole::Admin), "already"),
            ("root", add(UserRole::Read), "reserved"),
            ("Watcher", add(UserRole::Read), "reserved"),
            ("schedule", add(UserRole::Read), "reserved"),
            ("uid:0", add(UserRole::Read), "letters"),
            ("", add(UserRole::Read), "letters"),
            (&"x".repeat(65), add(UserRole::Read), "user-name-length"),
            ("bob", UserChange::Remove, "not known"),
            ("bob", token("ci", 2, None, None), "not known"),
            ("alice", modify(None, None, false), "Nothing to change"),
            ("alice", modify(None, Some("new"), true), "at once"),
            ("alice", token("ci", 2, None, None), "already"),
            ("alice", token("other", 1, None, None), "already"),
            ("alice", token("a b", 2, None, None), "letters"),
            ("alice", token("x", 2, None, Some(0)), "lifetime"),
            ("alice", token("x", 2, None, Some(3650 * 86_400 + 1)), "token-lifetime"),
            ("alice", short_hash, "hexadecimal"),
            ("alice", UserChange::RevokeToken { name: "x".into() }, "not known"),
        ] {
            let refusal = change(&mut state, user, bad).unwrap_err();
            assert!(refusal.contains(words), "{user}: {refusal}");
            assert_eq!(state, before);
        }
    }

    #[test]
    fn users_and_tokens_are_limited() {
        let mut state = cluster_of("c");
        for number in 0..USERS.value {
            change(&mut state, &format!("u{number}"), add(UserRole::Read)).unwrap();
        }
        assert!(change(&mut state, "more", add(UserRole::Read)).unwrap_err().contains("limit"));
        for number in 0..API_TOKENS.value {
            change(&mut state, "u0", token(&format!("t{number}"), number, None, None)).unwrap();
        }
        assert!(change(&mut state, "u1", token("more", API_TOKENS.value, None, None)).unwrap_err().contains("limit"));
    }
}
