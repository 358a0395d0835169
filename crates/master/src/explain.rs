//! Collects what [`query::explain`] needs besides the replicated state.

use std::collections::BTreeMap;
use std::time::Duration;

use model::State;
use query::explain::Known;

use crate::office::Office;

/// Timeout after which a node counts as not answering.
const LOOK: Duration = Duration::from_millis(900);

/// Returns the observations that are available without querying any node.
pub fn at_hand(office: &Office, state: &State) -> Known {
    let nodes = || state.nodes.keys().copied();
    Known {
        facts: BTreeMap::new(),
        rooms: office.failover().memory.rooms(),
        ages: nodes().filter_map(|id| Some((id, office.desk.age(id)?))).collect(),
        grace: nodes().map(|id| (id, office.desk.grace_left(id))).collect(),
        unarmed: nodes().filter_map(|id| Some((id, office.failover().memory.why_unarmed(id)?))).collect(),
        voters: office.log().status().voters,
        times: office.desk.times(),
    }
}

/// Also queries the nodes' current resources and guests. An unresponsive node costs [`NODE_QUERY_TIMEOUT`].
pub async fn asked(office: &Office, state: &State) -> Known {
    let facts = office.failover().refresh_rooms(state, LOOK).await.into_iter().collect();
    Known { facts, ..at_hand(office, state) }
}
