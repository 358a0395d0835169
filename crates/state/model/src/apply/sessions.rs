//! Login sessions, and the second factor that opens them.

use super::unknown;
use crate::command::Rejection;
use crate::ids::Timestamp;
use crate::limits::SESSIONS_PER_USER;
use crate::user::{Accounts, OWNER_TTL, Session};

impl Accounts {
    /// Adds a session. It also drops all expired ones, and the user's oldest if there are too many.
    pub(super) fn open_session(
        &mut self,
        name: &str,
        sha256: &str,
        totp_step: Option<u64>,
        as_owner: bool,
        at: Timestamp,
    ) -> Result<(), Rejection> {
        let user = self.users.get_mut(name).ok_or_else(|| unknown("User", name))?;
        if as_owner && !user.owner {
            reject!(Invalid, "User '{name}' is not an owner");
        }
        if let Some(totp) = &mut user.totp {
            match totp_step {
                Some(step) if step > totp.last_step => totp.last_step = step,
                _ => reject!(State, "This one-time code was already used; wait for the next one"),
            }
        }
        self.sessions.retain(|_, session| session.expires > at);
        let own = || self.sessions.iter().filter(|(_, session)| session.user == name);
        if SESSIONS_PER_USER.check(own().count() + 1).is_err()
            && let Some(oldest) = own().min_by_key(|(_, session)| session.expires).map(|(hash, _)| hash.clone())
        {
            self.sessions.remove(&oldest);
        }
        let expires = self.session_end(&self.users[name], at);
        let owner_until = as_owner.then(|| at.plus_seconds(OWNER_TTL.as_secs()));
        self.sessions.insert(sha256.to_owned(), Session { user: name.to_owned(), expires, owner_until });
        Ok(())
    }

    /// Ends one of a user's sessions, or all.
    pub(super) fn end_sessions(&mut self, name: &str, only: Option<&str>) {
        self.sessions.retain(|hash, session| session.user != name || only.is_some_and(|only| only != hash));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::apply::testing::{cluster_of, run};
    use crate::user::{SESSION_TTL, Totp, UserChange, UserRole};
    use crate::{Command, Secret, State};

    fn command(user: &str, change: UserChange) -> Command {
        Command::ChangeUser { user: user.into(), change, by: "root".into() }
    }

    fn change(state: &mut State, user: &str, change: UserChange) -> bool {
        run(state, vec![command(user, change)]).is_ok()
    }

    fn open(number: usize, totp_step: Option<u64>) -> UserChange {
        UserChange::OpenSession { sha256: format!("{number:064x}"), totp_step, as_owner: false }
    }

    fn with_users() -> State {
        let mut state = cluster_of("c");
        for user in ["alice", "bob"] {
            assert!(change(&mut state, user, UserChange::Add { role: UserRole::Read, password_hash: None }));
        }
        state
    }

    #[test]
    fn a_session_ends_with_a_sign_out_a_new_password_or_its_user() {
        let modify = |role, password_hash| UserChange::Modify { role, password_hash, remove_password: false };
        for (event, left) in [
            (UserChange::EndSessions { only: Some(format!("{:064x}", 1)) }, &["alice", "bob"][..]),
            (UserChange::EndSessions { only: Some(format!("{:064x}", 3)) }, &["alice", "alice", "bob"]),
            (UserChange::EndSessions { only: None }, &["bob"]),
            (modify(None, Some(Secret::new("new".into()))), &["bob"]),
            (modify(Some(UserRole::Admin), None), &["alice", "alice", "bob"]),
            (UserChange::SetOwner { password_hash: Secret::new("new".into()) }, &["bob"]),
            (
                UserChange::ChangePassword {
                    password_hash: Secret::new("new".into()),
                    session: Some(format!("{:064x}", 1)),
                },
                &["alice", "bob"],
            ),
            (UserChange::Remove, &["bob"]),
        ] {
            let mut state = with_users();
            for (user, number) in [("alice", 1), ("alice", 2), ("bob", 3)] {
                assert!(change(&mut state, user, open(number, None)));
            }
            assert!(change(&mut state, "alice", event.clone()));
            let users: Vec<&str> = state.accounts.sessions.values().map(|it| it.user.as_str()).collect();
            assert_eq!(users, left, "{event}");
        }
    }

    #[test]
    fn the_oldest_and_the_expired_sessions_are_dropped() {
        let mut accounts = Accounts::clone(&with_users().accounts);
        for number in 0..=SESSIONS_PER_USER.value {
            accounts.open_session("alice", &number.to_string(), None, false, Timestamp(number as u64)).unwrap();
        }
        assert_eq!(accounts.sessions.len(), SESSIONS_PER_USER.value);
        assert!(!accounts.sessions.contains_key("0"));
        accounts.open_session("bob", "late", None, false, Timestamp((SESSION_TTL.as_secs() + 1) * 1_000_000)).unwrap();
        assert_eq!(accounts.sessions.len(), 1);
    }

    #[test]
    fn an_owner_has_the_rights_for_a_while_and_only_as_an_admin_with_a_password() {
        let modify = |role, remove_password| UserChange::Modify { role, password_hash: None, remove_password };
        let sha256 = "1".repeat(64);
        let open = || UserChange::OpenSession { sha256: sha256.clone(), totp_step: None, as_owner: true };
        for end in [UserChange::RevokeOwner, modify(Some(UserRole::Read), false), modify(None, true)] {
            let mut state = with_users();
            assert!(!change(&mut state, "alice", open()));
            assert!(change(&mut state, "alice", UserChange::SetOwner { password_hash: Secret::new("new".into()) }));
            assert!(change(&mut state, "alice", open()));
            assert!(change(&mut state, "alice", end));
            assert!(change(&mut state, "alice", modify(Some(UserRole::Admin), false)));
            assert!(!change(&mut state, "alice", open()));
        }
        let at = |seconds| Timestamp(0).plus_seconds(seconds);
        let session = Session { user: "alice".into(), expires: at(143_200), owner_until: Some(at(100_900)) };
        assert_eq!(
            [0, 100_000, 100_899, 100_900].map(|now| session.acts_as_owner(at(now))),
            [false, true, true, false]
        );
    }

    #[test]
    fn a_one_time_code_opens_one_session() {
        let mut state = with_users();
        let enrol = UserChange::SetTotp(Some(Totp { secret: Secret::new("key".into()), last_step: 5 }));
        assert_eq!(command("alice", enrol.clone()).secrets_mut(), ["key"]);
        assert!(change(&mut state, "alice", enrol));
        assert!(state.secrets_mut().iter().any(|secret| *secret == "key"));
        let opened = [None, Some(5), Some(6), Some(6), Some(7)].map(|step| change(&mut state, "alice", open(1, step)));
        assert_eq!(opened, [false, false, true, false, true]);
    }
}
