//! The table of the kinds of objects.

mod access;
mod backups;
mod certificate;
mod cluster;
mod devices;
pub(crate) mod instances;
mod networks;
mod people;
pub(crate) mod projects;
mod standby;
mod storage;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use model::{Command, InstanceId, State, Uuid};
use protocol::config::Fault;
use serde_json::Value;

use crate::edit::Edit;
use crate::keys::Key;
use crate::restore::Source;
use crate::values::tidy;

/// An object comes after those that it can mention. A plan adds and modifies in this order, and removes in reverse.
pub(crate) const KINDS: &[Kind] = &[
    cluster::CLUSTER,
    cluster::GROUPS,
    cluster::NODES,
    storage::POOLS,
    storage::IMAGES,
    networks::NETWORKS,
    cluster::RULES,
    instances::INSTANCES,
    networks::FIREWALL,
    networks::SERVICES,
    backups::TARGETS,
    backups::SCHEDULES,
    access::ALERTS,
    access::USERS,
    people::DIRECTORIES,
    people::USER_GROUPS,
    projects::PROJECTS,
    cluster::HA,
    certificate::CERTIFICATE,
    standby::STANDBY,
];

/// The keys that say which object is meant, and are no settings.
pub(crate) const IDENTITY: &str = "uuid renamed_from";

/// The settings of each object, by its name.
pub(crate) type Objects = BTreeMap<String, Value>;

type Operations = fn(&mut Edit<'_>) -> Result<(), Fault>;

/// A section of the document. Each list of keys is a string of words.
pub(crate) struct Kind {
    pub name: &'static str,
    /// What messages call one object.
    pub noun: &'static str,
    /// Whether the section is itself the one object, whose name is empty.
    pub is_single: bool,
    define_keys: fn() -> Vec<Key>,
    /// The keys that can't change once the object exists.
    pub fixed: &'static str,
    /// The keys that only say how to create the object. They are not exported, and never differ.
    pub initial: &'static str,
    /// The keys that `none` clears.
    pub optional: &'static str,
    /// The lists that are sets.
    unordered: &'static str,
    /// The keys that only root and owners may read.
    pub root_only: &'static str,
    /// The [patterns](crate::values::visit) of the places that have a secret.
    pub secrets: &'static str,
    /// The patterns of the places that name another object, each with that object's section.
    pub mentions: &'static [(&'static str, &'static str)],
    /// Returns the objects, still with their secrets.
    export: fn(&State) -> Objects,
    /// Returns one of them, where there can be too many to export all for each change of a plan.
    export_one: Option<fn(&State, &str) -> Option<Value>>,
    /// Gives an object's new settings the spelling that its export will have, beyond what each key does alone.
    pub normalise: fn(&Given<'_>, &mut Value) -> Result<(), Fault>,
    /// Adds or modifies an object. A client can skip `normalise`, so whatever protects the cluster is checked here.
    pub operations: Operations,
    pub remove: Option<Operations>,
    /// Whether a removal precedes the additions, which may need what the object holds.
    pub is_removed_first: bool,
    pub renaming: Option<Renaming>,
    pub restoring: Restoring,
    /// Whether only root and owners may restore it, and only from a target that one of them has added.
    pub restoring_needs_trust: bool,
}

/// Which changes `restore-config` makes. It names the others.
#[derive(Clone, Copy)]
pub(crate) enum Restoring {
    Nothing,
    /// It sets what is unset in each of these lists of keys, which has a description.
    Unset(&'static [(&'static str, &'static str)]),
    /// It adds the missing objects.
    Missing,
    /// Likewise, with what a document lacks: a UUID, credentials, or instances that are not restored yet.
    Record(fn(Source<'_>, &str) -> Option<Vec<Command>>),
}

/// What a document says of an object.
pub(crate) struct Given<'a> {
    pub state: &'a State,
    /// The present settings; `null` if the object is new.
    pub old: &'a Value,
    pub given: &'a Value,
}

/// How an object with a UUID gets another name.
pub(crate) struct Renaming {
    /// Returns the command that the operations will commit, and prepares the plan's copy of the state for it.
    pub command: fn(&mut State, Uuid, &str) -> Option<Command>,
    /// They find the old name under the key `renamed_from`.
    pub operations: Operations,
}

const DEFAULTS: Kind = Kind {
    name: "",
    noun: "",
    is_single: false,
    define_keys: Vec::new,
    fixed: "",
    initial: "",
    optional: "",
    unordered: "",
    root_only: "",
    secrets: "",
    mentions: &[],
    export: |_| Objects::new(),
    export_one: None,
    normalise: |_, _| Ok(()),
    operations: |_| Ok(()),
    remove: None,
    is_removed_first: false,
    renaming: None,
    restoring: Restoring::Nothing,
    restoring_needs_trust: false,
};

pub(crate) fn find(name: &str) -> Option<&'static Kind> {
    KINDS.iter().find(|kind| kind.name == name)
}

impl Kind {
    pub fn keys(&self) -> &'static [Key] {
        static KEYS: LazyLock<BTreeMap<&str, Vec<Key>>> =
            LazyLock::new(|| KINDS.iter().map(|kind| (kind.name, kind.all_keys())).collect());
        &KEYS[self.name]
    }

    fn all_keys(&self) -> Vec<Key> {
        let mut keys = (self.define_keys)();
        if self.renaming.is_some() {
            keys.push(Key::of::<Uuid>("uuid", "If an object has this UUID and another name, it is renamed."));
            keys.push(Key::of::<String>(
                "renamed_from",
                "If an object has this name and none the new one, it is renamed.",
            ));
        }
        for key in keys.iter_mut().filter(|key| crate::values::lists(self.optional, &key.name)) {
            key.schema = serde_json::json!({"anyOf": [key.schema, {"const": "none"}]});
        }
        keys
    }

    /// Returns the objects as a document has them.
    pub fn objects(&self, state: &State) -> Objects {
        (self.export)(state).into_iter().map(|(name, object)| (name.clone(), self.finish(&name, object))).collect()
    }

    /// Returns one of them, or `null`.
    pub fn object(&self, state: &State, name: &str) -> Value {
        let object = match self.export_one {
            Some(export) => export(state, name),
            None => (self.export)(state).remove(name),
        };
        object.map(|object| self.finish(name, object)).unwrap_or_default()
    }

    fn finish(&self, name: &str, object: Value) -> Value {
        let mut object = self.canonical(object);
        self.conceal(name, &mut object);
        object
    }

    /// Returns an object without what sets nothing, and with its sets in order.
    pub fn canonical(&self, object: Value) -> Value {
        let mut object = tidy(object);
        for key in self.unordered.split_ascii_whitespace() {
            if let Some(Value::Array(items)) = object.get_mut(key) {
                items.sort_by_cached_key(Value::to_string);
                items.dedup();
            }
        }
        object
    }
}

fn single(object: Value) -> Objects {
    [(String::new(), object)].into()
}

/// Returns `keys` and `more`.
fn with<const N: usize>(mut keys: Vec<Key>, more: [Key; N]) -> Vec<Key> {
    keys.extend(more);
    keys
}

fn tags_key() -> Key {
    Key::of::<BTreeSet<String>>("tags", "All of its tags.")
}

/// Returns the name of an instance that the section `instances` has.
fn instance_name(state: &State, id: InstanceId) -> Option<&str> {
    state.instances.get(&id).filter(|instance| instances::is_listed(state, instance)).map(|instance| &*instance.name)
}
