//! Collects what [`query::explain`] needs besides the replicated state.

use std::collections::BTreeMap;
use std::time::Duration;

use model::State;
use query::explain::Observations;

use crate::term::MasterTerm;

/// Timeout after which a node counts as not answering.
const NODE_QUERY_TIMEOUT: Duration = Duration::from_millis(900);

/// Returns the observations that are available without querying any node.
pub fn local_observations(master_term: &MasterTerm, state: &State) -> Observations {
    let nodes = || state.nodes.keys().copied();
    Observations {
        facts: BTreeMap::new(),
        hosts: master_term.failover().memory.hosts(),
        ages: nodes().filter_map(|id| Some((id, master_term.lease_server.age(id)?))).collect(),
        unheard: nodes().filter(|id| !master_term.lease_server.has_granted(*id)).collect(),
        grace: nodes().map(|id| (id, master_term.lease_server.grace_left(id))).collect(),
        unarmed: nodes().filter_map(|id| Some((id, master_term.failover().memory.why_unarmed(id)?))).collect(),
        voters: master_term.log().status().voters,
        guest_holders: master_term.guest_holders(state),
        failed: BTreeMap::new(),
        times: master_term.lease_server.times(),
    }
}

/// Also queries the nodes' current resources and guests. An unresponsive node costs [`NODE_QUERY_TIMEOUT`].
pub async fn observe(master_term: &MasterTerm, state: &State) -> Observations {
    let facts = master_term.failover().refresh_capacity(state, NODE_QUERY_TIMEOUT).await.into_iter().collect();
    Observations { facts, ..local_observations(master_term, state) }
}

/// Also queries which replicas have failed.
pub async fn observe_with_replicas(master_term: &MasterTerm, state: &State) -> Observations {
    let (observed, failed) =
        tokio::join!(observe(master_term, state), master_term.failed_replicas(state, NODE_QUERY_TIMEOUT));
    Observations { failed, ..observed }
}
