//! Groups of users, directories and expiry, and the rights that follow from them.

use std::collections::BTreeSet;

use serde_json::json;

use crate::apply::testing::{cluster_of, new_instance, proposal, run};
use crate::directory::{DirectoryChange, DirectoryKind, Person};
use crate::grant::{GrantChange, GrantTarget, Grantee, Permissions};
use crate::limits::{USER_NAME_LENGTH, USERS};
use crate::user::UserRole::{self, Admin, Operate, Read};
use crate::user::{SESSION_TTL, UserChange, check_name};
use crate::user_group::{GroupEdit, Lapse, UserGroupChange};
use crate::{Command, InstanceId, NodeId, Proposal, Secret, State, Timestamp, Uuid};

const WEB: InstanceId = InstanceId(Uuid::from_u128(71));
/// As the name of a person, it says that the directory has disabled them.
const DISABLED: &str = "disabled";
const ADD: UserChange = UserChange::Add { role: UserRole::None, password_hash: None };

fn user(name: &str, change: UserChange) -> Command {
    Command::ChangeUser { user: name.into(), change, by: "root".into() }
}

fn group(change: UserGroupChange) -> Command {
    Command::ChangeUserGroup { group: "class".into(), change, by: "root".into() }
}

fn directory(change: DirectoryChange) -> Command {
    Command::ChangeDirectory { directory: "school".into(), change, by: "root".into() }
}

fn add_directory() -> Command {
    let settings = json!({
        "kind": "ad", "urls": [], "account": "", "secret": "hush", "fingerprints": [], "recheck_s": 1, "lifetime_s": 60,
    });
    directory(DirectoryChange::Add(serde_json::from_value(settings).unwrap()))
}

fn confirm(id: &str, name: &str, groups: &[&str]) -> Command {
    let person = Person {
        id: id.into(),
        name: name.into(),
        groups: groups.iter().map(|it| (*it).into()).collect(),
        is_disabled: name == DISABLED,
    };
    directory(DirectoryChange::Confirm { people: vec![person], may_add: true })
}

fn grant(role: UserRole, expires: Option<Timestamp>) -> GrantChange {
    GrantChange {
        token: None,
        target: GrantTarget::Instance(WEB),
        permissions: Some(Permissions::new(role, false)),
        expires,
    }
}

/// The group `class` has the role `read`, may operate `web`, and consists of `ana` and the school's group `3b`.
fn school() -> State {
    let mut state = cluster_of("c");
    state.instances.insert(WEB, new_instance(WEB, "web", NodeId(1)));
    let edit = GroupEdit {
        role: Some(Read),
        add_members: ["ana".into()].into(),
        add_directory_groups: ["school:3b".parse().unwrap()].into(),
        ..GroupEdit::default()
    };
    let class = [UserGroupChange::Add(edit), UserGroupChange::SetGrant(grant(Operate, None))].map(group);
    run(&mut state, [user("ana", ADD), add_directory()].into_iter().chain(class).collect()).unwrap();
    state
}

fn role_on_web(state: &State, name: &str) -> UserRole {
    state.accounts.rights(&Grantee { user: name.into(), token: None }).on(&state.instances[&WEB]).role
}

#[test]
fn a_member_has_the_groups_rights_and_a_successor_of_the_name_has_none() {
    let state = &mut school();
    assert_eq!((state.accounts.role("ana"), role_on_web(state, "ana")), (Some(Read), Operate));
    run(state, vec![user("ana", UserChange::Remove), user("ana", ADD)]).unwrap();
    assert_eq!((role_on_web(state, "ana"), state.accounts.has_grants("ana")), (UserRole::None, false));
    run(state, vec![Command::RemoveInstance { instance: WEB }]).unwrap();
    assert_eq!(state.accounts.groups["class"].grants, []);
}

#[test]
fn an_expiry_follows_the_masters_clock_in_both_directions() {
    let state = &mut school();
    let changes = [UserChange::SetGrant(grant(Admin, Some(Timestamp(10)))), UserChange::SetExpiry(Some(Timestamp(20)))];
    run(state, changes.map(|change| user("ana", change)).into()).unwrap();
    for (now, is_due, role) in
        [(9, false, Admin), (10, true, Operate), (19, false, Operate), (20, true, UserRole::None), (9, true, Admin)]
    {
        assert_eq!(state.accounts.is_expiry_due(Timestamp(now)), is_due, "{now}");
        state.apply(&Proposal { at: Timestamp(now), ..proposal(state, vec![Command::ExpireAccess]) }).unwrap();
        assert_eq!(role_on_web(state, "ana"), role, "{now}");
    }
}

#[test]
fn a_directorys_user_is_the_id_and_has_nothing_without_a_mapped_group() {
    let state = &mut school();
    run(state, vec![confirm("0", "dora", &["other"]), confirm("1", "Ana", &["3b", "other"])]).unwrap();
    run(state, vec![confirm("1", "renamed", &["3b"]), confirm("2", "ana", &["3b"])]).unwrap();
    assert_eq!(Vec::from_iter(state.accounts.members_of("class")), ["ana", "ana+2@school", "ana@school"]);
    assert_eq!(state.accounts.users.len(), 3);

    let sha256 = "1".repeat(64);
    let token = UserChange::CreateToken { name: "ci".into(), sha256: sha256.clone(), max_role: None, lifetime_s: None };
    let session = UserChange::OpenSession { sha256, totp_step: None, as_owner: false };
    run(
        state,
        [token, session, UserChange::SetGrant(grant(Admin, None))].map(|change| user("ana@school", change)).into(),
    )
    .unwrap();
    assert_eq!([role_on_web(state, "ana@school"), role_on_web(state, "ana+2@school")], [Admin, Operate]);
    run(state, vec![confirm("1", "", &[])]).unwrap();
    assert_eq!(role_on_web(state, "ana@school"), UserRole::None);
    assert_eq!((state.accounts.tokens.len(), state.accounts.sessions.len()), (1, 0));
    run(state, vec![confirm("1", DISABLED, &[])]).unwrap();
    assert!(state.accounts.tokens.is_empty());

    // A membership that nobody has checked meanwhile does not come back with its mapping.
    let mapping = || BTreeSet::from(["school:3b".parse().unwrap()]);
    let unmap = GroupEdit { remove_directory_groups: mapping(), ..GroupEdit::default() };
    let map = GroupEdit { add_directory_groups: mapping(), ..GroupEdit::default() };
    run(state, [unmap, map].map(UserGroupChange::Modify).map(group).into()).unwrap();
    assert_eq!(role_on_web(state, "ana+2@school"), UserRole::None);

    run(state, vec![directory(DirectoryChange::Remove)]).unwrap();
    assert!(
        state.accounts.users.len() == 1
            && state.accounts.grants.is_empty()
            && state.accounts.mapped_groups("school").is_empty()
    );
}

#[test]
fn any_name_in_a_directory_gives_a_valid_name_and_fills_no_local_limit() {
    let state = &mut school();
    let names =
        ["-x", "Zoë O'Brien", "a:b", &"x".repeat(2 * USER_NAME_LENGTH.value), &"x".repeat(USER_NAME_LENGTH.value)];
    run(state, names.map(|name| confirm(name, name, &["3b"])).into()).unwrap();
    assert_eq!(state.accounts.users.keys().filter(|name| check_name("user", name).is_ok()).count(), 6);
    run(state, (1..USERS.value).map(|number| user(&format!("u{number}"), ADD)).collect()).unwrap();
}

#[test]
fn local_users_and_owners_never_mix_with_a_directorys() {
    let state = &mut school();
    let hash = || Secret::new("hash".into());
    run(state, vec![confirm("1", "bia", &["3b"]), user("olga", UserChange::SetOwner { password_hash: hash() })])
        .unwrap();
    let before = state.clone();
    let edit = |edit| group(UserGroupChange::Modify(edit));
    for (bad, words) in [
        (user("new@school", ADD), "belongs to that directory"),
        (user("bia@school", UserChange::SetOwner { password_hash: hash() }), "belongs to that directory"),
        (
            user("bia@school", UserChange::Modify { role: None, password_hash: Some(hash()), remove_password: false }),
            "belongs",
        ),
        (user("olga", UserChange::SetExpiry(Some(Timestamp(1)))), "does not expire"),
        (edit(GroupEdit { add_members: ["nobody".into()].into(), ..GroupEdit::default() }), "not known"),
        (
            edit(GroupEdit { add_directory_groups: ["other:3b".parse().unwrap()].into(), ..GroupEdit::default() }),
            "not known",
        ),
        (group(UserGroupChange::SetGrant(GrantChange { token: Some("ci".into()), ..grant(Read, None) })), "no tokens"),
        (add_directory(), "already"),
    ] {
        let refusal = run(state, vec![bad]).unwrap_err().to_string();
        assert!(refusal.contains(words) && *state == before, "{refusal}");
    }
    run(state, vec![directory(DirectoryChange::Remove), user("ana@school", ADD)]).unwrap();
    assert!(run(state, vec![add_directory()]).unwrap_err().to_string().contains("another name"));
    assert!(add_directory().secrets_mut() == ["hush"] && school().secrets_mut().iter().any(|secret| *secret == "hush"));
}

#[test]
fn a_refresh_token_prolongs_sessions_until_the_provider_refuses_it() {
    let state = &mut school();
    std::sync::Arc::make_mut(&mut state.accounts).directories.get_mut("school").unwrap().kind = DirectoryKind::Oidc;
    let now = Timestamp(0).plus_seconds(1000);
    let apply = |state: &mut State, commands| {
        state.apply(&Proposal { at: now, ..proposal(state, commands) }).unwrap();
    };
    let session_end = |state: &State| state.accounts.session_end(&state.accounts.users["bia@school"], now);
    let lapse = |state: &State| state.accounts.lapse(&state.accounts.users["bia@school"], now);
    let has_token = |state: &mut State| state.secrets_mut().iter().any(|secret| *secret == "again");
    apply(state, vec![confirm("1", "bia", &["3b"])]);
    assert_eq!(session_end(state), now.plus_seconds(60));

    let mut keep = directory(DirectoryChange::KeepToken { id: "1".into(), refresh_token: Secret::new("again".into()) });
    assert_eq!(keep.secrets_mut(), ["again"]);
    let session = UserChange::OpenSession { sha256: "1".repeat(64), totp_step: None, as_owner: false };
    apply(state, vec![keep, confirm("1", "bia", &["3b"]), user("bia@school", session)]);
    assert_eq!(session_end(state), now.plus_seconds(SESSION_TTL.as_secs()));
    assert_eq!((lapse(state), state.accounts.sessions.len(), has_token(state)), (None, 1, true));

    apply(state, vec![directory(DirectoryChange::Withdraw { id: "1".into() })]);
    assert_eq!((lapse(state), state.accounts.sessions.len(), has_token(state)), (Some(Lapse::Unconfirmed), 0, false));
    assert!(state.accounts.is_member("bia@school", "class"));
}
