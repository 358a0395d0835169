//! The simulated cluster's nodes and instances, and their identifiers.

use std::collections::BTreeSet;

use model::{
    Cluster, Command, DiskId, Generation, Instance, InstanceId, Mirror, MirrorMode, NodeGeneration, NodeId, Proposal,
    ReplicaId, RunId, State, Timestamp, Uuid,
};

use crate::cluster::operator;
use crate::cluster::plan::Plan;
use crate::records;

/// The disk whose instance is a drill's canary. Only the plans of drills have that many.
pub const CANARY: usize = 9;

/// Returns the boot id of a node's nth boot.
pub fn boot_name(node: usize, boot: u64) -> String {
    format!("boot-{node}-{boot}")
}

/// Returns the id of a node, given its zero-based index.
pub fn node_id(node: usize) -> NodeId {
    NodeId(node as u64 + 1)
}

/// Returns the zero-based index of a node.
pub fn index(node: NodeId) -> usize {
    node.0.saturating_sub(1) as usize
}

/// Returns the id of the instance whose first disk this is.
pub fn instance_id(disk: usize) -> InstanceId {
    let uuid = Uuid::from_u128(0x1457_0000 + disk as u128);
    if disk == CANARY { model::drill::canary_id(uuid) } else { InstanceId(uuid) }
}

pub fn disk_id(disk: usize) -> DiskId {
    DiskId(Uuid::from_u128(0xd15c_0000 + disk as u128))
}

/// Returns the id of a disk's replica on a node.
pub fn rid(disk: usize, node: usize) -> ReplicaId {
    ReplicaId(Uuid::from_u128(0x4e70_0000 + 16 * disk as u128 + node as u128))
}

pub fn node_of(replica: ReplicaId) -> usize {
    (replica.0.as_u128() % 16) as usize
}

/// Returns the disk index of an instance.
pub fn disk_named(id: InstanceId) -> usize {
    (id.0.as_u64_pair().1 - instance_id(0).0.as_u64_pair().1) as usize
}

pub fn disk_of(id: DiskId) -> usize {
    (id.0.as_u128() - disk_id(0).0.as_u128()) as usize
}

/// Returns the name of the instance that has a disk.
pub fn name(disk: usize) -> String {
    format!("vm{}", disk + 1)
}

pub fn owner_of(instance: &Instance) -> Option<(NodeGeneration, RunId)> {
    instance.owner.zip(instance.run)
}

/// Returns the voters that a real cluster would choose: one, three or five. The other nodes are learners.
pub fn voters(state: &State) -> BTreeSet<NodeId> {
    model::voters(state, &BTreeSet::new(), node_id(0))
}

/// Returns the nodes with a replica of a disk, which are neighbours among the VM-capable nodes.
pub fn replica_nodes(plan: &Plan, disk: usize) -> Vec<usize> {
    let servers: Vec<usize> = (0..plan.kinds.len()).filter(|node| !is_witness(plan, *node)).collect();
    if plan.ft {
        // The first master is the backup node, so that scenarios can fail the primary without an election.
        return [1, 0, 2].into_iter().filter(|node| servers.contains(node)).collect();
    }
    // Spread the disks over all nodes, including the last ones, which do not vote.
    let first = disk * (servers.len() / plan.disks).max(1);
    (first..first + 2 + usize::from(plan.third_replica)).map(|index| servers[index % servers.len()]).collect()
}

pub fn is_witness(plan: &Plan, node: usize) -> bool {
    plan.kinds.as_bytes().get(node) == Some(&b'w')
}

/// Initializes the cluster with node 0 as master in `term`: all nodes have joined, and jobs to start the instances are
/// queued. `run` commits the commands that it is given.
pub fn bootstrap_cluster<E>(
    plan: &Plan,
    size: u64,
    term: u64,
    mut run: impl FnMut(Vec<Command>) -> Result<(), E>,
) -> Result<(), E> {
    let new_node = |node| records::new_node(node, !is_witness(plan, node));
    run(vec![model::testing::init(Cluster { ha: plan.ha, ..records::cluster() }, new_node(0))])?;
    run(vec![Command::BeginMasterTerm { node: node_id(0), term }])?;
    run(vec![Command::SetLevel { level: model::Level::MAX, stamped: [node_id(0)].into() }])?;
    run(vec![Command::SetHa(plan.settings)])?;
    for node in 1..plan.kinds.len() {
        run(model::testing::add_node(new_node(node)))?;
    }
    for node in 0..plan.kinds.len() {
        let (id, boot) = (node_id(node), boot_name(node, 0));
        run(vec![Command::JoinNode { node: id, boot, previous: Generation(0), runs: Vec::new() }])?;
        if plan.is_armed() && !is_witness(plan, node) {
            run(vec![Command::Arm { node: id, generation: Generation(node as u64 + 1) }])?;
        }
    }
    for disk in 0..plan.instances() {
        run(vec![
            Command::AddInstance(Box::new(instance(plan, disk, size))),
            operator::job(disk, serde_json::json!({"OP_ID": "OP_INSTANCE_STARTUP"})),
        ])?;
    }
    Ok(())
}

/// Returns a proposal by the master of that state.
pub fn proposal(state: &State, commands: Vec<Command>) -> Proposal {
    let master_term = Some(state.master_term.map_or(0, |it| it.term));
    Proposal { incarnation: state.incarnation, master_term, at: Timestamp(0), commands }
}

fn instance(plan: &Plan, first: usize, size: u64) -> Instance {
    let nodes = replica_nodes(plan, first);
    let mirror = |disk| {
        Mirror::new(mode(plan), nodes.iter().map(|node| (rid(disk, *node), node_id(*node), boot_name(*node, 0))))
    };
    let ids: Vec<NodeId> = nodes.iter().copied().map(node_id).collect();
    let mut instance = records::instance(instance_id(first), &name(first), &ids, disk_id(first), size, mirror(first));
    for disk in plan.disks_of(first).skip(1) {
        instance.disks.push(model::testing::new_disk(disk_id(disk), instance.disks[0].size_mib, Some(mirror(disk))));
    }
    if plan.ft {
        instance.hvparams.insert("ft".into(), model::ParamValue::Bool(true));
    }
    instance
}

/// Returns the initial mode of disks.
pub fn mode(plan: &Plan) -> MirrorMode {
    if plan.is_armed() { MirrorMode::Strict } else { MirrorMode::Manual }
}
