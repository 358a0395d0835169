//! Automatic placement. The primary is the node with the most free memory in the allowed groups; the secondary is the
//! node with the most free space in the same group.

use std::collections::BTreeSet;

use model::policy::Size;
use model::{AdminState, AllocPolicy, DiskTemplate, GroupId, NetworkId, NodeId, State};
use protocol::agent::Facts;
use protocol::{ErrorCode, Failure};

use super::policy::refusal;
use crate::context::{Context, Halt};
use crate::reservations::Locked;

/// A node that can take instances, with its free capacity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    pub node: NodeId,
    pub group: GroupId,
    /// Free memory, MiB.
    pub memory_mib: u64,
    /// Space for files, MiB.
    pub disk_mib: u64,
    /// Space for replicas, MiB.
    pub mirror_mib: u64,
    /// Space for volumes, MiB.
    pub volumes_mib: u64,
    /// vCPUs that its group's policy still allows on it.
    pub vcpus: u64,
    /// Spindle shares that its group's policy still allows on it.
    pub spindles: u64,
}

/// What an instance needs.
#[derive(Clone, Debug)]
pub struct Need {
    pub size: Size,
    /// The IP networks that it is in: its group has to be connected to them.
    pub networks: BTreeSet<NetworkId>,
    pub ignore_ipolicy: bool,
}

impl Need {
    fn disk_mib(&self) -> u64 {
        self.size.disks_mib.iter().sum()
    }

    /// Returns whether the group's vCPU and spindle ratios allow the instance on this node.
    fn is_granted(&self, place: &Candidate, vcpus: u64) -> bool {
        self.ignore_ipolicy || place.vcpus >= vcpus && place.spindles >= spindles(&self.size)
    }
}

/// Returns the spindle shares that an instance uses on each node that holds its disks.
fn spindles(size: &Size) -> u64 {
    if size.template.runs_on_any_node() { 0 } else { size.spindles }
}

/// Returns a node's unallocated vCPUs and spindle shares.
fn unallocated(state: &State, node: NodeId, cpus: u32) -> (u64, u64) {
    let policy = state.policy(state.group_of(node));
    let devices = state.ndparam(node, "spindle_count").and_then(|it| it.as_int()).map_or(1, i64::unsigned_abs);
    let (mut vcpus, mut shares) = (policy.vcpu_ratio.of(cpus.into()), policy.spindle_ratio.of(devices));
    let here = state.instances.values().filter(|it| it.primary == node || it.secondaries.contains(&node));
    for instance in here.filter(|instance| instance.want != AdminState::Offline) {
        let size = state.size_of(instance);
        if instance.primary == node {
            vcpus = vcpus.saturating_sub(size.cpus);
        }
        shares = shares.saturating_sub(spindles(&size));
    }
    (vcpus, shares)
}

/// Returns all reachable nodes that can take an instance.
pub async fn candidates(ctx: &Context, state: &State) -> Result<Vec<Candidate>, Halt> {
    let answers = survey(ctx, state, &[]).await?;
    let (reservations, state) = ctx.reservations();
    Ok(candidates_from(&state, &answers, &reservations))
}

/// Queries the nodes that may take instances.
pub async fn survey(ctx: &Context, state: &State, needs: &[placement::Need]) -> Result<Vec<(NodeId, Facts)>, Halt> {
    let usable = state.nodes.iter().filter(|(_, it)| it.vm_capable && !it.offline && !it.drained && !it.dead);
    let usable = usable.filter(|(_, it)| it.why_unavailable().is_none());
    let asked = usable.map(|(id, _)| async move { (*id, super::fit::survey(ctx, state, *id, needs).await) });
    let mut answers = Vec::new();
    for (node, answer) in futures::future::join_all(asked).await {
        match answer {
            Ok(facts) => answers.push((node, facts)),
            Err(Halt::Failed(failure)) => {
                tracing::info!(%node, why = failure.text, "node excluded from instance placement");
            }
            Err(halt) => return Err(halt),
        }
    }
    Ok(answers)
}

/// Computes each node's free capacity from its facts and the reservations.
pub fn candidates_from<'a>(
    state: &State,
    answers: impl IntoIterator<Item = &'a (NodeId, Facts)>,
    reservations: &Locked<'_>,
) -> Vec<Candidate> {
    let place = |(node, facts): &(NodeId, Facts)| {
        let memory = placement::Memory { reserved: reservations.on(*node), ..facts.host().memory };
        let (vcpus, spindles) = unallocated(state, *node, facts.cpus);
        Some(Candidate {
            node: *node,
            group: state.group_of(*node)?,
            memory_mib: memory.free_mib(state, *node, None),
            disk_mib: facts.disk_free_mib,
            mirror_mib: facts.mirror_free_mib,
            volumes_mib: facts.volumes_free_mib,
            vcpus,
            spindles,
        })
    };
    answers.into_iter().filter_map(place).collect()
}

/// Chooses an instance's nodes, the primary first, and deducts its requirements from their capacity. `groups` limits
/// the choice; `None` means all allocable groups, preferred ones first. Fails if no group has enough capacity.
pub fn choose(
    state: &State,
    places: &mut [Candidate],
    need: &Need,
    groups: Option<&BTreeSet<GroupId>>,
) -> Result<Vec<NodeId>, Failure> {
    let policy = |id: &GroupId| state.groups.get(id).map_or(AllocPolicy::Unallocable, |group| group.alloc_policy);
    let tiers: Vec<BTreeSet<GroupId>> = match groups {
        Some(groups) => vec![groups.clone()],
        None => [AllocPolicy::Preferred, AllocPolicy::LastResort]
            .into_iter()
            .map(|tier| state.groups.keys().filter(|id| policy(id) == tier).copied().collect())
            .collect(),
    };
    let connected = |id: &GroupId| {
        need.networks.iter().all(|network| state.networks.get(network).is_some_and(|it| it.groups.contains_key(id)))
    };
    let mut refused = None;
    let mut allowed = |id: &GroupId| {
        let violations = state.policy(Some(*id)).violations(&need.size);
        let why = if need.ignore_ipolicy { None } else { refusal(state, Some(*id), &violations) };
        let is_allowed = why.is_none();
        refused = refused.take().or(why);
        is_allowed
    };
    for tier in tiers {
        let usable: Vec<GroupId> = tier.into_iter().filter(|id| connected(id) && allowed(id)).collect();
        let fitting = usable.iter().filter_map(|id| fit(places, need, *id));
        // On a tie, keep the first.
        let best = fitting.reduce(|best, other| if other.0 > best.0 { other } else { best });
        if let Some((_, nodes)) = best {
            for place in places.iter_mut().filter(|place| nodes.contains(&place.node)) {
                if place.node == nodes[0] {
                    place.memory_mib = place.memory_mib.saturating_sub(need.size.memory_mib);
                    place.vcpus = place.vcpus.saturating_sub(need.size.cpus);
                }
                place.spindles = place.spindles.saturating_sub(spindles(&need.size));
                let space = match need.size.template {
                    DiskTemplate::Drbd => &mut place.mirror_mib,
                    DiskTemplate::Plain => &mut place.volumes_mib,
                    DiskTemplate::File | DiskTemplate::SharedFile | DiskTemplate::Diskless => &mut place.disk_mib,
                };
                *space = space.saturating_sub(need.disk_mib());
            }
            return Ok(nodes);
        }
    }
    let wanted_nodes = if need.size.template == DiskTemplate::Drbd { "two nodes of one group" } else { "a node" };
    let mut text = format!(
        "Not enough capacity: the instance needs {wanted_nodes} with {} MiB of free memory, {} MiB of disk space and {} \
         virtual CPU(s) available, in a group that allows allocation",
        need.size.memory_mib,
        need.disk_mib(),
        need.size.cpus
    );
    if let Some(why) = refused {
        text += &format!(". {}", why.text);
    }
    Err(Failure::refused(ErrorCode::InsufficientResources, text))
}

/// Returns the primary's free memory and the nodes that an instance would get in a group.
fn fit(places: &[Candidate], need: &Need, group: GroupId) -> Option<(u64, Vec<NodeId>)> {
    let space = |place: &Candidate| match need.size.template {
        DiskTemplate::Drbd => place.mirror_mib,
        DiskTemplate::File => place.disk_mib,
        DiskTemplate::Plain => place.volumes_mib,
        DiskTemplate::Diskless | DiskTemplate::SharedFile => u64::MAX,
    };
    let with_space: Vec<&Candidate> = places
        .iter()
        .filter(|it| it.group == group && space(it) >= need.disk_mib() && need.is_granted(it, 0))
        .collect();
    let able =
        with_space.iter().filter(|it| it.memory_mib >= need.size.memory_mib && need.is_granted(it, need.size.cpus));
    let primary = able.max_by_key(|place| (place.memory_mib, std::cmp::Reverse(place.node)))?;
    let mut nodes = vec![primary.node];
    if need.size.template == DiskTemplate::Drbd {
        let others = with_space.iter().filter(|place| place.node != primary.node);
        nodes.push(others.max_by_key(|place| (space(place), std::cmp::Reverse(place.node)))?.node);
    }
    Some((primary.memory_mib, nodes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::{Group, Timestamp, Uuid};

    const RACKS: [GroupId; 2] = [GroupId(Uuid::from_u128(1)), GroupId(Uuid::from_u128(2))];

    /// Builds two groups of two nodes, with the given free memory per node.
    fn cluster(policies: [AllocPolicy; 2], memory: [u64; 4]) -> (State, Vec<Candidate>) {
        let group = |alloc_policy| Group {
            name: String::new(),
            alloc_policy,
            ndparams: Default::default(),
            diskparams: Default::default(),
            ipolicy: Default::default(),
            ctime: Timestamp(0),
            mtime: Timestamp(0),
            serial_no: 0,
            tags: Default::default(),
        };
        let groups = RACKS.into_iter().zip(policies.map(group)).collect();
        let place = |(index, memory_mib): (usize, u64)| Candidate {
            node: NodeId(index as u64 + 1),
            group: RACKS[index / 2],
            memory_mib,
            disk_mib: 100,
            mirror_mib: 100,
            volumes_mib: 0,
            vcpus: 4,
            spindles: 32,
        };
        (State { groups, ..State::default() }, memory.into_iter().enumerate().map(place).collect())
    }

    fn need(memory_mib: u64, template: DiskTemplate) -> Need {
        let size = Size { cpus: 1, memory_mib, disks_mib: vec![60], nics: 1, spindles: 1, template };
        Need { size, networks: BTreeSet::new(), ignore_ipolicy: false }
    }

    #[test]
    fn the_node_with_most_memory_is_chosen_and_charged() {
        use AllocPolicy::Preferred;
        let (state, mut places) = cluster([Preferred, Preferred], [10, 30, 20, 20]);
        let mut next = |template| choose(&state, &mut places, &need(15, template), None).map(|nodes| nodes[0].0);
        assert_eq!([next(DiskTemplate::File), next(DiskTemplate::File)], [Ok(2), Ok(3)]);
        assert_eq!(next(DiskTemplate::File), Ok(4));
        assert!(next(DiskTemplate::File).is_err());
        // A diskless instance needs only memory.
        assert_eq!(next(DiskTemplate::Diskless), Ok(2));
    }

    #[test]
    fn policy_ratios_limit_overcommitment() {
        use AllocPolicy::{LastResort, Preferred};
        let (mut state, mut places) = cluster([Preferred, LastResort], [100; 4]);
        let mut wide = need(10, DiskTemplate::File);
        wide.size.cpus = 3;
        let mut next = |state: &State, need: &Need| choose(state, &mut places, need, None).map(|nodes| nodes[0].0);
        assert_eq!([(); 4].map(|()| next(&state, &wide)), [Ok(1), Ok(2), Ok(3), Ok(4)]);
        assert!(next(&state, &wide).unwrap_err().text.contains("3 virtual CPU(s)"));
        wide.ignore_ipolicy = true;
        assert!(
            next(&state, &Need { size: Size { disks_mib: vec![10], ..wide.size.clone() }, ..wide.clone() }).is_ok()
        );

        let (_, mut places) = cluster([Preferred, LastResort], [100; 4]);
        let preferred = state.groups.get_mut(&RACKS[0]).unwrap();
        preferred.ipolicy.disk_templates = Some(vec![DiskTemplate::Drbd]);
        let mut next = |need: &Need| choose(&state, &mut places, need, None).map(|nodes| nodes[0].0);
        assert_eq!(next(&need(10, DiskTemplate::File)), Ok(3));
        assert_eq!(next(&need(10, DiskTemplate::Drbd)), Ok(1));
        let why = next(&need(200, DiskTemplate::File)).unwrap_err().text;
        assert!(why.contains("Disk template file is not allowed (allowed templates: drbd)"), "{why}");
    }

    #[test]
    fn replicas_stay_in_one_group() {
        use AllocPolicy::Preferred;
        let (state, mut places) = cluster([Preferred, Preferred], [50, 0, 40, 40]);
        places[1].mirror_mib = 0;
        let nodes = choose(&state, &mut places, &need(15, DiskTemplate::Drbd), None).unwrap();
        assert_eq!(nodes, [NodeId(3), NodeId(4)]);
    }

    #[test]
    fn policies_say_which_groups_come_first() {
        use AllocPolicy::{LastResort, Unallocable};
        let first = |policies, memory: u64, groups: Option<&BTreeSet<GroupId>>| {
            let (state, mut places) = cluster(policies, [50, 50, 20, 20]);
            choose(&state, &mut places, &need(memory, DiskTemplate::File), groups).ok().map(|nodes| nodes[0].0)
        };
        let preferred = AllocPolicy::Preferred;
        assert_eq!(first([LastResort, preferred], 10, None), Some(3));
        assert_eq!(first([LastResort, preferred], 30, None), Some(1));
        assert_eq!(first([Unallocable, preferred], 30, None), None);
        // An explicitly named group overrides its allocation policy.
        assert_eq!(first([Unallocable, preferred], 30, Some(&[RACKS[0]].into())), Some(1));
    }
}
