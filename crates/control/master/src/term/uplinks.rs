//! Probes the nodes' uplinks, and executes what [`ha_rules::uplink`] decides.

use std::collections::BTreeSet;
use std::time::Duration;

use agent::Member;
use futures::future::join_all;
use guard::boottime;
use ha_rules::uplink::{Probes, Uplinks};
use model::{Command, InstanceId, NodeGeneration, NodeId, State, SystemUser};
use protocol::health::Code;
use protocol::op::{InstanceMigrate, system_job};
use protocol::{Failure, Opcode};
use rpc::Lane;

use super::MasterTerm;

/// Path of the request that asks a node which of the given nodes it reaches on the primary network.
pub const UPLINK_PATH: &str = "/uplink";

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for a node to probe and report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(4);

/// Returns the nodes among `nodes` that answer at their primary address.
pub async fn reachable_nodes(member: &Member, nodes: BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    let probe = |node: NodeId| async move {
        member.client.answers_at(node.0, member.address_of(node)?, PROBE_TIMEOUT).await.then_some(node)
    };
    join_all(nodes.into_iter().filter(|node| *node != member.id).map(probe)).await.into_iter().flatten().collect()
}

impl MasterTerm {
    /// Moves guests, the gateways and the master role off a server that is reachable only on the secondary network, and
    /// the gateways off one that can't serve them.
    pub(super) async fn watch_uplinks(&self) {
        let mut uplinks = Uplinks::default();
        loop {
            // A large cluster has long leases; probe no more often than they are renewed.
            guard::next_tick(PROBE_INTERVAL.max(self.lease_server.times().renew)).await;
            let probes = self.probe_uplinks().await;
            let state = self.member.state();
            let moves = uplinks.step(boottime(), &probes, &state);
            *self.without_uplink.lock() = uplinks.lost();
            if let Err(failure) = self.migrate_all(&state, &moves.instances).await {
                tracing::warn!(%failure, "guests stay on a node without an uplink; trying again in a minute");
            }
            let gateway = match moves.gateway {
                Some(to) => Some(to),
                None => self.replace_failing_gateway(&mut uplinks, &state).await,
            };
            if let Some(to) = gateway {
                tracing::warn!(
                    to = state.node_name(to.node),
                    "the gateway node can't serve the gateways; replacing it"
                );
                if let Err(failure) = self.submit(vec![Command::MoveGateway { to }]).await {
                    tracing::warn!(%failure, "the gateway node is unchanged; trying again");
                }
            }
            if let Some(to) = moves.master {
                tracing::warn!(to = state.node_name(to), "this node has lost its uplink; handing the master role over");
                // `hand_over` logs a failure, and a later round retries.
                let _ = self.hand_over(to).await;
            }
        }
    }

    /// Returns the successor of a gateway node whose problem `network_failing` concerns that role.
    async fn replace_failing_gateway(&self, uplinks: &mut Uplinks, state: &State) -> Option<NodeGeneration> {
        let problems = state.problems.values().filter(|problem| problem.code == Code::NetworkFailing.as_str());
        let failing: BTreeSet<NodeId> =
            problems.filter_map(|problem| Some(state.node_by_name(&problem.name)?.0)).collect();
        let from = state.gateway_node().filter(|node| failing.contains(node))?;
        if !crate::health::network_facts(&self.member, &self.agent, from).await.fails_as_gateway {
            return None;
        }
        uplinks.replace_gateway(boottime(), &failing, state)
    }

    async fn probe_uplinks(&self) -> Probes {
        let (member, state) = (&*self.member, self.member.state());
        let has_two_networks =
            |id: &NodeId| state.nodes.get(id).is_some_and(|node| node.secondary_ip != node.primary_ip);
        if !has_two_networks(&member.id) {
            return Probes::new();
        }
        let live: BTreeSet<NodeId> = state.nodes.keys().copied().filter(|id| state.live(*id).is_some()).collect();
        let own = reachable_nodes(member, live.clone()).await;
        let voters = &member.envelope(self.log().status().voters);
        let ask = |node: NodeId| async move {
            Some((node, member.call(node, Lane::Control, UPLINK_PATH, voters, REPORT_TIMEOUT).await.ok()?))
        };
        let others = live.difference(&own).copied().filter(|id| *id != member.id && has_two_networks(id));
        let mut probes: Probes = join_all(others.map(ask)).await.into_iter().flatten().collect();
        probes.insert(member.id, own);
        probes
    }

    /// Queues a live migration for each instance, unless one is already queued or running.
    async fn migrate_all(&self, state: &State, moves: &[(InstanceId, NodeId)]) -> Result<(), Failure> {
        let mut jobs = Vec::new();
        for (instance, to) in moves.iter().filter_map(|(id, to)| Some((state.instances.get(id)?, *to))) {
            let op = Opcode::InstanceMigrate(InstanceMigrate {
                instance_name: instance.name.clone(),
                target_node: Some(state.node_name(to)),
                // As in a takeover, the alternative is a guest that nobody can reach.
                ignore_damage: state.level >= model::Level::KNOWN_DAMAGE,
                ..InstanceMigrate::default()
            });
            let summary = op.summary();
            let pending = state.jobs.values().filter(|job| !job.status.is_final());
            if pending.flat_map(|job| &job.ops).any(|op| op.summary == summary) {
                continue;
            }
            let (from, to) = (state.node_name(instance.primary), state.node_name(to));
            tracing::warn!(instance = instance.name, from, to, "its node has lost its uplink; migrating");
            jobs.push(Command::SubmitJob(system_job(SystemUser::Uplink, &op)));
        }
        if jobs.is_empty() { Ok(()) } else { self.submit(jobs).await.map(drop) }
    }
}
