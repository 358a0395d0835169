//! The requests and replies of `cardume config`. The crate `configuration` defines the document that they carry.

use std::collections::{BTreeMap, BTreeSet};

use model::Secret;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// Sections by kind, objects by name, or settings by key.
pub type Settings = Map<String, Value>;

/// Parameters of a plan.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PlanConfig {
    /// The content of a configuration file. `GET /2/config/schema` describes it.
    pub document: Settings,
    /// Whether the removals will be made. If this is not given, a removal that would be refused is only a warning.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prune: Option<bool>,
}

/// Parameters of the execution of one change.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ApplyConfigChange {
    /// A change of a plan. Send them in their order, each after the job of the previous one has succeeded.
    pub change: Box<Change>,
    /// Allow it to remove the object.
    #[serde(default)]
    pub prune: bool,
    /// The effects that it may have.
    #[serde(default)]
    pub allow: BTreeSet<Effect>,
    /// The secret for each of its `references`.
    #[serde(default)]
    #[schemars(with = "BTreeMap<String, String>")]
    pub secret_values: BTreeMap<String, Secret>,
}

/// What would make the cluster agree with a document.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Plan {
    /// In the order of their execution.
    pub changes: Vec<Change>,
    /// Why the document can't be applied. If there is one, the changes are incomplete.
    pub faults: Vec<Fault>,
    /// What the changes together cost in protection against the loss of a server, in sentences.
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// An error in a document.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Fault {
    /// The keys that lead to it, from the top of the document.
    pub path: Vec<String>,
    /// What is wrong.
    pub text: String,
}

/// The change of one object.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Change {
    /// The section of the document, such as `networks`.
    pub kind: String,
    /// The object's name; empty in a section without objects, such as `cluster`.
    pub name: String,
    /// What happens to the object.
    pub action: Action,
    /// The object's UUID, if it exists and has one.
    pub uuid: Option<String>,
    /// The present values of the keys that change. The change is refused if they are different by then.
    pub before: Settings,
    /// Their new values.
    pub after: Settings,
    /// What must be allowed.
    pub effects: BTreeSet<Effect>,
    /// The secrets that it needs, as `env:NAME` or `file:PATH`. Only the client resolves these.
    pub references: BTreeSet<String>,
}

/// What a change does to its object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "ConfigAction")]
pub enum Action {
    Add,
    Modify,
    Rename,
    Remove,
}

impl Action {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Add => "add",
            Self::Modify => "modify",
            Self::Rename => "rename",
            Self::Remove => "remove",
        }
    }
}

/// A harm that a change does only with permission.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Effect {
    /// Delete disks with their data
    DestroyDisks,
    /// Shut down running guests
    StopGuests,
    /// Let backups or records be deleted sooner
    ShortenRetention,
}

impl Effect {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::DestroyDisks => "destroy-disks",
            Self::StopGuests => "stop-guests",
            Self::ShortenRetention => "shorten-retention",
        }
    }
}
