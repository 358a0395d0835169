//! Collects the operations that change one object.

use std::collections::BTreeSet;

use model::{State, Timestamp};
use protocol::Opcode;
use protocol::config::{Effect, Fault};
use protocol::op::{OpId, TagKind};
use protocol::wire::Request;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::values::{into_table, is_unset, items, merged};

/// A row of one of the two tables, with its parameters.
#[derive(Clone, Debug, Serialize)]
#[serde(untagged)]
pub enum Operation {
    /// The opcodes of a change form as few jobs as hold them, which follow the change's requests.
    Job(Box<Opcode>),
    /// A request that sets a password has it in place of the hash, because hashing needs randomness.
    Request(Box<Request>),
}

impl Operation {
    pub fn opcode(&self) -> Option<&Opcode> {
        match self {
            Self::Job(opcode) => Some(opcode),
            Self::Request(_) => None,
        }
    }
}

pub(crate) struct Edit<'a> {
    pub state: &'a State,
    pub now: Timestamp,
    pub name: &'a str,
    /// The object's settings; `null` if it is new.
    pub old: Value,
    /// Its settings afterwards.
    pub new: Value,
    /// The [delta](crate::values::delta) between them.
    pub changed: Value,
    pub operations: Vec<Operation>,
    pub effects: BTreeSet<Effect>,
    /// Set where the table's role does not show that only root or an owner may do it.
    pub needs_root: bool,
}

/// Returns a fault at a place in an object, such as `disks/0`.
pub(crate) fn fault(place: &str, text: impl Into<String>) -> Fault {
    Fault { path: place.split('/').filter(|key| !key.is_empty()).map(str::to_owned).collect(), text: text.into() }
}

/// Converts settings, and blames `place` for an error.
pub(crate) fn typed<T: DeserializeOwned>(place: &str, value: &Value) -> Result<T, Fault> {
    T::deserialize(value).map_err(|error| fault(place, error.to_string().replace('`', "'")))
}

impl Edit<'_> {
    pub fn is_new(&self) -> bool {
        self.old.is_null()
    }

    pub fn changes(&self, key: &str) -> bool {
        self.changed.get(key).is_some()
    }

    /// Returns the items that a list gains, and those that it loses.
    pub fn list_changes(&self, key: &str) -> (Vec<Value>, Vec<Value>) {
        let (old, new) = (items(&self.old[key]), items(&self.new[key]));
        let except =
            |these: &[Value], those: &[Value]| these.iter().filter(|item| !those.contains(item)).cloned().collect();
        (except(new, old), except(old, new))
    }

    /// Adds an opcode with the parameters of both tables.
    pub fn job(&mut self, op: OpId, object: &Value, settings: &Value) -> Result<(), Fault> {
        let opcode = Opcode::read(op.as_str(), into_table(merged(settings, object)))
            .map_err(|failure| fault(&failure.cause.parameter.unwrap_or_default(), failure.text))?;
        self.operations.push(Operation::Job(Box::new(opcode)));
        Ok(())
    }

    /// Like [`Self::job`], unless there are no settings.
    pub fn modify(&mut self, op: OpId, object: &Value, settings: &Value) -> Result<(), Fault> {
        if is_unset(settings) { Ok(()) } else { self.job(op, object, settings) }
    }

    pub fn request(&mut self, request: impl Into<Request>) {
        self.operations.push(Operation::Request(Box::new(request.into())));
    }

    /// Adds the opcodes for the key `tags`.
    pub fn tags(&mut self, kind: TagKind) -> Result<(), Fault> {
        let object = json!({"kind": kind, "name": Some(self.name).filter(|name| !name.is_empty())});
        let (added, removed) = self.list_changes("tags");
        // Added first: a guest must not be without the tag of a rule set or a schedule in between.
        for (op, tags) in [(OpId::TagsSet, added), (OpId::TagsDel, removed)] {
            if !tags.is_empty() {
                self.job(op, &object, &json!({"tags": tags}))?;
            }
        }
        Ok(())
    }
}

/// Writes `word` for each value that goes, as the opcodes want it.
pub(crate) fn clearing(changed: &Value, word: &str) -> Value {
    let spell = |(key, value): (String, Value)| (key, if value.is_null() { word.into() } else { value });
    into_table(changed.clone()).into_iter().map(spell).collect()
}
