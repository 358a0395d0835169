//! The N+1 memory check: if any one node fails, its instances must fit on the nodes that could take them over.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use model::{AdminState, Instance, NodeId, ParamValue, Provision, State};

/// A memory shortage on one node if another node fails.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shortage {
    /// The node that would get instances.
    pub node: NodeId,
    /// The node that would fail.
    pub lost: NodeId,
    /// Memory of those instances, MiB.
    pub needed_mib: u64,
    /// Free memory, MiB.
    pub free_mib: u64,
}

/// Whether memory is to be kept free for an instance.
pub fn is_balanced(state: &State, instance: &Instance) -> bool {
    state.beparam(&instance.beparams, "auto_balance").as_ref().and_then(ParamValue::as_bool) != Some(false)
}

/// Whether its takeover would need free memory. A standby VM has its own.
fn needs_memory(state: &State, instance: &Instance) -> bool {
    state.ft.standby(instance.id).is_none()
}

/// Whether memory is kept free for its takeover.
pub(crate) fn needs_reserve(state: &State, instance: &Instance) -> bool {
    needs_memory(state, instance) && is_balanced(state, instance)
}

/// Which instances a computation counts.
type Counts = fn(&State, &Instance) -> bool;

/// Computes the shortages from each node's free memory in MiB. Instances are placed largest first, each on its eligible
/// node with the most memory left.
pub fn shortages(state: &State, free: &BTreeMap<NodeId, u64>) -> Vec<Shortage> {
    free.keys().flat_map(|lost| after_loss(state, free, *lost, needs_reserve)).collect()
}

/// A state, with each node's free memory in it.
pub type Situation<'a> = (&'a State, &'a BTreeMap<NodeId, u64>);

/// Returns the shortages that a change would cause or increase. An instance without `auto_balance` counts too: it is
/// taken over like any other, and can lose that.
pub fn worsened(before: Situation<'_>, (state, free): Situation<'_>) -> Vec<Shortage> {
    let lack = |all: &[Shortage]| all.iter().map(|it| it.needed_mib - it.free_mib).sum::<u64>();
    let if_worse = |lost: &NodeId| {
        let after = after_loss(state, free, *lost, needs_memory);
        (!after.is_empty() && lack(&after) > lack(&after_loss(before.0, before.1, *lost, needs_memory)))
            .then_some(after)
    };
    free.keys().filter_map(if_worse).flatten().collect()
}

/// Returns the memory of the largest mirrored instance that could be started without causing or increasing a shortage.
/// `None` if no two nodes of a group take instances.
pub fn room_mib(state: &State, free: &BTreeMap<NodeId, u64>) -> Option<u64> {
    let needs =
        BTreeMap::from_iter(free.keys().map(|lost| (*lost, needs_after_loss(state, free, *lost, needs_memory))));
    let left = |node: NodeId, lost: NodeId| free[&node].saturating_sub(needs[&lost].get(&node).copied().unwrap_or(0));
    let usable = || free.keys().copied().filter(|id| state.nodes.get(id).is_some_and(crate::takes_instances));
    let room_on = |primary: NodeId| {
        let secondaries = usable().filter(|id| *id != primary && state.group_of(*id) == state.group_of(primary));
        let on_secondary = secondaries.map(|secondary| left(secondary, primary)).max()?;
        Some(free.keys().map(|lost| left(primary, *lost)).fold(on_secondary, u64::min))
    };
    usable().filter_map(room_on).max()
}

/// Returns the most memory that a node would need for the instances of another one that fails.
pub fn reserve_mib(state: &State, free: &BTreeMap<NodeId, u64>, node: NodeId) -> u64 {
    let needed_after = |lost: &NodeId| needs_after_loss(state, free, *lost, needs_memory).get(&node).copied();
    free.keys().filter_map(needed_after).max().unwrap_or(0)
}

fn after_loss(state: &State, free: &BTreeMap<NodeId, u64>, lost: NodeId, counts: Counts) -> Vec<Shortage> {
    let lacks =
        needs_after_loss(state, free, lost, counts).into_iter().filter(|(node, needed_mib)| *needed_mib > free[node]);
    lacks.map(|(node, needed_mib)| Shortage { node, lost, needed_mib, free_mib: free[&node] }).collect()
}

/// Returns the memory that each node would need for the instances of `lost`.
fn needs_after_loss(
    state: &State,
    free: &BTreeMap<NodeId, u64>,
    lost: NodeId,
    counts: Counts,
) -> BTreeMap<NodeId, u64> {
    let moves = |it: &&Instance| {
        it.primary == lost && it.want == AdminState::Up && it.provision == Provision::Ready && counts(state, it)
    };
    let mut moving: Vec<(u64, &Instance)> =
        state.instances.values().filter(moves).map(|instance| (state.memory_mib(instance), instance)).collect();
    moving.sort_by_key(|(memory, instance)| (Reverse(*memory), &instance.name));
    let mut needed: BTreeMap<NodeId, u64> = BTreeMap::new();
    for (memory, instance) in moving {
        let suits = |node: &NodeId| {
            *node != lost && (instance.disk_template.runs_on_any_node() || instance.secondaries.contains(node))
        };
        let left = |node: &NodeId| i128::from(free[node]) - i128::from(needed.get(node).copied().unwrap_or(0));
        let best = free.keys().copied().filter(suits).max_by_key(|node| (left(node), Reverse(*node)));
        if let Some(node) = best {
            *needed.entry(node).or_default() += memory;
        }
    }
    needed
}
