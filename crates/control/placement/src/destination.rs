//! Chooses the node on which an instance is to run, where no replica can move and no node can be queried: for a
//! takeover, a restart, or a migration without a target.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use model::{Instance, NodeId, State, capabilities};

use crate::{Demand, Host, Loss, Obstacle, Occupancy, Purpose, Target, TrialOutcome, check};

/// A node that could run an instance without its current or former owner.
pub struct Candidate {
    pub node: NodeId,
    /// The node is drained or in maintenance.
    pub drained: bool,
    /// The node has rebooted since its replicas joined the in-sync set, so unflushed writes may be missing (protocol,
    /// section 4).
    pub shaken: bool,
}

/// Returns the live, `vm_capable` nodes that have an in-sync replica of each of an instance's disks, or can access them
/// on shared storage.
pub fn candidates(state: &State, instance: &Instance) -> Vec<Candidate> {
    let suits = |(id, node): (&NodeId, &model::Node)| {
        let anywhere = instance.disk_template.runs_on_any_node();
        let mirrors = instance.disks.iter().filter(|_| !anywhere).map(|disk| disk.mirror.as_ref());
        let boots: Option<Vec<&String>> = mirrors.map(|mirror| mirror?.replica_on(*id)?.1.member.as_ref()).collect();
        let boots = boots.filter(|boots| anywhere || !boots.is_empty())?;
        let able = node.vm_capable
            && !node.offline
            && state.live(*id).is_some()
            && !node.is_shutting_down()
            && state.why_no_ceph_access(instance, *id).is_none();
        let shaken = boots.iter().any(|boot| **boot != node.boot);
        able.then_some(Candidate { node: *id, drained: node.drained || node.maintenance.is_some(), shaken })
    };
    state.nodes.iter().filter_map(suits).collect()
}

/// The node chosen for an instance.
pub struct Destination {
    /// The node.
    pub candidate: Candidate,
    /// Its free memory in MiB, if it has reported any.
    pub free_mib: Option<u64>,
    /// What the instance lacks there.
    pub losses: Vec<Loss>,
    /// The guest has used KVM, and is emulated there.
    pub is_slower: bool,
    /// The node's last start trial under the instance's hypervisor, if it has reported one.
    pub trial: Option<TrialOutcome>,
    /// The rules that it breaks there, as [`Occupancy::broken_rules`] names them.
    pub broken_rules: Option<String>,
}

/// Chooses nodes for instances that have to boot, one after another.
pub struct Destinations<'a> {
    state: &'a State,
    targets: BTreeMap<NodeId, Target<'a>>,
    occupancy: Occupancy<'a>,
}

impl<'a> Destinations<'a> {
    /// Begins with the nodes' last reports.
    pub fn new(state: &'a State, hosts: &'a BTreeMap<NodeId, Host>) -> Self {
        let target = |node: &NodeId| (*node, Target::new(state, *node, hosts.get(node), None));
        Self { state, targets: state.nodes.keys().map(target).collect(), occupancy: Occupancy::new(state) }
    }

    /// Assigns an instance to the best of the `admitted` [`candidates`]. A rule only ranks them (T8). The error lists
    /// why each of them can't run it.
    pub fn assign(
        &mut self,
        instance: &'a Instance,
        admitted: impl Fn(&Candidate) -> bool,
    ) -> Result<Destination, Vec<(NodeId, Obstacle)>> {
        let (state, targets) = (self.state, &self.targets);
        let demand = Demand::new(state, instance, Purpose::Takeover);
        let emulates = |node: NodeId| Some(!targets.get(&node)?.inventory?.qemu.as_ref()?.kvm);
        let uses_kvm =
            capabilities::hypervisor(&instance.hypervisor).can_emulate && emulates(instance.primary) == Some(false);
        // The standby VM has its memory already.
        let standby = state.ft.standby(instance.id).map(|session| session.backup.node);
        let (mut able, mut unable) = (Vec::new(), Vec::new());
        for candidate in candidates(state, instance).into_iter().filter(admitted) {
            let target = &targets[&candidate.node];
            let (free_mib, is_slower) = (target.free_mib, uses_kvm && emulates(target.node) == Some(true));
            let limit = if standby == Some(target.node) { None } else { free_mib };
            let trial = target.inventory.and_then(|inventory| inventory.trials.get(&instance.hypervisor)).cloned();
            match check(state, &demand, &Target { free_mib: limit, ..*target }) {
                Ok(losses) => {
                    able.push(Destination { candidate, free_mib, losses, is_slower, trial, broken_rules: None })
                }
                Err(obstacle) => unable.push((target.node, obstacle)),
            }
        }
        let best = able.into_iter().min_by_key(|it| {
            let Candidate { node, drained, shaken } = it.candidate;
            // After a cluster-wide power loss, prefer the primary node if its data is equally good. Another group is
            // better than no node, but the instance's CPU model and policy were chosen for its own.
            let away = (state.group_of(node) != state.group_of(instance.primary), node != instance.primary);
            let (lacks, broken) = ((it.is_slower, it.losses.len()), self.occupancy.broken_pairs(instance, node));
            let memory = Reverse(it.free_mib.unwrap_or(u64::MAX));
            let is_damaged = instance.disks.iter().any(|disk| state.is_damaged_on(disk, node));
            let may_not_start = matches!(it.trial, Some(TrialOutcome::Failed(_)));
            (standby != Some(node), is_damaged, may_not_start, drained, shaken, away, lacks, broken, memory, node)
        });
        let best = best.ok_or(unable)?;
        let node = best.candidate.node;
        if standby != Some(node)
            && let Some(free) = self.targets.get_mut(&node).and_then(|target| target.free_mib.as_mut())
        {
            *free = free.saturating_sub(demand.memory_mib);
        }
        self.occupancy.assign(instance, node);
        Ok(Destination { broken_rules: self.occupancy.broken_rules(instance, node), ..best })
    }
}

/// Returns the best of the `admitted` nodes for booting a single instance.
pub fn boot_node(
    state: &State,
    instance: &Instance,
    hosts: &BTreeMap<NodeId, Host>,
    admitted: impl Fn(&Candidate) -> bool,
) -> Option<NodeId> {
    Destinations::new(state, hosts).assign(instance, admitted).ok().map(|it| it.candidate.node)
}

/// Chooses the targets of migrations from the replicated state alone, one after another.
pub struct MigrationTargets<'a> {
    state: &'a State,
    occupancy: Occupancy<'a>,
    instances: BTreeMap<NodeId, usize>,
}

impl<'a> MigrationTargets<'a> {
    /// Counts the instances of each node, including those that are migrating to it.
    pub fn new(state: &'a State) -> Self {
        let mut instances = BTreeMap::new();
        for it in state.instances.values() {
            *instances.entry(it.migration.map_or(it.primary, |migration| migration.to.node)).or_default() += 1;
        }
        Self { state, occupancy: Occupancy::new(state), instances }
    }

    /// Assigns an instance to the first of the nodes with the least `flaws`, then broken rules, then instances. A node in
    /// another group comes after those with equal flaws.
    pub fn assign<F: Ord>(
        &mut self,
        instance: &'a Instance,
        nodes: impl Iterator<Item = NodeId>,
        flaws: impl Fn(NodeId) -> F,
    ) -> Option<NodeId> {
        let rank = |it: &NodeId| {
            let leaves_group = self.state.group_of(*it) != self.state.group_of(instance.primary);
            (flaws(*it), leaves_group, self.occupancy.broken_pairs(instance, *it), self.instances.get(it).copied())
        };
        let best = nodes.min_by_key(rank)?;
        self.occupancy.assign(instance, best);
        *self.instances.entry(best).or_default() += 1;
        Some(best)
    }
}
