//! Takeover planning: which node takes over each instance, and in which order (T4, 8.5).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use model::{AdminState, Instance, InstanceId, NodeId, Provision, State};
use placement::{Destination, Destinations, Host, Obstacle, TrialOutcome, candidates};

use crate::mutant::{ActiveMutant, Mutant};

/// How much of a node's error a reason quotes. The history keeps the reason of each instance.
const MAX_ERROR_CHARS: usize = 200;

/// The decision for one instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Choice {
    pub instance: InstanceId,
    /// The target node and the reason for choosing it, or the reason why there is none; one sentence each.
    pub to: Result<(NodeId, String), String>,
}

/// Places every instance that should run and whose owner's generation has ended, by descending `ha_priority` and then
/// by name. `state` must already include the node's death. Dead, offline and non-`vm_capable` nodes are never chosen,
/// and drained ones only as a last resort.
pub fn plan(state: &State, hosts: &BTreeMap<NodeId, Host>) -> Vec<Choice> {
    plan_without(state, hosts, &BTreeSet::new())
}

/// Like [`plan`], but also excludes the `silent` nodes, which the master cannot reach.
pub fn plan_without(state: &State, hosts: &BTreeMap<NodeId, Host>, silent: &BTreeSet<NodeId>) -> Vec<Choice> {
    plan_for(state, |instance| is_orphan(state, instance), hosts, silent, ActiveMutant::default())
}

/// Like [`plan_without`], for the `chosen` instances, which have no live owner.
pub fn plan_for(
    state: &State,
    chosen: impl Fn(&Instance) -> bool,
    hosts: &BTreeMap<NodeId, Host>,
    silent: &BTreeSet<NodeId>,
    broken: ActiveMutant,
) -> Vec<Choice> {
    let mut orphans: Vec<&Instance> = state.instances.values().filter(|instance| chosen(instance)).collect();
    // A guest that resumes has its memory already, and its clients' retransmissions back off while it waits.
    orphans.sort_by_cached_key(|instance| {
        (state.ft.standby(instance.id).is_none(), Reverse(priority(state, instance)), &instance.name)
    });
    let mut destinations = Destinations::new(state, hosts);
    let mut place = |instance| {
        state.why_unprotected(instance).map_or(Ok(()), Err)?;
        // A guest that resumes from its checkpoint is not booted (Y8).
        if state.ft.standby(instance.id).is_none() {
            state.why_promoted_elsewhere(instance.id).map_or(Ok(()), Err)?;
        }
        match destinations.assign(instance, |it| !silent.contains(&it.node)) {
            Ok(Destination { broken_rules: Some(rules), .. }) if broken.is(Mutant::RulesNeverYield) => Err(rules),
            Ok(best) => Ok((best.candidate.node, why_there(state, instance, &best))),
            Err(unable) => Err(why_nowhere(state, instance, &unable, silent)),
        }
    };
    orphans.into_iter().map(|instance| Choice { instance: instance.id, to: place(instance) }).collect()
}

/// Returns what [`plan`] would do if `node` died now. Empty if the node is already dead or owns nothing.
pub fn rehearse(state: &State, node: NodeId, hosts: &BTreeMap<NodeId, Host>) -> Vec<Choice> {
    rehearse_without(state, node, hosts, &BTreeSet::new())
}

/// Like [`rehearse`], using [`plan_without`].
pub fn rehearse_without(
    state: &State,
    node: NodeId,
    hosts: &BTreeMap<NodeId, Host>,
    silent: &BTreeSet<NodeId>,
) -> Vec<Choice> {
    let owned = |choice: &Choice| {
        let owner = state.instances.get(&choice.instance).and_then(|instance| instance.owner);
        owner.is_some_and(|owner| owner.node == node && !state.has_ended(owner))
    };
    let mut choices = plan_without(&state.after_death(node), hosts, silent);
    choices.retain(owned);
    choices
}

/// Returns the instances for which `Reunite` is to be proposed (T11).
pub fn reunions(state: &State, broken: ActiveMutant) -> Vec<InstanceId> {
    let due = state.instances.values().filter(|instance| state.is_reunion_due(instance));
    due.filter(|_| !broken.is(Mutant::NeverReunites)).map(|instance| instance.id).collect()
}

/// Returns whether an instance waits for a takeover.
pub fn is_orphan(state: &State, instance: &Instance) -> bool {
    instance.want == AdminState::Up
        && instance.provision == Provision::Ready
        && instance.owner.is_some_and(|owner| state.has_ended(owner))
        // It must not take memory that a real instance needs (D3).
        && !state.is_canary(instance.id)
}

fn priority(state: &State, instance: &Instance) -> i64 {
    state.beparam(&instance.beparams, "ha_priority").and_then(|value| value.as_int()).unwrap_or(0)
}

fn why_there(state: &State, instance: &Instance, destination: &Destination) -> String {
    let Destination { candidate: best, free_mib, losses, is_slower, trial, broken_rules } = destination;
    if state.ft.standby(instance.id).is_some_and(|session| session.backup.node == best.node) {
        return format!("{} has its standby VM and in-sync replicas", state.node_name(best.node));
    }
    let has_it = if instance.disk_template.runs_on_any_node() { "can run it" } else { "has in-sync replicas" };
    let mut reason = format!("{} {has_it}", state.node_name(best.node));
    if let Some(memory) = free_mib {
        reason += &format!(" and {memory} MiB free");
    }
    match trial {
        Some(TrialOutcome::Failed(why)) => {
            let why = String::from_iter(why.chars().filter(|it| !it.is_control()).take(MAX_ERROR_CHARS));
            reason += &format!("; it may not start there, as a trial start has failed ({why})");
        }
        Some(TrialOutcome::Unknown) => reason += "; no trial shows whether it would start there",
        Some(TrialOutcome::Passed) | None => {}
    }
    for loss in losses {
        reason += &format!("; it boots there without {loss}");
    }
    if let Some(rules) = broken_rules {
        reason += &format!("; it breaks {rules}, for lack of a better node");
    }
    if state.group_of(best.node) != state.group_of(instance.primary) {
        reason += "; it is in another node group, for lack of a better node";
    }
    if *is_slower {
        reason += "; it is emulated there, for lack of KVM";
    }
    if let Some(flaw) = state.describe_flaw(instance, best.node) {
        reason += &format!("; {flaw}");
    }
    if best.drained {
        reason += "; it is drained, but no other node could take it";
    }
    if best.shaken {
        reason += "; it has rebooted since the last resync, so writes that the guest had not flushed may be missing";
    }
    reason
}

/// Explains why no node can take an instance. `unable` lists the nodes that have its data but cannot run it.
fn why_nowhere(state: &State, instance: &Instance, unable: &[(NodeId, Obstacle)], silent: &BTreeSet<NodeId>) -> String {
    if !unable.is_empty() {
        let clause = |(node, obstacle): &(NodeId, Obstacle)| match obstacle {
            Obstacle::Memory { free_mib, .. } => format!("{} has {free_mib} MiB free", state.node_name(*node)),
            _ => format!("{}: {obstacle}", state.node_name(*node)),
        };
        let each: Vec<String> = unable.iter().map(clause).collect();
        if unable.iter().all(|(_, obstacle)| matches!(obstacle, Obstacle::Memory { .. })) {
            let needs = state.memory_mib(instance);
            return format!("its {needs} MiB of memory fit on no node that has its data: {}", each.join(", "));
        }
        return format!("no node that has its data can run it: {}", each.join("; "));
    }
    if instance.disk_template.runs_on_any_node() {
        return match candidates(state, instance).is_empty() {
            true if instance.disk_template.is_in_ceph() => "no other node with access to its pool is alive".into(),
            true => "no other node that can run instances is alive".into(),
            false => "the master cannot reach any other node that can run instances".into(),
        };
    }
    let owner = instance.owner.map(|owner| owner.node);
    let others: Vec<String> =
        other_nodes(instance, owner).into_iter().map(|node| why_not_on(state, instance, node, silent)).collect();
    match &others[..] {
        [] => "no other node has a replica of its disks".into(),
        others => format!("no other node can run it with its data: {}", others.join("; ")),
    }
}

/// Returns the nodes with replicas of an instance, except its owner.
fn other_nodes(instance: &Instance, owner: Option<NodeId>) -> Vec<NodeId> {
    let mut nodes: Vec<NodeId> =
        instance.mirrors().flat_map(|mirror| mirror.replicas.values().map(|replica| replica.node)).collect();
    nodes.sort_unstable();
    nodes.dedup();
    nodes.retain(|node| Some(*node) != owner);
    nodes
}

/// Explains in one clause why a node with a replica cannot run an instance.
fn why_not_on(state: &State, instance: &Instance, id: NodeId, silent: &BTreeSet<NodeId>) -> String {
    let name = state.node_name(id);
    let Some(node) = state.nodes.get(&id) else { return format!("{name} was removed") };
    let missing = instance.disks.iter().enumerate().find_map(|(index, disk)| {
        let mirror = disk.mirror.as_ref()?;
        (!mirror.is_member_on(id)).then(|| match mirror.replica_on(id) {
            Some((_, replica)) if replica.left.v > 0 => {
                format!("the replica of disk/{index} on {name} is not in sync: it left in version {}", replica.left)
            }
            Some(_) => format!("the replica of disk/{index} on {name} has not been in sync yet"),
            None => format!("{name} has no replica of disk/{index}"),
        })
    });
    match missing {
        _ if node.left => format!("{name} was shut down"),
        _ if node.is_shutting_down() => format!("{name} is shutting down"),
        _ if node.dead => format!("{name} is dead"),
        Some(missing) => missing,
        None if node.offline => format!("{name} is marked offline"),
        None if !node.vm_capable => format!("{name} is not vm_capable"),
        None if silent.contains(&id) && state.live(id).is_some() => format!("the master cannot reach {name}"),
        None => format!("{name} has not joined"),
    }
}

#[cfg(test)]
mod tests;
