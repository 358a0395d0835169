//! Reboots a node in maintenance, and brings its guests back.

use std::time::Duration;

use model::health::Problem;
use model::{Applied, Command, JobId, JobStatus, LogSeverity, NodeId, State};
use protocol::agent::{CallError, Packages, calls};
use protocol::health::Code;
use protocol::op::{ClusterUpgrade, InstanceEvacuate, OpId};
use protocol::{Failure, Opcode};

use super::guests::{self, Guest};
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
    // One lost reply is no reason to refuse.
    if maintenance::quorum_problem(ctx, node).await.is_some()
        && let Some(problem) = maintenance::quorum_problem(ctx, node).await
    {
        return Ok(Some(format!("{problem}. Give --reboot=never, and reboot it by hand.")));
    }
    let state = ctx.state();
    if state.cluster.as_ref().is_some_and(|cluster| cluster.max_running_jobs < 2) {
        return Ok(Some("Migrations could not run beside this job; raise the cluster's --max-running-jobs.".into()));
    }
    if let Some(why) = maintenance::damage_in_the_way(&state, node) {
        return Ok(Some(format!("{why}. Repair that as 'cardume status' advises, or give --reboot=never.")));
    }
    let is_unbootable = |it: &&Problem| it.code == Code::BootLoaderFailing.as_str() && it.name == state.node_name(node);
    if let Some(problem) = ctx.world().problems().await.iter().find(is_unbootable) {
        return Ok(Some(format!("{} Repair that as 'cardume status' advises, or give --reboot=never.", problem.text)));
    }
    let fates = maintenance::preview(&state, &ctx.world().hosts(), &state.node_name(node))?.lines;
    if fates.is_empty() || op.stop_guests {
        return Ok(None);
    }
    Ok(Some(format!("In a reboot, {} Allow that with --stop-guests, or give --reboot=never.", fates.join(" "))))
}

/// Puts a node into maintenance, and waits until it has neither guests nor the master role. Returns its former guests.
pub(super) async fn empty(ctx: &Context, op: &ClusterUpgrade, node: NodeId) -> Result<Vec<Guest>, Halt> {
    let guests = ctx.step("may-reboot", || async {
        wait_for_other_jobs(ctx).await?;
        readiness::wait(ctx, None).await?;
        if let Some(why) = obstacle(ctx, op, node).await? {
            return Err(Failure::failed(format!("it needs a reboot, but was not rebooted. {why}")).into());
        }
        guests::on(ctx, node).await
    });
    let guests = guests.await?;
    ctx.log(format!("{}: entering maintenance", ctx.state().node_name(node))).await?;
    switch_maintenance(ctx, node, true, async { Ok(evacuations(&ctx.state(), op, node)) }).await?;
    // A master in maintenance hands over by itself, and its successor resumes the job here.
    let has_handed_over =
        || async { if is_master(&ctx.state(), node) { Err("it is still the master".to_owned()) } else { Ok(()) } };
    ctx.step("handover", || retry(ctx, RECOVERY_TIMEOUT, has_handed_over)).await?;
    Ok(guests)
}

/// Undoes [`empty`], except that the master role stays where it is.
pub(super) async fn return_to_service(ctx: &Context, node: NodeId, guests: &[Guest]) -> Result<(), Halt> {
    let name = ctx.state().node_name(node);
    ctx.step("resync", || readiness::wait(ctx, Some(node))).await?;
    ctx.log(format!("{name}: leaving maintenance")).await?;
    switch_maintenance(ctx, node, false, maintenance::end(ctx, &name, node)).await?;
    guests::wait_until_running(ctx, guests).await
}

fn evacuations(state: &State, op: &ClusterUpgrade, node: NodeId) -> Vec<Opcode> {
    let guests = by_priority(state, |instance| runs_on(state, instance, node));
    let evacuations = guests.into_iter().map(|instance| InstanceEvacuate {
        instance_name: instance.name.clone(),
        node_name: state.node_name(node),
        migrate_only: !op.stop_guests,
        ignore_damage: false,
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

/// Waits for a job, and repeats its warnings. An archived job counts as a success, so the guests are checked too.
async fn has_succeeded(ctx: &Context, id: JobId) -> Result<bool, Halt> {
    wait_for_job(ctx, id).await?;
    let state = ctx.state();
    let Some(job) = state.jobs.get(&id) else { return Ok(true) };
    let lines = job.ops[0].log.iter().filter(|line| line.severity == Some(LogSeverity::Warning));
    for line in Vec::from_iter(lines) {
        ctx.append_log(line.severity, line.message.clone()).await?;
    }
    Ok(job.status == JobStatus::Success)
}

/// Waits for the jobs that are running now. A backup or an export can use a node that has no guests.
async fn wait_for_other_jobs(ctx: &Context) -> Result<(), Halt> {
    // A job that adds a node may wait for an hour, and survives the reboot.
    let is_invitation = |job: &&model::Job| job.ops.iter().all(|op| OpId::NodeAdd.matches(&op.input));
    let others = Vec::from_iter(
        ctx.state()
            .jobs_in_progress()
            .filter(|job| !is_invitation(job))
            .map(|job| job.id)
            .filter(|id| *id != ctx.job()),
    );
    for id in others {
        wait_for_job(ctx, id).await?;
    }
    Ok(())
}

async fn wait_for_job(ctx: &Context, id: JobId) -> Result<(), Halt> {
    let mut state = ctx.state();
    if let Some(op) = state.jobs.get(&id).and_then(|job| job.ops.iter().next()) {
        ctx.log(format!("* waiting for job {id}: {}", op.summary)).await?;
    }
    while state.jobs.get(&id).is_some_and(|job| !job.status.is_final()) {
        state = ctx.unless_killed(ctx.world().changed(&state)).await?;
    }
    Ok(())
}

/// Asks an emptied node to end the boot `boot`, if the cluster can do without it now. Returns why it is still up.
async fn request(ctx: &Context, node: NodeId, boot: &str) -> Result<String, Halt> {
    if let Some(why) = readiness::obstacle(ctx, Some(node)).await {
        return Ok(why);
    }
    ctx.fail_if_killed().await?;
    let state = ctx.state();
    let Some(own) = state.nodes.get(&node).filter(|own| own.maintenance.is_some()) else {
        return Err(Failure::failed("its maintenance was ended before the reboot").into());
    };
    // Even a node in maintenance takes an instance over if no other node can.
    if let Some(instance) = state.instances.values().find(|instance| runs_on(&state, instance, node)) {
        return Ok(format!("it was not rebooted, because {} runs there", instance.name));
    }
    if !own.stopping {
        match ctx
            .call(node, calls::RebootNode { boot: boot.to_owned() })
            .timeout(ANSWER_TIMEOUT)
            .once()
            .raw_reply()
            .await
        {
            // The shutdown can be faster than the reply.
            Ok(()) | Err(CallError::Unreachable(_)) => {}
            Err(CallError::Failed(failure)) => return Err(failure.into()),
            Err(CallError::Deposed) => return Err(Halt::Interrupted),
        }
    }
    Ok("it has not shut down; see its console".into())
}

/// Repeats the request, which may get lost, until another boot answers. Returns what the node reports then.
pub(super) async fn reboot(ctx: &Context, node: NodeId, boot: &str) -> Result<Packages, Halt> {
    ctx.step("idle", || async {
        wait_for_other_jobs(ctx).await?;
        readiness::wait_for_ceph(ctx).await?;
        readiness::wait(ctx, Some(node)).await
    })
    .await?;
    ctx.log(format!("{}: rebooting", ctx.state().node_name(node))).await?;
    let attempt = || async {
        match ctx.call(node, calls::QueryPackages).timeout(ANSWER_TIMEOUT).once().raw_reply().await {
            Ok(packages) if packages.boot != boot => Ok(Ok(*packages)),
            Ok(_) => match request(ctx, node, boot).await {
                Ok(why) => Err(why),
                Err(halt) => Ok(Err(halt)),
            },
            Err(CallError::Unreachable(why) | CallError::Failed(Failure { text: why, .. })) => {
                Err(format!("it has not come back ({why}); see its console"))
            }
            Err(CallError::Deposed) => Ok(Err(Halt::Interrupted)),
        }
    };
    retry(ctx, REBOOT_TIMEOUT, attempt).await?
}
