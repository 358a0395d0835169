//! Moves mirrored disks to another pool (protocol, section 19).
//!
//! Each node moves its own replica. None switches before all have copied theirs, so a failure or a kill usually leaves
//! the disk where it was.

use std::time::Duration;

use futures::future::join_all;
use model::pool::{Pool, PoolChange};
use model::{Command, DiskId, DiskTemplate, InstanceId, NodeId, PoolId, RunId, State};
use protocol::Failure;
use protocol::agent::{DiskRef, calls};
use protocol::op::{DeviceId, DiskRequest, InstanceMoveDisk, InstanceSetParams, ListAction};
use serde::{Deserialize, Serialize};

use super::is_up;
use crate::context::{ABORT_STEP, Context, Halt, HaltExt};
use crate::ops::common::mirrors::{self, nodes_of};
use crate::ops::common::place;
use crate::ops::common::pools::{self, check_disk_space};
use crate::ops::common::progress::ProgressLog;
use crate::ops::common::volumes::{self, StoredDisk};
use crate::ops::disk::convert;
use crate::ops::instance::{current_run, devices, find, find_id, is_running, mirrored};
use crate::ops::{preview_command, wrong_input, wrong_state};

/// Timeout for an RPC, which may wait for LVM, or allocate or delete a large file.
const CALL_TIMEOUT: Duration = Duration::from_secs(300);
/// Name of the step that plans a move which involves Ceph.
const CONVERSION: &str = "conversion";

#[derive(Serialize, Deserialize)]
struct Plan {
    id: InstanceId,
    to: Pool,
    disks: Vec<DiskId>,
    /// The run of its guest, if that is running. Only a master of an older version reads it.
    run: Option<RunId>,
}

pub async fn run(ctx: &Context, op: InstanceMoveDisk) -> Result<(), Halt> {
    if ctx.is_done(CONVERSION) || !ctx.is_done("check") && involves_ceph(&ctx.state(), &op) {
        match ctx.step(CONVERSION, || plan_conversion(ctx, &op)).await? {
            Some(plan) => Box::pin(convert::execute(ctx, plan)).await?,
            None => ctx.warn(format!("Nothing to move: already in pool '{}'", op.pool)).await?,
        }
        return Ok(());
    }
    let plan = ctx.step("check", || check(ctx, &op)).await?;
    if plan.disks.is_empty() {
        ctx.warn(format!("Nothing to move: already in pool '{}'", plan.to.name)).await?;
    }
    for (number, disk) in plan.disks.iter().enumerate() {
        move_disk(&ctx.stage(&format!("move-{number}")), &plan, *disk).await?;
    }
    Ok(())
}

/// Returns commands that have the effect of a move, if its checks have ended.
pub fn uncommitted(ctx: &Context) -> Option<Vec<Command>> {
    if let Some(plan) = ctx.recorded::<Option<convert::Plan>>(CONVERSION).ok()? {
        return Some(plan.iter().map(convert::Plan::outcome).collect());
    }
    let Plan { disks, to, .. } = ctx.recorded("check").ok()??;
    let steps = |disk| [PoolChange::BeginMove { disk, pool: to.id }, PoolChange::EndMove { disk, pool: to.id }];
    Some(disks.into_iter().flat_map(steps).map(Command::Pool).collect())
}

fn involves_ceph(state: &State, op: &InstanceMoveDisk) -> bool {
    state.instance_by_name(&op.instance_name).is_some_and(|instance| instance.disk_template.is_in_ceph())
        || state.find_pool(&op.pool).is_ok_and(|pool| pool.ceph_pool().is_some())
}

/// Plans a move to, from or within Ceph, which copies all disks of a stopped instance.
async fn plan_conversion(ctx: &Context, op: &InstanceMoveDisk) -> Result<Option<convert::Plan>, Halt> {
    let state = ctx.state();
    let (instance, to) = (find(&state, &op.instance_name)?, state.find_pool(&op.pool).map_err(Failure::from)?);
    if let Some(disk) = &op.disk {
        devices::position(&instance.disks, ListAction::Modify, disk)?;
        if instance.guest_disks().count() > 1 {
            return Err(wrong_input("The disks of an instance move to or from Ceph together; name no disk").into());
        }
    }
    if instance.disk_template.has_disks() && instance.disks.iter().all(|disk| disk.pool == to.id) {
        return Ok(None);
    }
    let template = if to.ceph_pool().is_some() { DiskTemplate::Rbd } else { DiskTemplate::Drbd };
    let request = DiskRequest { pool: Some(to.name.clone()), ..DiskRequest::default() };
    let pool = pools::requested(&state, template, &[instance.primary], &request)?;
    let mut remote_node = op.secondary.clone();
    if template.is_mirrored() && remote_node.is_none() {
        let mut others = place::survey_for(ctx, &state, &[instance]).await?;
        others
            .retain(|(node, _)| *node != instance.primary && state.group_of(*node) == state.group_of(instance.primary));
        let free =
            others.iter().filter_map(|(node, facts)| Some((facts.pools.get(&pool)?.as_ref().ok()?.free_mib, *node)));
        let none = || {
            wrong_state(format!("No other server of its group can use pool '{}'; name one with --secondary", to.name))
        };
        remote_node = Some(state.node_name(free.max().ok_or_else(none)?.1));
    }
    let op = InstanceSetParams { instance_name: op.instance_name.clone(), remote_node, ..InstanceSetParams::default() };
    convert::check(ctx, &op, template, Some(pool)).await.map(Some)
}

async fn check(ctx: &Context, op: &InstanceMoveDisk) -> Result<Plan, Halt> {
    let state = ctx.state();
    let (instance, to) = (find(&state, &op.instance_name)?, state.find_pool(&op.pool).map_err(Failure::from)?);
    let (name, template) = (&instance.name, instance.disk_template);
    if !template.is_mirrored() {
        let text =
            format!("Only mirrored disks can move between pools, and instance '{name}' has the template {template}");
        return Err(wrong_input(text).into());
    }
    if op.secondary.is_some() {
        return Err(wrong_input("--secondary applies only to disks that leave Ceph").into());
    }
    let mut disks = match &op.disk {
        // A state disk is meant only by its explicit index or UUID.
        Some(DeviceId::Index(-1)) => Vec::from_iter(instance.guest_disks().last()),
        Some(id) => vec![&instance.disks[devices::position(&instance.disks, ListAction::Modify, id)?]],
        None => instance.disks.iter().collect(),
    };
    disks.retain(|disk| disk.pools().any(|pool| pool != to.id));
    // An interrupted move may have taken its space already.
    let mut needed = Vec::new();
    for disk in &disks {
        let begin = Command::Pool(PoolChange::BeginMove { disk: disk.id, pool: to.id });
        preview_command(ctx, &state, begin).map_err(Failure::from)?;
        needed.push((to.id, if disk.pools().any(|pool| pool == to.id) { 0 } else { disk.size_mib }));
    }
    if let Some(node) = instance.deferred_nodes().first() {
        let node = state.node_name(*node);
        return Err(wrong_state(format!(
            "The copy of '{name}' on node '{node}' is not created yet. Nothing was changed; wait for it, or run 'cardume \
             disk remove-replica {name} {node}' first and add the replica again after the move"
        ))
        .into());
    }
    for node in nodes_of(instance) {
        if !is_up(&state, node) {
            let node = state.node_name(node);
            let text = format!("Node '{node}' has replicas of '{name}', and is down. Nothing was changed; wait for it");
            return Err(wrong_state(text).into());
        }
        check_disk_space(&state, node, &mirrors::facts(ctx, &state, node).await?, template, &needed)?;
        let reports = ctx.call(node, calls::Replicas { disks: mirrored(instance) }).await?;
        let mut moved = reports.into_iter().filter(|report| disks.iter().any(|disk| disk.id == report.disk));
        if let Some(why) = moved.find_map(|report| report.failed) {
            return Err(wrong_state(format!(
                "A replica of '{name}' on node '{0}' has failed: {why}. Nothing was changed; first run 'cardume pool \
                 rebuild POOL {0}', or remove it with 'cardume disk remove-replica {name} {0}'",
                state.node_name(node)
            ))
            .into());
        }
    }
    let run = match current_run(&state, instance) {
        Some(run) => is_running(ctx, instance, run).await?.then_some(run),
        None => None,
    };
    Ok(Plan { id: instance.id, disks: disks.iter().map(|disk| disk.id).collect(), to, run })
}

async fn move_disk(ctx: &Context, plan: &Plan, id: DiskId) -> Result<(), Halt> {
    ctx.commit("begin", vec![Command::Pool(PoolChange::BeginMove { disk: id, pool: plan.to.id })]).await?;
    let state = ctx.state();
    let stored = volumes::of(&state, find_id(&state, plan.id)?).into_iter().find(|(disk, _)| disk.disk.id == id);
    let stored = stored.ok_or_else(|| Failure::unknown("Disk", id))?;
    let (DiskRef { instance, index, .. }, to) = (&stored.0, &plan.to.name);
    ctx.log(format!("* moving disk {index} to pool '{to}'")).await?;
    let transfer = || async {
        ctx.step("copy", || advance(ctx, &stored, plan, false)).await?;
        ctx.step("switch", || advance(ctx, &stored, plan, true)).await
    };
    let moved = ctx.attempt(ABORT_STEP, transfer).await?;
    let found = ctx.step("clean-up", || clean_up(ctx, &stored)).await?;
    if let Ok(pool) = found {
        ctx.commit("end", vec![Command::Pool(PoolChange::EndMove { disk: id, pool })]).await?;
    }
    let now = match found {
        Ok(pool) if pool == plan.to.id && !ctx.was_killed() => return Ok(()),
        Ok(pool) => format!("Disk {index} is in pool '{}'", state.pool_name(pool)),
        Err(why) => format!(
            "The move of disk {index} is unfinished: {why}. 'cardume disk move --pool {to} {instance} {index}' continues it"
        ),
    };
    Err(Failure::failed(moved.err().map_or(now.clone(), |failure| format!("{}. {now}", failure.text))).into())
}

/// Has all nodes copy until each is ready or, with `finish`, has switched to its copy.
async fn advance(ctx: &Context, (disk, nodes): &StoredDisk, plan: &Plan, finish: bool) -> Result<(), Halt> {
    let mut logs = Vec::from_iter(nodes.iter().map(|node| ProgressLog::new(ctx, *node)));
    let mut total_mib = disk.disk.size_mib;
    let step = |node: NodeId| async move {
        let call = calls::MoveReplica { disk: Box::new(disk.clone()), to: plan.to.clone(), finish };
        let left = ctx.call(node, call).timeout(CALL_TIMEOUT).await.caught()?;
        left.map_err(|failure| Halt::from(Failure::failed(on_node(ctx, node, &failure))))
    };
    loop {
        ctx.fail_if_killed().await?;
        check_not_shutting_down(&ctx.state(), nodes)?;
        let replies = join_all(nodes.iter().copied().map(step)).await;
        let left: Vec<u64> = replies.into_iter().collect::<Result<_, _>>()?;
        if left.iter().all(|mib| *mib == 0) {
            return Ok(());
        }
        for (log, left_mib) in logs.iter_mut().zip(left) {
            total_mib = total_mib.max(left_mib);
            match finish {
                true => log.report("recent writes left to copy", left_mib << 20, None).await?,
                false => log.report("copying", (total_mib - left_mib) << 20, Some(total_mib << 20)).await?,
            }
        }
    }
}

/// Fails while a node that shuts down can still delete its copy.
fn check_not_shutting_down(state: &State, nodes: &[NodeId]) -> Result<(), Failure> {
    match nodes.iter().filter_map(|node| state.nodes.get(node)).find(|node| node.stopping || node.halted) {
        Some(node) => Err(Failure::failed(format!("The move has ended because node '{}' is shutting down", node.name))),
        None => Ok(()),
    }
}

/// Deletes the unused copies. Returns the pool that has all replicas, or why none is known.
async fn clean_up(ctx: &Context, (disk, nodes): &StoredDisk) -> Result<Result<PoolId, String>, Halt> {
    let mut found = Vec::new();
    let end = |node: NodeId| ctx.call(node, calls::EndReplicaMove(disk.clone())).timeout(CALL_TIMEOUT).into_future();
    for (node, reply) in nodes.iter().zip(join_all(nodes.iter().copied().map(end)).await) {
        let pool = reply.caught()?;
        if let Ok(current) = pool {
            warn_of_leftovers(ctx, disk, *node, current).await?;
        }
        found.push(pool.map_err(|failure| on_node(ctx, *node, &failure)));
    }
    found.dedup();
    Ok(match found.into_iter().collect::<Result<Vec<PoolId>, String>>().as_deref() {
        Ok([pool]) => Ok(*pool),
        Ok(_) => Err("its replicas are in different pools".to_owned()),
        Err(why) => Err(why.clone()),
    })
}

/// Warns of the copies that a node could not delete because their pool is away.
async fn warn_of_leftovers(ctx: &Context, disk: &DiskRef, node: NodeId, current: PoolId) -> Result<(), Halt> {
    let state = ctx.state();
    let (name, facts) = (state.node_name(node), mirrors::facts(ctx, &state, node).await.caught()?.unwrap_or_default());
    let Some((replica, _)) = disk.disk.mirror.as_ref().and_then(|mirror| mirror.replica_on(node)) else {
        return Ok(());
    };
    for pool in &disk.pools {
        if pool.id != current && facts.pools.get(&pool.id).is_some_and(Result::is_err) {
            ctx.warn(format!(
                "Node '{name}' can't use pool '{}', which may keep an unused copy of disk {}. If the drive returns, \
                 delete '{replica}.*' in that pool, or move the disk there",
                pool.name, disk.index
            ))
            .await?;
        }
    }
    Ok(())
}

fn on_node(ctx: &Context, node: NodeId, failure: &Failure) -> String {
    format!("on {}: {}", ctx.state().node_name(node), failure.text)
}
