//! Asks the nodes for the state of their replicas, for [`query::disks`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jobs::CallError;
use model::{Disk, DiskId, Instance, Mirror, NodeId, State};
use protocol::Failure;
use protocol::agent::calls;
use protocol::disks::DiskReport;
use protocol::health::Code;
use query::disks::{NodeAnswer, report};

use crate::term::MasterTerm;

/// How long the report waits for a node that does not renew its lease.
const NODE_QUERY_TIMEOUT: Duration = Duration::from_millis(1500);

/// Reports on the mirrored disks of the named instances, or of all if `names` is empty.
pub async fn reports(master_term: &MasterTerm, state: &State, names: &[String]) -> Result<Vec<DiskReport>, Failure> {
    let mut instances: Vec<&Instance> = if names.is_empty() {
        state.instances.values().collect()
    } else {
        let by_name: BTreeMap<_, _> = state.instances.values().map(|instance| (&instance.name, instance)).collect();
        let find = |name: &String| {
            by_name.get(name).copied().ok_or_else(|| Failure::from(state.instance_names().unknown(name)))
        };
        names.iter().map(find).collect::<Result<_, _>>()?
    };
    instances.sort_by(|one, other| one.name.cmp(&other.name));
    instances.dedup_by_key(|instance| instance.id);
    let mirrors: Vec<(&Instance, usize, &Disk, &Mirror)> = instances
        .into_iter()
        .flat_map(|instance| (0..).zip(&instance.disks).map(move |(index, disk)| (instance, index, disk)))
        .filter_map(|(instance, index, disk)| Some((instance, index, disk, disk.mirror.as_ref()?)))
        .collect();
    let disks: Vec<DiskId> = mirrors.iter().map(|(_, _, disk, _)| disk.id).collect();
    let nodes = mirrors.iter().flat_map(|(.., mirror)| mirror.replicas.values()).map(|replica| replica.node);
    let nodes: BTreeSet<NodeId> = nodes.collect();
    let asked = nodes.into_iter().map(|node| {
        let call = calls::Replicas { disks: disks.clone() };
        async move { (node, query_node(master_term, state, node, call).await) }
    });
    let answers: BTreeMap<NodeId, NodeAnswer> = futures::future::join_all(asked).await.into_iter().collect();
    let report = |(instance, index, disk, mirror): (&Instance, usize, &Disk, &Mirror)| {
        report(state, &answers, instance, index, disk, mirror)
    };
    Ok(mirrors.into_iter().map(report).collect())
}

async fn query_node(master_term: &MasterTerm, state: &State, node: NodeId, call: calls::Replicas) -> NodeAnswer {
    if state.nodes.get(&node).is_some_and(|node| node.offline) {
        return Err("the node is marked offline".into());
    }
    if state.nodes.get(&node).is_some_and(|node| node.dead) {
        return Err("the node was declared dead".into());
    }
    let mut reports =
        crate::live::ask(master_term, node, call, NODE_QUERY_TIMEOUT).await.map_err(|error| match error {
            CallError::Failed(failure) => failure.text,
            CallError::Deposed => "this node is no longer the master".into(),
            CallError::Unreachable(why) => format!("the node does not answer: {why}"),
        })?;
    // A replica does not notice that a file which it has open was deleted.
    if state.problems.values().any(|problem| problem.code == Code::DiskMissing.as_str()) {
        let missing = crate::health::missing_disks(&master_term.member, &master_term.agent, node).await;
        for report in reports.iter_mut().filter(|report| report.failed.is_none()) {
            report.failed = missing.get(&report.disk).cloned();
        }
    }
    Ok(reports)
}
