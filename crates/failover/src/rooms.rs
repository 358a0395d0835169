//! What the nodes have room for: asked in the background, because nobody has the time when a node has died.

use std::time::Duration;

use ha::takeover::Room;
use jobs::agent::{Call, Reply};
use model::{NodeId, State};

use crate::{Failover, lock};

/// How often the nodes are asked, or once a lease: where that is long, machines are slow.
const EVERY: Duration = Duration::from_secs(5);
/// How often they look at their volumes, too. No takeover needs those, and LVM reads all disks to answer; but where that takes
/// long, a listing shows what was found last.
const VOLUMES: Duration = Duration::from_secs(60);
/// How long one may take to answer.
const ANSWER: Duration = Duration::from_secs(2);

impl Failover<'_> {
    /// Keeps account of it until it is dropped.
    pub(crate) async fn keep_rooms(&self) {
        let mut volumes_due = self.master.uptime();
        loop {
            let state = self.master.state();
            let mut call = Call::facts_soon(&state);
            let now = self.master.uptime();
            match &mut call {
                Call::Facts { volumes, .. } if now < volumes_due => volumes.clear(),
                _ => volumes_due = now + VOLUMES,
            }
            self.ask_for_rooms(&state, &call).await;
            let lease = state.cluster.as_ref().map_or(0, |cluster| cluster.lease_ms);
            drop(state);
            self.master.sleep(EVERY.max(Duration::from_millis(lease.into()))).await;
        }
    }

    async fn ask_for_rooms(&self, state: &State, call: &Call) {
        let nodes = state.nodes.iter().filter(|(_, node)| node.vm_capable && !node.offline && !node.dead);
        let asked = nodes.map(|(id, _)| self.room_on(*id, call.clone()));
        let rooms: Vec<(NodeId, Room)> = futures::future::join_all(asked).await.into_iter().flatten().collect();
        let mut known = lock(&self.memory.rooms);
        known.retain(|id, _| state.nodes.contains_key(id));
        known.extend(rooms);
    }

    async fn room_on(&self, node: NodeId, call: Call) -> Option<(NodeId, Room)> {
        match self.master.ask(node, call, ANSWER).await {
            Ok(Reply::Facts(facts)) => {
                self.end_strays(node, &facts).await;
                Some((node, Room { memory_mib: Some(facts.memory_free_mib) }))
            }
            // What it had last is a better guess than nothing.
            _ => None,
        }
    }
}
