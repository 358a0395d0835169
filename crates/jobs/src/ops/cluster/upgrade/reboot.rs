//! Reboots a node in maintenance, and brings its guests back.

use std::time::Duration;

use model::{Applied, Command, InstanceId, JobId, JobStatus, NodeId, State};
use protocol::agent::{CallError, Packages, calls};
use protocol::op::{ClusterUpgrade, InstanceEvacuate};
use protocol::{Failure, Opcode};

use super::readiness::{self, RECOVERY_TIMEOUT};
use super::{is_master, retry};
use crate::context::{Context, Halt};
use crate::ops::cluster::shutdown::{by_priority, runs_on};
use crate::ops::node::maintenance;

/// How long a reboot may take. A server's firmware alone can take ten minutes.
const REBOOT_TIMEOUT: Duration = Duration::from_secs(30 * 60);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// Explains why the job may not reboot a node, and what to do.
pub(super) async fn obstacle(ctx: &Context, op: &ClusterUpgrade, node: NodeId) -> Result<Option<String>, Failure> {
    if let Some(problem) = maintenance::quorum_problem(ctx, node).await {
        return Ok(Some(format!("{problem}. Give --reboot=never, and reboot it by hand.")));
    }
    let state = ctx.state();
    if state.cluster.as_ref().is_some_and(|cluster| cluster.max_running_jobs < 2) {
        return Ok(Some("Migrations could not run beside this job; raise the cluster's --max-running-jobs.".into()));
    }
    let fates = maintenance::preview(&state, &ctx.world().hosts(), &state.node_name(node))?.lines;
    if fates.is_empty() || op.stop_guests {
        return Ok(None);
    }
    Ok(Some(format!("In a reboot, {} Allow that with --stop-guests, or give --reboot=never.", fates.join(" "))))
}

/// Ends the boot `boot` of a node. Returns what the node reports afterwards.
pub(super) async fn in_maintenance(
    ctx: &Context,
    op: &ClusterUpgrade,
    node: NodeId,
    boot: &str,
) -> Result<Packages, Halt> {
    let name = ctx.state().node_name(node);
    let guests = ctx.step("check", || check(ctx, op, node)).await?;
    ctx.log(format!("{name}: entering maintenance")).await?;
    switch_maintenance(ctx, node, true, async { Ok(evacuations(&ctx.state(), op, node)) }).await?;
    ctx.step("empty", || wait_until_dispensable(ctx, node)).await?;

    ctx.log(format!("{name}: rebooting")).await?;
    let packages = ctx.step("reboot", || reboot(ctx, node, boot)).await?;
    ctx.step("resync", || readiness::wait(ctx, Some(node))).await?;

    ctx.log(format!("{name}: leaving maintenance")).await?;
    switch_maintenance(ctx, node, false, maintenance::end(ctx, &name, node)).await?;
    readiness::wait_for_guests(ctx, &guests).await?;
    Ok(packages)
}

/// Returns the guests that run on the node.
async fn check(ctx: &Context, op: &ClusterUpgrade, node: NodeId) -> Result<Vec<InstanceId>, Halt> {
    readiness::wait(ctx, None).await?;
    if let Some(why) = obstacle(ctx, op, node).await? {
        return Err(Failure::failed(format!("its packages are installed, but it was not rebooted. {why}")).into());
    }
    Ok(readiness::guests(&ctx.state(), node))
}

fn evacuations(state: &State, op: &ClusterUpgrade, node: NodeId) -> Vec<Opcode> {
    let guests = by_priority(state, |instance| runs_on(state, instance, node));
    let evacuations = guests.into_iter().map(|instance| InstanceEvacuate {
        instance_name: instance.name.clone(),
        node_name: state.node_name(node),
        migrate_only: !op.stop_guests,
        shutdown_timeout: op.shutdown_timeout,
    });
    evacuations.map(Opcode::InstanceEvacuate).collect()
}

/// Begins or ends the maintenance, and runs each of the `moves` as a job, which has the locks that this one lacks.
async fn switch_maintenance(
    ctx: &Context,
    node: NodeId,
    on: bool,
    moves: impl Future<Output = Result<Vec<Opcode>, Halt>>,
) -> Result<(), Halt> {
    ctx.fail_if_killed().await?;
    let step = if on { "on" } else { "off" };
    let applied: Vec<Applied> = match ctx.recorded(step)? {
        Some(applied) => applied,
        None => {
            let mut commands = vec![Command::SetMaintenance { node, on }];
            commands.extend(moves.await?.into_iter().map(|opcode| ctx.child_job(vec![opcode], &[])));
            ctx.commit(step, commands).await?
        }
    };
    let mut failed = Vec::new();
    for applied in applied {
        if let Applied::Job(id) = applied
            && !has_succeeded(ctx, id).await?
        {
            failed.push(id.to_string());
        }
    }
    if failed.is_empty() {
        return Ok(());
    }
    let outcome = if on { "it was not rebooted, because not all guests have left" } else { "not all guests are back" };
    Err(Failure::failed(format!("{outcome}; see 'cardume job info {}'", failed.join(" "))).into())
}

/// Waits for a job. An archived job counts as a success, so the caller also checks where the guests are.
async fn has_succeeded(ctx: &Context, id: JobId) -> Result<bool, Halt> {
    let mut state = ctx.state();
    if let Some(job) = state.jobs.get(&id) {
        ctx.log(format!("* job {id}: {}", job.ops[0].summary)).await?;
    }
    while state.jobs.get(&id).is_some_and(|job| !job.status.is_final()) {
        state = ctx.unless_killed(ctx.world().changed(&state)).await?;
    }
    Ok(state.jobs.get(&id).is_none_or(|job| job.status == JobStatus::Success))
}

/// If the node is the master, it now hands over by itself, and its successor resumes the job here.
async fn wait_until_dispensable(ctx: &Context, node: NodeId) -> Result<(), Halt> {
    let has_handed_over =
        || async { if is_master(&ctx.state(), node) { Err("it is still the master".to_owned()) } else { Ok(()) } };
    retry(ctx, RECOVERY_TIMEOUT, has_handed_over).await?;
    // The migrations may have taken long.
    readiness::wait(ctx, Some(node)).await
}

async fn reboot(ctx: &Context, node: NodeId, boot: &str) -> Result<Packages, Halt> {
    ctx.fail_if_killed().await?;
    let request = || async {
        // Even a node in maintenance takes an instance over if no other node can.
        let state = ctx.state();
        if let Some(instance) = state.instances.values().find(|instance| runs_on(&state, instance, node)) {
            return Err(Failure::failed(format!("it was not rebooted, because {} runs there", instance.name)).into());
        }
        match ctx.call(node, calls::RebootNode { boot: boot.to_owned() }).retry_briefly().raw_reply().await {
            // The shutdown can be faster than the reply.
            Ok(()) | Err(CallError::Unreachable(_)) => Ok(()),
            Err(CallError::Failed(failure)) => Err(Halt::Failed(failure)),
            Err(CallError::Deposed) => Err(Halt::Interrupted),
        }
    };
    ctx.step("request", request).await?;
    let attempt = || async {
        match ctx.call(node, calls::QueryPackages).timeout(ANSWER_TIMEOUT).once().raw_reply().await {
            Ok(packages) if packages.boot != boot => Ok(Ok(*packages)),
            Ok(_) => Err("it has not shut down; see its console".to_owned()),
            Err(CallError::Unreachable(why) | CallError::Failed(Failure { text: why, .. })) => {
                Err(format!("it has not come back ({why}); see its console"))
            }
            Err(CallError::Deposed) => Ok(Err(Halt::Interrupted)),
        }
    };
    retry(ctx, REBOOT_TIMEOUT, attempt).await?
}
