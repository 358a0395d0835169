//! The commands that add a user, a directory or a group of users as a backup has it.

use model::Command;
use model::directory::{DirectoryChange, Person};
use model::grant::{Grant, GrantChange};
use model::user::{User, UserChange, UserRole};
use model::user_group::{GroupEdit, UserGroupChange};

use super::Source;

fn granting(grant: &Grant) -> GrantChange {
    let Grant { token, target, permissions, expires } = grant.clone();
    GrantChange { token, target, permissions: Some(permissions), expires }
}

fn commands(name: &str, changes: impl IntoIterator<Item = UserChange>, by: &str) -> Vec<Command> {
    changes.into_iter().map(|change| Command::ChangeUser { user: name.into(), change, by: by.into() }).collect()
}

/// Returns what keeps a user out: the second factor and the expiry.
fn restrictions(user: &User) -> impl Iterator<Item = UserChange> {
    let totp = user.totp.clone().filter(|_| !user.owner).map(|totp| UserChange::SetTotp(Some(totp)));
    totp.into_iter().chain(user.expires.map(|at| UserChange::SetExpiry(Some(at))))
}

/// Nobody becomes an owner, because whoever has the target's key can have written the backup.
pub(crate) fn user(Source { then, now, by, .. }: Source<'_>, name: &str) -> Option<Vec<Command>> {
    let then = &*then.accounts;
    let user = then.users.get(name)?;
    let tokens = then.tokens.iter().filter(|(_, token)| token.user == name && !token.is_expired(now));
    let tokens = tokens.map(|(sha256, token)| UserChange::CreateToken {
        name: token.name.clone(),
        sha256: sha256.clone(),
        max_role: token.max_role,
        lifetime_s: token.expires.map(|expires| expires.0.saturating_sub(now.0).div_ceil(1_000_000)),
    });
    let is_restored = |token: &String| then.token(name, token).is_some_and(|token| !token.is_expired(now));
    let grants =
        then.grants.get(name).into_iter().flatten().filter(|grant| grant.token.as_ref().is_none_or(is_restored));
    let add = UserChange::Add { role: user.role, password_hash: user.password_hash.clone().filter(|_| !user.owner) };
    let changes = [add].into_iter().chain(restrictions(user)).chain(tokens);
    Some(commands(name, changes.chain(grants.map(granting).map(UserChange::SetGrant)), by))
}

/// It is not tried first, since its server may be among the instances that are still to be restored.
pub(crate) fn directory(Source { then, by, .. }: Source<'_>, name: &str) -> Option<Vec<Command>> {
    let change = DirectoryChange::Add(Box::new(then.accounts.directories.get(name)?.clone()));
    Some(vec![Command::ChangeDirectory { directory: name.into(), change, by: by.into() }])
}

/// The members from directories come back with the group that gives them access, under their names and with their grants.
/// Their tokens don't: those would work before the directory has said that their users still exist.
pub(crate) fn group(Source { state, then, by, .. }: Source<'_>, name: &str) -> Option<Vec<Command>> {
    let (present, then) = (&*state.accounts, &*then.accounts);
    let group = then.groups.get(name)?;
    let command = |change| Command::ChangeUserGroup { group: name.into(), change, by: by.into() };
    let add_directory_groups = group.directory_groups.clone();
    let mut all = vec![command(UserGroupChange::Add(GroupEdit {
        role: Some(group.role),
        add_directory_groups,
        ..GroupEdit::default()
    }))];
    all.extend(group.grants.iter().map(granting).map(UserGroupChange::SetGrant).map(command));
    let mut add_members = group.members.clone();
    for member in then.members_of(name) {
        let user = &then.users[member];
        let Some((external, (stem, _))) = user.external.as_ref().zip(then.directory_of(member)) else { continue };
        let person =
            Person { id: external.id.clone(), name: stem.into(), groups: external.groups.clone(), is_disabled: false };
        // The name may be someone else's by now.
        let keeps_name = present.name_of(&external.directory, &person) == member;
        if keeps_name && present.users.contains_key(member) {
            continue;
        }
        if !keeps_name || !group.maps(user) {
            add_members.remove(member);
            continue;
        }
        let change = DirectoryChange::Confirm { people: vec![person], may_add: true };
        all.push(Command::ChangeDirectory { directory: external.directory.clone(), change, by: by.into() });
        let role = Some(user.role).filter(|role| *role > UserRole::None);
        let role =
            role.map(|role| UserChange::Modify { role: Some(role), password_hash: None, remove_password: false });
        let grants = then.grants.get(member).into_iter().flatten().filter(|grant| grant.token.is_none());
        let changes = role.into_iter().chain(restrictions(user)).chain(grants.map(granting).map(UserChange::SetGrant));
        all.extend(commands(member, changes, by));
    }
    if !add_members.is_empty() {
        all.push(command(UserGroupChange::Modify(GroupEdit { add_members, ..GroupEdit::default() })));
    }
    Some(all)
}

#[cfg(test)]
mod tests {
    use model::testing::{mirrored, run};
    use model::user::Accounts;
    use model::{State, Timestamp};
    use serde_json::json;

    use crate::restore::{self, Source, Work};

    #[test]
    fn a_restore_keeps_who_is_who_and_what_has_expired() {
        let external = json!({"directory": "school", "id": "1", "groups": ["3b"], "confirmed": 0});
        let grant =
            json!({"target": {"tag": "class"}, "permissions": {"role": "read", "console": true}, "expires": 9_000_000});
        let then: Accounts = serde_json::from_value(json!({
            "users": {
                "ana": {"role": "read", "ctime": 0, "mtime": 0, "expires": 7_000_000},
                "bia+2@school": {"role": "none", "ctime": 0, "mtime": 0, "expires": 8_000_000, "external": external},
            },
            "tokens": {}, "grants": {"ana": [grant], "bia+2@school": [grant]},
            "groups": {"class": {"role": "read", "members": ["ana"], "directory_groups": ["school:3b"], "grants": [grant], "ctime": 0}},
            "directories": {"school": {
                "kind": "ad", "urls": [], "account": "", "secret": "", "fingerprints": [], "recheck_s": 1, "lifetime_s": 10,
            }},
        }))
        .unwrap();
        let mut state = mirrored("cc", 2);
        let backup = State { accounts: then.clone().into(), ..state.clone() };
        let document = crate::export(&backup, "root");
        for (_, change) in restore::compare(&state, "root", true, document).additions {
            let source = Source { state: &state, then: &backup, now: Timestamp(0), by: "root" };
            let Ok(Work::Entry(commands)) = restore::prepare(source, &change) else { panic!("{change:?}") };
            run(&mut state, commands).unwrap();
        }
        let restored = &state.accounts;
        assert_eq!(Vec::from_iter(restored.members_of("class")), ["ana", "bia+2@school"]);
        assert_eq!((&restored.grants, &restored.directories), (&then.grants, &then.directories));
        assert_eq!(Vec::from_iter(restored.expiries()), Vec::from_iter(then.expiries()));
    }
}
