//! The master's handling of requests about users and API tokens.

use model::user::UserChange;
use model::{Command, HistoryEvent, State, Timestamp};
use protocol::users::{Claim, Credential, PASSWORD_HASH_PREFIX, TokenInfo, UserEvent, UserInfo, UserReport};
use protocol::{ErrorCode, Failure};

/// Maximum length of a password hash.
const MAX_HASH_BYTES: usize = 256;

/// Builds the command for a change that `by` requests. Only root on a node may do so, except for a user's own sessions
/// and TOTP, for which the remote API has verified the password.
pub fn command(user: String, mut change: UserChange, by: &str) -> Result<Command, Failure> {
    // A remote API admin who could add users or tokens could retain access after being removed.
    let is_own = change.is_sign_in() && by.strip_prefix("rapi:") == Some(user.as_str());
    if by != "root" && !is_own {
        let text = "Only root on a node may change users and API tokens. Nothing was changed";
        return Err(Failure::refused(ErrorCode::WrongState, text));
    }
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
            let session = accounts.sessions.get(sha256).filter(|session| session.expires > now)?;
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
        sessions: accounts.sessions.values().filter(|it| it.user == *name && it.expires > now).count(),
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
    use model::user::UserRole;

    use super::*;

    #[test]
    fn users_change_only_their_own_sessions_and_totp() {
        for change in [UserChange::EndSessions { only: None }, UserChange::SetTotp(None)] {
            let allowed = ["rapi:alice", "root", "rapi:bob", "alice"]
                .map(|by| command("alice".into(), change.clone(), by).is_ok());
            assert_eq!(allowed, [true, true, false, false]);
        }
    }

    #[test]
    fn only_root_changes_users_and_only_with_a_hash_of_the_usual_cost() {
        let add = |hash: &str, by| {
            let change = UserChange::Add { role: UserRole::Admin, password_hash: Some(Secret::new(hash.into())) };
            command("alice".into(), change, by).is_ok()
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
