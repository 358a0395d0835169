//! The master's handling of requests about users and API tokens.

use std::collections::BTreeMap;

use model::caller::{ROOT, has_root_rights, remote_user};
use model::event::EventKind;
use model::history::Record;
use model::user::{User, UserChange, UserRole};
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
    let is_admin = |name| state.accounts.role(name) == Some(UserRole::Admin);
    let is_delegated = match change {
        UserChange::Add { role, .. } => *role < UserRole::Admin,
        UserChange::Modify { role, .. } => *role != Some(UserRole::Admin),
        UserChange::Remove | UserChange::SetGrant(_) | UserChange::SetTotp(None) | UserChange::SetExpiry(_) => true,
        _ => false,
    };
    is_delegated && is_admin(caller) && !is_admin(user)
}

/// Returns whether an owner may make a change that an admin may not. Owners are root's to create and to reset.
fn owner_may_change(state: &State, user: &str, change: &UserChange) -> bool {
    let is_delegated = matches!(
        change,
        UserChange::Add { .. }
            | UserChange::Modify { .. }
            | UserChange::Remove
            | UserChange::SetGrant(_)
            | UserChange::SetTotp(None)
            | UserChange::SetExpiry(_)
    );
    is_delegated && !state.accounts.users.get(user).is_some_and(|user| user.owner)
}

/// Refuses everyone but root and an owner who has signed in again.
pub(crate) fn require_root_rights(caller: &str) -> Result<(), Failure> {
    if has_root_rights(caller) {
        return Ok(());
    }
    Err(Failure::refused(ErrorCode::WrongState, "Only root on a node or an owner may do this. Nothing was changed"))
}

/// Builds the command for a change that `by` requests.
pub fn command(state: &State, user: String, mut change: UserChange, by: &str) -> Result<Command, Failure> {
    let is_allowed = by == ROOT
        || remote_user(by).is_some_and(|caller| may_change(state, caller, &user, &change))
        || (has_root_rights(by) && owner_may_change(state, &user, &change));
    if !is_allowed {
        let text = "Only root on a node may change owners and API tokens, only root or an owner the admins, and only \
                    an admin of the cluster the other users. Nothing was changed";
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

/// Looks up the credential for a claim. Returns `None` for an unknown user, and for a token or session that is unknown,
/// has expired, or whose user [has no access](model::user::Accounts::lapse). Such a user has no password either.
pub fn credential(state: &State, claim: &Claim, now: Timestamp) -> Option<Credential> {
    let accounts = &state.accounts;
    let has_grants = |user: &String| accounts.has_grants(user) || accounts.has_project(user);
    let has_access = |user: &&User| accounts.lapse(user, now).is_none();
    let login = |user: &String, role| Credential {
        user: user.clone(),
        role,
        password_hash: None,
        has_grants: has_grants(user),
        is_owner: false,
        acts_as_owner: false,
        is_external: false,
        session_s: None,
        token: None,
        totp_secret: None,
    };
    match claim {
        Claim::User(name) => {
            let Some(user) = accounts.users.get(name) else {
                // Like a user without a password, these keep a node from looking into its users file.
                let lower = name.to_lowercase();
                if accounts.directory_of(&lower).is_some() {
                    let known = if accounts.users.contains_key(&lower) { lower } else { String::new() };
                    return Some(Credential { is_external: true, ..login(&known, UserRole::None) });
                }
                return accounts.removed.contains(name).then(|| login(name, UserRole::None));
            };
            let session_s = accounts.session_end(user, now).0.saturating_sub(now.0) / 1_000_000;
            Some(Credential {
                session_s: Some(session_s).filter(|seconds| *seconds < model::user::SESSION_TTL.as_secs()),
                password_hash: user.password_hash.clone().filter(|_| has_access(&user)),
                is_owner: user.owner,
                is_external: user.external.is_some(),
                totp_secret: user.totp.as_ref().map(|totp| totp.secret.clone()),
                ..login(name, accounts.role(name)?)
            })
        }
        Claim::Session(sha256) => {
            let session = accounts.sessions.get(sha256).filter(|session| !session.is_expired(now))?;
            let is_owner = accounts.users.get(&session.user).filter(has_access)?.owner;
            let acts_as_owner = is_owner && session.acts_as_owner(now);
            Some(Credential { is_owner, acts_as_owner, ..login(&session.user, accounts.role(&session.user)?) })
        }
        Claim::Token(sha256) => {
            let token = accounts.tokens.get(sha256).filter(|token| !token.is_expired(now))?;
            accounts.users.get(&token.user).filter(has_access)?;
            Some(Credential { token: Some(token.name.clone()), ..login(&token.user, accounts.role_of(token)?) })
        }
    }
}

/// All users, tokens and recorded changes.
pub fn report(state: &State, now: Timestamp) -> UserReport {
    let accounts = &state.accounts;
    let mut sessions: BTreeMap<&String, usize> = BTreeMap::new();
    for session in accounts.sessions.values().filter(|session| !session.is_expired(now)) {
        *sessions.entry(&session.user).or_default() += 1;
    }
    let users = accounts.users.iter().map(|(name, user)| {
        let groups = Vec::from_iter(accounts.groups_of(name));
        let (role, lapse) =
            (groups.iter().map(|(_, group)| group.role).fold(user.role, Ord::max), accounts.lapse(user, now));
        UserInfo {
            name: name.clone(),
            role,
            own_role: (role != user.role).then_some(user.role),
            groups: groups.iter().map(|(group, _)| (*group).to_owned()).collect(),
            directory: user.external.as_ref().map(|external| external.directory.clone()),
            expires: user.expires,
            lapse,
            password: user.password_hash.is_some(),
            owner: user.owner,
            totp: user.totp.is_some(),
            sessions: sessions.get(name).filter(|_| lapse.is_none()).copied().unwrap_or(0),
            ctime: user.ctime,
            mtime: user.mtime,
        }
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
    // The history has those from before the audit trail. The later ones are for those who can't read that.
    let is_change = |record: &&Record| matches!(record.what, HistoryEvent::UserChanged { .. });
    let last = state.history.iter().rfind(is_change).map(|record| record.at);
    let later = state.events.after(0).filter_map(|event| match &event.what {
        EventKind::History(record) if Some(record.at) > last => Some(record),
        _ => None,
    });
    let history = state.history.iter().chain(later).filter_map(|record| match &record.what {
        HistoryEvent::UserChanged { user, change, by } => {
            Some(UserEvent { at: record.at, by: by.clone(), user: user.clone(), change: change.clone() })
        }
        _ => None,
    });
    let directories = accounts.directories.iter().map(|(name, directory)| (name.clone(), directory.kind)).collect();
    UserReport {
        users: users.collect(),
        tokens,
        grants: crate::grants::report(state),
        history: history.collect(),
        directories,
    }
}

#[cfg(test)]
mod tests {
    use model::Secret;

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
            let user = User::new(role, None, Timestamp(0));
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
            (
                "alice",
                "bob",
                UserChange::OpenSession { sha256: String::new(), totp_step: None, as_owner: false },
                false,
            ),
            ("alice", "ana", modify(Operate), false),
            ("alice", "ana", UserChange::SetTotp(None), false),
            ("alice", "alice", UserChange::Remove, false),
            ("bob", "new", add(Operate), false),
        ] {
            assert_eq!(may_change(&state, caller, user, &change), expected, "{caller} on {user}: {change}");
        }
    }

    #[test]
    fn only_root_creates_resets_and_removes_an_owner() {
        let mut state = State::default();
        for (name, owner) in [("olga", true), ("otto", true), ("ana", false)] {
            let user = serde_json::json!({"role": "admin", "owner": owner, "ctime": 0, "mtime": 0});
            std::sync::Arc::make_mut(&mut state.accounts)
                .users
                .insert(name.into(), serde_json::from_value(user).unwrap());
        }
        let hash = || Secret::new(format!("{PASSWORD_HASH_PREFIX}salt$hash"));
        let allowed = |user: &str, change: UserChange| {
            ["root", "owner:otto", "rapi:otto", "rapi:ana"]
                .map(|by| command(&state, user.into(), change.clone(), by).is_ok())
        };
        let reset = UserChange::Modify { role: None, password_hash: Some(hash()), remove_password: false };
        assert_eq!(allowed("ana", reset.clone()), [true, true, false, false]);
        let promotions = ["new", "ana", "otto"].map(|user| (user, UserChange::SetOwner { password_hash: hash() }));
        let changes = [
            reset,
            UserChange::Remove,
            UserChange::RevokeOwner,
            UserChange::SetTotp(None),
            UserChange::ChangePassword { password_hash: hash(), session: None },
            UserChange::OpenSession { sha256: "1".repeat(64), totp_step: None, as_owner: true },
        ];
        for (user, change) in changes.map(|change| ("olga", change)).into_iter().chain(promotions) {
            assert_eq!(allowed(user, change.clone()), [true, false, false, false], "{user}: {change}");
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
        assert_eq!([256, 257].map(|bytes| add(&format!("{good:a<bytes$}"), "root")), [true, false]);
        for by in ["rapi:root", "rapi:alice", "rapi", "uid:1000", "watcher"] {
            assert!(!add(&good, by), "{by}");
        }
        for bad in ["plain", "$argon2id$v=19$m=4000000000,t=2,p=1$salt$hash", &good.repeat(10)] {
            assert!(!add(bad, "root"), "{bad}");
        }
    }

    #[test]
    fn only_root_and_an_acting_owner_have_root_rights() {
        let allowed = ["root", "owner:olga", "rapi:olga", "rapi:root"].map(|by| require_root_rights(by).is_ok());
        assert_eq!(allowed, [true, true, false, false]);
    }

    #[test]
    fn logins_expire_and_only_an_owners_recent_session_acts_as_owner() {
        let second = |seconds: u64| Timestamp(0).plus_seconds(seconds);
        let user = |owner: bool| serde_json::json!({"role": "admin", "owner": owner, "ctime": 0, "mtime": 0});
        let session = |user: &str| serde_json::json!({"user": user, "expires": second(20), "owner_until": second(10)});
        let accounts = serde_json::json!({
            "users": {"olga": user(true), "ana": user(false)},
            "sessions": {"of-owner": session("olga"), "of-former-owner": session("ana")},
            "tokens": {"of-owner": {"user": "olga", "name": "ci", "ctime": 0, "expires": second(20)}},
        });
        let mut state = State::default();
        *std::sync::Arc::make_mut(&mut state.accounts) = serde_json::from_value(accounts).unwrap();
        let acts_as_owner =
            |claim: Claim| [9, 10, 20].map(|now| Some(credential(&state, &claim, second(now))?.acts_as_owner));
        assert_eq!(acts_as_owner(Claim::Session("of-owner".into())), [Some(true), Some(false), None]);
        assert_eq!(acts_as_owner(Claim::Session("of-former-owner".into())), [Some(false), Some(false), None]);
        assert_eq!(acts_as_owner(Claim::Token("of-owner".into())), [Some(false), Some(false), None]);
    }

    #[test]
    fn no_login_outlasts_its_users_expiry_or_the_directorys_confirmation() {
        let second = |seconds: u64| Timestamp(0).plus_seconds(seconds);
        let external = serde_json::json!({"directory": "school", "id": "1", "groups": ["3b"], "confirmed": 0});
        let accounts = serde_json::json!({
            "users": {
                "ana": {"role": "read", "password_hash": "hash", "ctime": 0, "mtime": 0, "expires": second(10)},
                "bia@school": {"role": "none", "ctime": 0, "mtime": 0, "external": external},
            },
            "sessions": {
                "ana": {"user": "ana", "expires": second(99)}, "bia": {"user": "bia@school", "expires": second(99)},
            },
            "tokens": {
                "ana": {"user": "ana", "name": "ci", "ctime": 0}, "bia": {"user": "bia@school", "name": "ci", "ctime": 0},
            },
            "groups": {"class": {"role": "read", "members": [], "directory_groups": ["school:3b"], "grants": [], "ctime": 0}},
            "directories": {"school": {
                "kind": "ad", "urls": [], "account": "", "secret": "", "fingerprints": [], "recheck_s": 1, "lifetime_s": 10,
            }},
        });
        let mut state = State::default();
        *std::sync::Arc::make_mut(&mut state.accounts) = serde_json::from_value(accounts).unwrap();
        for claim in ["ana", "bia"].into_iter().flat_map(|key| [Claim::Session(key.into()), Claim::Token(key.into())]) {
            let roles = [9, 10].map(|now| credential(&state, &claim, second(now)).map(|found| found.role));
            assert_eq!(roles, [Some(UserRole::Read), None], "{claim:?}");
        }
        let of_user = |name: &str, now| credential(&state, &Claim::User(name.into()), second(now));
        assert_eq!([9, 10].map(|now| of_user("ana", now).unwrap().password_hash.is_some()), [true, false]);
        let is_external =
            ["Bia@School", "new@school", "new@elsewhere"].map(|name| of_user(name, 0).map(|it| it.is_external));
        assert_eq!(is_external, [Some(true), Some(true), None]);

        // The master renews the confirmation of an LDAP server, and nobody that of a provider without a refresh token.
        assert_eq!(["ana", "bia@school"].map(|name| of_user(name, 3).unwrap().session_s), [Some(7), None]);
        let school = std::sync::Arc::make_mut(&mut state.accounts).directories.get_mut("school").unwrap();
        school.kind = model::directory::DirectoryKind::Oidc;
        assert_eq!(credential(&state, &Claim::User("bia@school".into()), second(1)).unwrap().session_s, Some(9));
    }
}
