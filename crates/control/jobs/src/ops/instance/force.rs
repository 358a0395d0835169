//! Forced failover from a node that an operator asserts to be off, or from members that have failed. The target's
//! replicas become authoritative (protocol, sections 7.2 and 11).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use model::{
    Command, DiskId, Evidence, Generation, Instance, InstanceId, Level, MirrorMode, NodeId, Params, State, Version,
};
use protocol::Failure;
use protocol::agent::calls;
use protocol::disks::ReplicaReport;
use protocol::op::InstanceFailover;
use serde::{Deserialize, Serialize};

use super::failover::run_of;
use super::{current_run, find, find_id, launch, mirrored, stop_call, stop_margin};
use crate::CallError;
use crate::context::{Context, Halt, HaltExt};
use crate::ops::common::damage::admit_move;
use crate::ops::common::deferred::nodes_with_storage;
use crate::ops::common::target::{check_can_start, target};
use crate::ops::{find_node, wrong_state};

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
    /// Whether the source node is up, and has ended its run (11.7).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_source_up: bool,
}

impl Plan {
    fn asserts_off(&self) -> bool {
        self.from != self.to && !self.is_source_up
    }
}

/// Validates the request and records the plan. `to` may be the primary node itself if the disks are unverified.
pub async fn begin(ctx: &Context, state: &State, instance: &Instance, to: NodeId) -> Result<Plan, Halt> {
    record(ctx, state, instance, to, false).await
}

/// Stops the instance and records the plan, if the operator has named a node whose outdated data is all that is left
/// of a disk (11.7). Without the name, a script that empties a node would give up a replica that is only full or slow.
pub async fn begin_if_members_failed(ctx: &Context, op: &InstanceFailover) -> Result<Option<Plan>, Halt> {
    let state = ctx.state();
    let is_allowed = op.ignore_consistency && state.level >= Level::FAILED_MEMBERS;
    let Some(named) = op.target_node.as_deref().filter(|_| is_allowed) else { return Ok(None) };
    let (instance, to) = (find(&state, &op.instance_name)?, find_node(&state, named)?);
    if !have_members_failed(ctx, &state, instance, to).await? {
        return Ok(None);
    }
    if to != instance.primary {
        target(ctx, &state, instance, Some(named), "failovers", op.ignore_ipolicy)?;
    }
    // A guest that waits for its disk may still continue, so it is not stopped for replicas that can't be used.
    bases(&state, instance, to, &replicas(ctx, instance, to).await?, true)?;
    admit_move(ctx, instance, to, true).await?;
    let (name, node) = (&instance.name, state.node_name(to));
    ctx.warn(format!(
        "Instance '{name}' continues with the older data on node '{node}'. All that was written to its disks since they \
         fell out of sync there is lost"
    ))
    .await?;
    // Without its disk, the guest can't shut down.
    super::stop(ctx, instance.id, current_run(&state, instance), 0, None).await?;
    let stopped = ctx.state();
    record(ctx, &stopped, find_id(&stopped, instance.id)?, to, true).await.map(Some)
}

/// Returns whether the primary node answers, and a disk that is outdated on `to` has members, but none that works.
async fn have_members_failed(ctx: &Context, state: &State, instance: &Instance, to: NodeId) -> Result<bool, Halt> {
    let mut outdated = BTreeMap::new();
    for disk in &instance.disks {
        let Some(mirror) = disk.mirror.as_ref().filter(|it| !it.is_member_on(to) && !it.in_sync().is_empty()) else {
            continue;
        };
        let is_present = |node: &NodeId| state.nodes.get(node).is_some_and(|it| !it.dead && !it.offline);
        let members = mirror.replicas.values().filter(|it| it.member.is_some()).map(|it| it.node);
        outdated.insert(disk.id, Vec::from_iter(members.filter(is_present)));
    }
    if outdated.is_empty() {
        return Ok(false);
    }
    let nodes: BTreeSet<NodeId> = outdated.values().flatten().copied().chain([instance.primary]).collect();
    let mut failed = BTreeSet::new();
    for node in nodes {
        let call = calls::Replicas { disks: mirrored(instance) };
        let reports = match ctx.call(node, call).timeout(REPLICA_QUERY_TIMEOUT).raw_reply().await {
            Ok(reports) => reports,
            Err(CallError::Unreachable(_) | CallError::Failed(_)) => return Ok(false),
            Err(CallError::Deposed) => return Err(Halt::Interrupted),
        };
        failed.extend(reports.iter().filter(|report| report.failed.is_some()).map(|report| (report.disk, node)));
    }
    Ok(outdated.iter().any(|(disk, members)| members.iter().all(|node| failed.contains(&(*disk, *node)))))
}

async fn replicas(ctx: &Context, instance: &Instance, node: NodeId) -> Result<Vec<ReplicaReport>, Halt> {
    ctx.call(node, calls::Replicas { disks: mirrored(instance) }).timeout(REPLICA_QUERY_TIMEOUT).retry_briefly().await
}

async fn record(
    ctx: &Context,
    state: &State,
    instance: &Instance,
    to: NodeId,
    is_source_up: bool,
) -> Result<Plan, Halt> {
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
    let (asked, capacity) =
        futures::join!(replicas(ctx, instance, to), check_can_start(ctx, state, instance, to, memory));
    let reports = asked?;
    capacity?;
    let bases = bases(state, instance, to, &reports, is_source_up)?;
    let plan = Plan { id: instance.id, from: instance.primary, to, bases, start, is_source_up };
    let (from, to_name) = (state.node_name(plan.from), state.node_name(to));
    let mut entry =
        ctx.entry("force-begins", Vec::new()).note(PLAN, &plan)?.log(format!("Failover instance {}", instance.name));
    entry = match plan.asserts_off() {
        false => {
            entry.log(format!("* not checking disk consistency: using the replicas on node {to_name} as they are"))
        }
        true => entry.log(format!("* not checking disk consistency, as node {from} is assumed to be off")),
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
    is_source_up: bool,
) -> Result<Vec<(DiskId, Version)>, Failure> {
    let node = state.node_name(to);
    let cure = if is_source_up { "repair its storage, or restore a backup" } else { "start that node and try again" };
    let base = |(index, disk): (usize, &model::Disk)| {
        let name = &instance.name;
        let replica = disk.mirror.as_ref().and_then(|mirror| mirror.replica_on(to));
        let rid = replica.map(|(rid, _)| rid);
        // A primary has followed the disk's versions even while its own replica got no write.
        let left = replica.filter(|(_, it)| is_source_up && it.member.is_none()).map(|(_, it)| it.left);
        let report = reports.iter().find(|it| it.disk == disk.id && Some(it.replica) == rid);
        let refuse = |why: &str| {
            wrong_state(format!(
                "Disk {index} of instance '{name}' can't be used on node '{node}': {why}. Only another node has its \
                 data; {cure}"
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
            Some(ReplicaReport { held: Some(held), .. }) => Ok((disk.id, left.map_or(*held, |left| left.min(*held)))),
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

/// Commits the promotion, and declares a source node dead that is asserted to be off. If it was not, it starts a new
/// generation when it reconnects and stops what it still runs.
async fn promote(ctx: &Context, plan: &Plan) -> Result<Vec<model::Applied>, Halt> {
    loop {
        let state = ctx.state();
        let (from, to) = (state.node_name(plan.from), state.node_name(plan.to));
        let mut commands = Vec::new();
        let alive = state
            .nodes
            .get(&plan.from)
            .filter(|node| !node.dead && node.generation != Generation(0) && plan.asserts_off());
        commands.extend(alive.map(|node| Command::NodeDead {
            node: plan.from,
            generation: node.generation,
            evidence: Evidence::AssertedOff,
        }));
        let asserted_off = !plan.is_source_up;
        commands.push(Command::Force { instance: plan.id, node: plan.to, bases: plan.bases.clone(), asserted_off });
        let mut entry = ctx.entry("move", commands);
        if plan.asserts_off() {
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
