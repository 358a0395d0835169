//! Turns the replicated state and the nodes' reports into a [`Layout`], and chooses nodes in it: for new instances, and
//! for those that have to leave a node or a group.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use model::capabilities::StorageKind;
use model::policy::Size;
use model::rules::Affinity;
use model::{AdminState, GroupId, Instance, InstanceId, NodeId, PoolId, Provision, State};

use crate::layout::{Guest, Layout, Position, Server};
use crate::n_plus_one::needs_reserve;
use crate::{Host, Inventory, Need, needs_of};

/// What a node reports for the choice of nodes.
#[derive(Clone, Debug, Default)]
pub struct Capacity {
    /// Its memory and inventory.
    pub host: Host,
    pub cpus: u32,
    /// Its free space in each kind of storage, MiB.
    pub free_disk_mib: BTreeMap<StorageKind, u64>,
    /// Its free space in each added pool that it can use, MiB.
    pub free_pool_mib: BTreeMap<PoolId, u64>,
    /// The recent load of its guests by instance name, in thousandths of a CPU.
    pub loads: BTreeMap<String, u32>,
}

/// An instance for which nodes are chosen.
#[derive(Clone, Debug)]
pub struct Newcomer {
    pub size: Size,
    /// The pool of each disk of [`Self::size`]. A disk without an entry is in the default one.
    pub pools: Vec<PoolId>,
    pub tags: BTreeSet<String>,
    /// What its nodes should have. One that lacks any of it is the last choice.
    pub needs: Vec<Need>,
}

impl Newcomer {
    /// Describes an existing instance that is to get other nodes.
    pub fn of(state: &State, instance: &Instance) -> Self {
        let pools = instance.guest_disks().map(|disk| disk.pool).collect();
        Self { size: state.size_of(instance), pools, tags: instance.tags.clone(), needs: needs_of(state, instance) }
    }
}

/// Returns whether a node may be given instances or replicas.
pub fn takes_instances(node: &model::Node) -> bool {
    node.vm_capable && !node.offline && !node.drained && !node.dead && node.why_unavailable().is_none()
}

/// Converts an amount from a user or a node, and caps it so that no sum overflows.
fn amount(value: u64) -> i64 {
    value.min(1 << 40) as i64
}

/// A cluster in which nodes are chosen. Each choice is accounted for in the later ones.
pub struct Allocator<'a> {
    pub(crate) state: &'a State,
    /// What the layout's indexes stand for, each list in ascending order.
    pub(crate) nodes: Vec<NodeId>,
    pub(crate) instances: Vec<&'a Instance>,
    pub(crate) tags: Vec<&'a String>,
    pub(crate) layout: Layout,
    /// By node index.
    inventories: Vec<Option<Inventory>>,
    /// See [`Self::with_absent_secondaries`].
    absent_secondaries: Vec<usize>,
}

impl<'a> Allocator<'a> {
    /// Describes the cluster. Only nodes with a report are chosen. Rules include the instances that are stopped.
    pub fn new(state: &'a State, reports: &BTreeMap<NodeId, Capacity>) -> Self {
        Self::with(state, reports, |_, guest| guest)
    }

    /// Like [`Self::new`], with each instance's description passed through `adjust`.
    pub(crate) fn with(
        state: &'a State,
        reports: &BTreeMap<NodeId, Capacity>,
        adjust: impl Fn(&Instance, Guest) -> Guest,
    ) -> Self {
        let (tags, rules): (_, Vec<Affinity>) =
            state.placement.rules.iter().filter_map(|(tag, rule)| Some((tag, rule.affinity?))).unzip();
        let (nodes, layout) = (state.nodes.keys().copied().collect(), Layout::new(Vec::new(), &[], Vec::new()));
        let inventories = state.nodes.keys().map(|id| reports.get(id)?.host.inventory.clone()).collect();
        let mut this =
            Self { state, nodes, instances: Vec::new(), tags, layout, inventories, absent_secondaries: Vec::new() };
        let mut guests = Vec::new();
        for instance in state.instances.values() {
            let Some(at) = this.position(instance.primary, &instance.secondaries) else { continue };
            guests.push((adjust(instance, this.existing(instance, reports.get(&instance.primary))), at));
            this.instances.push(instance);
        }
        let server = |it: &model::Node| Server { group: this.group(it.group), ..Server::default() };
        this.layout = Layout::new(state.nodes.values().map(server).collect(), &rules, guests);
        for (index, (id, node)) in state.nodes.iter().enumerate() {
            if let Some(report) = reports.get(id).filter(|_| takes_instances(node)) {
                this.layout.servers[index] = this.open_server(index, report);
            }
        }
        this.layout.refresh(0..this.nodes.len());
        this
    }

    /// A node reports what is free, so its capacity is that plus what its instances use, unless it is overcommitted.
    fn open_server(&self, index: usize, report: &Capacity) -> Server {
        let (state, node, used) = (self.state, self.nodes[index], &self.layout.usage[index]);
        let policy = state.policy(state.group_of(node));
        let devices = state.ndparam(node, "spindle_count").and_then(|it| it.as_int()).map_or(1, i64::unsigned_abs);
        let limit = report.host.memory.limit_mib(state, node).map_or(i64::MAX, amount);
        let max_memory_mib = limit.min(used.memory_mib + amount(report.host.memory.free_mib(state, node, None)));
        let implicit = StorageKind::PER_NODE.into_iter().map(|kind| report.free_disk_mib.get(&kind));
        let free_mib = implicit.chain(state.pools.keys().map(|pool| report.free_pool_mib.get(pool)));
        let free_mib = free_mib.map(|mib| mib.copied().map_or(0, amount));
        Server {
            group: self.layout.servers[index].group,
            is_open: true,
            memory_mib: report.host.memory.for_guests_mib.map_or(max_memory_mib, amount),
            max_memory_mib,
            cpus: report.cpus.into(),
            max_vcpus: amount(policy.vcpu_ratio.of(report.cpus.into())),
            max_spindles: amount(policy.spindle_ratio.of(devices)),
            disk_mib: free_mib.enumerate().map(|(pool, mib)| self.layout.stored_mib(index, pool) + mib).collect(),
        }
    }

    /// The layout's pools are those of [`StorageKind::PER_NODE`], and then the added ones.
    fn guest(&self, size: &Size, pools: &[PoolId], tags: &BTreeSet<String>) -> Guest {
        let implicit = StorageKind::PER_NODE.into_iter().position(|kind| size.template.is_stored_in(kind));
        let mut disk_mib = vec![0; StorageKind::PER_NODE.len() + self.state.pools.len()];
        // Shared storage takes no space of a node.
        for (disk, mib) in size.disks_mib.iter().enumerate().filter(|_| implicit.is_some()) {
            let added = self.state.pools.keys().position(|pool| Some(pool) == pools.get(disk));
            if let Some(pool) = added.map(|index| StorageKind::PER_NODE.len() + index).or(implicit) {
                disk_mib[pool] += amount(*mib);
            }
        }
        Guest {
            memory_mib: amount(size.memory_mib),
            reserve_mib: amount(size.memory_mib),
            vcpus: amount(size.cpus),
            disk_mib,
            spindles: implicit.map_or(0, |_| amount(size.spindles)),
            rules: tags.iter().filter_map(|tag| self.tags.binary_search(&tag).ok()).collect(),
            ..Guest::default()
        }
    }

    fn existing(&self, instance: &Instance, report: Option<&Capacity>) -> Guest {
        let (disks_mib, pools): (_, Vec<PoolId>) = instance.disks.iter().map(|disk| (disk.size_mib, disk.pool)).unzip();
        let guest = self.guest(&Size { disks_mib, ..self.state.size_of(instance) }, &pools, &instance.tags);
        let memory = report.map(|it| &it.host.memory);
        let memory_mib = match instance.want {
            AdminState::Offline => return Guest { disk_mib: guest.disk_mib, ..Guest::default() },
            AdminState::Up => {
                memory.and_then(|it| it.runs.get(&instance.run?)).map_or(guest.memory_mib, |it| amount(*it))
            }
            _ => memory.and_then(|it| it.reserved.get(&instance.name)).map_or(0, |it| amount(*it)),
        };
        Guest {
            memory_mib,
            reserve_mib: if memory_mib > 0 && needs_reserve(self.state, instance) { guest.reserve_mib } else { 0 },
            is_stopped: memory_mib == 0 && instance.provision == Provision::Ready,
            load: report.and_then(|it| it.loads.get(&instance.name)).map_or(0, |load| (*load).into()),
            ..guest
        }
    }

    /// Returns for each node whether it lacks one of the needs.
    fn lacking(&self, needs: &[Need]) -> Vec<bool> {
        let lacks = |inventory: &Inventory| needs.iter().any(|need| inventory.lacks(need).is_some());
        self.inventories.iter().map(|it| it.as_ref().is_some_and(lacks)).collect()
    }

    fn group(&self, id: GroupId) -> usize {
        self.state.groups.range(..id).count()
    }

    fn node(&self, id: NodeId) -> Option<usize> {
        self.nodes.binary_search(&id).ok()
    }

    fn instance(&self, id: InstanceId) -> Option<usize> {
        self.instances.binary_search_by_key(&id, |it| it.id).ok()
    }

    fn position(&self, primary: NodeId, secondaries: &[NodeId]) -> Option<Position> {
        let secondaries = std::array::from_fn(|index| self.node(*secondaries.get(index)?));
        Some(Position { primary: self.node(primary)?, secondaries })
    }

    /// Accounts for an instance that has been given its nodes, the primary first, but is not in the state yet.
    pub fn add(&mut self, new: &Newcomer, nodes: &[NodeId]) {
        if let Some(at) = nodes.split_first().and_then(|(primary, others)| self.position(*primary, others)) {
            self.layout.push(self.guest(&new.size, &new.pools, &new.tags), at);
        }
    }

    /// Weighs the stopped instances as if they ran, except for templates. They still take no memory from a new one.
    pub fn expect_starts(&mut self) {
        for (index, instance) in self.instances.iter().enumerate() {
            if !self.layout.guests[index].0.is_stopped || instance.is_template() {
                continue;
            }
            let (at, mib) = (self.layout.lift(index), amount(self.state.memory_mib(instance)));
            let guest = &mut self.layout.guests[index].0;
            (guest.memory_mib, guest.reserve_mib, guest.is_stopped) = (mib, mib, false);
            self.layout.servers[at.primary].max_memory_mib += mib;
            self.layout.put(index, at);
        }
    }

    /// Forgets an instance that is about to get other nodes.
    pub fn remove(&mut self, id: InstanceId) {
        if let Some(index) = self.instance(id) {
            self.layout.lift(index);
            self.layout.guests[index].0 = Guest::default();
        }
    }

    /// Makes the first of these nodes in its group the secondary of each new mirrored instance. They are away, so their
    /// capacity is unknown.
    pub fn with_absent_secondaries(mut self, nodes: &[NodeId]) -> Self {
        self.absent_secondaries = nodes.iter().filter_map(|id| self.node(*id)).collect();
        self
    }

    /// Chooses an instance's nodes in one of the groups, the primary first. `policy` enforces the vCPU and spindle ratios.
    pub fn allocate(&mut self, new: &Newcomer, groups: &[GroupId], policy: bool) -> Option<Vec<NodeId>> {
        let (guest, is_mirrored) = (self.guest(&new.size, &new.pools, &new.tags), new.size.template.is_mirrored());
        let each = groups.iter().map(|id| {
            let group = self.group(*id);
            match self.absent_secondaries.iter().find(|node| self.layout.servers[**node].group == group) {
                Some(absent) if is_mirrored => {
                    let alone = self.layout.positions(&guest, false, group, policy);
                    alone.into_iter().map(|(cost, at)| (cost, Position::new(at.primary, Some(*absent)))).collect()
                }
                Some(_) | None => self.layout.positions(&guest, is_mirrored, group, policy),
            }
        });
        let memory = |at: &Position| Reverse(self.layout.free_memory_mib(at.primary));
        let lacking = self.lacking(&new.needs);
        let lacks = |at: &Position| (lacking[at.primary], at.nodes().any(|node| lacking[node]));

        // The imbalance within a group does not say how full that is.
        let best = each.filter_map(|all| all.into_iter().min_by_key(|(cost, at)| (lacks(at), *cost, *at)));
        let (_, at) = best.min_by_key(|(cost, at)| (lacks(at), cost.faults(), memory(at)))?;
        self.layout.push(guest, at);
        Some(at.nodes().map(|node| self.nodes[node]).collect())
    }

    /// Says what each available node of the groups lacks for an instance, after [`Self::allocate`] has found no nodes.
    pub fn shortfalls(&self, new: &Newcomer, groups: &[GroupId], policy: bool) -> Vec<String> {
        let (layout, guest) = (&self.layout, self.guest(&new.size, &new.pools, &new.tags));
        let of_node = |node: usize| {
            let (server, used) = (&layout.servers[node], &layout.usage[node]);
            let space = layout.tightest_pool(&guest, node);
            let added = space.pool.checked_sub(StorageKind::PER_NODE.len());
            let space_unit = match added.and_then(|index| self.state.pools.values().nth(index)) {
                Some(pool) => format!("MiB of free disk space in pool '{}'", pool.name),
                None => "MiB of free disk space".to_owned(),
            };
            let mut resources = vec![
                (guest.memory_mib, layout.free_memory_mib(node), "MiB of free memory"),
                (space.needed_mib, space.free_mib, space_unit.as_str()),
            ];
            if policy {
                resources.push((
                    guest.vcpus,
                    server.max_vcpus - used.vcpus,
                    "vCPU(s) left under the policy's vcpu-ratio",
                ));
                let spindles = server.max_spindles - used.spindles;
                resources.push((guest.spindles, spindles, "spindle(s) left under the policy's spindle-ratio"));
            }
            let (_, free, what) = resources.into_iter().find(|(needed, free, _)| *needed > (*free).max(0))?;
            Some(format!("{} has {} {what}", self.state.node_name(self.nodes[node]), free.max(0)))
        };
        groups.iter().flat_map(|id| layout.open_nodes(self.group(*id))).filter_map(of_node).collect()
    }

    /// Accounts for a migration.
    pub fn migrate(&mut self, id: InstanceId, to: NodeId) {
        if let Some((index, to)) = self.instance(id).zip(self.node(to)) {
            self.layout.shift(index, self.layout.guests[index].1.migrated(to));
        }
    }

    /// Chooses an `admitted` node in place of the secondary node `old`, or as the first one. If none has the space, the
    /// error names the one with most, and its free MiB.
    pub fn replace_secondary(
        &mut self,
        id: InstanceId,
        old: Option<NodeId>,
        admitted: impl Fn(NodeId) -> bool,
    ) -> Result<NodeId, Option<(NodeId, u64)>> {
        let (index, old) = (self.instance(id).ok_or(None)?, old.and_then(|old| self.node(old)));
        let from = self.layout.lift(index);
        let (layout, guest) = (&self.layout, &self.layout.guests[index].0);
        let with = |node| old.map_or(Position::new(from.primary, Some(node)), |old| from.replaced(old, node));
        let nodes = (0..self.nodes.len()).filter(|it| layout.servers[*it].is_open && !from.has(*it));
        let nodes = nodes.filter(|it| admitted(self.nodes[*it]));
        let spaces = nodes.clone().map(|it| (self.nodes[it], layout.tightest_pool(guest, it).free_mib.max(0) as u64));
        let largest = spaces.max_by_key(|(_, free)| *free);
        let lacking = self.lacking(&needs_of(self.state, self.instances[index]));
        let nodes = nodes.filter(|it| layout.can_store(guest, *it, false));
        let best = nodes.min_by_key(|it| (lacking[*it], layout.cost(guest, with(*it))));
        self.layout.put(index, best.map_or(from, with));
        best.map(|node| self.nodes[node]).ok_or(largest)
    }
}
