//! Restarts an instance that stopped although it should be running. The watcher decides; this operation rechecks and
//! acts under the guest's lock.

use model::{AdminState, Applied, Command, HistoryEvent, InstanceId, NodeId, Params, Provision, RunId};
use protocol::Failure;
use protocol::op::InstanceRestart;
use serde::{Deserialize, Serialize};

use super::failover::run_of;
use super::{current_run, find_id, is_running, launch, promoted, stop_call, stop_margin};
use crate::context::{Context, Halt, HaltExt};
use crate::guests;
use crate::ops::common::absent_members;
use crate::ops::common::attachment;
use crate::ops::find_node;
use crate::ops::pool::ceph::await_access;

/// Name of the step that records the plan.
const PLAN: &str = "restart";

/// The recorded plan of a restart.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Plan {
    id: InstanceId,
    /// The run to stop, if its owner's generation is still alive.
    run: Option<RunId>,
    from: NodeId,
    to: NodeId,
}

pub async fn restart(ctx: &Context, op: InstanceRestart) -> Result<(), Halt> {
    let plan: Option<Plan> = match ctx.recorded(PLAN)? {
        Some(plan) => plan,
        None => begin(ctx, &op).await?,
    };
    let Some(plan) = plan else { return Ok(()) };
    if !ctx.is_done("move") {
        stop(ctx, &plan).await?;
        absent_members::check_dispensable(ctx, plan.id, plan.to).await?;
    }
    let mut commands = Vec::from_iter(plan.run.map(|run| Command::Disown { instance: plan.id, run, want: None }));
    // `Own` will be rejected, but the run must end, or the instance could not be forced (B2).
    if !ctx.is_done("move") && !commands.is_empty() && find_id(&ctx.state(), plan.id)?.lacks_current_data() {
        ctx.commit("disown", std::mem::take(&mut commands)).await?;
    }
    commands.push(Command::Own { instance: plan.id, node: plan.to });
    await_access(ctx, plan.id, plan.to).await;
    let applied: Vec<Applied> = ctx.commit("move", commands).await?;
    let run = run_of(&applied)?;
    let (instance, name, node) = (plan.id, op.instance_name, plan.to);
    match launch(ctx, plan.id, plan.to, run, &Params::new(), &Params::new(), false).await.caught()? {
        Ok(()) => {
            let what = HistoryEvent::Started { instance, name, node, run };
            ctx.commit("started", vec![Command::Note(Box::new(what))]).await?;
            Ok(())
        }
        Err(failure) => {
            let what = HistoryEvent::NotStarted { instance, name, node, run, reason: failure.text.clone() };
            ctx.commit("not-started", vec![Command::Note(Box::new(what))]).await?;
            Err(failure.into())
        }
    }
}

/// Rechecks, under the guest's lock, whether a restart is still needed, and records the plan.
async fn begin(ctx: &Context, op: &InstanceRestart) -> Result<Option<Plan>, Halt> {
    let plan = plan_restart(ctx, op).await?;
    let entry = ctx.entry("restart-begins", Vec::new()).note(PLAN, &plan)?;
    let entry = match &plan {
        Some(plan) => {
            let to = ctx.state().node_name(plan.to);
            entry.log(format!(
                "Instance {} stopped although it should be running; restarting it on {to}",
                op.instance_name
            ))
        }
        None => {
            entry.log(format!("Nothing to be done for instance {}: it no longer needs a restart", op.instance_name))
        }
    };
    entry.commit().await?;
    Ok(plan)
}

async fn plan_restart(ctx: &Context, op: &InstanceRestart) -> Result<Option<Plan>, Halt> {
    let state = ctx.state();
    let to = find_node(&state, &op.target_node)?;
    let Some(instance) = state.instance_by_name(&op.instance_name) else { return Ok(None) };
    let settled = instance.provision == Provision::Ready && instance.migration.is_none();
    // A job that had the disks may have made way for this restart, and released them.
    let is_released = || instance.run.is_none() && op.run.is_some_and(|run| guests::job_of_run(&state, run).is_some());
    let is_same = instance.run == op.run || is_released();
    // The guest's lock is free between two opcodes of a job.
    let is_held = guests::controllers(&state).any(|(name, job)| name == instance.name && job != ctx.job());
    if !settled || instance.want != AdminState::Up || !is_same || is_held {
        return Ok(None);
    }
    let run = current_run(&state, instance);
    if let Some(run) = run
        && is_running(ctx, instance, run).await?
    {
        return Ok(None);
    }
    let boots = promoted::should_boot(ctx, instance).await?;
    Ok(boots.then_some(Plan { id: instance.id, run, from: instance.primary, to }))
}

/// Closes the disks of the old run.
async fn stop(ctx: &Context, plan: &Plan) -> Result<(), Halt> {
    let Some(run) = plan.run else { return Ok(()) };
    let state = ctx.state();
    let instance = find_id(&state, plan.id)?;
    if current_run(&state, instance) != Some(run) {
        return Err(Failure::failed(format!(
            "run {run} of instance '{}' was ended by another operation",
            instance.name
        ))
        .into());
    }
    if instance.disk_template.fences_writers() {
        attachment::detach(ctx, plan.id, Some(run), false).await?;
    }
    ctx.call(plan.from, stop_call(instance, run, 0, true)).timeout(stop_margin(instance)).await.map(drop)
}
