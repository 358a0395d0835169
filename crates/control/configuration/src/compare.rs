//! Compares one object of a document with the cluster's.

use std::collections::BTreeSet;

use base::spelling;
use model::State;
use model::caller::has_root_rights;
use protocol::config::{Action, Change, Fault, Settings};
use serde_json::{Value, json};

use crate::edit::fault;
use crate::kinds::{Given, IDENTITY, Kind};
use crate::values::{differing, into_table, items, lists, members, tidy, without};

/// Returns a change without any settings.
pub(crate) fn blank(kind: &Kind, name: &str, action: Action, old: &Value) -> Change {
    Change {
        kind: kind.name.into(),
        name: name.into(),
        action,
        uuid: old["uuid"].as_str().map(str::to_owned),
        before: Settings::new(),
        after: Settings::new(),
        effects: BTreeSet::new(),
        references: BTreeSet::new(),
    }
}

/// Returns the removal of an object, with the settings that go.
pub(crate) fn removal(kind: &Kind, name: &str, old: &Value) -> Change {
    let before = into_table(without(&without(old, IDENTITY), kind.root_only));
    Change { before, ..blank(kind, name, Action::Remove, old) }
}

/// Returns the change that `given` makes to an object, if any. `old` is `null` if there is no such object.
pub(crate) fn object(
    kind: &Kind,
    state: &State,
    caller: &str,
    name: &str,
    old: &Value,
    given: &Value,
) -> Result<Option<Change>, Fault> {
    let new = settings_after(kind, state, old, given)?;
    let old = &kind.with_references_of(old, &new);
    let mut change = blank(kind, name, if old.is_null() { Action::Add } else { Action::Modify }, old);
    for key in differing(old, &new) {
        if !old.is_null() && lists(kind.root_only, key) && !has_root_rights(caller) {
            return Err(fault(key, "It differs, and only root on a node or an owner may see or change it"));
        }
        change.before.extend(old.get(key).map(|value| (key.clone(), value.clone())));
        change.after.extend(new.get(key).map(|value| (key.clone(), value.clone())));
    }
    Ok((old.is_null() || change.before != change.after).then_some(change))
}

fn settings_after(kind: &Kind, state: &State, old: &Value, given: &Value) -> Result<Value, Fault> {
    if !given.is_object() {
        return Err(fault("", "It has to be a table of settings"));
    }
    let mut given = given.clone();
    kind.check_references(&mut given)?;
    let mut new = if old.is_null() { json!({}) } else { old.clone() };
    for (name, value) in members(&given) {
        let Some(key) = kind.keys().iter().find(|key| key.name == *name) else {
            let hint = spelling::suggestion(name, kind.keys().iter().map(|key| key.name.as_str()));
            return Err(Fault { path: vec![name.clone()], text: format!("There is no such key{hint}") });
        };
        if *value == old[name] {
            continue;
        }
        let is_cleared = lists(kind.optional, name) && *value == "none";
        let value =
            if is_cleared { Value::Null } else { key.read(&old[name], value).map_err(|why| fault(name, why))? };
        if !lists(IDENTITY, name) && (old.is_null() || !lists(kind.initial, name)) {
            new[name] = value;
        }
    }
    let mut new = tidy(new);
    for tag in items(&new["tags"]).iter().filter(|tag| !items(&old["tags"]).contains(tag)) {
        model::tags::check(tag.as_str().unwrap_or_default()).map_err(|why| fault("tags", why))?;
    }
    (kind.normalise)(&Given { state, old, given: &given }, &mut new)?;
    Ok(kind.canonical(new))
}
