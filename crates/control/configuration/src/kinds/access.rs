//! Users with their grants, and alert targets.

use std::collections::BTreeMap;

use model::alert::Channel;
use model::grant::{GrantChange, GrantTarget, Permissions};
use model::user::{UserChange, UserRole};
use model::{State, Timestamp};
use protocol::alerts::{AddAlertTarget, ModifyAlertTarget, RemoveAlertTarget};
use protocol::config::Fault;
use protocol::expiry;
use protocol::users::change_request;
use protocol::wire::Request;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{DEFAULTS, Given, Kind, Restoring, instance_name};
use crate::edit::{Edit, fault, typed};
use crate::keys::Key;
use crate::restore::{accounts, records};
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
    restoring: Restoring::Record(records::alert_target),
    restoring_needs_trust: true,
    ..DEFAULTS
};

/// Rights on an instance, or on those with a tag.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Grant {
    instance: Option<String>,
    tag: Option<String>,
    role: UserRole,
    #[serde(default)]
    console: bool,
    /// A date in UTC, or an RFC 3339 time.
    expires: Option<String>,
}

pub(super) const USERS: Kind = Kind {
    name: "users",
    noun: "user",
    define_keys: || {
        vec![
            Key::of::<UserRole>("role", "The role in the whole cluster."),
            Key::of::<String>("password", "The first password, a secret."),
            Key::of::<String>("expires", "From when the user has no access: a date in UTC, or an RFC 3339 time."),
            Key::of::<Vec<Grant>>("grants", "All grants, except those of tokens."),
        ]
    },
    optional: "expires",
    unordered: "grants",
    secrets: "password",
    mentions: &[("grants/*/instance", "instances")],
    export: |state| {
        state.accounts.users.keys().filter_map(|name| Some((name.clone(), export_user(state, name)?))).collect()
    },
    export_one: Some(export_user),
    normalise: normalise_user,
    operations: change_user,
    remove: Some(|edit| {
        edit.needs_root = edit.state.accounts.role(edit.name) == Some(UserRole::Admin);
        edit.request(Request::ChangeUser { user: edit.name.into(), change: UserChange::Remove });
        Ok(())
    }),
    restoring: Restoring::Record(accounts::user),
    restoring_needs_trust: true,
    ..DEFAULTS
};

/// A directory's users are left out: the directory adds them, and a file can't.
fn export_user(state: &State, name: &str) -> Option<Value> {
    let user = state.accounts.users.get(name).filter(|user| user.external.is_none())?;
    let grants = export_grants(state, state.accounts.grants.get(name).map_or(&[][..], Vec::as_slice));
    let expires = user.expires.map(expiry::text);
    Some(json!({"role": user.role, "password": user.password_hash, "expires": expires, "grants": grants}))
}

pub(super) fn export_grants(state: &State, held: &[model::grant::Grant]) -> Vec<Grant> {
    let export = |grant: &model::grant::Grant| {
        let (instance, tag) = match &grant.target {
            GrantTarget::Instance(id) => (Some(instance_name(state, *id)?.to_owned()), None),
            GrantTarget::Tag(tag) => (None, Some(tag.clone())),
        };
        let Permissions { role, console } = grant.permissions;
        Some(Grant { instance, tag, role, console, expires: grant.expires.map(expiry::text) })
    };
    held.iter().filter(|grant| grant.token.is_none()).filter_map(export).collect()
}

/// A duration is refused, because it would be another time at each `apply`.
fn expiry_of(place: &str, object: &Value) -> Result<Option<Timestamp>, Fault> {
    let advice = "Write the expiry as a date such as \"2027-07-01\", or a time such as \"2027-07-01T18:00:00+02:00\"";
    object["expires"].as_str().map(|text| expiry::parse_absolute(text).ok_or_else(|| fault(place, advice))).transpose()
}

fn normalise_user(given: &Given<'_>, new: &mut Value) -> Result<(), Fault> {
    new["expires"] = json!(expiry_of("expires", new)?.map(expiry::text));
    normalise_grants(given, new)
}

pub(super) fn normalise_grants(_: &Given<'_>, new: &mut Value) -> Result<(), Fault> {
    for grant in new.get_mut("grants").and_then(Value::as_array_mut).into_iter().flatten() {
        let Grant { role, console, .. } = typed("grants", grant)?;
        grant["console"] = Permissions::new(role, console).console.into();
        grant["expires"] = json!(expiry_of("grants", grant)?.map(expiry::text));
    }
    Ok(())
}

/// Returns the grants of a user or a group, by whether they are on a tag, and its name or the instance's.
fn grants(holder: &Value) -> Result<BTreeMap<(bool, String), GrantChange<String>>, Fault> {
    let mut found = BTreeMap::new();
    for grant in items(&holder["grants"]) {
        let Grant { instance, tag, role, console, .. } = typed("grants", grant)?;
        let (key, target) = match (instance, tag) {
            (Some(name), None) => ((false, name.clone()), GrantTarget::Instance(name)),
            (None, Some(tag)) => ((true, tag.clone()), GrantTarget::Tag(tag)),
            _ => return Err(fault("grants", "A grant has either 'instance' or 'tag'")),
        };
        let (permissions, expires) = (Some(Permissions::new(role, console)), expiry_of("grants", grant)?);
        if found.insert(key.clone(), GrantChange { token: None, target, permissions, expires }).is_some() {
            return Err(fault("grants", format!("There are two grants on '{}'", key.1)));
        }
    }
    Ok(found)
}

/// Returns the revocations, and then the new and changed grants.
pub(super) fn grant_changes(edit: &Edit<'_>) -> Result<Vec<GrantChange<String>>, Fault> {
    let (old, new) = (grants(&edit.old)?, grants(&edit.new)?);
    let revoked = old.iter().filter(|(key, _)| !new.contains_key(*key));
    let revoked = revoked.map(|(_, grant)| GrantChange { permissions: None, expires: None, ..grant.clone() });
    let granted = new.iter().filter(|(key, grant)| old.get(*key) != Some(*grant)).map(|(_, grant)| grant.clone());
    let changes = Vec::from_iter(revoked.chain(granted));
    changes.iter().try_for_each(GrantChange::check).map_err(|why| fault("grants", why.to_string()))?;
    Ok(changes)
}

fn change_user(edit: &mut Edit<'_>) -> Result<(), Fault> {
    let user = edit.name.to_owned();
    edit.needs_root = edit.state.accounts.role(&user) == Some(UserRole::Admin) || edit.new["role"] == "admin";
    let role: Option<UserRole> = typed("role", &edit.changed["role"])?;
    let password_hash = typed("password", &edit.changed["password"])?;
    let expires = (edit.old["expires"] != edit.new["expires"]).then_some(expiry_of("expires", &edit.new)?);
    if edit.is_new() {
        model::user::check_name("user", &user).map_err(|why| fault("", why.to_string()))?;
        if let Some((_, directory)) = edit.state.accounts.directory_of(&user) {
            return Err(fault("", format!("It would be a user of the directory '{directory}'; use a group instead")));
        }
        let role = role.ok_or_else(|| fault("", "A new user needs a 'role'"))?;
        edit.request(change_request(user.clone(), UserChange::Add { role, password_hash }, expires));
    } else if edit.changes("role") || edit.changes("password") || expires.is_some() {
        let change = UserChange::Modify { role, password_hash, remove_password: false };
        edit.request(change_request(user.clone(), change, expires));
    }
    for grant in grant_changes(edit)? {
        edit.request(Request::ChangeGrant { user: user.clone(), grant });
    }
    Ok(())
}
