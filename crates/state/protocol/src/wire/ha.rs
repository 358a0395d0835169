//! Replies about automatic failover and forced recovery.

use model::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Reply to [`Request::Recover`](super::Request::Recover).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Recovery {
    /// The last master that this node knows of.
    pub master: Option<String>,
    /// Nodes that have to be asserted off: all the others.
    pub others: Vec<String>,
    /// Those that are still reachable, and on which network. If there are any, the recovery is refused.
    pub answering: Vec<String>,
    /// What may be lost, one sentence per mirrored disk.
    pub risks: Vec<String>,
    /// The new incarnation, if the recovery was performed.
    pub incarnation: Option<u64>,
}

/// Reply to [`Request::Why`](super::Request::Why).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Why {
    /// `instance` or `node`.
    pub kind: String,
    pub name: String,
    /// The current state, one sentence per entry.
    pub now: Vec<String>,
    /// What happened, oldest first.
    pub events: Vec<WhyEvent>,
}

/// An event in the history of an instance or node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WhyEvent {
    /// Time of the event.
    pub at: Timestamp,
    /// Human-readable description, with the evidence.
    pub text: String,
    /// Machine-readable record.
    pub record: model::Record,
}

/// The maximum takeover time of an instance.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct InstanceBound {
    pub instance: String,
    pub node: String,
    /// The terms of the sum, in milliseconds and in order: `election`, `wait`, then `commit`, `promote` and `start`, or
    /// instead of these three `measured`, their total in the instance's slowest takeover.
    pub terms: Vec<(String, u64)>,
    /// `max(election, wait)` plus the other terms, in milliseconds; `None` if there is no automatic takeover.
    pub total_ms: Option<u64>,
    /// Why there is no automatic takeover, or how the last one went.
    pub note: Option<String>,
}

/// What happens if a node dies now.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodePlan {
    pub node: String,
    /// Whether the takeover is automatic.
    pub automatic: bool,
    /// Why it is not automatic.
    pub note: Option<String>,
    /// Its instances, in the order in which they are taken over.
    pub instances: Vec<PlannedMove>,
}

/// What happens to one instance.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PlannedMove {
    pub instance: String,
    /// Target node, if there is one.
    pub to: Option<String>,
    /// Memory that it needs there, MiB.
    pub memory_mib: u64,
    /// Why that node was chosen, or why none was.
    pub reason: String,
}

/// The lease status of a node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NodeLease {
    pub node: String,
    /// The node's generation.
    #[serde(rename = "life")]
    pub generation: u64,
    /// Whether this generation was declared dead.
    pub dead: bool,
    /// Whether this generation ended with a planned shutdown.
    #[serde(default)]
    pub left: bool,
    /// Whether it may be declared dead without an operator.
    pub armed: bool,
    /// Milliseconds since the start of the latest confirmed round that granted the node a lease.
    pub age_ms: Option<u64>,
    /// Why it is not armed, one sentence.
    pub note: Option<String>,
    /// How the node is fenced once it is declared dead: by its fence agent or its watchdog.
    #[serde(default)]
    pub proof: Option<String>,
    /// Whether it runs its guests without a lease. It is not declared dead automatically then; `note` says why.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub exempt: bool,
}

/// When nodes are exempted from their leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ExemptAfter {
    /// After a voter has been absent for this many seconds.
    Seconds(u32),
    Never,
}

/// The result of testing a fence agent from one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceTest {
    /// The node that the agent controls.
    pub node: String,
    pub agent: String,
    /// The node that ran it.
    pub from: String,
    /// Whether the node is powered on, or the agent's error.
    pub on: Result<bool, String>,
}
