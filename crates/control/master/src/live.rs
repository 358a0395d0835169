//! Asks the nodes for the live data of listings and reports.

use std::collections::BTreeSet;
use std::time::Duration;

use jobs::CallError;
use model::{Instance, NodeId, State};
use protocol::agent::{NodeRpc, calls};
use protocol::wire::{Query, Resource};
use query::list::{self, Asked, Live, Needs};
use tokio::time::{Instant, sleep};

use crate::term::MasterTerm;

/// How long a listing waits for a node that does not renew its lease.
const NODE_QUERY_TIMEOUT: Duration = Duration::from_millis(900);
/// Timeout for a node that is known to be alive.
const SLOW_NODE_TIMEOUT: Duration = Duration::from_secs(4);
/// Delay before a call is repeated, or the lease is checked again.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Queries the nodes for the live data that a table needs.
pub(crate) async fn query_nodes(master_term: &MasterTerm, state: &State, query: &Query) -> Live {
    let (needs, nodes) = (list::needs(query), list::nodes_to_ask(state, query));
    let locks = if query.what == Resource::Lock { master_term.lock_rows() } else { Vec::new() };
    let mut live = Live { locks, ..Live::default() };
    if needs.facts {
        for (id, facts) in ask_all(master_term, &nodes, calls::Facts::quick(state)).await {
            live.facts.insert(id, facts.map_or(Asked::NoAnswer, |facts| Asked::Answer(*facts)));
        }
    }
    // A silent node has cost its timeout already.
    let answering =
        BTreeSet::from_iter(nodes.iter().copied().filter(|id| matches!(live.facts.get(id), Some(Asked::Answer(_)))));
    if needs.hardware || needs.loads || needs.file_systems || needs.allocations {
        query_instances(master_term, state, &list::instances_to_ask(state, query), &answering, needs, &mut live).await;
    }
    if needs.usb_devices {
        let answers = ask_all(master_term, &answering, calls::UsbDevices).await;
        live.usb_devices = answers.into_iter().filter_map(|(id, devices)| Some((id, devices?))).collect();
    }
    if needs.oses {
        for (id, oses) in ask_all(master_term, &nodes, calls::ListOs).await {
            live.oses.insert(id, oses.map_or(Asked::NoAnswer, Asked::Answer));
        }
    }
    if needs.images && !state.images.is_empty() {
        let answers = ask_all(master_term, &nodes, calls::Images).await;
        live.images = answers.into_iter().filter_map(|(id, names)| Some((id, names?))).collect();
    }
    let sole_owner =
        (needs.snapshots || needs.failed_replicas).then(|| list::sole_snapshot_owner(state, query)).flatten();
    if needs.snapshots && !state.snapshots.is_empty() {
        let answers = match sole_owner.filter(|_| state.level >= model::Level::LARGE_DISKS) {
            Some(instance) => ask_all(master_term, &nodes, calls::SnapshotUsageOf { instance: instance.id }).await,
            None => ask_all(master_term, &nodes, calls::SnapshotUsage).await,
        };
        live.snapshots = answers.into_iter().filter_map(|(id, usage)| Some((id, usage?))).collect();
    }
    if needs.failed_replicas && !state.snapshots.is_empty() {
        let disks = sole_owner.iter().flat_map(|instance| &instance.disks).map(|disk| disk.id).collect();
        for (id, reports) in ask_all(master_term, &nodes, calls::Replicas { disks }).await {
            let failed = reports.into_iter().flatten().filter(|report| report.failed.is_some());
            live.failed_replicas.extend(failed.map(|report| (id, report.disk)));
        }
    }
    if let Some(gateway) = nodes.first().filter(|_| needs.backends && !state.services.is_empty()) {
        live.gateway = crate::health::network_facts(&master_term.member, &master_term.agent, *gateway).await;
    }
    if needs.firewall_counts && state.level >= model::Level::FIREWALL_EXCEPTIONS {
        let answers = ask_all(master_term, &nodes, calls::FirewallCounts).await;
        live.firewall_counts = answers.into_iter().filter_map(|(id, counts)| Some((id, counts?))).collect();
    }
    if needs.exports {
        let answers = ask_all(master_term, &nodes, calls::Exports).await;
        live.exports = answers.into_iter().filter_map(|(id, names)| Some((id, names?))).collect();
    }
    live
}

/// Adds what the nodes know of instances besides their facts.
async fn query_instances(
    master_term: &MasterTerm,
    state: &State,
    instances: &[&Instance],
    nodes: &BTreeSet<NodeId>,
    needs: Needs,
    live: &mut Live,
) {
    let no_nodes = BTreeSet::new();
    let nodes_if = |is_needed: bool| if is_needed { nodes } else { &no_nodes };
    let has_usage = state.level >= model::Level::GUEST_USAGE;
    let runs = |node| list::runs_to_ask(instances, node);
    let with_disks = |node| {
        let held = instances.iter().filter(|it| it.primary == node || it.secondaries.contains(&node));
        calls::DiskAllocations { instances: held.map(|instance| instance.id).collect() }
    };
    let (hardware, loads, file_systems, allocations) = tokio::join!(
        ask_each(master_term, nodes_if(needs.hardware), |node| calls::QueryHardware { runs: runs(node) }),
        ask_each(master_term, nodes_if(has_usage && needs.loads), |_| calls::GuestLoads),
        ask_each(master_term, nodes_if(has_usage && needs.file_systems), |node| calls::GuestFileSystems {
            runs: runs(node)
        }),
        ask_each(master_term, nodes_if(has_usage && needs.allocations), with_disks),
    );
    live.hardware = hardware.into_iter().filter_map(|(_, answer)| answer).flatten().collect();
    live.loads = loads.into_iter().filter_map(|(_, answer)| answer).flatten().collect();
    live.file_systems = file_systems.into_iter().filter_map(|(_, answer)| answer).flatten().collect();
    live.allocations = allocations.into_iter().filter_map(|(id, answer)| Some((id, answer?))).collect();
}

/// Calls nodes in parallel. A dead node costs [`NODE_QUERY_TIMEOUT`].
async fn ask_all<R: NodeRpc + Clone>(
    master_term: &MasterTerm,
    nodes: &BTreeSet<NodeId>,
    call: R,
) -> Vec<(NodeId, Option<R::Response>)> {
    ask_each(master_term, nodes, move |_| call.clone()).await
}

/// Like [`ask_all`], with a call of its own for each node.
async fn ask_each<R: NodeRpc + Clone>(
    master_term: &MasterTerm,
    nodes: &BTreeSet<NodeId>,
    call_for: impl Fn(NodeId) -> R,
) -> Vec<(NodeId, Option<R::Response>)> {
    let mut calls = Vec::new();
    for id in nodes.iter().copied() {
        let call = call_for(id);
        calls.push(async move { (id, ask(master_term, id, call, NODE_QUERY_TIMEOUT).await.ok()) });
    }
    futures::future::join_all(calls).await
}

/// Makes a read-only call. The `timeout` is short, so that a dead node hardly delays a report. A node that still renews its
/// lease is only slow, or is restarting its daemon, and gets [`SLOW_NODE_TIMEOUT`].
pub(crate) async fn ask<R: NodeRpc + Clone>(
    master_term: &MasterTerm,
    node: NodeId,
    call: R,
    timeout: Duration,
) -> Result<R::Response, CallError> {
    let started = Instant::now();
    let time_left = || SLOW_NODE_TIMEOUT.saturating_sub(started.elapsed());
    let is_alive = || node == master_term.member.id || master_term.lease_server.is_renewing(node);
    let answer = async {
        loop {
            match master_term.ask(node, call.clone(), time_left()).await {
                Err(CallError::Unreachable(_)) if is_alive() && time_left() > 2 * RETRY_DELAY => {}
                answer => return answer,
            }
            sleep(RETRY_DELAY).await;
        }
    };
    let silence = async {
        sleep(timeout).await;
        while is_alive() {
            sleep(RETRY_DELAY).await;
        }
    };
    tokio::select! {
        biased;
        answer = answer => answer,
        () = silence => Err(CallError::Unreachable("it does not renew its lease either".into())),
    }
}
