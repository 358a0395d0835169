//! The event log as clients read it (`docs/operating/events.md`).

use std::fmt;
use std::str::FromStr;

use model::Timestamp;
use model::health::Problem;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The [`EventReport::kind`] of changes to users and tokens, which the remote API shows only to administrators.
pub const USER_CHANGED: &str = "user_changed";

/// A position in the event log, valid on every node. A forced recovery can reuse sequence numbers, so it also names the
/// incarnation in which it was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
pub struct EventId {
    /// The low bits of the incarnation's random ID.
    pub incarnation: u32,
    /// The sequence number.
    pub seq: u64,
}

impl fmt::Display for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}-{}", self.incarnation, self.seq)
    }
}

impl FromStr for EventId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = || {
            let (incarnation, seq) = text.split_once('-').filter(|(incarnation, _)| incarnation.len() == 8)?;
            Some(Self { incarnation: u32::from_str_radix(incarnation, 16).ok()?, seq: seq.parse().ok()? })
        };
        parse().ok_or("expected the 'id' of an event, such as 5f3a9c1e-42")
    }
}

impl TryFrom<String> for EventId {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<EventId> for String {
    fn from(id: EventId) -> Self {
        id.to_string()
    }
}

/// Where reading begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EventStart {
    /// With this many of the newest events.
    Last(u32),
    After(EventId),
}

/// Reply to [`Request::Events`](crate::wire::Request::Events).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct EventPage {
    /// The events, oldest first.
    pub events: Vec<EventReport>,
    /// The position after which to continue.
    pub next: EventId,
    /// Whether further events can be read at once.
    pub more: bool,
    /// Whether the node has a master. If not, the cluster may have newer events.
    pub has_master: bool,
}

/// An event, or the notice that some are missing (`gap`) or void (`reset`).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct EventReport {
    /// The position after which to continue.
    pub id: EventId,
    /// When it was recorded.
    pub at: Timestamp,
    /// Its stable type, such as `instance_started`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The instance that it concerns.
    pub instance: Option<String>,
    /// The nodes that it concerns; for a move, the source and the target.
    pub nodes: Vec<String>,
    /// What happened, in whole sentences.
    pub text: String,
    /// The problem that began or ended.
    pub problem: Option<Problem>,
}
