//! Copies a guest's UDP flows to the node on which it may continue: a migration's target, or its backup node.
//!
//! A flow that is missed is no risk. Its replies are dropped until the side that has opened it sends again.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use model::{InstanceId, NodeId, State};
use network::nft::guests::{self, Flow, Nic};
use protocol::Failure;
use rpc::Lane;
use tokio::time::{Instant, timeout};

use super::{Firewall, plan};
use crate::member::Member;
use crate::tasks::wait_for;
use crate::to_failure;

const COPY_INTERVAL: Duration = Duration::from_secs(1);
/// The pause is at least this many times as long as the copying, which bounds what a guest with many flows costs.
const PAUSE_FACTOR: u32 = 5;
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// How many flows of a NIC are copied: those that expire last.
const MAX_COPIED: usize = 4096;

/// Flows by interface.
type Flows = BTreeMap<String, Vec<Flow>>;

impl Firewall {
    /// Path of [`Self::flows`] on the node port.
    pub const FLOWS_PATH: &str = "/firewall/flows";

    /// Returns the UDP flows of a guest on this node.
    pub async fn flows(&self, id: InstanceId) -> Result<Flows, Failure> {
        let mut all = Flows::new();
        for (interface, nic) in self.filtered_nics(id).await {
            let mut flows = guests::flows(&interface, &nic).await.map_err(to_failure)?;
            flows.sort_by_key(|(.., seconds)| Reverse(*seconds));
            flows.truncate(MAX_COPIED);
            all.insert(interface, flows);
        }
        Ok(all)
    }

    /// Copies the flows of a guest that is about to arrive. A migration can take less than [`COPY_INTERVAL`].
    pub(crate) async fn fetch_flows(&self, member: &Member, id: InstanceId) {
        if let Some((_, owner)) = expected(&member.state(), member.id).into_iter().find(|(guest, _)| *guest == id) {
            self.copy_flows(member, id, owner).await;
        }
    }

    /// Returns when the Raft log is closed.
    pub(super) async fn follow_flows(&self, member: &Member) {
        let mut views = member.log.watch_configuration();
        let mut previous = BTreeSet::new();
        while views.has_changed().is_ok() {
            let (current, begun) = (expected(&views.borrow().state, member.id), Instant::now());
            // Once more after a handover, for the flows that began just before it.
            for (id, owner) in &current | &previous {
                self.copy_flows(member, id, owner).await;
            }
            let change = wait_for(&mut views, |state| expected(state, member.id) != current);
            if current.is_empty() {
                change.await;
            } else {
                // Either outcome begins the next round.
                let _ = timeout(COPY_INTERVAL.max(begun.elapsed() * PAUSE_FACTOR), change).await;
            }
            previous = current;
        }
    }

    async fn copy_flows(&self, member: &Member, id: InstanceId, from: NodeId) {
        let nics = self.filtered_nics(id).await;
        if nics.is_empty() || member.state().live(from).is_none() {
            return;
        }
        let copy = async {
            let flows: Flows =
                member.call(from, Lane::Bulk, Self::FLOWS_PATH, &member.envelope(id), CALL_TIMEOUT).await?;
            for (interface, nic) in &nics {
                let Some(flows) = flows.get(interface) else { continue };
                guests::add_flows(interface, nic, flows).await.map_err(|error| error.to_string())?;
            }
            Ok::<(), String>(())
        };
        if let Err(why) = copy.await {
            tracing::debug!(instance = %id, why, "the guest's UDP flows were not copied");
        }
    }

    async fn filtered_nics(&self, id: InstanceId) -> Vec<(String, Nic)> {
        let tables = self.tables.lock().await;
        plan::interface_names(id)
            .filter_map(|name| tables.loaded().get(&name)?.clone().map(|nic| (name, nic)))
            .collect()
    }
}

/// Returns the guests with a rule set that may continue on `node`, each with the node on which it runs.
fn expected(state: &State, node: NodeId) -> BTreeSet<(InstanceId, NodeId)> {
    let mut guests = BTreeSet::new();
    for instance in state.instances.values() {
        let next = [
            instance.migration.map(|migration| migration.to),
            state.ft.standby(instance.id).map(|session| session.backup),
        ];
        if next.iter().flatten().any(|next| next.node == node) && state.firewall.covers(instance) {
            guests.extend(instance.owner.map(|owner| (instance.id, owner.node)));
        }
    }
    guests
}
