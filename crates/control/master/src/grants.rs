//! The master's handling of requests that list and change grants.

use model::grant::{GrantChange, GrantTarget, Grantee, Permissions};
use model::user::UserChange;
use model::{Command, InstanceId, State};
use protocol::users::GrantInfo;
use protocol::{ErrorCode, Failure, FailureExt as _};

/// Returns a change with the instance's UUID in place of its name.
pub(crate) fn resolve(state: &State, asked: &GrantChange<String>) -> Result<GrantChange, Failure> {
    let target = match &asked.target {
        GrantTarget::Tag(tag) => GrantTarget::Tag(tag.clone()),
        GrantTarget::Instance(name) => GrantTarget::Instance(match (state.find_instance(name), name.parse()) {
            (Ok(instance), _) => instance.id,
            // A grant that was restored without its instance is listed by the UUID.
            (Err(_), Ok(uuid)) if asked.permissions.is_none() => InstanceId(uuid),
            (Err(error), _) => return Err(error).at("instance"),
        }),
    };
    let permissions = asked.permissions.map(|given| Permissions::new(given.role, given.console));
    Ok(GrantChange { permissions, ..asked.with_target(target) })
}

/// Builds the command for a change that `by` requests.
pub(crate) fn command(state: &State, user: String, asked: &GrantChange<String>, by: &str) -> Result<Command, Failure> {
    let change = resolve(state, asked)?;
    let command = crate::users::command(state, user.clone(), UserChange::SetGrant(change.clone()), by)?;
    if let (Some(permissions), Some(token)) = (change.permissions, &asked.token)
        && state.accounts.token(&user, token).is_some()
        && !held(state, &user, &change.target).include(permissions)
    {
        let text = format!(
            "A token never has more rights than its user, and user '{user}' lacks the {permissions} on {}. Nothing was \
             changed; grant that to the user first",
            asked.target
        );
        return Err(Failure::refused(ErrorCode::WrongState, text));
    }
    Ok(command)
}

fn held(state: &State, user: &str, target: &GrantTarget) -> Permissions {
    let rights = state.accounts.rights(&Grantee { user: user.to_owned(), token: None });
    match target {
        GrantTarget::Instance(id) if state.instances.contains_key(id) => rights.granted_on(&state.instances[id]),
        GrantTarget::Instance(_) | GrantTarget::Tag(_) => rights.given_by(|granted| granted == target),
    }
}

/// Lists all grants, by user.
pub(crate) fn report(state: &State) -> Vec<GrantInfo> {
    let all = state.accounts.grants.iter().flat_map(|(user, grants)| grants.iter().map(move |grant| (user, grant)));
    all.map(|(user, grant)| GrantInfo {
        user: user.clone(),
        token: grant.token.clone(),
        target: grant.target.named(state),
        permissions: grant.permissions,
        expires: grant.expires,
        expired: state.accounts.has_expired(grant),
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use model::Uuid;
    use model::testing::{INSTANCE, mirrored, run};
    use model::user::UserRole::{self, Admin, Operate, Read};

    use super::*;

    /// Returns a cluster in which `ana` may operate `vm1` through its tag `class`, and has the token `ci`.
    fn cluster() -> State {
        let mut state = mirrored("cc", 2);
        state.instances.get_mut(&INSTANCE).unwrap().tags.insert("class".into());
        let (role, permissions) = (UserRole::None, Some(Permissions::new(Operate, false)));
        for change in [
            UserChange::Add { role, password_hash: None },
            UserChange::CreateToken {
                name: "ci".into(),
                sha256: "0".repeat(64),
                max_role: Some(role),
                lifetime_s: None,
            },
            UserChange::SetGrant(GrantChange {
                token: None,
                target: GrantTarget::Tag("class".into()),
                permissions,
                expires: None,
            }),
        ] {
            run(&mut state, vec![Command::ChangeUser { user: "ana".into(), change, by: "root".into() }]).unwrap();
        }
        state
    }

    fn is_accepted(token: Option<&str>, target: GrantTarget<String>, role: Option<UserRole>) -> bool {
        let permissions = role.map(|role| Permissions::new(role, false));
        command(
            &cluster(),
            "ana".into(),
            &GrantChange { token: token.map(Into::into), target, permissions, expires: None },
            "root",
        )
        .is_ok()
    }

    #[test]
    fn a_token_is_granted_only_what_its_user_has() {
        for target in [GrantTarget::Instance("vm1".to_owned()), GrantTarget::Tag("class".into())] {
            assert!(is_accepted(Some("ci"), target.clone(), Some(Operate)));
            assert!(!is_accepted(Some("ci"), target, Some(Admin)));
        }
        assert!(!is_accepted(Some("ci"), GrantTarget::Tag("other".into()), Some(Read)));
    }

    #[test]
    fn a_grant_on_a_missing_instance_can_only_be_revoked() {
        let missing = || GrantTarget::Instance(Uuid::from_u128(9).to_string());
        assert!(is_accepted(None, missing(), None) && !is_accepted(None, missing(), Some(Read)));
    }

    #[test]
    fn a_granted_admin_has_the_console_without_asking_for_it() {
        let (mut state, permissions) = (cluster(), Some(Permissions { role: Admin, console: false }));
        let asked = GrantChange { token: None, target: GrantTarget::Tag("class".into()), permissions, expires: None };
        let grant = command(&state, "ana".into(), &asked, "root").unwrap();
        run(&mut state, vec![grant]).unwrap();
        assert_eq!(report(&state)[0].permissions, Permissions { role: Admin, console: true });
    }
}
