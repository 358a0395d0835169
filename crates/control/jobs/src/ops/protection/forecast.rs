//! The state that an opcode would leave, as far as it concerns votes, copies and memory.
//!
//! A forecast is no check. If a request is wrong, it changes nothing here, and the operation refuses it.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use configuration::Operation;
use model::{
    AdminState, Command, DiskTemplate, GroupChange, Instance, InstanceId, JobId, JobStatus, Node, NodeId, Params,
    Provision, State, Timestamp, Uuid, params,
};
use protocol::Opcode;
use protocol::op::{InstanceClone, InstanceCreate, InstanceReplaceDisks, InstanceSetParams, OpId, ReplaceMode};
use protocol::wire;

use super::Site;
use crate::ops::instance::modify::{checked, overlay};
use crate::ops::{after_commands, cluster, group, node};

/// Returns the state with the guests that jobs are about to start, so that starts at the same time do not each count on
/// the same memory. Of two such starts, the later job yields: `own` counts only those that were submitted before it.
pub(super) fn with_starts(state: &State, own: Option<JobId>) -> Cow<'_, State> {
    let mut next = Cow::Borrowed(state);
    for job in state.jobs_in_progress().filter(|job| Some(job.id) != own) {
        let Some(op) = job.ops.iter().find(|op| op.status == JobStatus::Running) else { continue };
        let is_start = [OpId::InstanceStartup, OpId::InstanceReboot].iter().any(|kind| kind.matches(&op.input))
            && own.is_none_or(|own| job.id < own);
        let is_due = |it: &&Instance| match it.provision {
            Provision::Creating(creator) => creator == job.id && op.input["start"] == true,
            _ => is_start && op.input["instance_name"] == *it.name,
        };
        if op.input[crate::DRY_RUN] != true
            && let Some(instance) = state.instances.values().find(is_due)
        {
            next.to_mut().instances.insert(instance.id, running(instance.clone()));
        }
    }
    next
}

/// Returns an instance as it is once it runs.
pub(super) fn running(instance: Instance) -> Instance {
    Instance { want: AdminState::Up, provision: Provision::Ready, ..instance }
}

/// Makes an opcode's changes to nodes, settings and existing instances. The state stays borrowed if there are none.
pub(super) fn change(site: &Site<'_>, state: &mut Cow<'_, State>, opcode: &Opcode) {
    if let Some(Ok(next)) = commands(state, opcode).map(|commands| after_commands(state, Timestamp(0), commands)) {
        *state = Cow::Owned(next);
    }
    let emptied = |node: &str, target: Option<&str>| -> Vec<Instance> {
        let guests = state.instances.values().filter(|it| state.node_name(it.primary) == node);
        guests.filter_map(|it| moved(site, state, it, target)).collect()
    };
    let changed = match opcode {
        Opcode::NodeMigrate(op) => emptied(&op.node_name, op.target_node.as_deref()),
        Opcode::NodeMaintenance(op) if op.on => emptied(&op.node_name, None),
        Opcode::StandbyPromote(op) if op.start => {
            op.instance_names.iter().filter_map(|name| state.instance_by_name(name)).cloned().map(running).collect()
        }
        _ => Vec::from_iter(instance(site, state, opcode)),
    };
    for instance in changed {
        state.to_mut().instances.insert(instance.id, instance);
    }
    // Maintenance is there to switch a node off.
    if let Opcode::NodeMaintenance(op) = opcode
        && let Some((id, node)) = state.node_by_name(&op.node_name).filter(|_| op.on)
    {
        let off = Node { dead: true, ..node.clone() };
        state.to_mut().nodes.insert(id, off);
    }
}

/// Makes the changes of a configuration file. A removed instance keeps its memory, because that needs `--prune`.
pub(super) fn plan<'a>(site: &Site<'_>, before: &'a State, operations: &[Operation]) -> Cow<'a, State> {
    let started = BTreeSet::from_iter(operations.iter().filter_map(|operation| match operation.opcode()? {
        Opcode::InstanceStartup(op) => Some(&op.instance_name),
        _ => None,
    }));
    // Kept up to date here: counting it again for each of a thousand creations would take seconds.
    let (mut state, mut free_mib) = (Cow::Borrowed(before), site.free_mib(before));
    for operation in operations {
        match operation {
            Operation::Request(request) => {
                if let wire::Request::HaSwitch { on } = **request
                    && let Some(cluster) = &mut state.to_mut().cluster
                {
                    cluster.ha = on;
                }
            }
            Operation::Job(opcode) => match &**opcode {
                // A plan creates an instance without starting it.
                Opcode::InstanceCreate(op) if started.contains(&op.instance_name) => {
                    let Some(new) = created(&state, &free_mib, &Request::of_any_creation(op)) else { continue };
                    free_mib.entry(new.primary).and_modify(|mib| *mib = mib.saturating_sub(state.memory_mib(&new)));
                    state.to_mut().instances.insert(new.id, new);
                }
                Opcode::InstanceShutdown(op) => {
                    if let Some(old) = state.instance_by_name(&op.instance_name).cloned() {
                        state.to_mut().instances.insert(old.id, Instance { want: AdminState::Down, run: None, ..old });
                    }
                }
                other => change(site, &mut state, other),
            },
        }
    }
    state
}

/// Returns what an operation on a node, a group or the cluster proposes.
pub(in crate::ops) fn commands(state: &State, opcode: &Opcode) -> Option<Vec<Command>> {
    let find_node = |name: &str| Some(state.node_by_name(name)?.0);
    Some(match opcode {
        Opcode::NodeSetParams(op) => node::commands(state, find_node(&op.node_name)?, node::change_of(op), op),
        Opcode::NodeRemove(op) => vec![Command::RemoveNode { node: find_node(&op.node_name)? }],
        Opcode::ClusterSetParams(op) => vec![Command::ModifyCluster(cluster::planned(state, op).ok()?)],
        Opcode::GroupSetParams(op) => {
            let change = Box::new(GroupChange { ndparams: op.ndparams.clone(), ..GroupChange::default() });
            vec![Command::ModifyGroup { group: group::find_group(state, &op.group_name).ok()?, change }]
        }
        _ => return None,
    })
}

/// Returns an instance as an operation on it leaves it.
fn instance(site: &Site<'_>, state: &State, opcode: &Opcode) -> Option<Instance> {
    let find = |name: &str| state.instance_by_name(name);
    let stopped = |it: &&Instance| matches!(it.want, AdminState::Down | AdminState::UserDown);
    match opcode {
        // A guest that should run has its memory already, so a restart costs nothing.
        Opcode::InstanceStartup(op) => {
            let mut next = running(find(&op.instance_name).filter(stopped)?.clone());
            next.beparams.extend(params::check(params::BACKEND, &op.beparams).ok()?);
            Some(next)
        }
        Opcode::InstanceReboot(op) => Some(running(find(&op.instance_name).filter(stopped)?.clone())),
        Opcode::InstanceSetParams(op) => modified(site, state, find(&op.instance_name)?, op),
        Opcode::InstanceMigrate(op) if !op.cleanup => {
            moved(site, state, find(&op.instance_name)?, op.target_node.as_deref())
        }
        Opcode::InstanceFailover(op) if !op.ignore_consistency => {
            moved(site, state, find(&op.instance_name)?, op.target_node.as_deref())
        }
        Opcode::InstanceMove(op) => moved(site, state, find(&op.instance_name)?, Some(&op.target_node)),
        Opcode::InstanceRemoveReplica(op) => {
            let (mut next, (node, _)) = (find(&op.instance_name)?.clone(), state.node_by_name(&op.node_name)?);
            next.secondaries.retain(|secondary| *secondary != node);
            Some(next)
        }
        Opcode::InstanceReplaceDisks(op) if !op.only_deferred => replaced(state, find(&op.instance_name)?, op),
        _ => None,
    }
}

fn modified(site: &Site<'_>, state: &State, old: &Instance, op: &InstanceSetParams) -> Option<Instance> {
    if op.beparams.is_empty() && op.disk_template.is_none() {
        return None;
    }
    // Without a run, its node counts the memory of its next start.
    let mut next = Instance { run: None, ..old.clone() };
    overlay(&mut next.beparams, &checked(params::BACKEND, &op.beparams).ok()?);
    if let Some(template) = op.disk_template.filter(|template| *template != old.disk_template) {
        (next.disk_template, next.disks, next.secondaries) = (template, Vec::new(), Vec::new());
        if template.is_mirrored() {
            next.secondaries.push(chosen(state, &site.free_mib(state), op.remote_node.as_deref(), Some(old.primary))?);
        }
    }
    Some(next)
}

/// Returns an instance on another primary node. To leave a node that has failed is a takeover, and has no forecast.
fn moved(site: &Site<'_>, state: &State, old: &Instance, target: Option<&str>) -> Option<Instance> {
    let primary = match (target, &old.secondaries[..]) {
        (Some(name), _) => state.node_by_name(name)?.0,
        (None, [only]) => *only,
        (None, _) => return None,
    };
    let is_possible = !old.disk_template.is_mirrored() || old.secondaries.contains(&primary);
    let swapped = old.secondaries.iter().map(|node| if *node == primary { old.primary } else { *node });
    (is_possible && site.is_in_service(state, old.primary)).then(|| Instance {
        primary,
        secondaries: swapped.collect(),
        ..old.clone()
    })
}

/// Returns an instance with its new secondary node, or while a replica is recreated in place.
fn replaced(state: &State, old: &Instance, op: &InstanceReplaceDisks) -> Option<Instance> {
    let from = match (op.mode, &op.old_secondary, &old.secondaries[..]) {
        (ReplaceMode::Auto, ..) => return None,
        (ReplaceMode::OnPrimary, ..) => old.primary,
        (_, Some(name), _) => state.node_by_name(name)?.0,
        (_, None, [only]) => *only,
        (_, None, _) => return None,
    };
    let to = match op.mode {
        ReplaceMode::NewSecondary => Some(state.node_by_name(op.remote_node.as_deref()?)?.0),
        _ => None,
    };
    let mut next = old.clone();
    let replicas = next.disks.iter_mut().flat_map(|disk| &mut disk.mirror).flat_map(|it| it.replicas.values_mut());
    for replica in replicas.filter(|replica| replica.node == from) {
        match to {
            Some(to) => replica.node = to,
            None => replica.member = None,
        }
    }
    next.secondaries.iter_mut().filter(|node| **node == from).for_each(|node| *node = to.unwrap_or(from));
    Some(next)
}

/// What a creation and a clone say about a guest that they start.
struct Request<'a> {
    name: &'a str,
    pnode: Option<&'a str>,
    snode: Option<&'a str>,
    disk_template: Option<DiskTemplate>,
    beparams: Params,
}

impl<'a> Request<'a> {
    fn of_creation(op: &'a InstanceCreate) -> Option<Self> {
        op.start.then(|| Self::of_any_creation(op))
    }

    fn of_any_creation(op: &'a InstanceCreate) -> Self {
        let (pnode, snode, beparams) = (op.pnode.as_deref(), op.snode.as_deref(), op.beparams.clone());
        Self { name: &op.instance_name, pnode, snode, disk_template: op.disk_template, beparams }
    }

    fn of_clone(state: &State, op: &'a InstanceClone) -> Option<Self> {
        let source = state.instance_by_name(&op.source_name)?;
        let (pnode, snode, beparams) = (op.pnode.as_deref(), op.snode.as_deref(), source.beparams.clone());
        let disk_template = op.disk_template.or(Some(source.disk_template));
        op.start.then_some(Self { name: &op.instance_name, pnode, snode, disk_template, beparams })
    }
}

/// Adds the guests that an opcode creates and starts. Where it names no nodes, those with the most free memory stand in
/// for the allocator's choice.
pub(super) fn creations(site: &Site<'_>, state: &mut Cow<'_, State>, opcode: &Opcode) {
    let requests = match opcode {
        Opcode::InstanceCreate(op) => Vec::from_iter(Request::of_creation(op)),
        Opcode::InstanceMultiAlloc(op) => op.instances.iter().filter_map(Request::of_creation).collect(),
        Opcode::InstanceClone(op) => Vec::from_iter(Request::of_clone(state, op)),
        _ => return,
    };
    for request in requests {
        if let Some(new) = created(state, &site.free_mib(state), &request) {
            state.to_mut().instances.insert(new.id, new);
        }
    }
}

/// Returns a stopped instance without devices, for those checks of a plan that need only a new one's name and tags.
pub(in crate::ops) fn stand_in(state: &State, op: &InstanceCreate) -> Option<Instance> {
    let anywhere = BTreeMap::from_iter(state.nodes.keys().map(|node| (*node, 0)));
    let new = created(state, &anywhere, &Request::of_any_creation(op))?;
    let hypervisor = op.hypervisor.as_ref().or(state.cluster.as_ref()?.hypervisors.first())?.clone();
    Some(Instance { want: AdminState::Down, hypervisor, tags: op.tags.clone(), ..new })
}

fn created(state: &State, free_mib: &BTreeMap<NodeId, u64>, op: &Request<'_>) -> Option<Instance> {
    let disk_template = op.disk_template.or(state.cluster.as_ref()?.disk_templates.first().copied())?;
    let primary = chosen(state, free_mib, op.pnode, None)?;
    let secondaries = match disk_template.is_mirrored() {
        true => vec![chosen(state, free_mib, op.snode, Some(primary))?],
        false => Vec::new(),
    };
    Some(Instance {
        // Real IDs are random, so none is this small.
        id: InstanceId(Uuid::from_u128(state.instances.len() as u128)),
        name: op.name.into(),
        provision: Provision::Ready,
        primary,
        secondaries,
        want: AdminState::Up,
        beparams: params::check(params::BACKEND, &op.beparams).ok()?,
        disk_template,
        disks: Vec::new(),
        nics: Vec::new(),
        owner: None,
        run: None,
        migration: None,
        standby: None,
        network_port: None,
        hypervisor: String::new(),
        os: String::new(),
        hvparams: Params::new(),
        osparams: Params::new(),
        ctime: Timestamp(0),
        mtime: Timestamp(0),
        serial_no: 0,
        tags: Default::default(),
        notes: String::new(),
    })
}

/// Returns the named node, or else the one with the most free memory. A secondary node is chosen beside `primary`.
fn chosen(
    state: &State,
    free_mib: &BTreeMap<NodeId, u64>,
    name: Option<&str>,
    primary: Option<NodeId>,
) -> Option<NodeId> {
    if let Some(name) = name {
        return Some(state.node_by_name(name)?.0);
    }
    let suits = |node: NodeId| {
        placement::takes_instances(&state.nodes[&node])
            && primary.is_none_or(|primary| primary != node && state.group_of(primary) == state.group_of(node))
    };
    free_mib.iter().filter(|(node, _)| suits(**node)).max_by_key(|(_, mib)| **mib).map(|(node, _)| *node)
}
