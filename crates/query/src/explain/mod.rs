//! Explanations: what happened to an instance or a node and why, what would happen if a node died, and how long it would take.
//!
//! The texts are made of the state and its history, and of what the master has [at hand](Known); nothing is decided here.

mod ha;
mod now;
mod sentences;
#[cfg(test)]
mod tests;
mod why;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ha_rules::Times;
use ha_rules::takeover::{Choice, rehearse_without};
use model::{NodeId, State};
use placement::Host;
use protocol::agent::Facts;

pub use ha::{bounds, plans, status};
pub use why::why;

/// What the master knows besides the state.
#[derive(Default)]
pub struct Known {
    /// What nodes have and run. One that is not in it did not answer.
    pub facts: BTreeMap<NodeId, Facts>,
    /// What nodes have room for, as they told last.
    pub rooms: BTreeMap<NodeId, Host>,
    /// How long ago the newest round began that could have granted a node its lease.
    pub ages: BTreeMap<NodeId, Duration>,
    /// How much of its grace period a node has left.
    pub grace: BTreeMap<NodeId, Duration>,
    /// Why nodes are not armed.
    pub unarmed: BTreeMap<NodeId, String>,
    /// Who votes.
    pub voters: BTreeSet<NodeId>,
    /// The times of leases.
    pub times: Times,
}

impl Known {
    /// Why a node is not armed: one sentence without a full stop.
    fn why_unarmed(&self, state: &State, node: NodeId) -> String {
        if !state.cluster.as_ref().is_some_and(|cluster| cluster.ha) {
            return "automatic failover is switched off: 'cardume ha arm' switches it on".into();
        }
        self.unarmed.get(&node).cloned().unwrap_or_else(|| "the master has not asked it to arm yet".into())
    }

    /// What would become of a node's instances if it died now.
    fn rehearse(&self, state: &State, node: NodeId) -> Vec<Choice> {
        rehearse_without(state, node, &self.rooms, &self.silent(state))
    }

    fn silent(&self, state: &State) -> BTreeSet<NodeId> {
        state.nodes.keys().copied().filter(|node| !self.is_served(*node)).collect()
    }

    /// Whether a node's guard gets leases: it is there, and heard.
    fn is_served(&self, node: NodeId) -> bool {
        self.ages.get(&node).is_some_and(|age| *age < self.times.lease)
    }
}

/// `node01`, `node01 and node02`, `node01, node02 and node03`.
fn listed(names: &[String]) -> String {
    match names {
        [] => "nobody".into(),
        [one] => one.clone(),
        [most @ .., last] => format!("{} and {last}", most.join(", ")),
    }
}

/// Names of nodes, as in [`listed`].
fn named(state: &State, nodes: impl IntoIterator<Item = NodeId>) -> String {
    listed(&nodes.into_iter().map(|node| state.node_name(node)).collect::<Vec<_>>())
}

/// Seconds, with two decimals.
fn seconds(duration: Duration) -> String {
    format!("{:.2} s", duration.as_secs_f64())
}
