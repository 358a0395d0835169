//! `OP_SNAPSHOT_ROLLBACK`. One Raft entry decides it for all disks, and their next primary finishes it before it serves
//! them. The job only has the disks served, and waits: if it fails or is killed, the next start does the rest.
//!
//! RBD images are rolled back only by the job, and their guest does not start until it has finished.

use std::time::Duration;

use model::snapshot::SnapshotChange;
use model::{Command, InstanceId, NodeId, RunId, SnapshotId};
use protocol::Failure;
use protocol::agent::calls;
use protocol::op::{SnapshotAbortRollback, SnapshotRollback};

use super::capture::Capture;
use super::compare::{Copies, Outcome, Scope};
use super::{find_intact, find_reader};
use crate::context::{Context, Halt};
use crate::ops::common::absent_members;
use crate::ops::common::host_disks::{self, HostDisks, Work};
use crate::ops::common::progress::ProgressLog;
use crate::ops::common::swap::check_unused;
use crate::ops::common::{attachment, task};
use crate::ops::instance::{check_online, find, find_id, mirrored};
use crate::ops::{find_node, preview_command, wrong_state};

/// Interval between checks of the progress.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub async fn rollback(ctx: &Context, op: SnapshotRollback) -> Result<(), Halt> {
    let (id, snapshot) = ctx.step("check", || check(ctx, &op)).await?;
    match &op.source_node {
        Some(node) => adopt_copy(ctx, id, snapshot, node).await?,
        None => ctx.step("compare", || compare(ctx, &op, id, snapshot)).await?,
    }
    ctx.commit("rollback", vec![Command::Snapshot(SnapshotChange::Rollback { id: snapshot })]).await?;
    let is_in_ceph = find_id(&ctx.state(), id)?.disk_template.is_in_ceph();
    let finish = || async {
        let host = HostDisks::own(ctx, id, Work::Mirror, true).await?;
        if is_in_ceph {
            return roll_back_images(ctx, id, host).await;
        }
        ctx.step("wait", || wait(ctx, id, snapshot, host.run())).await?;
        host.finish().await
    };
    match host_disks::with_cleanup(ctx, id, finish).await {
        Err(Halt::Failed(failure)) if !ctx.is_done("wait") => {
            let at_start = if is_in_ceph { "" } else { "at the instance's next start, or " };
            let text = format!(
                "The rollback of instance '{}' is unfinished: {}. It continues {at_start}when you repeat this command; \
                 'cardume snapshot abort-rollback' leaves the disks as they are",
                op.instance_name, failure.text
            );
            Err(Failure { text, ..failure }.into())
        }
        outcome => outcome,
    }
}

async fn roll_back_images(ctx: &Context, id: InstanceId, host: HostDisks<'_>) -> Result<(), Halt> {
    let state = ctx.state();
    let (instance, run) = (find_id(&state, id)?, host.run().unwrap_or_default());
    for disk in protocol::agent::disks(&state, instance) {
        let step = format!("roll-back-{}", disk.index);
        let call = calls::RollBackImage { owner: task::owner(ctx), disk: Box::new(disk), run };
        host.step(&step, || task::follow(ctx, instance.primary, call)).await?;
    }
    // That ends the record of the rollback, and leaves the disks as they are now.
    let end = Command::Snapshot(SnapshotChange::AbortRollback { instance: id });
    let commands = host.detach().await?.into_iter().chain([end]).collect();
    ctx.commit("rolled-back", commands).await.map(drop)
}

async fn check(ctx: &Context, op: &SnapshotRollback) -> Result<(InstanceId, SnapshotId), Halt> {
    let state = ctx.state();
    let instance = find(&state, &op.instance_name)?;
    let snapshot = find_intact(&state, instance, &op.snapshot_name)?;
    check_online(&state, instance)?;
    check_unused(ctx, instance, "roll it back").await?;
    let (name, node) = (&instance.name, instance.primary);
    if let Some(source) = &op.source_node {
        find_reader(&state, &Capture::of_snapshot(instance, snapshot, None), source)?;
    } else if instance.is_in_doubt(snapshot.id) {
        return Err(in_doubt(op, "is in doubt: a node's copy of it may have damaged blocks"));
    }
    if op.source_node.is_none() && !state.snapshot_holders(snapshot.id).contains(&node) {
        return Err(wrong_state(format!(
            "The primary node '{}' of instance '{name}' does not hold snapshot '{}'. Nothing was changed. Wait until \
             'cardume snapshot list {name}' names that node, or fail the instance over to one that it names",
            state.node_name(node),
            snapshot.name
        ))
        .into());
    }
    // Once it is committed it can't be taken back, so the disks must be servable too.
    let rollback = Command::Snapshot(SnapshotChange::Rollback { id: snapshot.id });
    let decided = preview_command(ctx, &state, rollback).map_err(Failure::from)?;
    preview_command(ctx, &decided, Command::Own { instance: instance.id, node }).map_err(Failure::from)?;
    absent_members::check_dispensable(ctx, instance.id, node).await?;
    for (index, disk) in instance.disks.iter().enumerate() {
        match snapshot.config.disks.iter().find(|old| old.id == disk.id) {
            None => ctx.warn(format!("Disk {index} is not in the snapshot, and keeps its data")).await?,
            Some(old) if old.size_mib < disk.size_mib => {
                ctx.log(format!(" - INFO: Disk {index} keeps its size; what was added reads as zeroes")).await?;
            }
            Some(_) => {}
        }
    }
    Ok((instance.id, snapshot.id))
}

fn in_doubt(op: &SnapshotRollback, why: &str) -> Halt {
    let SnapshotRollback { instance_name: instance, snapshot_name: name, .. } = op;
    wrong_state(format!(
        "Snapshot '{name}' of instance '{instance}' {why}. The disks were not changed. Inspect each copy with 'cardume \
         snapshot nbd --node NODE {instance} {name}', then run 'cardume snapshot rollback --from NODE {instance} {name}'"
    ))
    .into()
}

/// A rollback writes one holder's copy to all replicas, after which no comparison could find its damage (C13).
async fn compare(ctx: &Context, op: &SnapshotRollback, id: InstanceId, snapshot: SnapshotId) -> Result<(), Halt> {
    let state = ctx.state();
    for (index, disk) in find_id(&state, id)?.disks.iter().enumerate() {
        let Some(copies) = Copies::of(disk, snapshot) else { continue };
        match copies.compare(ctx, Scope::Changes).await? {
            Outcome::Equal => {}
            Outcome::Different => {
                ctx.propose(vec![copies.judge(false)]).await?;
                return Err(in_doubt(op, &format!("is damaged on a node: the copies of disk {index} differ")));
            }
            Outcome::Unknown(why) => {
                ctx.warn(format!("Disk {index} of the snapshot was not checked for damage: {why}")).await?;
            }
        }
    }
    Ok(())
}

/// Makes one node's copy the only one, so that no later primary finishes the rollback from another.
async fn adopt_copy(ctx: &Context, id: InstanceId, snapshot: SnapshotId, source: &str) -> Result<(), Halt> {
    let state = ctx.state();
    let (instance, source) = (find_id(&state, id)?, find_node(&state, source)?);
    let copies = instance.disks.iter().filter_map(|disk| Copies::of(disk, snapshot));
    ctx.commit("choose", copies.map(|copies| copies.only_on(source).judge(true)).collect()).await?;
    ctx.step("fetch", || wait_for_fetch(ctx, snapshot, source, instance.primary)).await
}

async fn wait_for_fetch(ctx: &Context, snapshot: SnapshotId, source: NodeId, primary: NodeId) -> Result<(), Halt> {
    if source != primary {
        ctx.log(" - INFO: Waiting until the primary node has fetched that copy").await?;
    }
    loop {
        let state = ctx.state();
        let holders = state.snapshot_holders(snapshot);
        if holders.contains(&primary) {
            return Ok(());
        }
        if !holders.contains(&source) || [source, primary].iter().any(|node| state.live(*node).is_none()) {
            let text = "A node has failed or lost the snapshot. The disks were not changed; see 'cardume status'";
            return Err(Failure::failed(text).into());
        }
        ctx.unless_killed(ctx.world().sleep(POLL_INTERVAL)).await?;
    }
}

async fn wait(ctx: &Context, id: InstanceId, snapshot: SnapshotId, run: Option<RunId>) -> Result<(), Halt> {
    let (world, node) = (ctx.world(), find_id(&ctx.state(), id)?.primary);
    let (mut progress, mut total_mib) = (ProgressLog::new(ctx, node), 0);
    loop {
        let state = ctx.state();
        let instance = find_id(&state, id)?;
        if state.rollback(instance).is_none() {
            return Ok(());
        }
        attachment::check_run_current(ctx, id, run)?;
        if let Some(why) = state.snapshots.get(&snapshot).and_then(|it| it.given_up.as_ref()) {
            return Err(Failure::failed(format!("the snapshot was given up: {why}")).into());
        }
        if !state.snapshot_holders(snapshot).contains(&node) {
            return Err(Failure::failed("its primary node has lost the snapshot").into());
        }
        // The disks may not be open yet.
        if let Ok(left_mib) = ctx
            .call(node, calls::QueryRollback { disks: mirrored(instance) })
            .timeout(POLL_INTERVAL)
            .once()
            .raw_reply()
            .await
        {
            total_mib = left_mib.max(total_mib);
            progress.report("rolling back", (total_mib - left_mib) << 20, Some(total_mib << 20)).await?;
        }
        let finished = async {
            let mut seen = world.state();
            while seen.instances.get(&id).is_some_and(|instance| seen.rollback(instance).is_some()) {
                seen = world.changed(&seen).await;
            }
        };
        ctx.unless_killed(async {
            tokio::select! {
                biased;
                () = finished => {}
                () = world.sleep(POLL_INTERVAL) => {}
            }
        })
        .await?;
    }
}

/// `OP_SNAPSHOT_ABORT_ROLLBACK`.
pub async fn abort(ctx: &Context, op: SnapshotAbortRollback) -> Result<(), Halt> {
    let name = &op.instance_name;
    let instance = ctx
        .step("check", || async {
            let state = ctx.state();
            let instance = find(&state, name)?;
            state
                .rollback(instance)
                .ok_or_else(|| wrong_state(format!("Instance '{name}' has no unfinished rollback")))?;
            check_unused(ctx, instance, "abort its rollback").await?;
            Ok(instance.id)
        })
        .await?;
    ctx.commit("abort", vec![Command::Snapshot(SnapshotChange::AbortRollback { instance })]).await?;
    ctx.warn(format!("The disks of '{name}' may hold a mix of old and new data; roll them back or restore them"))
        .await?;
    Ok(())
}
