//! An instance's [timeline](model::timeline) as clients read it (`docs/operating/history.md`).

use model::timeline::EntryKind;
use model::{JobId, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Reply to [`Request::InstanceHistory`](crate::wire::Request::InstanceHistory).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TimelineReport {
    /// The events, oldest first.
    pub events: Vec<TimelineEvent>,
    /// How many events are no longer kept.
    pub dropped: u64,
}

/// One event of an instance.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TimelineEvent {
    /// When it was recorded.
    pub at: Timestamp,
    /// Its stable type.
    #[serde(rename = "type")]
    pub kind: EntryKind,
    /// The names and amounts in the text, for translations.
    pub details: Vec<String>,
    /// What happened, in English.
    pub text: String,
    /// The job that caused it.
    pub job: Option<JobId>,
    /// That job's user.
    pub user: Option<String>,
    /// How often it happened in a row.
    pub times: u32,
}
