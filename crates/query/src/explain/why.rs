//! `cardume why`: the history and current status of an instance or a node.

use std::collections::BTreeSet;

use model::{Happening, InstanceId, NodeId, Record, State, Timestamp};
use protocol::Failure;
use protocol::wire::{Why, WhyEvent};

use super::sentences::sentence;
use super::{Known, now};

/// Reports the history and current status of the named instance or node. For a removed instance, reports what the
/// history still holds.
///
/// # Errors
/// If no object has or had that name.
pub fn why(state: &State, known: &Known, name: &str) -> Result<Why, Failure> {
    if let Some((id, _)) = state.node_by_name(name) {
        let events = events(state, |record| concerns_node(state, &record.what, id));
        return Ok(Why { kind: "node".into(), name: name.to_owned(), now: now::node(state, known, id), events });
    }
    let instance = state.instance_by_name(name);
    let past = || state.history.iter().rev().find_map(|record| about(&record.what).filter(|(_, had)| *had == name));
    let Some(id) = instance.map(|instance| instance.id).or_else(|| past().map(|(id, _)| id)) else {
        return Err(Failure::unknown("Instance or node", name));
    };
    let mut nodes = nodes_in_history(state, id);
    let now = match instance {
        Some(instance) => {
            nodes.extend(std::iter::once(instance.primary).chain(instance.secondaries.iter().copied()));
            now::instance(state, known, instance)
        }
        None => vec![format!("{name} is not in the cluster any more.")],
    };
    // Node events from before the instance existed are irrelevant to it.
    let since = instance.map_or(Timestamp(0), |instance| instance.ctime);
    let events = events(state, |record| match about(&record.what) {
        Some((instance, _)) => instance == id,
        None if matches!(record.what, Happening::UserChanged { .. }) => false,
        None => record.at >= since && of_nodes(&record.what).is_none_or(|node| nodes.contains(&node)),
    });
    Ok(Why { kind: "instance".into(), name: name.to_owned(), now, events })
}

fn events(state: &State, concerned: impl Fn(&Record) -> bool) -> Vec<WhyEvent> {
    let records: Vec<&Record> = state.history.iter().collect();
    let chosen = records.iter().enumerate().filter(|(_, record)| concerned(record));
    let event = |(place, record): (usize, &&Record)| WhyEvent {
        at: record.at,
        text: sentence(state, record, &records[..place]),
        record: Record::clone(record),
    };
    chosen.map(event).collect()
}

/// Returns the instance that an event concerns, with its name.
fn about(what: &Happening) -> Option<(InstanceId, &str)> {
    match what {
        Happening::TakenOver { instance, name, .. }
        | Happening::NotTakenOver { instance, name, .. }
        | Happening::Started { instance, name, .. }
        | Happening::CdromMissing { instance, name, .. }
        | Happening::NotStarted { instance, name, .. }
        | Happening::Crashed { instance, name, .. }
        | Happening::ShutDown { instance, name, .. }
        | Happening::Moved { instance, name, .. }
        | Happening::Forced { instance, name, .. }
        | Happening::Outdated { instance, name, .. }
        | Happening::InSync { instance, name, .. } => Some((*instance, name)),
        Happening::Office { .. }
        | Happening::NodeDead { .. }
        | Happening::NodeOff { .. }
        | Happening::NodeLeft { .. }
        | Happening::Maintenance { .. }
        | Happening::Halted { .. }
        | Happening::NodeJoined { .. }
        | Happening::Armed { .. }
        | Happening::Exempted { .. }
        | Happening::ExemptionEnded { .. }
        | Happening::UserChanged { .. }
        | Happening::StateRepaired { .. }
        | Happening::Founded { .. } => None,
    }
}

/// Returns the node that a node event concerns; `None` for a cluster-wide event.
fn of_nodes(what: &Happening) -> Option<NodeId> {
    match what {
        Happening::Office { node }
        | Happening::NodeDead { node, .. }
        | Happening::NodeOff { node, .. }
        | Happening::NodeLeft { node }
        | Happening::Maintenance { node, .. }
        | Happening::NodeJoined { node, .. }
        | Happening::StateRepaired { node, .. }
        | Happening::Exempted { node, .. }
        | Happening::ExemptionEnded { node }
        | Happening::Armed { node, .. } => Some(*node),
        _ => None,
    }
}

/// Returns the nodes involved in an instance event.
fn involved(what: &Happening) -> Vec<NodeId> {
    match what {
        Happening::TakenOver { from, to, .. } | Happening::Moved { from, to, .. } => vec![*from, *to],
        Happening::Started { node, .. }
        | Happening::CdromMissing { node, .. }
        | Happening::NotStarted { node, .. }
        | Happening::Crashed { node, .. }
        | Happening::ShutDown { node, .. }
        | Happening::InSync { node, .. } => vec![*node],
        Happening::Forced { from, to, .. } => from.iter().chain([to]).copied().collect(),
        Happening::Outdated { nodes, .. } => nodes.clone(),
        _ => Vec::new(),
    }
}

fn nodes_in_history(state: &State, id: InstanceId) -> BTreeSet<NodeId> {
    let records = state.history.iter().map(|record| &record.what);
    records.filter(|what| about(what).is_some_and(|(instance, _)| instance == id)).flat_map(involved).collect()
}

fn concerns_node(state: &State, what: &Happening, id: NodeId) -> bool {
    match what {
        Happening::Founded { .. } | Happening::Halted { .. } => true,
        Happening::NotTakenOver { instance, .. } => {
            state.instances.get(instance).is_some_and(|instance| instance.primary == id)
        }
        what => of_nodes(what) == Some(id) || involved(what).contains(&id),
    }
}
