//! Operations on JSON values. An absent key, `null` and an empty table all mean that nothing is set.

use std::collections::BTreeSet;

use protocol::config::Settings;
use serde_json::Value;

pub(crate) fn members(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

pub(crate) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Returns whether a list of words has `word`.
pub(crate) fn lists(words: &str, word: &str) -> bool {
    words.split_ascii_whitespace().any(|listed| listed == word)
}

/// Returns the members of a table that a list of words names.
pub(crate) fn only(table: &Value, keys: &str) -> Value {
    members(table).filter(|(key, _)| lists(keys, key)).map(|(key, value)| (key.clone(), value.clone())).collect()
}

/// Returns the other members.
pub(crate) fn without(table: &Value, keys: &str) -> Value {
    members(table).filter(|(key, _)| !lists(keys, key)).map(|(key, value)| (key.clone(), value.clone())).collect()
}

pub(crate) fn into_table(value: Value) -> Settings {
    if let Value::Object(table) = value { table } else { Settings::new() }
}

pub(crate) fn is_unset(value: &Value) -> bool {
    value.is_null() || value.as_object().is_some_and(Settings::is_empty)
}

/// Drops the members that set nothing.
pub(crate) fn tidy(value: Value) -> Value {
    match value {
        Value::Object(table) => {
            table.into_iter().map(|(key, value)| (key, tidy(value))).filter(|(_, value)| !is_unset(value)).collect()
        }
        Value::Array(items) => items.into_iter().map(tidy).collect(),
        other => other,
    }
}

/// Lays `given` over `old`. Tables are merged, and a list is one value.
pub(crate) fn merged(old: &Value, given: &Value) -> Value {
    let (Value::Object(table), Value::Object(changes)) = (old, given) else { return given.clone() };
    let mut table = table.clone();
    table.extend(changes.iter().map(|(key, value)| (key.clone(), merged(&old[key], value))));
    Value::Object(table)
}

/// Returns the keys in which two tables differ.
pub(crate) fn differing<'a>(old: &'a Value, new: &'a Value) -> BTreeSet<&'a String> {
    members(old).chain(members(new)).map(|(key, _)| key).filter(|key| old[key.as_str()] != new[key.as_str()]).collect()
}

/// Returns the least that turns the table `old` into `new`, with `null` for each value that goes.
pub(crate) fn delta(old: &Value, new: &Value) -> Value {
    let member = |key: &String| {
        let (old, new) = (&old[key], &new[key]);
        // A policy's standard size can only be reset as a whole.
        let is_table = new.is_object() || old.is_object() && key != "std";
        (key.clone(), if is_table { delta(old, new) } else { new.clone() })
    };
    differing(old, new).into_iter().map(member).collect()
}

/// Returns each value that differs between two tables, with its path, as it is in `old` and in `new`.
pub(crate) fn leaves<'a>(old: &'a Value, new: &'a Value) -> Vec<(Vec<String>, &'a Value, &'a Value)> {
    let mut found = Vec::new();
    for key in differing(old, new) {
        let (old, new) = (&old[key], &new[key]);
        let inner = if old.is_object() || new.is_object() { leaves(old, new) } else { vec![(Vec::new(), old, new)] };
        found.extend(inner.into_iter().map(|(path, old, new)| ([vec![key.clone()], path].concat(), old, new)));
    }
    found
}

/// Calls `visitor` with the path and the value of each place that matches `pattern`, such as `nics/*/network`.
pub(crate) fn visit(value: &mut Value, pattern: &str, visitor: &mut dyn FnMut(&[String], &mut Value)) {
    fn descend(value: &mut Value, steps: &[&str], path: &[String], visitor: &mut dyn FnMut(&[String], &mut Value)) {
        let [step, rest @ ..] = steps else { return visitor(path, value) };
        let children: Vec<(String, &mut Value)> = match value {
            Value::Object(table) => table.iter_mut().map(|(key, value)| (key.clone(), value)).collect(),
            Value::Array(items) => {
                items.iter_mut().enumerate().map(|(index, item)| (index.to_string(), item)).collect()
            }
            _ => Vec::new(),
        };
        for (key, child) in children.into_iter().filter(|(key, _)| *step == "*" || key == step) {
            descend(child, rest, &[path, &[key]].concat(), visitor);
        }
    }
    descend(value, &Vec::from_iter(pattern.split('/')), &[], visitor);
}

/// Returns whether `text` is one of the strings in `value`.
pub(crate) fn contains(value: &Value, text: &str) -> bool {
    match value {
        Value::Object(table) => table.values().any(|value| contains(value, text)),
        Value::Array(items) => items.iter().any(|item| contains(item, text)),
        other => other.as_str() == Some(text),
    }
}
