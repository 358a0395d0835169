//! Who takes over what, in which order (T4, 8.5).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use model::{AdminState, Instance, InstanceId, NodeId, Provision, State};
use placement::{Demand, Host, Loss, Obstacle, Purpose, Target};

/// What becomes of one instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Choice {
    /// It.
    pub instance: InstanceId,
    /// Where it goes and why there, or why it goes nowhere; each one sentence for people.
    pub to: Result<(NodeId, String), String>,
}

/// Where every instance goes that should run and whose owner's life has ended, the important ones first (parameter
/// `ha_priority`, then the name). `state` is as it will be: with the dead node's death applied. Nodes that are dead, offline or
/// not `vm_capable` get nothing; drained ones only if there is nobody else.
pub fn plan(state: &State, rooms: &BTreeMap<NodeId, Host>) -> Vec<Choice> {
    plan_without(state, rooms, &BTreeSet::new())
}

/// As [`plan`], but the nodes that the master does not hear get nothing either.
pub fn plan_without(state: &State, rooms: &BTreeMap<NodeId, Host>, silent: &BTreeSet<NodeId>) -> Vec<Choice> {
    let mut orphans: Vec<&Instance> = state.instances.values().filter(|instance| is_orphan(state, instance)).collect();
    orphans.sort_by_key(|instance| (Reverse(priority(state, instance)), &instance.name));
    let target = |node: &NodeId| (*node, Target::new(state, *node, rooms.get(node), None));
    let mut targets: BTreeMap<NodeId, Target<'_>> = state.nodes.keys().map(target).collect();
    let place = |instance: &Instance| {
        let to = place(state, instance, &targets, silent);
        if let Ok((node, _)) = &to
            && let Some(memory) = targets.get_mut(node).and_then(|target| target.free_mib.as_mut())
        {
            *memory = memory.saturating_sub(state.memory_mib(instance));
        }
        Choice { instance: instance.id, to }
    };
    orphans.into_iter().map(place).collect()
}

/// What [`plan`] would do if `node` died now; for a node that is dead already, or owns nothing, empty.
pub fn rehearse(state: &State, node: NodeId, rooms: &BTreeMap<NodeId, Host>) -> Vec<Choice> {
    rehearse_without(state, node, rooms, &BTreeSet::new())
}

/// As [`rehearse`], for [`plan_without`].
pub fn rehearse_without(
    state: &State,
    node: NodeId,
    rooms: &BTreeMap<NodeId, Host>,
    silent: &BTreeSet<NodeId>,
) -> Vec<Choice> {
    let owned = |choice: &Choice| {
        let owner = state.instances.get(&choice.instance).and_then(|instance| instance.owner);
        owner.is_some_and(|owner| owner.node == node && !state.is_void(owner))
    };
    let mut choices = plan_without(&state.after_death(node), rooms, silent);
    choices.retain(owned);
    choices
}

/// A node on which an instance could run without the one that it is on, or was.
pub struct Candidate {
    /// It.
    pub node: NodeId,
    /// It should take nothing new.
    pub drained: bool,
    /// It was booted since its replicas became members: what was not flushed before may be missing (protocol, section 4).
    pub shaken: bool,
}

/// The nodes that live, may run guests, and have a replica in sync of each of an instance's disks, if it has any that are not
/// on all nodes.
pub fn candidates(state: &State, instance: &Instance) -> Vec<Candidate> {
    let suits = |(id, node): (&NodeId, &model::Node)| {
        let anywhere = instance.disk_template.is_anywhere();
        let mirrors = instance.disks.iter().filter(|_| !anywhere).map(|disk| disk.mirror.as_ref());
        let boots: Option<Vec<&String>> = mirrors.map(|mirror| mirror?.replica_on(*id)?.1.member.as_ref()).collect();
        let boots = boots.filter(|boots| anywhere || !boots.is_empty())?;
        let able = node.vm_capable && !node.offline && state.live(*id).is_some() && !node.is_shutting_down();
        let shaken = boots.iter().any(|boot| **boot != node.boot);
        able.then_some(Candidate { node: *id, drained: node.drained || node.maintenance.is_some(), shaken })
    };
    state.nodes.iter().filter_map(suits).collect()
}

/// Whether the instance could be booted on a node now, by what that has reported.
pub fn fits(state: &State, instance: &Instance, node: NodeId, rooms: &BTreeMap<NodeId, Host>) -> bool {
    let target = Target::new(state, node, rooms.get(&node), Some(&instance.name));
    placement::check(state, &Demand::new(state, instance, Purpose::Takeover), &target).is_ok()
}

fn is_orphan(state: &State, instance: &Instance) -> bool {
    instance.want == AdminState::Up
        && instance.provision == Provision::Ready
        && instance.owner.is_some_and(|owner| state.is_void(owner))
}

fn priority(state: &State, instance: &Instance) -> i64 {
    let filled = state.filled_beparams(&instance.beparams);
    filled.get("ha_priority").and_then(|value| value.as_int()).unwrap_or(0)
}

fn place(
    state: &State,
    instance: &Instance,
    targets: &BTreeMap<NodeId, Target<'_>>,
    silent: &BTreeSet<NodeId>,
) -> Result<(NodeId, String), String> {
    if let Some(why) = state.unprotected(instance) {
        return Err(why);
    }
    let demand = Demand::new(state, instance, Purpose::Takeover);
    let has = |candidate: &Candidate| targets[&candidate.node].free_mib;
    let (mut able, mut unable): (Vec<(Candidate, Vec<Loss>)>, _) = (Vec::new(), Vec::new());
    for candidate in candidates(state, instance).into_iter().filter(|it| !silent.contains(&it.node)) {
        match placement::check(state, &demand, &targets[&candidate.node]) {
            Ok(losses) => able.push((candidate, losses)),
            Err(obstacle) => unable.push((candidate.node, obstacle)),
        }
    }
    let backup = state.tolerance(instance).and_then(|it| it.backup);
    let emulates = |node: NodeId| Some(!targets.get(&node)?.inventory?.qemu.as_ref()?.kvm);
    let is_slower = |node: NodeId| {
        instance.hypervisor == "kvm" && emulates(node) == Some(true) && emulates(instance.primary) == Some(false)
    };
    let best = able.iter().min_by_key(|(candidate, losses)| {
        let memory = has(candidate).unwrap_or(u64::MAX);
        // After a loss of power everywhere it stays at home, if its data is as good there.
        let (away, boots) = (candidate.node != instance.primary, Some(candidate.node) != backup);
        let lacks = (is_slower(candidate.node), losses.len());
        (candidate.drained, candidate.shaken, away, boots, lacks, Reverse(memory), candidate.node)
    });
    let Some((best, losses)) = best else {
        return Err(why_nowhere(state, instance, &unable, silent));
    };
    let has_it = if instance.disk_template.is_anywhere() { "can run it" } else { "has in-sync replicas" };
    let mut reason = format!("{} {has_it}", state.node_name(best.node));
    if let Some(memory) = has(best) {
        reason += &format!(" and {memory} MiB free");
    }
    for loss in losses {
        reason += &format!("; it boots there without {loss}");
    }
    if is_slower(best.node) {
        reason += "; it is emulated there, for lack of KVM";
    }
    if best.drained {
        reason += "; it is drained, but no other node could take it";
    }
    if best.shaken {
        reason += "; it has rebooted since the last resync, so writes that the guest had not flushed may be missing";
    }
    Ok((best.node, reason))
}

/// `unable`: the nodes that have its data.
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
    if instance.disk_template.is_anywhere() {
        return match candidates(state, instance).is_empty() {
            true => "no other node that can run instances is alive".into(),
            false => "the master cannot reach any other node that can run instances".into(),
        };
    }
    let owner = instance.owner.map(|owner| owner.node);
    let others: Vec<String> =
        other_nodes(instance, owner).into_iter().map(|node| lacks(state, instance, node, silent)).collect();
    match &others[..] {
        [] => "no other node has a replica of its disks".into(),
        others => format!("no other node can run it with its data: {}", others.join("; ")),
    }
}

/// Nodes with replicas, but for the one that the instance was on.
fn other_nodes(instance: &Instance, owner: Option<NodeId>) -> Vec<NodeId> {
    let mirrors = instance.disks.iter().filter_map(|disk| disk.mirror.as_ref());
    let mut nodes: Vec<NodeId> =
        mirrors.flat_map(|mirror| mirror.replicas.values().map(|replica| replica.node)).collect();
    nodes.sort_unstable();
    nodes.dedup();
    nodes.retain(|node| Some(*node) != owner);
    nodes
}

/// Why a node with a replica can't run an instance: one clause.
fn lacks(state: &State, instance: &Instance, id: NodeId, silent: &BTreeSet<NodeId>) -> String {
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
