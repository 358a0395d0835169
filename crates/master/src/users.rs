//! The master's handling of requests about users and API tokens.

use model::user::{UserChange, UserRole};
use model::{Command, ErrorReason, HistoryEvent, State, Timestamp};
use protocol::users::{Claim, Credential, PASSWORD_HASH_PREFIX, TokenInfo, UserEvent, UserInfo, UserReport};
use protocol::{ErrorCode, Failure, FailureExt};

/// Maximum length of a password hash.
const MAX_HASH_BYTES: usize = 256;

/// Returns whether a user of the remote API may make a change. An admin who could add admins or tokens would keep that
/// access after being removed.
fn may_change(state: &State, caller: &str, user: &str, change: &UserChange) -> bool {
    if caller == user {
        // The remote API has verified the password.
        return change.is_sign_in();
    }
    let is_admin = |name| state.accounts.users.get(name).is_some_and(|it| it.role == UserRole::Admin);
    let is_delegated = match change {
        UserChange::Add { role, .. } => *role < UserRole::Admin,
        UserChange::Modify { role, .. } => *role != Some(UserRole::Admin),
        UserChange::Remove | UserChange::SetTotp(None) => true,
        _ => false,
    };
    is_delegated && is_admin(caller) && !is_admin(user)
}

/// Builds the command for a change that `by` requests.
pub fn command(state: &State, user: String, mut change: UserChange, by: &str) -> Result<Command, Failure> {
    if by != "root" && !by.strip_prefix("rapi:").is_some_and(|caller| may_change(state, caller, &user, &change)) {
        let text = "Only root on a node may change admins and API tokens, and only an admin of the cluster the \
                    other users. Nothing was changed";
        return Err(Failure::refused(ErrorCode::WrongState, text));
    }
    model::user::check_name("user", &user).because(ErrorReason::InvalidName)?;
    change.check(&user)?;
    // Not in `apply`, which sees the hash encrypted.
    if let Some(hash) = change.password_hash_mut().map(|hash| &hash.0)
        && (!hash.starts_with(PASSWORD_HASH_PREFIX) || hash.len() > MAX_HASH_BYTES)
    {
        let text =
            format!("A password's hash begins with {PASSWORD_HASH_PREFIX} and has at most {MAX_HASH_BYTES} bytes");
        return Err(Failure::refused(ErrorCode::WrongInput, text));
    }
    Ok(Command::ChangeUser { user, change, by: by.to_owned() })
}

/// Looks up the credential for a claim. Returns `None` for an unknown user, or an unknown or expired token or session.
pub fn credential(state: &State, claim: &Claim, now: Timestamp) -> Option<Credential> {
    let accounts = &state.accounts;
    match claim {
        Claim::User(name) => {
            let user = accounts.users.get(name)?;
            let password_hash = user.password_hash.clone();
            let totp_secret = user.totp.as_ref().map(|totp| totp.secret.clone());
            Some(Credential { user: name.clone(), role: user.role, password_hash, token: None, totp_secret })
        }
        Claim::Session(sha256) => {
            let session = accounts.sessions.get(sha256).filter(|session| !session.is_expired(now))?;
            let role = accounts.users.get(&session.user)?.role;
            Some(Credential { user: session.user.clone(), role, password_hash: None, token: None, totp_secret: None })
        }
        Claim::Token(sha256) => {
            let token = accounts.tokens.get(sha256).filter(|token| !token.is_expired(now))?;
            let role = accounts.role_of(token)?;
            let (user, token) = (token.user.clone(), Some(token.name.clone()));
            Some(Credential { user, role, password_hash: None, token, totp_secret: None })
        }
    }
}

/// All users, tokens and recorded changes.
pub fn report(state: &State, now: Timestamp) -> UserReport {
    let accounts = &state.accounts;
    let users = accounts.users.iter().map(|(name, user)| UserInfo {
        name: name.clone(),
        role: user.role,
        password: user.password_hash.is_some(),
        totp: user.totp.is_some(),
        sessions: accounts
            .sessions
            .values()
            .filter(|session| session.user == *name && !session.is_expired(now))
            .count(),
        ctime: user.ctime,
        mtime: user.mtime,
    });
    let tokens = accounts.tokens.values().filter_map(|token| {
        Some(TokenInfo {
            user: token.user.clone(),
            name: token.name.clone(),
            role: accounts.role_of(token)?,
            ctime: token.ctime,
            expires: token.expires,
            expired: token.is_expired(now),
        })
    });
    let mut tokens: Vec<TokenInfo> = tokens.collect();
    tokens.sort_by(|a, b| (&a.user, &a.name).cmp(&(&b.user, &b.name)));
    let history = state.history.iter().filter_map(|record| match &record.what {
        HistoryEvent::UserChanged { user, change, by } => {
            Some(UserEvent { at: record.at, by: by.clone(), user: user.clone(), change: change.clone() })
        }
        _ => None,
    });
    UserReport { users: users.collect(), tokens, history: history.collect() }
}

#[cfg(test)]
mod tests {
    use model::Secret;
    use model::user::User;

    use super::*;

    #[test]
    fn users_change_only_their_own_sessions_and_totp() {
        for change in [UserChange::EndSessions { only: None }, UserChange::SetTotp(None)] {
            let allowed = ["rapi:alice", "root", "rapi:bob", "alice"]
                .map(|by| command(&State::default(), "alice".into(), change.clone(), by).is_ok());
            assert_eq!(allowed, [true, true, false, false]);
        }
    }

    #[test]
    fn a_name_that_a_release_has_accepted_stays_allowed() {
        let add = UserChange::Add { role: UserRole::Read, password_hash: None };
        let allowed = ["repair", "balancer", "watcher"]
            .map(|name| command(&State::default(), name.into(), add.clone(), "root").is_ok());
        assert_eq!(allowed, [true, true, false]);
    }

    #[test]
    fn an_admin_manages_only_the_lower_roles() {
        use UserRole::{Admin, Operate};
        let mut state = State::default();
        for (name, role) in [("alice", Admin), ("ana", Admin), ("bob", Operate)] {
            let user = User { role, password_hash: None, ctime: Timestamp(0), mtime: Timestamp(0), totp: None };
            std::sync::Arc::make_mut(&mut state.accounts).users.insert(name.into(), user);
        }
        let add = |role| UserChange::Add { role, password_hash: None };
        let modify = |role| UserChange::Modify { role: Some(role), password_hash: None, remove_password: false };
        for (caller, user, change, expected) in [
            ("alice", "new", add(Operate), true),
            ("alice", "bob", modify(Operate), true),
            ("alice", "bob", UserChange::Remove, true),
            ("alice", "new", add(Admin), false),
            ("alice", "bob", modify(Admin), false),
            ("alice", "bob", UserChange::OpenSession { sha256: String::new(), totp_step: None }, false),
            ("alice", "ana", modify(Operate), false),
            ("alice", "ana", UserChange::SetTotp(None), false),
            ("alice", "alice", UserChange::Remove, false),
            ("bob", "new", add(Operate), false),
        ] {
            assert_eq!(may_change(&state, caller, user, &change), expected, "{caller} on {user}: {change}");
        }
    }

    #[test]
    fn only_root_adds_admins_and_only_with_a_hash_of_the_usual_cost() {
        let add = |hash: &str, by| {
            let change = UserChange::Add { role: UserRole::Admin, password_hash: Some(Secret::new(hash.into())) };
            command(&State::default(), "alice".into(), change, by).is_ok()
        };
        let good = format!("{PASSWORD_HASH_PREFIX}salt$hash");
        assert!(add(&good, "root"));
        for by in ["rapi:root", "rapi:alice", "rapi", "uid:1000", "watcher"] {
            assert!(!add(&good, by), "{by}");
        }
        for bad in ["plain", "$argon2id$v=19$m=4000000000,t=2,p=1$salt$hash", &good.repeat(10)] {
            assert!(!add(bad, "root"), "{bad}");
        }
    }
}
