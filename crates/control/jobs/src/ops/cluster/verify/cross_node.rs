//! Cross-node verification: missing voters, leases, and software differences.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use model::{NodeId, State};
use protocol::agent::{Facts, calls};

use super::report::{Report, VERIFY_RPC_TIMEOUT, gather};
use crate::context::Halt;
use crate::{CallError, Quorum};

/// Warns if the cluster would not survive another failure. The failed node itself is a separate error.
pub(super) async fn votes(report: &mut Report<'_>, state: &State, cluster: &str) -> Result<(), Halt> {
    let Quorum { voters, unleased } = report.world.quorum();
    if voters.len() < 2 {
        return Ok(());
    }
    // A voter that takes longer than a lease to answer cannot help to renew one.
    let lease = Duration::from_millis(state.cluster.as_ref().map_or(0, |it| it.lease_ms.into()));
    let asker = &*report;
    let answers = |id| async move { state.live(id).is_some() && asker.ask(id, calls::Ping, lease).await.is_ok() };
    let silent: Vec<NodeId> =
        gather(&voters, answers).await.into_iter().filter(|(_, ok)| !ok).map(|(id, _)| id).collect();
    let (there, all) = (voters.len() - silent.len(), voters.len());
    if !silent.is_empty() && there <= all / 2 + 1 {
        let text = format!(
            "{there} of {all} voters answer: if one more fails there is no master, and nodes that are not exempt pause \
             their guests"
        );
        report.warning("ECLUSTERQUORUM", "cluster", cluster, text).await?;
    }
    for (id, node) in &state.nodes {
        if let Some(why) = state.why_exempt(*id) {
            let text = format!(
                "{why}: its guests run without a majority, but if it dies they stay down until \
                 'cardume node failover --ignore-consistency {}'",
                node.name
            );
            report.warning("ENODEEXEMPT", "node", &node.name, text).await?;
        }
        // An armed node is declared dead for that instead.
        if unleased.contains(id) && node.vm_capable && !(node.armed || node.dead || node.offline) {
            let text = "its guard renews no lease, so it can't be armed".into();
            report.warning("ENODELEASE", "node", &node.name, text).await?;
        }
    }
    Ok(())
}

/// Whether the lease outlasts an election with these voters' disks and networks.
pub(super) async fn lease(report: &mut Report<'_>, state: &State, cluster: &str) -> Result<(), Halt> {
    let latencies = report.world.measure_voters(None).await;
    if latencies.nodes.is_empty() {
        return Ok(());
    }
    report.stage("Verifying the voters' fsync and round trip").await?;
    for line in latencies.lines(state) {
        report.log(format!("  - INFO: {line}")).await?;
    }
    match latencies.warning(state) {
        Some(text) => report.warning("ECLUSTERLEASE", "cluster", cluster, text).await,
        None => Ok(()),
    }
}

/// Checks that all reachable nodes have the same version and the same OS definitions.
pub(super) async fn software(
    report: &mut Report<'_>,
    state: &State,
    facts: &BTreeMap<NodeId, Result<Facts, CallError>>,
) -> Result<(), Halt> {
    let versions: Vec<_> = facts.iter().filter_map(|(id, facts)| Some((*id, &facts.as_ref().ok()?.version))).collect();
    let Some((first, usual)) = versions.first() else { return Ok(()) };
    for (id, version) in &versions {
        if version != usual {
            let text =
                format!("software version mismatch: {version} here, {usual} on node {}", state.node_name(*first));
            report.warning("ENODEVERSION", "node", &state.node_name(*id), text).await?;
        }
    }
    let hosts: Vec<NodeId> = versions.iter().map(|(id, _)| *id).filter(|id| state.nodes[id].vm_capable).collect();
    let mut os_by_node: BTreeMap<NodeId, BTreeSet<String>> = BTreeMap::new();
    for (id, answer) in gather(&hosts, |id| report.ask(id, calls::ListOs, VERIFY_RPC_TIMEOUT)).await {
        let Ok(found) = answer else { continue };
        let own = os_by_node.entry(id).or_default();
        for os in found.into_iter().filter(|os| os.valid) {
            own.extend(os.variants.iter().map(|variant| format!("{}+{variant}", os.name)));
            own.insert(os.name);
        }
    }
    let all: BTreeSet<String> = os_by_node.values().flatten().cloned().collect();
    for (id, own) in &os_by_node {
        let missing: Vec<&str> = all.difference(own).map(String::as_str).collect();
        if !missing.is_empty() {
            let text = format!("OSes that other nodes have are missing or invalid: {}", missing.join(", "));
            report.error("ENODEOS", "node", &state.node_name(*id), text).await?;
        }
    }
    Ok(())
}
