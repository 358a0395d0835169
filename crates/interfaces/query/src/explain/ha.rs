//! Reports for `cardume ha`: takeover plans, takeover time bounds, and lease status.

use std::collections::BTreeSet;
use std::time::Duration;

use ha_rules::STRICT_VOTERS;
use ha_rules::bound::Bound;
use ha_rules::takeover::Choice;
use model::health::Severity;
use model::{AdminState, HistoryEvent, Instance, NodeId, Record, State};
use protocol::Failure;
use protocol::format::natural_cmp;
use protocol::health::Code;
use protocol::wire::{InstanceBound, NodeLease, NodePlan, PlannedMove};

use super::{Observations, node_names};

/// Returns the upper bound on each instance's takeover time.
pub fn bounds(state: &State, observed: &Observations) -> Vec<InstanceBound> {
    let mut instances: Vec<&Instance> = state.instances.values().collect();
    instances.sort_by(|one, other| natural_cmp(&one.name, &other.name));
    let choices: Vec<Choice> = state.nodes.keys().flat_map(|node| observed.rehearse(state, *node)).collect();
    instances.into_iter().map(|instance| bound(state, observed, &choices, instance)).collect()
}

fn bound(state: &State, observed: &Observations, choices: &[Choice], instance: &Instance) -> InstanceBound {
    let node = instance.owner.map_or(instance.primary, |owner| owner.node);
    let report = |terms: Vec<(&str, u64)>, total_ms, note| InstanceBound {
        instance: instance.name.clone(),
        node: state.node_name(node),
        terms: terms.into_iter().map(|(name, ms)| (name.to_owned(), ms)).collect(),
        total_ms,
        note,
    };
    let none = |why: String| report(Vec::new(), None, Some(why));
    if instance.want != AdminState::Up {
        return none("its admin state is not 'up'".into());
    }
    if instance.owner.is_none_or(|owner| state.has_ended(owner)) {
        return none(format!("it does not run; see 'cardume why {}'", instance.name));
    }
    match choices.iter().find(|choice| choice.instance == instance.id).map(|choice| choice.to.clone()) {
        Some(Ok(_)) => {}
        Some(Err(why)) => return none(why),
        None => return none("a job is working on it".into()),
    }
    let bound = Bound::estimate(&observed.times);
    let head = [("election", bound.election_ms), ("wait", bound.wait_ms)];
    let takeovers = measured(state, instance);
    let Some(slowest) = takeovers.iter().max() else {
        let parts = [("commit", bound.commit_ms), ("promote", bound.promote_ms), ("start", bound.start_ms)];
        let terms = head.into_iter().chain(parts).collect();
        let note = "no takeover of it was measured yet: commit, promotion and start are upper estimates";
        return report(terms, Some(bound.total().as_millis() as u64), Some(note.into()));
    };
    let rest = slowest.as_millis() as u64;
    let note = match takeovers.len() {
        1 => "commit, promotion and start as measured in one takeover".to_owned(),
        count => format!("commit, promotion and start as measured in the slowest of {count} takeovers"),
    };
    let terms = head.into_iter().chain([("measured", rest)]).collect();
    report(terms, Some(bound.detection_ms() + rest), Some(note))
}

/// Returns the duration of each recorded takeover of an instance, from the decision to the start.
fn measured(state: &State, instance: &Instance) -> Vec<Duration> {
    let mut begun = None;
    let mut all = Vec::new();
    for Record { at, what, .. } in state.history.iter() {
        match what {
            HistoryEvent::TakenOver { instance: id, from, to, .. } if *id == instance.id && from != to => {
                begun = Some(*at)
            }
            HistoryEvent::Started { instance: id, .. } if *id == instance.id => {
                all.extend(begun.take().map(|begun| Duration::from_micros(at.0.saturating_sub(begun.0))));
            }
            _ => {}
        }
    }
    all
}

/// Returns what would happen if each of the named nodes died now; without names, each `vm_capable` node.
pub fn plans(state: &State, observed: &Observations, names: &[String]) -> Result<Vec<NodePlan>, Failure> {
    let find = |name: &String| state.find_node(name).map_err(Failure::from);
    let mut nodes: Vec<NodeId> = names.iter().map(|name| find(name).map(|(id, _)| id)).collect::<Result<_, _>>()?;
    if names.is_empty() {
        nodes.extend(state.nodes.iter().filter(|(_, node)| node.vm_capable).map(|(id, _)| *id));
        nodes.sort_by(|one, other| natural_cmp(&state.node_name(*one), &state.node_name(*other)));
    }
    Ok(nodes.into_iter().map(|id| plan_of(state, observed, id)).collect())
}

fn plan_of(state: &State, observed: &Observations, id: NodeId) -> NodePlan {
    let note = why_not_automatic(state, observed, id);
    let planned = |Choice { instance, to }: Choice| {
        let instance = state.instances.get(&instance)?;
        let (to, reason) = match to {
            Ok((to, reason)) => (
                Some(state.node_name(to)),
                reason + replica_warning(state, instance) + &network_warnings(state, instance, to),
            ),
            Err(reason) => (None, reason),
        };
        Some(PlannedMove { instance: instance.name.clone(), to, memory_mib: state.memory_mib(instance), reason })
    };
    let instances = observed.rehearse(state, id).into_iter().filter_map(planned).collect();
    NodePlan { node: state.node_name(id), automatic: note.is_none(), note, instances }
}

/// A failed replica leaves the in-sync set only when its primary has been told (O8); until then a takeover may choose it.
fn replica_warning(state: &State, instance: &Instance) -> &'static str {
    let has = |code| crate::health::recorded(state, code, &instance.name).is_some();
    if has(Code::SingleCopy) {
        "; it may not start there, as one of its replicas can't be used (single_copy)"
    } else if has(Code::DiskMissing) {
        "; it may not start there, as a node can't open one of its disks (disk_missing)"
    } else {
        ""
    }
}

/// Names the problems for which an instance might be unreachable on a node.
fn network_warnings(state: &State, instance: &Instance, to: NodeId) -> String {
    let codes = [Code::NetworkFailing, Code::BridgeFailing, Code::FirewallDropping, Code::PortBlocked]
        .into_iter()
        .filter(|_| !instance.nics.is_empty());
    let open = codes.filter_map(|code| crate::health::recorded(state, code, &state.node_name(to)));
    // A blocked port is critical only if it cuts guests off.
    let open =
        open.filter(|problem| problem.code != Code::PortBlocked.as_str() || problem.severity == Severity::Critical);
    open.map(|problem| format!("; it may have no network there ({})", problem.code)).collect()
}

/// Returns why a node's death would trigger no automatic takeover, as a sentence without a full stop.
fn why_not_automatic(state: &State, observed: &Observations, id: NodeId) -> Option<String> {
    let node = state.nodes.get(&id)?;
    if node.left {
        return Some("it was shut down".into());
    }
    if node.dead {
        return Some("it is dead already".into());
    }
    if state.live(id).is_none() {
        return Some("it has not joined".into());
    }
    if !node.armed {
        return Some(format!("it is not armed: {}", observed.why_unarmed(state, id)));
    }
    if let Some(why) = state.why_exempt(id) {
        return Some(why);
    }
    if observed.voters.len() < STRICT_VOTERS {
        return Some(format!("that needs {STRICT_VOTERS} voters, and the cluster has {}", observed.voters.len()));
    }
    let others = observed.voters.iter().copied().filter(|voter| *voter != id);
    let (left, silent): (BTreeSet<NodeId>, BTreeSet<NodeId>) = others.partition(|voter| observed.has_lease(*voter));
    let (left, all, verb) = (left.len(), observed.voters.len(), if silent.len() == 1 { "is" } else { "are" });
    let silent = node_names(state, silent);
    (left <= all / 2)
        .then(|| format!("{silent} {verb} down, so a further loss would leave {left} of {all} votes and no quorum"))
}

/// Returns the lease status of every node.
pub fn status(state: &State, observed: &Observations) -> Vec<NodeLease> {
    let lease = |(id, node): (&NodeId, &model::Node)| NodeLease {
        node: node.name.clone(),
        generation: node.generation.0,
        dead: node.dead && !node.left,
        left: node.left,
        armed: node.armed,
        exempt: state.exemptions.contains(*id),
        age_ms: observed.ages.get(id).map(|age| age.as_millis() as u64),
        note: match node.armed {
            true => state.why_exempt(*id),
            false if !node.vm_capable => Some("it runs no instances".into()),
            false => Some(observed.why_unarmed(state, *id)),
        },
        proof: match (node.usable_fence(), node.watchdog_s) {
            (Some(fence), _) => Some(fence.agent.clone()),
            (None, Some(seconds)) => Some(format!("watchdog, {seconds} s")),
            (None, None) => None,
        },
    };
    let mut leases: Vec<NodeLease> = state.nodes.iter().map(lease).collect();
    leases.sort_by(|one, other| natural_cmp(&one.node, &other.node));
    leases
}
