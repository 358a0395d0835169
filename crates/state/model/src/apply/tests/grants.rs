//! Grants, and the rights that follow from them.

use crate::apply::testing::{cluster_of, new_instance, run};
use crate::grant::{GrantChange, GrantTarget, Grantee, Permissions};
use crate::limits::GRANTS_PER_USER;
use crate::user::UserChange;
use crate::user::UserRole::{self, Admin, Operate, Read};
use crate::{Command, InstanceId, NodeId, State, Uuid};

const WEB: InstanceId = InstanceId(Uuid::from_u128(71));
const ADD: UserChange = UserChange::Add { role: UserRole::None, password_hash: None };
const NOTHING: (UserRole, bool) = (UserRole::None, false);

fn command(change: UserChange) -> Vec<Command> {
    vec![Command::ChangeUser { user: "ana".into(), change, by: "root".into() }]
}

fn change(state: &mut State, change: UserChange) {
    run(state, command(change)).unwrap();
}

fn token(name: &str, max_role: Option<UserRole>) -> UserChange {
    UserChange::CreateToken { name: name.into(), sha256: format!("{:064x}", name.len()), max_role, lifetime_s: None }
}

fn grant(token: Option<&str>, target: GrantTarget, role: UserRole, console: bool) -> UserChange {
    let permissions = Some(Permissions::new(role, console));
    UserChange::SetGrant(GrantChange { token: token.map(Into::into), target, permissions, expires: None })
}

fn class() -> GrantTarget {
    GrantTarget::Tag("class".into())
}

fn add_web(state: &mut State) {
    let mut instance = new_instance(WEB, "web", NodeId(1));
    instance.tags.insert("class".into());
    state.instances.insert(WEB, instance);
}

fn with_user() -> State {
    let mut state = cluster_of("c");
    add_web(&mut state);
    for first in [ADD, token("full", None), token("ci", Some(UserRole::None)), token("monitor", Some(Read))] {
        change(&mut state, first);
    }
    state
}

fn held(state: &State, token: Option<&str>) -> (UserRole, bool) {
    let rights = state.accounts.rights(&Grantee { user: "ana".into(), token: token.map(Into::into) });
    let Permissions { role, console } = rights.on(&state.instances[&WEB]);
    (role, console)
}

#[test]
fn grants_add_up_and_a_token_never_exceeds_its_user_or_its_own_limit() {
    let state = &mut with_user();
    change(state, grant(None, class(), Admin, false));
    change(state, grant(None, class(), Operate, false));
    change(state, grant(None, GrantTarget::Instance(WEB), Read, true));
    let all = [None, Some("full"), Some("monitor"), Some("ci"), Some("unknown")].map(|token| held(state, token));
    assert_eq!(all, [(Operate, true), (Operate, true), (Read, false), NOTHING, NOTHING]);
    change(state, grant(Some("ci"), GrantTarget::Instance(WEB), Admin, false));
    state.instances.get_mut(&WEB).unwrap().tags.clear();
    assert_eq!([held(state, None), held(state, Some("ci"))], [(Read, true); 2]);
}

#[test]
fn a_grant_ends_with_its_token_its_instance_and_its_user() {
    let state = &mut with_user();
    change(state, grant(None, GrantTarget::Instance(WEB), Read, false));
    change(state, grant(Some("ci"), class(), Read, false));
    change(state, UserChange::RevokeToken { name: "ci".into() });
    change(state, token("ci", Some(UserRole::None)));
    assert_eq!([held(state, None), held(state, Some("ci"))], [(Read, false), NOTHING]);

    run(state, vec![Command::RemoveInstance { instance: WEB }]).unwrap();
    add_web(state);
    assert_eq!(held(state, None), NOTHING);

    for next in [grant(None, class(), Read, false), UserChange::Remove, ADD] {
        change(state, next);
    }
    assert_eq!(held(state, None), NOTHING);
}

#[test]
fn a_bad_grant_is_rejected() {
    let state = &mut with_user();
    for number in 0..GRANTS_PER_USER.value {
        change(state, grant(None, GrantTarget::Tag(number.to_string()), Read, false));
    }
    for (bad, words) in [
        (grant(None, class(), Read, false), "grants-per-user"),
        (grant(None, class(), UserRole::None, true), "read, operate or admin"),
        (grant(None, GrantTarget::Tag("a b".into()), Read, false), "contains"),
        (grant(Some("full"), class(), Read, false), "--role none"),
        (grant(Some("unknown"), class(), Read, false), "not known"),
        (
            UserChange::SetGrant(GrantChange { token: None, target: class(), permissions: None, expires: None }),
            "no such grant",
        ),
    ] {
        let refusal = run(state, command(bad)).unwrap_err().to_string();
        assert!(refusal.contains(words), "{refusal}");
    }
}

#[test]
fn an_admin_has_the_console_and_a_lower_role_only_if_it_is_granted() {
    let [admin, operator, console] =
        [(Admin, false), (Operate, false), (Read, true)].map(|(role, console)| Permissions::new(role, console));
    assert!(admin.include(operator) && admin.include(console) && operator.include(operator));
    assert!(!operator.include(console) && !console.include(operator));
}

#[test]
fn a_grant_applies_only_to_its_instance_or_tag() {
    let other = new_instance(InstanceId(Uuid::from_u128(72)), "web", NodeId(1));
    for (target, grantee_of_class) in [(GrantTarget::Instance(WEB), None), (class(), Some("ana"))] {
        let state = &mut with_user();
        change(state, grant(None, target, Read, false));
        let rights = state.accounts.rights(&Grantee { user: "ana".into(), token: None });
        assert!(rights.shows(&state.instances[&WEB]) && !rights.shows(&other));
        assert_eq!(["class", "other"].map(|tag| state.accounts.grantee_of_tag(tag)), [grantee_of_class, None]);
    }
}
