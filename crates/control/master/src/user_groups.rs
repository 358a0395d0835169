//! The master's handling of requests about groups of users.

use std::collections::BTreeSet;

use model::caller::{has_root_rights, remote_user};
use model::directory::DirectoryGroup;
use model::grant::{Grant, GrantChange};
use model::user::UserRole;
use model::user_group::{GroupEdit, UserGroup, UserGroupChange};
use model::{Command, ErrorReason, State};
use protocol::user_groups::{AddUserGroup, GroupGrantInfo, ModifyUserGroup, UserGroupInfo};
use protocol::{ErrorCode, Failure, FailureExt as _};

/// Builds the command for a change that `by` requests. Like an admin, a group of admins is for root and owners to change:
/// otherwise an admin could keep that access after being removed.
pub(crate) fn command(state: &State, group: String, change: UserGroupChange, by: &str) -> Result<Command, Failure> {
    model::user_group::check_name(&group).because(ErrorReason::InvalidName)?;
    let old_role = state.accounts.groups.get(&group).map(|group| group.role);
    let roles = match &change {
        UserGroupChange::Add(edit) => [edit.role, None],
        UserGroupChange::Modify(edit) => [edit.role, old_role],
        UserGroupChange::SetGrant(_) | UserGroupChange::Remove => [None, old_role],
    };
    let is_admin = remote_user(by).and_then(|user| state.accounts.role(user)) == Some(UserRole::Admin);
    let is_allowed = has_root_rights(by) || (is_admin && !roles.contains(&Some(UserRole::Admin)));
    if !is_allowed {
        let text = "Only root on a node or an owner may change a group with the role admin, and only an admin of the \
                    cluster the other groups. Nothing was changed";
        return Err(Failure::refused(ErrorCode::WrongState, text));
    }
    Ok(Command::ChangeUserGroup { group, change, by: by.to_owned() })
}

fn directory_groups(texts: &[String], parameter: &str) -> Result<BTreeSet<DirectoryGroup>, Failure> {
    let parsed: Result<_, String> = texts.iter().map(|text| text.parse()).collect();
    parsed.map_err(|text| Failure::refused(ErrorCode::WrongInput, text).at(parameter))
}

pub(crate) fn add(state: &State, request: AddUserGroup, by: &str) -> Result<Command, Failure> {
    let edit = GroupEdit {
        role: request.role,
        add_members: request.members.into_iter().collect(),
        add_directory_groups: directory_groups(&request.directory_groups, "directory_groups")?,
        ..GroupEdit::default()
    };
    command(state, request.name, UserGroupChange::Add(edit), by)
}

pub(crate) fn modify(state: &State, request: ModifyUserGroup, by: &str) -> Result<Command, Failure> {
    let edit = GroupEdit {
        role: request.role,
        add_members: request.add_members.into_iter().collect(),
        remove_members: request.remove_members.into_iter().collect(),
        add_directory_groups: directory_groups(&request.add_directory_groups, "add_directory_groups")?,
        remove_directory_groups: directory_groups(&request.remove_directory_groups, "remove_directory_groups")?,
    };
    if edit == GroupEdit::default() {
        return Err(Failure::refused(
            ErrorCode::WrongInput,
            "Nothing to change: give a role, members or directory groups",
        ));
    }
    if let Some(group) = state.accounts.groups.get(&request.name) {
        check_removals(state, &request.name, group, &edit)?;
    }
    command(state, request.name, UserGroupChange::Modify(edit), by)
}

/// Refuses a removal that would leave the rights that it is meant to end: a misspelt one, for example.
fn check_removals(state: &State, name: &str, group: &UserGroup, edit: &GroupEdit) -> Result<(), Failure> {
    let refuse = |parameter: &str, why: String| {
        let text = format!("{why}. Nothing was changed; see 'cardume user-group info {name}'");
        Err(Failure::refused(ErrorCode::WrongState, text).at(parameter))
    };
    if let Some(user) = edit.remove_members.difference(&group.members).next() {
        let why = match state.accounts.is_member(user, name) {
            true => {
                format!("User '{user}' is a member through a directory, and has to be removed from its group there")
            }
            false => format!("User '{user}' is not a member"),
        };
        return refuse("remove_members", why);
    }
    match edit.remove_directory_groups.difference(&group.directory_groups).next() {
        Some(mapped) => refuse("remove_directory_groups", format!("The group does not map '{mapped}'")),
        None => Ok(()),
    }
}

pub(crate) fn grant(state: &State, group: String, asked: &GrantChange<String>, by: &str) -> Result<Command, Failure> {
    command(state, group, UserGroupChange::SetGrant(crate::grants::resolve(state, asked)?), by)
}

pub(crate) fn describe_grant(state: &State, grant: &Grant) -> GroupGrantInfo {
    GroupGrantInfo {
        target: grant.target.named(state),
        permissions: grant.permissions,
        expires: grant.expires,
        expired: state.accounts.has_expired(grant),
    }
}

pub(crate) fn report(state: &State) -> Vec<UserGroupInfo> {
    let describe = |(name, group): (&String, &UserGroup)| {
        let others = state.accounts.members_of(name).filter(|user| !group.members.contains(*user));
        UserGroupInfo {
            name: name.clone(),
            role: group.role,
            members: group.members.iter().cloned().collect(),
            directory_groups: group.directory_groups.iter().map(ToString::to_string).collect(),
            directory_members: others.map(str::to_owned).collect(),
            grants: group.grants.iter().map(|grant| describe_grant(state, grant)).collect(),
            ctime: group.ctime,
        }
    };
    state.accounts.groups.iter().map(describe).collect()
}

#[cfg(test)]
mod tests {
    use model::user::UserChange;
    use model::user::UserRole::{Admin, Operate};
    use serde_json::json;

    use super::*;

    /// `ana` is an admin by her own role, and `bia` through the group `staff`.
    fn cluster() -> State {
        let user = |role: &str| json!({"role": role, "ctime": 0, "mtime": 0});
        let group = |role: &str, member: &str| json!({"role": role, "members": [member], "directory_groups": [], "grants": [], "ctime": 0});
        let accounts = json!({
            "users": {"ana": user("admin"), "bia": user("none"), "caio": user("none")}, "tokens": {},
            "groups": {"staff": group("admin", "bia"), "class": group("operate", "caio")},
        });
        let mut state = State::default();
        *std::sync::Arc::make_mut(&mut state.accounts) = serde_json::from_value(accounts).unwrap();
        state
    }

    #[test]
    fn an_admin_changes_only_the_groups_of_lower_roles() {
        let edit = |role| GroupEdit { role, add_members: ["caio".to_owned()].into(), ..GroupEdit::default() };
        for (group, change, is_for_admins) in [
            ("new", UserGroupChange::Add(edit(Some(Operate))), true),
            ("class", UserGroupChange::Modify(edit(None)), true),
            ("class", UserGroupChange::Remove, true),
            ("new", UserGroupChange::Add(edit(Some(Admin))), false),
            ("class", UserGroupChange::Modify(edit(Some(Admin))), false),
            ("staff", UserGroupChange::Modify(edit(None)), false),
            ("staff", UserGroupChange::Modify(edit(Some(Operate))), false),
            ("staff", UserGroupChange::Remove, false),
        ] {
            let allowed = ["root", "owner:olga", "rapi:ana", "rapi:bia", "rapi:caio", "rapi:of-a-file"]
                .map(|by| command(&cluster(), group.into(), change.clone(), by).is_ok());
            assert_eq!(allowed, [true, true, is_for_admins, is_for_admins, false, false], "{group}: {change}");
        }
    }

    #[test]
    fn an_admin_through_a_group_is_treated_as_any_admin() {
        let allowed =
            |user: &str, by| crate::users::command(&cluster(), user.into(), UserChange::SetExpiry(None), by).is_ok();
        assert_eq!(
            [allowed("caio", "rapi:bia"), allowed("bia", "rapi:ana"), allowed("bia", "rapi:bia")],
            [true, false, false]
        );
    }

    #[test]
    fn removing_someone_who_is_no_member_is_refused() {
        let remove = |user: &str| {
            let request =
                ModifyUserGroup { name: "class".into(), remove_members: vec![user.into()], ..Default::default() };
            modify(&cluster(), request, "root").is_ok()
        };
        assert_eq!([remove("caio"), remove("ciao")], [true, false]);
    }
}
