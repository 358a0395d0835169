//! Directories, and groups of users.

use std::collections::BTreeSet;

use model::State;
use model::directory::{Directory, DirectoryGroup, DirectoryKind};
use model::user::UserRole;
use model::user_group::UserGroup;
use protocol::config::Fault;
use protocol::directories::{RemoveDirectory, SetDirectory};
use protocol::user_groups::{AddUserGroup, ModifyUserGroup, RemoveUserGroup};
use protocol::wire::Request;
use serde_json::{Value, json};

use super::access::{Grant, export_grants, grant_changes, normalise_grants};
use super::{DEFAULTS, Given, Kind, Restoring};
use crate::edit::{Edit, clearing, fault, typed};
use crate::keys::Key;
use crate::restore::accounts;
use crate::values::items;

pub(super) const DIRECTORIES: Kind = Kind {
    name: "directories",
    noun: "directory",
    define_keys: || {
        vec![
            Key::of::<DirectoryKind>("kind", "Active Directory, another LDAP server, or OpenID Connect."),
            Key::of::<Vec<String>>("urls", "The LDAP servers in the order in which they are tried, or the issuer."),
            Key::of::<String>("account", "The account that may search the directory, or the client ID."),
            Key::of::<String>("password", "That account's password, or the client secret."),
            Key::of::<String>("ca", "The certificates, in PEM, of the CAs to trust in place of the system's."),
            Key::of::<Vec<String>>("fingerprints", "The SHA-256 of each LDAP server's certificate, in place of a CA."),
            Key::of::<String>("base", "The DN below which the users are."),
            Key::of::<String>("filter", "An LDAP filter that users must match too."),
            Key::of::<String>("name_attribute", "The attribute or claim with a user's name."),
            Key::of::<String>("groups_claim", "The claim with a user's groups."),
            Key::of::<u64>("recheck_s", "Seconds between the checks of the signed-in users."),
            Key::of::<u64>("lifetime_s", "Seconds for which a user has access after the last confirmation."),
        ]
    },
    fixed: "kind",
    optional: "ca base filter name_attribute groups_claim",
    secrets: "password",
    export: |state| state.accounts.directories.iter().map(|(name, it)| (name.clone(), export_directory(it))).collect(),
    normalise: normalise_directory,
    operations: change_directory,
    remove: Some(|edit| {
        edit.request(RemoveDirectory { name: edit.name.into() });
        Ok(())
    }),
    restoring: Restoring::Record(accounts::directory),
    restoring_needs_trust: true,
    ..DEFAULTS
};

fn export_directory(directory: &Directory) -> Value {
    json!({
        "kind": directory.kind, "urls": directory.urls, "account": directory.account, "password": directory.secret,
        "ca": directory.ca_certificate, "fingerprints": directory.fingerprints, "base": directory.base,
        "filter": directory.filter, "name_attribute": directory.name_attribute, "groups_claim": directory.groups_claim,
        "recheck_s": directory.recheck_s, "lifetime_s": directory.lifetime_s,
    })
}

fn normalise_directory(_: &Given<'_>, new: &mut Value) -> Result<(), Fault> {
    for key in ["account", "ca", "base", "filter", "name_attribute", "groups_claim"] {
        new[key] = json!(new[key].as_str().and_then(model::directory::stored_text));
    }
    for fingerprint in new.get_mut("fingerprints").and_then(Value::as_array_mut).into_iter().flatten() {
        *fingerprint = model::directory::stored_fingerprint(fingerprint.as_str().unwrap_or_default()).into();
    }
    Ok(())
}

fn change_directory(edit: &mut Edit<'_>) -> Result<(), Fault> {
    model::directory::check_name(edit.name).map_err(|why| fault("", why.to_string()))?;
    if let Some(key) = ["kind", "urls", "account", "password"].into_iter().find(|key| edit.new[*key].is_null()) {
        return Err(fault("", format!("A directory needs '{key}'")));
    }
    if !edit.new["ca"].is_null() && !items(&edit.new["fingerprints"]).is_empty() {
        return Err(fault("ca", "Give either 'ca' or 'fingerprints'; clear the other with \"none\" or []"));
    }
    let mut request = clearing(&edit.changed, "");
    (request["name"], request["no_replace"]) = (edit.name.into(), edit.is_new().into());
    edit.request(typed::<SetDirectory>("", &request)?);
    Ok(())
}

pub(super) const USER_GROUPS: Kind = Kind {
    name: "user_groups",
    noun: "user group",
    define_keys: || {
        vec![
            Key::of::<UserRole>("role", "The cluster role that its members have at least."),
            Key::of::<BTreeSet<String>>("members", "All local users in it."),
            Key::of::<BTreeSet<String>>("directory_groups", "The groups whose users are in it, as DIRECTORY:GROUP."),
            Key::of::<Vec<Grant>>("grants", "All of its grants."),
        ]
    },
    unordered: "members directory_groups grants",
    mentions: &[("members/*", "users"), ("grants/*/instance", "instances")],
    export: |state| state.accounts.groups.iter().map(|(name, it)| (name.clone(), export_group(state, it))).collect(),
    export_one: Some(|state, name| Some(export_group(state, state.accounts.groups.get(name)?))),
    normalise: normalise_group,
    operations: change_group,
    remove: Some(|edit| {
        edit.needs_root = edit.old["role"] == "admin";
        edit.request(RemoveUserGroup { name: edit.name.into() });
        Ok(())
    }),
    restoring: Restoring::Record(accounts::group),
    restoring_needs_trust: true,
    ..DEFAULTS
};

fn export_group(state: &State, group: &UserGroup) -> Value {
    let is_local = |name: &&String| state.accounts.users.get(*name).is_some_and(|user| user.external.is_none());
    let (members, grants) =
        (Vec::from_iter(group.members.iter().filter(is_local)), export_grants(state, &group.grants));
    json!({"role": group.role, "members": members, "directory_groups": group.directory_groups, "grants": grants})
}

fn normalise_group(given: &Given<'_>, new: &mut Value) -> Result<(), Fault> {
    for mapped in new.get_mut("directory_groups").and_then(Value::as_array_mut).into_iter().flatten() {
        *mapped = json!(typed::<DirectoryGroup>("directory_groups", mapped)?);
    }
    normalise_grants(given, new)
}

fn change_group(edit: &mut Edit<'_>) -> Result<(), Fault> {
    let name = edit.name.to_owned();
    model::user_group::check_name(&name).map_err(|why| fault("", why.to_string()))?;
    edit.needs_root = edit.old["role"] == "admin" || edit.new["role"] == "admin";
    let role = typed("role", &edit.changed["role"])?;
    let changes = |key: &str| typed::<(Vec<String>, Vec<String>)>(key, &json!(edit.list_changes(key)));
    let (add_members, remove_members) = changes("members")?;
    let (add_directory_groups, remove_directory_groups) = changes("directory_groups")?;
    if edit.is_new() {
        edit.request(AddUserGroup {
            name: name.clone(),
            role,
            members: add_members,
            directory_groups: add_directory_groups,
        });
    } else {
        let unchanged = ModifyUserGroup { name: name.clone(), ..ModifyUserGroup::default() };
        let request = ModifyUserGroup {
            name: name.clone(),
            role,
            add_members,
            remove_members,
            add_directory_groups,
            remove_directory_groups,
        };
        if request != unchanged {
            edit.request(request);
        }
    }
    for grant in grant_changes(edit)? {
        edit.request(Request::ChangeGroupGrant { name: name.clone(), grant });
    }
    Ok(())
}
