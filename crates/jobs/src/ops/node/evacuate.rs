//! Evacuating a node, with one job per instance.

use std::collections::{BTreeMap, BTreeSet};

use model::{AdminState, Applied, DiskTemplate, Instance, NodeId, Provision, State};
use protocol::Opcode;
use protocol::op::{
    EvacuationMode, InstanceCreate, InstanceMigrate, InstanceReplaceDisks, NodeEvacuate, NodeMigrate, ReplaceMode,
};
use serde_json::{Value, json};

use crate::context::{Context, Halt};
use crate::ops::common::place::{self, Candidate, Need};
use crate::ops::common::target::facts;
use crate::ops::{dry_run, find_node, wrong_input, wrong_state};

pub async fn migrate(ctx: &Context, op: NodeMigrate) -> Result<Value, Halt> {
    if let Some(applied) = ctx.recorded("jobs")? {
        return Ok(submitted(applied));
    }
    let state = ctx.state();
    let node = find_node(&state, &op.node_name)?;
    let jobs = ready_instances(&state).filter(|instance| instance.primary == node).map(|instance| {
        vec![Opcode::InstanceMigrate(InstanceMigrate {
            instance_name: instance.name.clone(),
            mode: op.mode,
            target_node: op.target_node.clone(),
            allow_failover: op.allow_failover,
            ignore_ipolicy: op.ignore_ipolicy,
            ..InstanceMigrate::default()
        })]
    });
    submit(ctx, jobs.collect()).await
}

pub async fn evacuate(ctx: &Context, op: NodeEvacuate) -> Result<Value, Halt> {
    if let Some(applied) = ctx.recorded("jobs")? {
        return Ok(submitted(applied));
    }
    let state = ctx.state();
    let node = find_node(&state, &op.node_name)?;
    let mut places = places(ctx, &state, &op, node).await?;
    let runs_anywhere = |it: &Instance| it.primary == node && it.disk_template.runs_on_any_node();
    let mut hosts = Vec::new();
    if op.mode != EvacuationMode::SecondaryOnly && ready_instances(&state).any(runs_anywhere) {
        hosts = place::candidates(ctx, &state).await?;
        hosts.retain(|host| host.node != node);
    }
    let (mut jobs, mut stuck) = (Vec::new(), Vec::new());
    for instance in ready_instances(&state) {
        let runs_there = instance.primary == node;
        if !runs_there && !instance.secondaries.contains(&node) {
            continue;
        }
        match plan(&state, &op, instance, node, &mut places, &mut hosts) {
            Ok(ops) if ops.is_empty() => {}
            Ok(ops) => jobs.push(ops),
            Err(why) => stuck.push(format!("{} ({why})", instance.name)),
        }
    }
    if !stuck.is_empty() {
        return Err(wrong_state(format!("Unable to evacuate instances {}", stuck.join(", "))).into());
    }
    submit(ctx, jobs).await
}

/// Submits one creation job per instance.
pub async fn create_all(ctx: &Context, instances: Vec<InstanceCreate>) -> Result<Value, Halt> {
    if let Some(applied) = ctx.recorded("jobs")? {
        return Ok(submitted(applied));
    }
    let mut names = BTreeSet::new();
    if let Some(twice) = instances.iter().find(|it| !names.insert(&it.instance_name)) {
        return Err(wrong_input(format!("Instance '{}' is listed twice", twice.instance_name)).into());
    }
    let job = |instance| vec![Opcode::InstanceCreate(Box::new(instance))];
    submit(ctx, instances.into_iter().map(job).collect()).await
}

/// Nodes that can take secondary replicas, with their free space in MiB.
type Places = BTreeMap<NodeId, u64>;

async fn places(ctx: &Context, state: &State, op: &NodeEvacuate, from: NodeId) -> Result<Places, Halt> {
    let is_usable = |it: &model::Node| it.vm_capable && !it.offline && !it.drained && it.why_unavailable().is_none();
    let usable = |id: &NodeId| state.nodes.get(id).is_some_and(is_usable);
    let candidates: Vec<NodeId> = match &op.remote_node {
        Some(name) => {
            let node = find_node(state, name)?;
            if node == from {
                return Err(wrong_input(format!("Node '{name}' can't be evacuated to itself")).into());
            }
            if !usable(&node) {
                return Err(wrong_state(format!(
                    "Cannot use node '{name}' for secondary replicas: it is offline, drained or not vm_capable"
                ))
                .into());
            }
            vec![node]
        }
        None if op.mode == EvacuationMode::PrimaryOnly => Vec::new(),
        // Evacuation keeps an instance within its group.
        None => {
            let near = |id: &NodeId| *id != from && state.group_of(*id) == state.group_of(from);
            state.nodes.keys().copied().filter(|id| near(id) && usable(id)).collect()
        }
    };
    let answers = futures::future::join_all(candidates.iter().map(|node| facts(ctx, state, *node))).await;
    let mut places = Places::new();
    for (node, answer) in candidates.into_iter().zip(answers) {
        match answer {
            Ok(facts) => {
                places.insert(node, facts.mirror_free_mib);
            }
            // Skip an unreachable node.
            Err(Halt::Failed(failure)) if op.remote_node.is_none() => {
                tracing::info!(%node, why = failure.text, "node excluded as an evacuation target");
            }
            Err(halt) => return Err(halt),
        }
    }
    Ok(places)
}

/// Returns the opcodes that move an instance off the node, or why that is impossible.
fn plan(
    state: &State,
    op: &NodeEvacuate,
    instance: &Instance,
    from: NodeId,
    places: &mut Places,
    hosts: &mut [Candidate],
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
        return Ok(vec![migrate(Some(state.node_name(host(state, instance, hosts)?)))]);
    }
    if instance.disk_template != DiskTemplate::Drbd {
        return Err(format!("Instances of type {} cannot be relocated", instance.disk_template));
    }
    let mut ops = Vec::new();
    if runs_there {
        if instance.secondaries.is_empty() {
            return Err("it has no secondary node".to_owned());
        }
        ops.push(migrate(None));
    }
    // After the migration, the evacuated node holds a secondary replica.
    if op.mode != EvacuationMode::PrimaryOnly {
        let place = place(state, instance, places)?;
        ops.push(Opcode::InstanceReplaceDisks(InstanceReplaceDisks {
            instance_name: instance.name.clone(),
            mode: ReplaceMode::NewSecondary,
            remote_node: Some(state.node_name(place)),
            old_secondary: Some(state.node_name(from)),
            ignore_ipolicy: false,
        }));
    }
    Ok(ops)
}

/// Picks the node of its group with the most free memory for an instance that can run on any.
fn host(state: &State, instance: &Instance, hosts: &mut [Candidate]) -> Result<NodeId, String> {
    let mut size = state.size_of(instance);
    if instance.want != AdminState::Up {
        size.memory_mib = 0;
    }
    let needed = size.memory_mib;
    // The instance policy does not apply within a group.
    let need = Need { size, networks: BTreeSet::new(), ignore_ipolicy: true };
    let group = state.group_of(instance.primary).into_iter().collect();
    match place::choose(state, hosts, &need, Some(&group)) {
        Ok(nodes) => Ok(nodes[0]),
        Err(_) if needed == 0 => Err("no other node of its group can take it".to_owned()),
        Err(_) => Err(format!("no other node of its group has {needed} MiB of free memory for it")),
    }
}

/// Picks the node with the most free space that holds no replica of the instance yet.
fn place(state: &State, instance: &Instance, places: &mut Places) -> Result<NodeId, String> {
    let needed: u64 = instance.disks.iter().map(|disk| disk.size_mib).sum();
    let free = |node: &NodeId| *node != instance.primary && !instance.secondaries.contains(node);
    let best = places.iter_mut().filter(|(node, _)| free(node)).max_by_key(|(_, space)| **space);
    match best {
        None => Err("no other node can take its second replica".to_owned()),
        Some((node, space)) if *space < needed => Err(format!(
            "its second replica needs {needed} MiB, and node {}, which has most space, has {space} MiB",
            state.node_name(*node)
        )),
        Some((node, space)) => {
            *space -= needed;
            Ok(*node)
        }
    }
}

fn ready_instances(state: &State) -> impl Iterator<Item = &Instance> {
    state.instances.values().filter(|instance| instance.provision == Provision::Ready && !state.is_canary(instance.id))
}

/// Submits all child jobs in one Raft entry.
pub async fn submit(ctx: &Context, jobs: Vec<Vec<Opcode>>) -> Result<Value, Halt> {
    dry_run::check_jobs(ctx, &jobs).await?;
    let commands = jobs.into_iter().map(|opcodes| ctx.child_job(opcodes, &[])).collect();
    Ok(submitted(ctx.commit("jobs", commands).await?))
}

pub fn submitted(applied: Vec<Applied>) -> Value {
    let job = |applied| if let Applied::Job(id) = applied { Some(json!([true, id])) } else { None };
    let jobs: Vec<Value> = applied.into_iter().filter_map(job).collect();
    json!({ "jobs": jobs })
}
