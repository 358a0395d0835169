//! Collects what [`query::explain`] needs besides the replicated state.

use std::collections::BTreeMap;
use std::time::Duration;

use model::State;
use query::explain::Known;

use crate::office::Office;

/// How long a node may take to tell what it runs, before it counts as one that does not answer.
const LOOK: Duration = Duration::from_millis(900);

/// What is known at once.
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

/// Also what the nodes have and run at this moment. If one does not answer, that costs [`LOOK`].
pub async fn asked(office: &Office, state: &State) -> Known {
    let facts = office.failover().refresh_rooms(state, LOOK).await.into_iter().collect();
    Known { facts, ..at_hand(office, state) }
}
