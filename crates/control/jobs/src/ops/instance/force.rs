//! Forced failover from a node that an operator asserts to be off. The target's replicas become authoritative
//! (protocol, sections 7.2 and 11).

use std::time::Duration;

use model::{Command, DiskId, Evidence, Generation, Instance, InstanceId, MirrorMode, NodeId, Params, State, Version};
use protocol::Failure;
use protocol::agent::calls;
use protocol::disks::ReplicaReport;
use serde::{Deserialize, Serialize};

use super::failover::run_of;
use super::{find_id, launch, mirrored, stop_call, stop_margin};
use crate::context::{Context, Halt, HaltExt};
use crate::ops::common::deferred::nodes_with_storage;
use crate::ops::common::target::check_can_start;
use crate::ops::wrong_state;

/// Name of the step that records the plan.
pub const PLAN: &str = "force";
/// Timeout for querying the target's replicas.
const REPLICA_QUERY_TIMEOUT: Duration = Duration::from_secs(30);

/// The recorded plan of a forced failover.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Plan {
    id: InstanceId,
    /// The source node.
    from: NodeId,
    to: NodeId,
    /// For each disk, the record version that the promoted replica's data corresponds to.
    bases: Vec<(DiskId, Version)>,
    /// Whether to start the instance on the target.
    start: bool,
}

/// Validates the request and records the plan. `to` may be the primary node itself if the disks are unverified.
pub async fn begin(ctx: &Context, state: &State, instance: &Instance, to: NodeId) -> Result<Plan, Halt> {
    // Without a commit, a disk can fall behind while its fill map does not. It would then read as zeroes (Z8).
    if to != instance.primary && instance.mirrors().any(|it| it.fill.is_some() && it.mode == MirrorMode::Manual) {
        let (name, from) = (&instance.name, state.node_name(instance.primary));
        return Err(wrong_state(format!(
            "Instance '{name}' is still being restored, and only node '{from}' knows how far that is. Nothing was \
             changed; bring that node back, or restore the backup under another name"
        ))
        .into());
    }
    let start = super::promoted::should_boot(ctx, instance).await?;
    let memory = start.then(|| state.memory_mib(instance));
    let asked =
        ctx.call(to, calls::Replicas { disks: mirrored(instance) }).timeout(REPLICA_QUERY_TIMEOUT).retry_briefly();
    let (asked, capacity) = futures::join!(asked.into_future(), check_can_start(ctx, state, instance, to, memory));
    let reports = asked?;
    capacity?;
    let plan =
        Plan { id: instance.id, from: instance.primary, to, bases: bases(state, instance, to, &reports)?, start };
    let (from, to_name) = (state.node_name(plan.from), state.node_name(to));
    let mut entry =
        ctx.entry("force-begins", Vec::new()).note(PLAN, &plan)?.log(format!("Failover instance {}", instance.name));
    entry = match plan.from == to {
        true => entry.log(format!("* not checking disk consistency: using the replicas on node {to_name} as they are")),
        false => entry.log(format!("* not checking disk consistency, as node {from} is assumed to be off")),
    };
    let mirrors = instance.disks.iter().enumerate().filter_map(|(index, disk)| Some((index, disk.mirror.as_ref()?)));
    for (index, mirror) in mirrors {
        if mirror.unverified || !mirror.is_member_on(to) {
            entry = entry.warn(format!("ignoring degraded disk {index} on target node {to_name}"));
        }
    }
    entry.commit().await?;
    Ok(plan)
}

/// Returns the version of each replica on the target, or an error if one is unusable.
fn bases(
    state: &State,
    instance: &Instance,
    to: NodeId,
    reports: &[ReplicaReport],
) -> Result<Vec<(DiskId, Version)>, Failure> {
    let node = state.node_name(to);
    let base = |(index, disk): (usize, &model::Disk)| {
        let name = &instance.name;
        let rid = disk.mirror.as_ref().and_then(|mirror| mirror.replica_on(to)).map(|(rid, _)| rid);
        let report = reports.iter().find(|it| it.disk == disk.id && Some(it.replica) == rid);
        let refuse = |why: &str| {
            wrong_state(format!(
                "Disk {index} of instance '{name}' can't be used on node '{node}': {why}. Only another node has its \
                 data; start that node and try again"
            ))
        };
        match report {
            None if disk.is_deferred_on(to) && nodes_with_storage(instance).contains(&to) => Err(wrong_state(format!(
                "Disk {index} of instance '{name}' was never copied to node '{node}'. Start the node that has it. To go \
                 on without that disk, shut the instance down, run 'cardume instance modify --disk {index}:remove \
                 {name}', and try again"
            ))),
            None if disk.is_deferred_on(to) => Err(refuse("it was never copied there")),
            None => Err(refuse("it has no replica open there")),
            Some(ReplicaReport { failed: Some(why), .. }) => Err(refuse(why)),
            Some(ReplicaReport { held: None, .. }) => Err(refuse("its replica there was in the middle of a resync")),
            Some(ReplicaReport { held: Some(held), .. }) => Ok((disk.id, *held)),
        }
    };
    instance.disks.iter().enumerate().map(base).collect()
}

pub async fn execute_plan(ctx: &Context, plan: &Plan) -> Result<(), Halt> {
    let state = ctx.state();
    let to = state.node_name(plan.to);
    let run = run_of(&promote(ctx, plan).await?)?;
    if plan.start {
        launch(ctx, plan.id, plan.to, run, &Params::new(), &Params::new(), false).await?;
        return Ok(());
    }
    // The instance stays down, so close the disks cleanly and disown them.
    if !ctx.is_done("disown") {
        let instance = find_id(&state, plan.id)?;
        let closed = ctx.call(plan.to, stop_call(instance, run, 0, true)).timeout(stop_margin(instance)).await;
        closed.reword(|why| {
            format!(
                "The disks of instance '{}' now belong to node '{to}', but could not be closed cleanly there: {why}. \
                 Run 'cardume instance deactivate-disks' to try again",
                instance.name
            )
        })?;
        ctx.commit("disown", vec![Command::Disown { instance: plan.id, run, want: None }]).await?;
    }
    Ok(())
}

/// Commits the promotion and declares the source node dead. If it was not actually off, it starts a new generation when
/// it reconnects and stops what it still runs.
async fn promote(ctx: &Context, plan: &Plan) -> Result<Vec<model::Applied>, Halt> {
    loop {
        let state = ctx.state();
        let (from, to) = (state.node_name(plan.from), state.node_name(plan.to));
        let mut commands = Vec::new();
        let alive = state
            .nodes
            .get(&plan.from)
            .filter(|node| !node.dead && node.generation != Generation(0) && plan.from != plan.to);
        commands.extend(alive.map(|node| Command::NodeDead {
            node: plan.from,
            generation: node.generation,
            evidence: Evidence::AssertedOff,
        }));
        let asserted_off = true;
        commands.push(Command::Force { instance: plan.id, node: plan.to, bases: plan.bases.clone(), asserted_off });
        let mut entry = ctx.entry("move", commands);
        if plan.from != plan.to {
            entry = entry.warn(format!("Please make sure that node {from} is off"));
        }
        entry = entry.log(format!("* activating the instance's disks on target node {to}"));
        if plan.start {
            entry = entry.log(format!("* starting the instance on the target node {to}"));
        }
        match entry.commit().await {
            // A concurrent job has already declared the node dead; retry without that command.
            Err(Halt::Failed(_)) if alive.is_some() && ctx.state().nodes.get(&plan.from).is_none_or(|it| it.dead) => {}
            outcome => return outcome,
        }
    }
}
