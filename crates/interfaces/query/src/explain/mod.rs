//! Explanations for `cardume why` and `cardume ha`: what happened to an instance or node and why, what would happen if
//! a node died, and how long that would take. They are built from the state, its history and [`Observations`].

pub(crate) mod events;
mod ha;
mod now;
#[cfg(test)]
mod tests;
pub(crate) mod why;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ha_rules::Times;
use ha_rules::takeover::{Choice, rehearse_without};
use model::{DiskId, JobId, NodeId, State};
use placement::Host;
use protocol::agent::Facts;

pub use ha::{bounds, plans, status};
pub use why::why;

/// What the master knows beyond the replicated state.
#[derive(Default)]
pub struct Observations {
    /// The nodes' resources and guests. A node without an entry did not answer.
    pub facts: BTreeMap<NodeId, Facts>,
    /// The nodes' last reported capacity.
    pub hosts: BTreeMap<NodeId, Host>,
    /// Age of the latest round that could have granted each node a lease.
    pub ages: BTreeMap<NodeId, Duration>,
    /// The nodes that this master has never granted a lease. Their ages are only what its predecessor may have granted.
    pub unheard: BTreeSet<NodeId>,
    /// Each node's remaining grace period.
    pub grace: BTreeMap<NodeId, Duration>,
    /// Why nodes are not armed.
    pub unarmed: BTreeMap<NodeId, String>,
    pub voters: BTreeSet<NodeId>,
    /// The job that a restart of each instance would wait for, by the instance's name.
    pub guest_holders: BTreeMap<String, JobId>,
    /// Why replicas can't be used. Only `why` asks for that.
    pub failed: BTreeMap<(DiskId, NodeId), String>,
    /// The lease timing parameters.
    pub times: Times,
}

impl Observations {
    /// Why a node is not armed: one sentence without a full stop.
    fn why_unarmed(&self, state: &State, node: NodeId) -> String {
        if !state.cluster.as_ref().is_some_and(|cluster| cluster.ha) {
            return "automatic failover is switched off: 'cardume ha arm' switches it on".into();
        }
        self.unarmed.get(&node).cloned().unwrap_or_else(|| "the master has not asked it to arm yet".into())
    }

    /// What would become of a node's instances if it died now.
    fn rehearse(&self, state: &State, node: NodeId) -> Vec<Choice> {
        rehearse_without(state, node, &self.hosts, &self.silent(state))
    }

    fn silent(&self, state: &State) -> BTreeSet<NodeId> {
        state.nodes.keys().copied().filter(|node| !self.has_lease(*node)).collect()
    }

    /// Returns whether a node's guard is currently being granted leases.
    pub(crate) fn has_lease(&self, node: NodeId) -> bool {
        self.ages.get(&node).is_some_and(|age| *age < self.times.lease)
    }
}

/// `node01`, `node01 and node02`, `node01, node02 and node03`.
fn join_names(names: &[String]) -> String {
    match names {
        [] => "no node".into(),
        [one] => one.clone(),
        [most @ .., last] => format!("{} and {last}", most.join(", ")),
    }
}

/// Formats node names with [`join_names`].
pub(crate) fn node_names(state: &State, nodes: impl IntoIterator<Item = NodeId>) -> String {
    join_names(&nodes.into_iter().map(|node| state.node_name(node)).collect::<Vec<_>>())
}

/// Formats a duration in seconds, with two decimals.
fn seconds(duration: Duration) -> String {
    format!("{:.2} s", duration.as_secs_f64())
}
