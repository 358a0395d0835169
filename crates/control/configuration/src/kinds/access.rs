//! Users with their grants, and alert targets.

use std::collections::BTreeMap;

use model::State;
use model::alert::Channel;
use model::grant::{GrantChange, GrantTarget, Permissions};
use model::user::{UserChange, UserRole};
use protocol::alerts::{AddAlertTarget, ModifyAlertTarget, RemoveAlertTarget};
use protocol::config::Fault;
use protocol::wire::Request;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{DEFAULTS, Given, Kind, Objects, instance_name};
use crate::edit::{Edit, fault, typed};
use crate::keys::Key;
use crate::values::{items, merged};

pub(super) const ALERTS: Kind = Kind {
    name: "alerts",
    noun: "alert target",
    define_keys: || vec![Key::of::<Channel>("channel", "Where its messages go.")],
    root_only: "channel",
    secrets: "channel/*/url channel/mail/password",
    export: |state| {
        state.alerts.targets.values().map(|target| (target.name.clone(), json!({"channel": target.channel}))).collect()
    },
    operations: |edit| {
        let request = merged(&edit.new, &json!({"name": edit.name}));
        if edit.is_new() {
            model::user::check_name("target", edit.name).map_err(|why| fault("", why.to_string()))?;
            edit.request(typed::<AddAlertTarget>("", &request)?);
        } else {
            edit.request(typed::<ModifyAlertTarget>("", &request)?);
        }
        Ok(())
    },
    remove: Some(|edit| {
        edit.request(RemoveAlertTarget { name: edit.name.into() });
        Ok(())
    }),
    ..DEFAULTS
};

/// Rights on an instance, or on those with a tag.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Grant {
    instance: Option<String>,
    tag: Option<String>,
    role: UserRole,
    #[serde(default)]
    console: bool,
}

pub(super) const USERS: Kind = Kind {
    name: "users",
    noun: "user",
    define_keys: || {
        vec![
            Key::of::<UserRole>("role", "The role in the whole cluster."),
            Key::of::<String>("password", "The first password, a secret."),
            Key::of::<Vec<Grant>>("grants", "All grants, except those of tokens."),
        ]
    },
    unordered: "grants",
    secrets: "password",
    mentions: &[("grants/*/instance", "instances")],
    export: export_users,
    normalise: normalise_user,
    operations: change_user,
    remove: Some(|edit| {
        edit.needs_root = edit.old["role"] == "admin";
        edit.request(Request::ChangeUser { user: edit.name.into(), change: UserChange::Remove });
        Ok(())
    }),
    ..DEFAULTS
};

fn export_users(state: &State) -> Objects {
    let export = |(name, user): (&String, &model::user::User)| {
        let own = state.accounts.grants.get(name).into_iter().flatten().filter(|grant| grant.token.is_none());
        let grants = own.filter_map(|grant| {
            let (instance, tag) = match &grant.target {
                GrantTarget::Instance(id) => (Some(instance_name(state, *id)?.to_owned()), None),
                GrantTarget::Tag(tag) => (None, Some(tag.clone())),
            };
            Some(Grant { instance, tag, role: grant.permissions.role, console: grant.permissions.console })
        });
        (name.clone(), json!({"role": user.role, "password": user.password_hash, "grants": Vec::from_iter(grants)}))
    };
    state.accounts.users.iter().map(export).collect()
}

fn normalise_user(_: &Given<'_>, new: &mut Value) -> Result<(), Fault> {
    for grant in new.get_mut("grants").and_then(Value::as_array_mut).into_iter().flatten() {
        let Grant { role, console, .. } = typed("grants", grant)?;
        grant["console"] = Permissions::new(role, console).console.into();
    }
    Ok(())
}

/// Returns a user's permissions, by whether they are on a tag, and its name or the instance's.
fn grants(user: &Value) -> Result<BTreeMap<(bool, String), Permissions>, Fault> {
    let mut found = BTreeMap::new();
    for grant in items(&user["grants"]) {
        let Grant { instance, tag, role, console } = typed("grants", grant)?;
        let target = match (instance, tag) {
            (Some(name), None) => (false, name),
            (None, Some(tag)) => (true, tag),
            _ => return Err(fault("grants", "A grant has either 'instance' or 'tag'")),
        };
        if found.insert(target.clone(), Permissions::new(role, console)).is_some() {
            return Err(fault("grants", format!("There are two grants on '{}'", target.1)));
        }
    }
    Ok(found)
}

fn change_user(edit: &mut Edit<'_>) -> Result<(), Fault> {
    let user = edit.name.to_owned();
    edit.needs_root = edit.old["role"] == "admin" || edit.new["role"] == "admin";
    let role: Option<UserRole> = typed("role", &edit.changed["role"])?;
    let password_hash = typed("password", &edit.changed["password"])?;
    if edit.is_new() {
        model::user::check_name("user", &user).map_err(|why| fault("", why.to_string()))?;
        let role = role.ok_or_else(|| fault("", "A new user needs a 'role'"))?;
        edit.request(Request::ChangeUser { user: user.clone(), change: UserChange::Add { role, password_hash } });
    } else if edit.changes("role") || edit.changes("password") {
        let change = UserChange::Modify { role, password_hash, remove_password: false };
        edit.request(Request::ChangeUser { user: user.clone(), change });
    }
    let (old, new) = (grants(&edit.old)?, grants(&edit.new)?);
    let revoked = old.keys().filter(|target| !new.contains_key(*target));
    for target in revoked.chain(new.keys().filter(|target| old.get(*target) != new.get(*target))) {
        let (permissions, name) = (new.get(target).copied(), target.1.clone());
        let target = if target.0 { GrantTarget::Tag(name) } else { GrantTarget::Instance(name) };
        let grant = GrantChange { token: None, target, permissions, expires: None };
        grant.check().map_err(|why| fault("grants", why.to_string()))?;
        edit.request(Request::ChangeGrant { user: user.clone(), grant });
    }
    Ok(())
}
