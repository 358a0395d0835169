//! The reply to [`Request::Checklist`](crate::wire::Request::Checklist).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The steps that protect a new cluster. They follow from its state, so a step can become open again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Checklist {
    /// Whether the cluster was created in the last 30 days.
    pub is_new: bool,
    /// One for each step, in the order in which they are best taken.
    pub items: Vec<Item>,
}

/// A step and its state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Item {
    pub step: Step,
    pub done: bool,
    /// For [`Step::BackupKey`]: the targets whose keys are not checked.
    pub targets: Vec<String>,
}

/// Something that every cluster should have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    /// Two servers are in service.
    SecondServer,
    /// A witness or a third server gives the third vote.
    Witness,
    /// A backup target is not read-only.
    BackupTarget,
    /// A copy of each such target's key has been checked.
    BackupKey,
    /// The schedules cover every instance.
    Schedule,
    /// A schedule makes boot tests, and a backup has passed one.
    BootTest,
    /// An alert target takes messages, and its deliveries are not failing.
    Alerts,
    /// The last drill has passed.
    Drill,
}
