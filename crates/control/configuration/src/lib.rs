//! The cluster's configuration as a document, for `cardume config` and `cardume backup restore-config`.
//!
//! A document is JSON with a section for each [kind](kinds) of object; [`file`] reads and writes it as TOML. Most keys
//! of a kind are the parameters of its opcode, so they have that opcode's schema, spellings and checks.
//!
//! [`export`] turns the state into a document. [`plan`] lays a document over that export, and returns a change for each
//! object that then differs. [`prepare`] turns one change into ordinary operations, if the object is still as the plan
//! saw it. All three are pure. A document has only references to secrets, and [`prepare`] gets their values.

mod compare;
mod edit;
pub mod file;
mod keys;
mod kinds;
mod plan;
pub mod restore;
mod secrets;
pub mod text;
mod values;

use model::State;
use model::caller::has_root_rights;
use protocol::config::{Change, Settings};
use serde_json::{Value, json};

pub use self::edit::Operation;
use self::kinds::{KINDS, Kind};
pub use self::plan::{Planned, compare, operations, plan, prepare};
pub use self::secrets::Reference;

/// The version of the document's format.
const VERSION: u64 = 1;

/// Returns the names of the sections, in the order in which a plan changes them.
pub fn sections() -> impl Iterator<Item = &'static str> {
    KINDS.iter().map(|kind| kind.name)
}

/// Returns the sections whose objects a file can remove.
fn removable() -> impl Iterator<Item = &'static str> {
    KINDS.iter().filter(|kind| kind.remove.is_some()).map(|kind| kind.name)
}

/// Returns the configuration, without the keys that `caller` may not read.
pub fn export(state: &State, caller: &str) -> Settings {
    let section = |kind: &Kind| {
        let mut objects = kind.objects(state);
        if !has_root_rights(caller) {
            objects.values_mut().for_each(|object| *object = values::without(object, kind.root_only));
        }
        if kind.is_single { objects.remove("").unwrap_or_else(|| json!({})) } else { json!(objects) }
    };
    let sections = KINDS.iter().map(|kind| (kind.name.to_owned(), section(kind)));
    sections.chain([("version".to_owned(), json!(VERSION))]).collect()
}

/// Removes the keys that name instances. In the export of a state without its instances, they would say that there are none.
pub fn omit_instances(document: &mut Settings) {
    for kind in KINDS {
        let patterns = kind.mentions.iter().filter(|(_, section)| *section == "instances");
        let keys = Vec::from_iter(patterns.filter_map(|(pattern, _)| pattern.split('/').next())).join(" ");
        let Some(Value::Object(objects)) = document.get_mut(kind.name).filter(|_| !keys.is_empty()) else { continue };
        objects.values_mut().for_each(|object| *object = values::without(object, &keys));
    }
}

/// Takes the keys that only root and owners may read out of a change, and returns their paths.
pub(crate) fn withhold(change: &mut Change) -> Vec<Vec<String>> {
    let object = text::path(&change.kind, &change.name);
    let keys = kinds::find(&change.kind).into_iter().flat_map(|kind| kind.root_only.split_ascii_whitespace());
    let mut withheld = Vec::new();
    for key in keys {
        let (before, after) = (change.before.remove(key), change.after.remove(key));
        if before.is_some() || after.is_some() {
            withheld.push([&object[..], &[key.to_owned()]].concat());
        }
    }
    withheld
}

/// Returns the JSON Schema of a document.
pub fn schema() -> Value {
    let table =
        |properties: Settings| json!({"type": "object", "properties": properties, "additionalProperties": false});
    let mut sections = Settings::new();
    for kind in KINDS {
        let object = table(kind.keys().iter().map(|key| (key.name.clone(), key.schema.clone())).collect());
        let section = if kind.is_single { object } else { json!({"type": "object", "additionalProperties": object}) };
        sections.insert(kind.name.into(), section);
    }
    sections.insert("version".into(), json!({"const": VERSION, "description": "The version of the format."}));
    let complete = json!({
        "type": "array",
        "items": {"enum": Vec::from_iter(removable())},
        "description": "The sections that list all objects of their kind. 'config apply --prune' removes the others.",
    });
    sections.insert("complete".into(), complete);
    let mut schema = table(sections);
    schema["$schema"] = "http://json-schema.org/draft-07/schema#".into();
    schema["title"] = "The configuration of a Cardume cluster".into();
    schema
}
