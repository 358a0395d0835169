//! Settings and changes as lines of TOML.

use protocol::config::{Action, Change, Settings};
use serde_json::{Value, json};

use crate::kinds;
use crate::values::{into_table, is_unset, leaves, members};

/// Returns the path of an object.
pub fn path(kind: &str, name: &str) -> Vec<String> {
    [kind, name].into_iter().filter(|key| !key.is_empty()).map(str::to_owned).collect()
}

/// Returns a dotted key.
pub fn key(path: &[String]) -> String {
    let is_bare = |key: &str| {
        !key.is_empty() && key.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-'))
    };
    Vec::from_iter(path.iter().map(|key| if is_bare(key) { key.clone() } else { value(&json!(key)) })).join(".")
}

/// Returns a value on one line.
pub fn value(given: &Value) -> String {
    let member = |(name, inner): (&String, &Value)| format!("{} = {}", key(std::slice::from_ref(name)), value(inner));
    match given {
        Value::Null => "not set".into(),
        Value::Array(items) => format!("[{}]", Vec::from_iter(items.iter().map(value)).join(", ")),
        Value::Object(table) if table.is_empty() => "{}".into(),
        Value::Object(table) => format!("{{ {} }}", Vec::from_iter(table.iter().map(member)).join(", ")),
        // TOML has JSON's escapes, and needs one more.
        scalar => base::text::escaped(&scalar.to_string(), &[]).into_owned(),
    }
}

/// Returns what messages call an object of a section.
pub fn noun(section: &str) -> &'static str {
    kinds::find(section).map_or("object", |kind| kind.noun)
}

/// Returns what a change does, as in `add network 'lan'`.
pub fn title(change: &Change) -> String {
    let noun = noun(&change.kind);
    match (change.action, change.name.as_str()) {
        (action, "") => format!("{} {noun}", action.as_str()),
        (Action::Rename, name) => {
            let from = change.after.get("renamed_from").and_then(Value::as_str).unwrap_or_default();
            format!("rename {noun} '{from}' to '{name}'")
        }
        (action, name) => format!("{} {noun} '{name}'", action.as_str()),
    }
}

/// One value that a change sets.
pub struct Setting {
    /// Its path within the object.
    pub path: Vec<String>,
    pub before: Value,
    pub after: Value,
}

pub fn settings(change: &Change) -> Vec<Setting> {
    let (before, after) = (json!(change.before), json!(change.after));
    let setting =
        |(path, before, after): (_, &Value, &Value)| Setting { path, before: before.clone(), after: after.clone() };
    leaves(&before, &after).into_iter().map(setting).collect()
}

/// Returns a line for each value that a change sets.
pub fn details(change: &Change) -> Vec<String> {
    let line = |Setting { path, before, after }| match change.action {
        Action::Add => format!("{} = {}", key(&path), value(&after)),
        Action::Remove => format!("{} was {}", key(&path), value(&before)),
        _ => format!("{}: {} -> {}", key(&path), value(&before), value(&after)),
    };
    if change.action == Action::Rename { Vec::new() } else { settings(change).into_iter().map(line).collect() }
}

/// Like [`details`], for every admin: without references, and without the keys that only root and owners may read.
pub fn public_details(change: &Change) -> Vec<String> {
    let Some(kind) = kinds::find(&change.kind) else { return Vec::new() };
    let mut change = change.clone();
    crate::withhold(&mut change);
    for settings in [&mut change.before, &mut change.after] {
        let mut object = json!(settings);
        // A client may have written the secret in place of its reference.
        kind.visit_secrets(&mut object, &mut |_, reference| *reference = "(secret)".into());
        *settings = into_table(object);
    }
    // One long value, such as a certificate, must leave room for the others.
    details(&change).iter().map(|line| format!("{line:.120}")).collect()
}

/// A longer list has a line for each item, so that a diff shows which one has changed.
const LIST_WIDTH: usize = 60;

/// Returns the text of a file. Each setting has a line of its own, and their order is fixed.
pub fn document(document: &Settings) -> String {
    let removable = Vec::from_iter(crate::removable().filter(|section| document.contains_key(*section)));
    let mut text = format!(
        "# The configuration of a Cardume cluster; see 'cardume config --help'.\nversion = {}\n\n\
         # With the next line, objects that this file lacks are differences, and 'apply --prune' removes them.\n\
         # complete = {}\n",
        crate::VERSION,
        value(&json!(removable))
    );
    for kind in kinds::KINDS {
        let Some(section) = document.get(kind.name).filter(|section| !is_unset(section)) else { continue };
        let named = members(section).map(|(name, object)| (name.as_str(), object));
        for (name, object) in if kind.is_single { vec![("", section)] } else { named.collect() } {
            text += &format!("\n[{}]\n", key(&path(kind.name, name)));
            for (path, _, setting) in leaves(&Value::Null, object) {
                let written = match (setting, value(setting)) {
                    (Value::Array(items), line) if line.len() > LIST_WIDTH => {
                        format!("[\n{}]", String::from_iter(items.iter().map(|item| format!("  {},\n", value(item)))))
                    }
                    (_, line) => line,
                };
                text += &format!("{} = {written}\n", key(&path));
            }
        }
    }
    text
}
