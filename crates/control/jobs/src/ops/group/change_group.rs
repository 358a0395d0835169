//! Moving instances to another node group, with one job per instance.

use std::collections::BTreeSet;

use model::capabilities::Reach;
use model::{GroupId, Instance, NodeId, Provision, State};
use placement::Newcomer;
use protocol::Opcode;
use protocol::op::replies::SubmittedJobs;
use protocol::op::{
    DEFAULT_SHUTDOWN_TIMEOUT, GroupEvacuate, InstanceChangeGroup, InstanceMigrate, InstanceMove, InstanceReplaceDisks,
    ReplaceMode,
};

use super::find_group;
use crate::context::{Context, Halt};
use crate::ops::common::place::{self, Need};
use crate::ops::node::evacuate::submit;
use crate::ops::{instance, wrong_input, wrong_state};

pub async fn change(ctx: &Context, op: InstanceChangeGroup) -> Result<SubmittedJobs, Halt> {
    if let Some(applied) = ctx.recorded("jobs")? {
        return Ok(SubmittedJobs::of(applied));
    }
    let state = ctx.state();
    let instance = instance::find(&state, &op.instance_name)?;
    let from = state.group_of(instance.primary);
    submit(ctx, moves(ctx, &state, &[instance], from, op.target_groups.as_deref()).await?).await
}

pub async fn evacuate(ctx: &Context, op: GroupEvacuate) -> Result<SubmittedJobs, Halt> {
    if let Some(applied) = ctx.recorded("jobs")? {
        return Ok(SubmittedJobs::of(applied));
    }
    let state = ctx.state();
    let from = find_group(&state, &op.group_name)?;
    let there = |it: &&Instance| it.provision == Provision::Ready && state.group_of(it.primary) == Some(from);
    let instances: Vec<&Instance> =
        state.instances.values().filter(there).filter(|it| !state.is_canary(it.id)).collect();
    let mut jobs = moves(ctx, &state, &instances, Some(from), op.target_groups.as_deref()).await?;
    for step in jobs.iter_mut().flatten().filter(|_| op.force_failover) {
        if let Opcode::InstanceMigrate(migration) = step {
            *step = Opcode::InstanceFailover(crate::ops::instance::migrate::fallback_failover(migration));
        }
    }
    if op.sequential && !jobs.is_empty() {
        jobs = vec![jobs.concat()];
    }
    submit(ctx, jobs).await
}

/// Plans the opcodes for each instance.
async fn moves(
    ctx: &Context,
    state: &State,
    instances: &[&Instance],
    from: Option<GroupId>,
    to: Option<&[String]>,
) -> Result<Vec<Vec<Opcode>>, Halt> {
    let groups: BTreeSet<GroupId> = match to {
        Some(names) => names.iter().map(|name| find_group(state, name)).collect::<Result<_, _>>()?,
        None => state.groups.keys().copied().filter(|id| Some(*id) != from).collect(),
    };
    if let Some(group) = from.filter(|from| groups.contains(from)).and_then(|from| state.groups.get(&from)) {
        return Err(wrong_input(format!("Group '{}' cannot be both the source and a target", group.name)).into());
    }
    if groups.is_empty() {
        return Err(wrong_input("There is no other group to move to; create one with 'cardume group add'").into());
    }
    let answers = place::survey_for(ctx, state, instances).await?;
    let mut allocator = place::allocator(state, &answers, &ctx.reservations().0);
    instances.iter().for_each(|instance| allocator.remove(instance.id));
    let (mut jobs, mut stuck) = (Vec::new(), Vec::new());
    for instance in instances {
        let need = Need {
            instance: Newcomer::of(state, instance),
            networks: instance.nics.iter().filter_map(|nic| nic.network).collect(),
            ignore_ipolicy: false,
        };
        let nodes = place::choose(state, &mut allocator, &need, Some(&groups)).map_err(|failure| failure.text);
        match nodes.and_then(|nodes| steps(state, instance, &nodes)) {
            Ok(ops) => jobs.push(ops),
            Err(why) => stuck.push(format!("{} ({why})", instance.name)),
        }
    }
    if !stuck.is_empty() {
        return Err(wrong_state(format!("Unable to move instances {}", stuck.join(", "))).into());
    }
    Ok(jobs)
}

/// Returns the opcodes that move an instance to `nodes`.
fn steps(state: &State, instance: &Instance, nodes: &[NodeId]) -> Result<Vec<Opcode>, String> {
    let name = || instance.name.clone();
    let node = |index: usize| nodes.get(index).map(|id| state.node_name(*id));
    let migrate = |target_node| {
        Opcode::InstanceMigrate(InstanceMigrate {
            instance_name: name(),
            allow_failover: true,
            target_node,
            ..InstanceMigrate::default()
        })
    };
    let replace = |old: NodeId, remote_node| {
        Opcode::InstanceReplaceDisks(InstanceReplaceDisks {
            instance_name: name(),
            mode: ReplaceMode::NewSecondary,
            remote_node,
            old_secondary: Some(state.node_name(old)),
            ignore_ipolicy: false,
            only_disks: Vec::new(),
            only_deferred: false,
        })
    };
    match instance.disk_template.capabilities().reach {
        Reach::AnyNode => Ok(vec![migrate(node(0))]),
        Reach::Primary => Ok(vec![Opcode::InstanceMove(InstanceMove {
            instance_name: name(),
            target_node: node(0).unwrap_or_default(),
            shutdown_timeout: DEFAULT_SHUTDOWN_TIMEOUT,
            ignore_ipolicy: false,
        })]),
        // This order keeps at least one secondary replica at all times.
        Reach::Replicas => match instance.secondaries[..] {
            [secondary] => Ok(vec![replace(secondary, node(0)), migrate(node(0)), replace(instance.primary, node(1))]),
            _ => Err(format!(
                "it has {} secondary nodes, and one is expected; see 'cardume disk add-replica' and 'remove-replica'",
                instance.secondaries.len()
            )),
        },
    }
}
