//! Memory accounting, by the memory committed to guests rather than the memory they have touched.

use std::collections::BTreeMap;

use model::{AdminState, Instance, NodeId, RunId, State};

/// A node's memory, MiB.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Memory {
    /// Memory that the kernel, or Xen, could allocate now.
    pub available_mib: u64,
    /// Total memory minus the node's own use.
    pub for_guests_mib: Option<u64>,
    /// The memory with which each run was started.
    pub runs: BTreeMap<RunId, u64>,
    /// Memory reserved by jobs for imminent starts, by instance name.
    pub reserved: BTreeMap<String, u64>,
}

impl Memory {
    /// Returns the memory that may be committed to guests; `None` if unlimited.
    pub fn limit_mib(&self, state: &State, node: NodeId) -> Option<u64> {
        Some(self.for_guests_mib?.saturating_mul(memory_percent(state, node)?) / 100)
    }

    /// Returns the memory left for further guests. Memory committed to the instance `except` counts as free.
    pub fn free_mib(&self, state: &State, node: NodeId, except: Option<&str>) -> u64 {
        // The instance's standby VM makes way for it.
        let standby = except.and_then(|name| self.standby_mib(state, node, state.instance_by_name(name)?));
        let available = self.available_mib.saturating_add(standby.unwrap_or(0));
        let Some(limit) = self.limit_mib(state, node) else { return available };
        limit.saturating_sub(promised_mib(state, node, self, except)).min(available)
    }

    /// Returns what [`Self::free_mib`] would be if the state changed from `now`, in which this was reported, to `then`.
    pub fn free_mib_after(&self, now: &State, then: &State, node: NodeId) -> u64 {
        let [old, new] = [now, then].map(|state| promised_mib(state, node, self, None));
        let available = self.available_mib.saturating_add(old).saturating_sub(new);
        self.limit_mib(then, node).map_or(available, |limit| limit.saturating_sub(new).min(available))
    }

    /// Returns the memory of an instance's standby VM, if this is its backup node.
    fn standby_mib(&self, state: &State, node: NodeId, instance: &Instance) -> Option<u64> {
        let session = state.ft.standby(instance.id).filter(|session| session.backup.node == node)?;
        Some(self.runs.get(&session.id).copied().unwrap_or_else(|| state.memory_mib(instance)))
    }
}

/// Returns the percentage of its memory that a node may commit to guests; `None` if unlimited.
pub fn memory_percent(state: &State, node: NodeId) -> Option<u64> {
    let percent = state.ndparam(node, "memory_percent")?.as_int()?.unsigned_abs();
    (percent > 0).then_some(percent)
}

/// The memory of the instances that run on a node, should run there, are migrating to it, are about to be started
/// there, or have it as their backup node.
pub fn promised_mib(state: &State, node: NodeId, memory: &Memory, except: Option<&str>) -> u64 {
    let mut promised: BTreeMap<&str, u64> = memory.reserved.iter().map(|(name, mib)| (name.as_str(), *mib)).collect();
    for instance in state.instances.values() {
        let (run, is_due) = match instance.migration.filter(|migration| migration.to.node == node) {
            Some(migration) => (Some(migration.run), true),
            // Instances of an ended generation have not been placed yet.
            None if instance.primary == node && instance.owner.is_none_or(|owner| !state.has_ended(owner)) => {
                (instance.run, instance.want == AdminState::Up)
            }
            None => match state.ft.standby(instance.id) {
                Some(session) if session.backup.node == node => (Some(session.id), true),
                _ => continue,
            },
        };
        let running = run.and_then(|run| memory.runs.get(&run)).copied();
        if let Some(mib) = running.or_else(|| is_due.then(|| state.memory_mib(instance))) {
            let entry = promised.entry(&instance.name).or_default();
            *entry = mib.max(*entry);
        }
    }
    promised.into_iter().filter(|(name, _)| Some(*name) != except).fold(0, |sum, (_, mib)| sum.saturating_add(mib))
}
