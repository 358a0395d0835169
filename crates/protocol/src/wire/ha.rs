//! Replies about automatic failover and forced recovery.

use model::Timestamp;
use serde::{Deserialize, Serialize};

/// Reply to [`Request::Recover`](super::Request::Recover).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Recovery {
    /// The last master that this node knows of.
    pub master: Option<String>,
    /// Nodes that have to be asserted off: all the others.
    pub others: Vec<String>,
    /// Those of them that answer, on which network; nothing is done then.
    pub answering: Vec<String>,
    /// Per mirrored disk, in sentences, what may be lost.
    pub risks: Vec<String>,
    /// The new incarnation, once it was done.
    pub incarnation: Option<u64>,
}

/// Reply to [`Request::Why`](super::Request::Why).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Why {
    /// `instance` or `node`.
    pub kind: String,
    /// Its name.
    pub name: String,
    /// How it is now, one sentence each.
    pub now: Vec<String>,
    /// What happened, oldest first.
    pub events: Vec<WhyEvent>,
}

/// One thing that happened.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WhyEvent {
    /// When.
    pub at: Timestamp,
    /// What, for people, with its evidence.
    pub text: String,
    /// What, for programs.
    pub record: model::Record,
}

/// How long a takeover of one instance takes at the most.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct InstanceBound {
    /// Its name.
    pub instance: String,
    /// Its node.
    pub node: String,
    /// Milliseconds by name, in the order of the sum: `election`, `wait`, then `commit`, `promote`, `start`, or `measured` for
    /// these three together, as they were in its slowest takeover.
    pub terms: Vec<(String, u64)>,
    /// `max(election, wait)` and the other terms, milliseconds; `None`: nobody takes it over by itself.
    pub total_ms: Option<u64>,
    /// Why nobody does; or, how the last takeover went.
    pub note: Option<String>,
}

/// What happens if a node dies now.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NodePlan {
    /// Its name.
    pub node: String,
    /// Whether that happens by itself.
    pub automatic: bool,
    /// Why not.
    pub note: Option<String>,
    /// Its instances, in the order in which they are taken over.
    pub instances: Vec<PlannedMove>,
}

/// What happens to one instance.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PlannedMove {
    /// Its name.
    pub instance: String,
    /// Where it goes; `None`: nowhere.
    pub to: Option<String>,
    /// Memory that it needs there, MiB.
    pub memory_mib: u64,
    /// Why there, or why nowhere.
    pub reason: String,
}

/// How a node's lease is.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NodeLease {
    /// Its name.
    pub node: String,
    /// Its life.
    pub life: u64,
    /// Whether that was declared dead.
    pub dead: bool,
    /// Whether it ended as planned instead.
    #[serde(default)]
    pub left: bool,
    /// Whether it may be declared dead without an operator.
    pub armed: bool,
    /// How long ago the newest confirmed round began that granted it a lease, milliseconds.
    pub age_ms: Option<u64>,
    /// Why it is not armed, one sentence.
    pub note: Option<String>,
    /// What proves that it is off when it was declared dead: its fence agent, or its watchdog.
    #[serde(default)]
    pub proof: Option<String>,
    /// Whether it runs its guests without a lease. It is not declared dead automatically then; `note` says why.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub exempt: bool,
}

/// When nodes are exempted from their leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ExemptAfter {
    /// When a voter has been absent for so long.
    Seconds(u32),
    /// Not at all.
    Never,
}

/// What came of asking a fence agent from one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceTest {
    /// The node that it is for.
    pub node: String,
    /// The agent.
    pub agent: String,
    /// The node that ran it.
    pub from: String,
    /// Whether the machine is on, or why that is not known.
    pub on: Result<bool, String>,
}
