//! The master's handling of requests that list and change grants.

use model::grant::{GrantChange, GrantTarget, Grantee, Permissions};
use model::user::UserChange;
use model::{Command, InstanceId, State};
use protocol::users::GrantInfo;
use protocol::{ErrorCode, Failure, FailureExt as _};

/// Builds the command for a change that `by` requests.
pub(crate) fn command(state: &State, user: String, asked: &GrantChange<String>, by: &str) -> Result<Command, Failure> {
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
    let change = UserChange::SetGrant(GrantChange { permissions, ..asked.with_target(target.clone()) });
    let command = crate::users::command(state, user.clone(), change, by)?;
    if let (Some(permissions), Some(token)) = (permissions, &asked.token)
        && state.accounts.token(&user, token).is_some()
        && !held(state, &user, &target).include(permissions)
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
        GrantTarget::Instance(id) if state.instances.contains_key(id) => rights.on(&state.instances[id]),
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
    })
    .collect()
}
