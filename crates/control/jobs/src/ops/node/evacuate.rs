//! Evacuating a node, with one job per instance.

use std::collections::BTreeSet;
use std::future::ready;

use model::{AdminState, Instance, NodeId, Provision, State};
use placement::{Allocator, Newcomer};
use protocol::op::replies::SubmittedJobs;
use protocol::op::{
    EvacuationMode, InstanceCreate, InstanceMigrate, InstanceReplaceDisks, NodeEvacuate, NodeMigrate, ReplaceMode,
};
use protocol::{Failure, Opcode};

use super::arrivals::{self, Round};
use crate::context::{Context, Halt};
use crate::ops::common::redundancy;
use crate::ops::common::target::facts;
use crate::ops::common::{damage, place};
use crate::ops::{dry_run, find_node, wrong_input, wrong_state};

pub async fn migrate(ctx: &Context, op: NodeMigrate) -> Result<SubmittedJobs, Halt> {
    arrivals::submit(ctx, &op.node_name, |node, round| ready(Ok(migrations(&ctx.state(), &op, node, &round)))).await
}

fn migrations(state: &State, op: &NodeMigrate, node: NodeId, round: &Round) -> Vec<Vec<Opcode>> {
    let jobs = ready_instances(state).filter(|it| it.primary == node && round.has(it)).map(|instance| {
        vec![Opcode::InstanceMigrate(InstanceMigrate {
            instance_name: instance.name.clone(),
            mode: op.mode,
            target_node: op.target_node.clone(),
            allow_failover: op.allow_failover,
            ignore_ipolicy: op.ignore_ipolicy,
            ..InstanceMigrate::default()
        })]
    });
    jobs.collect()
}

pub async fn evacuate(ctx: &Context, op: NodeEvacuate) -> Result<SubmittedJobs, Halt> {
    arrivals::submit(ctx, &op.node_name, |node, round| evacuations(ctx, &op, node, round)).await
}

async fn evacuations(ctx: &Context, op: &NodeEvacuate, node: NodeId, round: Round) -> Result<Vec<Vec<Opcode>>, Halt> {
    let state = ctx.state();
    let remote = op.remote_node.as_deref().map(|name| remote_node(&state, name, node)).transpose()?;
    let runs_anywhere = |it: &Instance| it.primary == node && it.disk_template.runs_on_any_node();
    let chooses_primaries = op.mode != EvacuationMode::SecondaryOnly && ready_instances(&state).any(runs_anywhere);
    let chooses_secondaries = op.mode != EvacuationMode::PrimaryOnly && remote.is_none();
    let is_there = |it: &Instance| it.primary == node || it.secondaries.contains(&node);
    let affected = Vec::from_iter(ready_instances(&state).filter(|it| is_there(it) && round.has(it)));
    let mut answers = Vec::new();
    if chooses_primaries || chooses_secondaries {
        answers = place::survey_for(ctx, &state, &affected).await?;
        answers.retain(|(other, _)| *other != node);
    }
    if let Some(remote) = remote {
        answers.push((remote, facts(ctx, &state, remote).await?));
    }
    let mut allocator = place::allocator(&state, &answers, &ctx.reservations().0);
    let (mut jobs, mut stuck) = (Vec::new(), Vec::new());
    for instance in affected {
        match plan(&state, op, instance, node, remote, &mut allocator) {
            Ok(ops) if ops.is_empty() => {}
            Ok(ops) => jobs.push(ops),
            Err(why) => stuck.push(format!("{} ({why})", instance.name)),
        }
    }
    if !stuck.is_empty() {
        return Err(wrong_state(format!("Unable to evacuate instances {}", stuck.join(", "))).into());
    }
    Ok(jobs)
}

/// Submits one creation job per instance.
pub async fn create_all(ctx: &Context, instances: Vec<InstanceCreate>) -> Result<SubmittedJobs, Halt> {
    if let Some(applied) = ctx.recorded("jobs")? {
        return Ok(SubmittedJobs::of(applied));
    }
    let mut names = BTreeSet::new();
    if let Some(twice) = instances.iter().find(|it| !names.insert(&it.instance_name)) {
        return Err(wrong_input(format!("Instance '{}' is listed twice", twice.instance_name)).into());
    }
    let job = |instance| vec![Opcode::InstanceCreate(Box::new(instance))];
    submit(ctx, instances.into_iter().map(job).collect()).await
}

/// Resolves the node that was named for the secondary replicas.
fn remote_node(state: &State, name: &str, from: NodeId) -> Result<NodeId, Failure> {
    let node = find_node(state, name)?;
    if node == from {
        return Err(wrong_input(format!("Node '{name}' can't be evacuated to itself")));
    }
    if !state.nodes.get(&node).is_some_and(placement::takes_instances) {
        return Err(wrong_state(format!(
            "Cannot use node '{name}' for secondary replicas: it is offline, drained or not vm_capable"
        )));
    }
    Ok(node)
}

/// Returns the opcodes that move an instance off the node, or why that is impossible.
fn plan(
    state: &State,
    op: &NodeEvacuate,
    instance: &Instance,
    from: NodeId,
    remote: Option<NodeId>,
    allocator: &mut Allocator<'_>,
) -> Result<Vec<Opcode>, String> {
    let runs_there = instance.primary == from;
    let wanted = match op.mode {
        EvacuationMode::PrimaryOnly => runs_there,
        EvacuationMode::SecondaryOnly => !runs_there,
        EvacuationMode::All => true,
    };
    if !wanted {
        return Ok(Vec::new());
    }
    let migrate = |target_node| {
        Opcode::InstanceMigrate(InstanceMigrate {
            instance_name: instance.name.clone(),
            allow_failover: true,
            target_node,
            ..InstanceMigrate::default()
        })
    };
    if instance.disk_template.runs_on_any_node() {
        return Ok(vec![migrate(Some(state.node_name(host(state, instance, allocator)?)))]);
    }
    if !instance.disk_template.is_mirrored() {
        return Err(format!("Instances of type {} cannot be relocated", instance.disk_template));
    }
    // The replacement checks this too, but by then the guest has moved to what may be the damaged replica.
    if op.mode != EvacuationMode::PrimaryOnly {
        redundancy::check(state, instance, from).map_err(|failure| failure.text)?;
    }
    let mut ops = Vec::new();
    if runs_there {
        let first = *instance.secondaries.first().ok_or("it has no secondary node")?;
        if instance.secondaries.iter().all(|to| damage::check_move(state, instance, *to).is_err()) {
            return Err(state.describe_flaw(instance, first).unwrap_or_default());
        }
        allocator.migrate(instance.id, first);
        ops.push(migrate(None));
    }
    // After the migration, the evacuated node holds a secondary replica.
    if op.mode != EvacuationMode::PrimaryOnly {
        // Unless a node was named, an instance stays within its group.
        let admitted = |node| remote.map_or(state.group_of(node) == state.group_of(from), |remote| remote == node);
        let place = allocator.replace_secondary(instance.id, Some(from), admitted);
        let place = place.map_err(|largest| why_no_space(state, instance, largest))?;
        ops.push(Opcode::InstanceReplaceDisks(InstanceReplaceDisks {
            instance_name: instance.name.clone(),
            mode: ReplaceMode::NewSecondary,
            remote_node: Some(state.node_name(place)),
            old_secondary: Some(state.node_name(from)),
            ignore_ipolicy: false,
            only_disks: Vec::new(),
            only_deferred: false,
        }));
    }
    Ok(ops)
}

/// Picks a node of its group for an instance that can run on any.
fn host(state: &State, instance: &Instance, allocator: &mut Allocator<'_>) -> Result<NodeId, String> {
    let mut new = Newcomer::of(state, instance);
    if instance.want != AdminState::Up {
        new.size.memory_mib = 0;
    }
    let needed = new.size.memory_mib;
    let group = Vec::from_iter(state.group_of(instance.primary));
    allocator.remove(instance.id);
    // The instance policy does not apply within a group.
    match allocator.allocate(&new, &group, false) {
        Some(nodes) => Ok(nodes[0]),
        None if needed == 0 => Err("no other node of its group can take it".to_owned()),
        None => Err(format!("no other node of its group has {needed} MiB of free memory for it")),
    }
}

/// Explains why no node takes a replica, given the one with the most free space.
fn why_no_space(state: &State, instance: &Instance, largest: Option<(NodeId, u64)>) -> String {
    let Some((node, space)) = largest else { return "no other node can take its second replica".to_owned() };
    let (needed, node) = (instance.disks.iter().map(|disk| disk.size_mib).sum::<u64>(), state.node_name(node));
    format!("its second replica needs {needed} MiB, and node {node}, which has most space, has {space} MiB")
}

fn ready_instances(state: &State) -> impl Iterator<Item = &Instance> {
    state.instances.values().filter(|instance| instance.provision == Provision::Ready && !state.is_canary(instance.id))
}

/// Submits all child jobs in one Raft entry.
pub async fn submit(ctx: &Context, jobs: Vec<Vec<Opcode>>) -> Result<SubmittedJobs, Halt> {
    dry_run::check_jobs(ctx, &jobs).await?;
    let commands = jobs.into_iter().map(|opcodes| ctx.child_job(opcodes, &[])).collect();
    Ok(SubmittedJobs::of(ctx.commit("jobs", commands).await?))
}
