//! Where the cluster's address is (protocol, 8.6).

use std::time::Duration;

use agent::address_lease;
use model::{Command, NodeId, State};
use protocol::Failure;
use protocol::agent::calls;
use tokio::time::Instant;

use crate::office::{Office, TICK};

/// How long the old master may take to drop the cluster's address.
const DROP_ADDRESS: Duration = Duration::from_secs(1);

/// How long a new master waits before it takes the address of an old one that does not answer: the old one's
/// [`address_lease`], and time for it to act.
const ADDRESS_SLACK: Duration = Duration::from_millis(700);

impl Office {
    /// Keeps the cluster's address on this node for as long as a majority follows it.
    pub(crate) async fn keep_address(&self) {
        let mut views = self.log().watch_configuration();
        let since = Instant::now();
        loop {
            let state = self.member.state();
            if let Some(cluster) = &state.cluster
                && let Err(failure) = self.move_address(&state, cluster, since).await
            {
                tracing::warn!(failure = failure.text, "could not update the master IP");
            }
            tokio::select! {
                _ = views.changed() => {}
                () = tokio::time::sleep(TICK) => {}
            }
        }
    }

    async fn move_address(&self, state: &State, cluster: &model::Cluster, since: Instant) -> Result<(), Failure> {
        let keeper = &self.member.agent.address;
        let (address, netmask, netdev) = (cluster.address, cluster.netmask, &cluster.netdev);
        let own = self.member.id;
        let next = match state.address_owner {
            Some(owner) if owner == own => {
                let leaving = self.leaving.lock().await;
                let followed = self.log().quorum_age().is_some_and(|age| age < address_lease(state));
                return match followed {
                    _ if *leaving => Ok(()),
                    true => {
                        let (guard, alone) = (&self.member.agent.guard, !self.member.agent.arming.is_strict());
                        keeper.up(address, netmask, netdev, self.term, guard, alone).await
                    }
                    false => keeper.down(address, netmask, netdev).await,
                };
            }
            None if *self.leaving.lock().await => return Ok(()),
            None => Some(own),
            Some(old) => {
                if !self.has_dropped_address(state, cluster, old, since).await {
                    return Ok(());
                }
                None
            }
        };
        // From one node to another by way of nobody.
        let mut commands = vec![Command::SetAddressOwner(next)];
        if next.is_none() && !*self.leaving.lock().await {
            commands.push(Command::SetAddressOwner(Some(own)));
        }
        match self.propose_now(commands).await {
            Ok(_) | Err(jobs::ProposeError::Interrupted) => Ok(()),
            Err(jobs::ProposeError::Rejected(rejection)) => Err(rejection.into()),
        }
    }

    /// Whether the node that held the address as an older master surely does not any more: its life is dead, or it says so
    /// itself, its daemon or its guard. One whose guard was never armed has dropped it by itself after a time.
    async fn has_dropped_address(&self, state: &State, cluster: &model::Cluster, old: NodeId, since: Instant) -> bool {
        let gone = |state: &State| state.nodes.get(&old).is_none_or(|node| node.dead);
        let armed = state.nodes.get(&old).is_some_and(|node| node.armed);
        // Its guard has dropped it with the lease, also where the node is exempt or within its grace period.
        let lapsed = armed && self.desk.has_lapsed(old);
        if gone(state) || lapsed || self.desk.without_address(old) >= self.term {
            return true;
        }
        let call =
            calls::AddressDown { address: cluster.address, netmask: cluster.netmask, netdev: cluster.netdev.clone() };
        let mut views = self.log().watch_configuration();
        let dropped = tokio::select! {
            answer = self.ask(old, call, DROP_ADDRESS) => answer.is_ok(),
            // It is declared dead while it is asked.
            dead = views.wait_for(|view| gone(&view.state)) => dead.is_ok(),
        };
        // It may not have heard that the lease was shortened.
        let lease = address_lease(state).max(Duration::from_millis(state.longest_lease_ms().into()));
        dropped || !armed && since.elapsed() >= lease + ADDRESS_SLACK
    }
}
