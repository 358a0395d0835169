//! Node maintenance. The node remains a member, with its vote and its replicas, until it is powered off.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::{join_all, select};
use model::health::ProblemId;
use model::{AdminState, Command, Instance, NodeId, ParamValue, State};
use placement::{Host, Obstacle};
use protocol::agent::calls;
use protocol::health::Code;
use protocol::op::replies::SubmittedJobs;
use protocol::op::{InstanceReturn, NodeMaintenance};
use protocol::preview::Preview;
use protocol::{Failure, Opcode};

use crate::context::{Context, Halt};
use crate::ops::cluster::shutdown::{attempt_migration, by_priority, evacuations, runs_on};
use crate::ops::common::mirrors::wait_for_sync;
use crate::ops::common::target::{check_in_sync, check_usable};
use crate::ops::common::{damage, unlike};
use crate::ops::disk::replicas::deferred;
use crate::ops::instance::{current_run, find};
use crate::ops::{find_node, wrong_state};

/// How long a voter may take to answer.
const PING_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a node that has just been booted may take to join.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

pub async fn switch(ctx: &Context, op: NodeMaintenance) -> Result<SubmittedJobs, Halt> {
    if let Some(applied) = ctx.recorded("jobs")? {
        return Ok(SubmittedJobs::of(applied));
    }
    let node = find_node(&ctx.state(), &op.node_name)?;
    let opcodes = if op.on { begin(ctx, &op, node).await? } else { end(ctx, &op.node_name, node).await? };
    let jobs = opcodes.into_iter().map(|opcode| ctx.child_job(vec![opcode], &[]));
    let commands = std::iter::once(Command::SetMaintenance { node, on: op.on }).chain(jobs).collect();
    Ok(SubmittedJobs::of(ctx.commit("jobs", commands).await?))
}

async fn begin(ctx: &Context, op: &NodeMaintenance, node: NodeId) -> Result<Vec<Opcode>, Halt> {
    let name = &op.node_name;
    if let Some(why) = damage_in_the_way(&ctx.state(), node).filter(|_| !op.ignore_damage) {
        let advice = "repair that as 'cardume status' advises, or give --ignore-damage";
        return Err(wrong_state(format!("{why}. Nothing was changed; {advice}")).into());
    }
    match quorum_problem(ctx, node).await {
        Some(problem) if op.ignore_quorum => ctx.warn(problem).await?,
        Some(problem) => {
            let text =
                format!("{problem}. Nothing was changed; bring the other nodes back first, or give --ignore-quorum");
            return Err(wrong_state(text).into());
        }
        None => {}
    }
    ctx.log(format!(" - INFO: Emptying node {name}")).await?;
    Ok(evacuations(&ctx.state(), node, op.shutdown_timeout, op.ignore_damage))
}

/// Returns a sentence, without a full stop, if a guest could leave a node only for replicas that may be damaged.
pub fn damage_in_the_way(state: &State, node: NodeId) -> Option<String> {
    by_priority(state, |instance| runs_on(state, instance, node)).into_iter().find_map(|instance| {
        let is_usable = |to: &&NodeId| check_usable(state, instance, **to).is_ok();
        let mut targets = instance.secondaries.iter().filter(is_usable).peekable();
        let flaw = state.describe_flaw(instance, **targets.peek()?)?;
        let is_stuck = targets.all(|to| damage::check_move(state, instance, *to).is_err());
        is_stuck.then(|| format!("Instance '{}' can't leave node '{}': {flaw}", instance.name, state.node_name(node)))
    })
}

/// Names the guests that emptying a node would stop, as far as the state and the nodes' last reports show that.
pub fn preview(state: &State, hosts: &BTreeMap<NodeId, Host>, node_name: &str) -> Result<Preview, Failure> {
    let node = find_node(state, node_name)?;
    let runs_here = |instance: &Instance| {
        instance.primary == node && instance.want == AdminState::Up && current_run(state, instance).is_some()
    };
    let mut preview = Preview::default();
    for instance in by_priority(state, runs_here) {
        let can_take = |(id, other): &(&NodeId, &model::Node)| {
            let has_disks = instance.disk_template.runs_on_any_node() || instance.secondaries.contains(id);
            **id != node && other.vm_capable && has_disks && check_usable(state, instance, **id).is_ok()
        };
        let targets = Vec::from_iter(state.nodes.iter().filter(can_take).map(|(id, _)| *id));
        let unlike: Option<Vec<Obstacle>> =
            targets.iter().map(|to| unlike::expected_obstacle(state, hosts, instance, *to)).collect();
        let fate = if targets.is_empty() {
            "will be shut down until the maintenance ends: no other node in service has its disks"
        } else if targets.iter().all(|to| check_in_sync(state, instance, *to).is_err()) {
            "will be shut down unless its resync succeeds: no other replica is in sync"
        } else if state.problems.contains_key(&ProblemId::new(Code::NoTakeoverTarget.as_str(), &instance.name)) {
            "may be shut down: 'cardume ha plan' finds no other node for it"
        } else if state.beparam(&instance.beparams, "always_failover") == Some(ParamValue::Bool(true)) {
            "will be restarted on another node: it has always_failover"
        } else if let Some([why, ..]) = unlike.as_deref() {
            &format!("will be restarted on another node, if one can run it: {why}")
        } else {
            continue;
        };
        preview.about(instance.id, format!("{} {fate}.", instance.name));
    }
    Ok(preview)
}

/// Explains why the cluster would have no master without `node`, if that is so.
pub async fn quorum_problem(ctx: &Context, node: NodeId) -> Option<String> {
    let (state, voters) = (ctx.state(), ctx.world().quorum().voters);
    let name = state.node_name(node);
    let others = state.nodes.iter().filter(|(id, it)| {
        **id != node && !it.dead && it.why_unavailable().is_none() && (voters.contains(id) || it.may_be_master())
    });
    let pings = others.map(|(id, _)| async {
        ctx.call(*id, calls::Ping).timeout(PING_TIMEOUT).once().raw_reply().await.ok().map(|_| *id)
    });
    let present: Vec<NodeId> = join_all(pings).await.into_iter().flatten().collect();
    let votes = present.iter().filter(|id| voters.contains(id)).count();
    // A single vote moves with the master role.
    if voters.len() > 1 && voters.contains(&node) && votes <= voters.len() / 2 {
        let absent = voters.iter().filter(|id| **id != node && !present.contains(id));
        let absent: Vec<String> = absent.map(|id| state.node_name(*id)).collect();
        return Some(format!(
            "Without node '{name}' {votes} of {} voters would be left, which is no majority (away or in maintenance: {})",
            voters.len(),
            absent.join(", ")
        ));
    }
    let has_master = present.iter().any(|id| state.nodes[id].may_be_master());
    (!has_master).then(|| format!("Without node '{name}' no node in service could be the master"))
}

/// Returns the opcodes that bring the guests of a node in maintenance back, once it has joined.
pub async fn end(ctx: &Context, name: &str, node: NodeId) -> Result<Vec<Opcode>, Halt> {
    let returning = ctx.state().nodes.get(&node).and_then(|it| it.maintenance.clone());
    let returning = returning.ok_or_else(|| wrong_state(format!("Node '{name}' is not in maintenance")))?;
    if !wait_for_join(ctx, node).await? {
        let text = format!("Node '{name}' has not come back, and stays in maintenance; start it, then try again");
        return Err(wrong_state(text).into());
    }
    let state = ctx.state();
    let back = |instance: &Instance| {
        Opcode::InstanceReturn(InstanceReturn { instance_name: instance.name.clone(), node_name: name.to_owned() })
    };
    Ok(by_priority(&state, |it| returning.contains(&it.id) && can_return(&state, it, node))
        .into_iter()
        .map(back)
        .collect())
}

/// Waits up to [`JOIN_TIMEOUT`] for a node to have a live generation, and returns whether it has.
pub async fn wait_for_join(ctx: &Context, node: NodeId) -> Result<bool, Halt> {
    let has_joined = |state: &State| {
        state.nodes.get(&node).is_some_and(|it| !it.stopping)
            && state.live(node).is_some()
            && state.awaits_readding(node).is_none()
    };
    let joined = std::pin::pin!(async {
        let mut state = ctx.state();
        while !has_joined(&state) {
            state = ctx.world().changed(&state).await;
        }
    });
    ctx.unless_killed(select(joined, ctx.world().sleep(JOIN_TIMEOUT))).await?;
    Ok(has_joined(&ctx.state()))
}

/// Returns whether the instance runs elsewhere and `node` is still one of its nodes.
fn can_return(state: &State, instance: &Instance, node: NodeId) -> bool {
    let belongs = instance.disk_template.runs_on_any_node() || instance.secondaries.contains(&node);
    belongs && instance.primary != node && current_run(state, instance).is_some()
}

/// Migrates an instance back. A guest that cannot be migrated stays where it is rather than being restarted.
pub async fn return_instance(ctx: &Context, op: InstanceReturn) -> Result<(), Halt> {
    // The repair job that would create deferred replicas can't have the instance's lock while this one waits for the resync.
    let state = ctx.state();
    let (instance, node) = (find(&state, &op.instance_name)?, find_node(&state, &op.node_name)?);
    Box::pin(deferred::create(&ctx.stage("replicas"), instance, node)).await?;
    let due = ctx.step("resync", || async {
        let state = ctx.state();
        let (instance, node) = (find(&state, &op.instance_name)?, find_node(&state, &op.node_name)?);
        let due = can_return(&state, instance, node);
        if due && let Some(why) = unlike::expected_obstacle(&state, &ctx.world().hosts(), instance, node) {
            let name = &instance.name;
            ctx.warn(format!(
                "Instance '{name}' stays where it is: {why}. 'cardume instance failover {name}' moves it"
            ))
            .await?;
            return Ok(false);
        }
        if due && damage::check_move(&state, instance, node).is_err() {
            let (name, why) = (&instance.name, state.describe_flaw(instance, node).unwrap_or_default());
            return ctx.warn(format!("Instance '{name}' stays where it is: {why}")).await.map(|()| false);
        }
        if due && check_in_sync(&state, instance, node).is_err() {
            wait_for_sync(ctx, instance.id, &[node]).await?;
        }
        crate::ops::pool::ceph::await_access(ctx, instance.id, node).await;
        Ok(due)
    });
    if due.await? {
        attempt_migration(ctx, &op.instance_name, Some(op.node_name.clone()), false).await?.map_or(Ok(()), Err)?;
    }
    Ok(())
}
