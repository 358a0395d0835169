//! Alerts in the daemon's API, and the message that a target receives.

use clap::Args;
use model::Timestamp;
use model::alert::{Channel, Scope, Silence};
use model::health::{ObjectKind, Severity};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The code of the items that give the account of a takeover.
pub const TAKEOVER: &str = "takeover";
/// The code of the item for a guest that has stopped unexpectedly.
pub const CRASH: &str = "crash";
/// The code of items about damage to a replica that the cluster has repaired.
pub const REPAIR: &str = "repair";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AddAlertTarget {
    /// The name of the target.
    pub name: String,
    /// How it is reached.
    #[schemars(with = "Map<String, Value>")]
    pub channel: Box<Channel>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AlertChannel {
    /// The name of the target.
    pub name: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ModifyAlertTarget {
    /// The name of the target.
    pub name: String,
    /// How it is reached. The kind has to stay the same.
    #[schemars(with = "Map<String, Value>")]
    pub channel: Box<Channel>,
    /// Refuse the request unless this is still the channel, as it is shown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Map<String, Value>>")]
    pub previous: Option<Box<Channel>>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct RemoveAlertTarget {
    /// The name of the target.
    pub name: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct TestAlertTarget {
    /// The name of the target.
    pub name: String,
    /// The server that sends it (default: the master).
    #[arg(long)]
    pub node: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetSilence {
    /// What it covers: a target, a code and an object, each of which is optional.
    #[serde(default)]
    #[schemars(with = "Map<String, Value>")]
    pub scope: Scope,
    /// Seconds from now.
    pub duration_s: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct EndSilence {
    #[schemars(with = "Map<String, Value>")]
    pub scope: Scope,
}

/// Describes a scope for the audit log, in bounded length.
pub(crate) fn describe_scope(Scope { target, code, object }: &Scope) -> String {
    let [target, code, object] = [target, code, object].map(|it| it.as_deref().unwrap_or("*"));
    format!("target={target:.64} code={code:.64} object={object:.255}")
}

/// The targets and the silences. Has no secrets.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AlertReport {
    /// Sorted by name.
    pub targets: Vec<TargetInfo>,
    /// Those that have not ended.
    pub silences: Vec<Silence>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "AlertTargetInfo")]
pub struct TargetInfo {
    pub name: String,
    /// `webhook`, `mail`, `command` or `heartbeat`.
    pub kind: String,
    /// The server of a URL, the recipient and server of a mail, or the program.
    pub destination: String,
    /// The number of items in its next message.
    pub pending: usize,
    /// The error, while deliveries keep failing.
    pub failure: Option<String>,
}

/// What a target receives. No text has control characters, except for the line breaks of `text`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Message {
    /// The name of the cluster.
    pub cluster: String,
    /// The server that sends it.
    pub sender: String,
    /// The highest severity of what has happened or begun, and has not ended in the same message.
    pub severity: Option<Severity>,
    /// A summary in one line.
    pub subject: String,
    /// The items, for people.
    pub text: String,
    /// The items, oldest first. A test message has none.
    pub items: Vec<Item>,
}

/// One piece of news.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Item {
    /// What kind of news it is.
    pub change: Change,
    /// The sequence number of its event, if it comes from one.
    pub seq: Option<u64>,
    /// When it began, ended or happened.
    pub at: Timestamp,
    /// The problem's code, [`TAKEOVER`], [`CRASH`] or [`REPAIR`].
    pub code: String,
    /// How urgent it is, or was.
    pub severity: Severity,
    pub kind: ObjectKind,
    /// The name of the object.
    pub name: String,
    /// The object's tags.
    pub tags: Vec<String>,
    /// What is or was wrong, or what happened.
    pub text: String,
    /// What to do; may be empty.
    pub advice: String,
}

/// The kind of an [`Item`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// A problem is open, or its severity has changed.
    Began,
    /// A problem is over.
    Ended,
    /// Something has happened that has no duration.
    Happened,
}
