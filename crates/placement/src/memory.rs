//! Memory counts as promised to guests, not as touched by them.

use std::collections::BTreeMap;

use model::{AdminState, Level, NodeId, RunId, State};

/// A node's memory, MiB.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Memory {
    /// What its kernel, or Xen, could give out now.
    pub available_mib: u64,
    /// All of it, less what the node uses itself.
    pub for_guests_mib: Option<u64>,
    /// What each of its runs was started with.
    pub runs: BTreeMap<RunId, u64>,
    /// What jobs are about to start there, by the names of the instances.
    pub reserved: BTreeMap<String, u64>,
}

impl Memory {
    /// What further guests may have. What is promised to the instance named `except` counts as free.
    pub fn free_mib(&self, state: &State, node: NodeId, except: Option<&str>) -> u64 {
        let (Some(for_guests), Some(percent)) = (self.for_guests_mib, memory_percent(state, node)) else {
            return self.available_mib;
        };
        let limit = for_guests.saturating_mul(percent) / 100;
        limit.saturating_sub(promised_mib(state, node, self, except)).min(self.available_mib)
    }
}

/// How much of its memory a node may promise; `None`: there is no limit.
pub fn memory_percent(state: &State, node: NodeId) -> Option<u64> {
    let percent = state.ndparam(node, "memory_percent")?.as_int()?.unsigned_abs();
    (percent > 0 && state.level >= Level::THIRD).then_some(percent)
}

/// The memory of the instances that run on a node, should run there, are migrating to it, or are about to be started there.
pub fn promised_mib(state: &State, node: NodeId, memory: &Memory, except: Option<&str>) -> u64 {
    let mut promised: BTreeMap<&str, u64> = memory.reserved.iter().map(|(name, mib)| (name.as_str(), *mib)).collect();
    for instance in state.instances.values() {
        let (run, is_due) = match instance.migration.filter(|migration| migration.to.node == node) {
            Some(migration) => (Some(migration.run), true),
            // Where the instance of an ended life goes is yet to be decided.
            None if instance.primary == node && instance.owner.is_none_or(|owner| !state.is_void(owner)) => {
                (instance.run, instance.want == AdminState::Up)
            }
            None => continue,
        };
        let running = run.and_then(|run| memory.runs.get(&run)).copied();
        if let Some(mib) = running.or_else(|| is_due.then(|| state.memory_mib(instance))) {
            let entry = promised.entry(&instance.name).or_default();
            *entry = mib.max(*entry);
        }
    }
    promised.into_iter().filter(|(name, _)| Some(*name) != except).fold(0, |sum, (_, mib)| sum.saturating_add(mib))
}
