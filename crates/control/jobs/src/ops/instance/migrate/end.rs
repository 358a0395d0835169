//! Completing a decided migration: the guest resumes on the node that owns it, and the other side's VM is stopped.

use std::time::Duration;

use model::{Command, Params};
use protocol::agent::{RunState, calls};
use protocol::op::replies::Migrated;
use protocol::{ErrorCode, Failure};

use super::transfer::MigrationStats;
use super::{DONE, PreparedMigration, STAYED};
use crate::CallError;
use crate::context::{ABORT_STEP, Context, Halt, HaltExt};
use crate::ops::instance::failover::run_of;
use crate::ops::instance::{launch, mirrored, stop_call, stop_margin};

/// Timeout for serving the disks and resuming the guest.
const RESUME_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of attempts, and their interval, to resume a guest that the destination holds but cannot resume.
const RESUME_RETRIES: (u32, Duration) = (20, Duration::from_secs(1));

/// Records why a migration is aborted, cancels it, and resumes the guest on the source.
pub async fn abort(ctx: &Context, prepared: &PreparedMigration, failure: Failure) -> Result<Option<Migrated>, Halt> {
    // Something else, such as a forced failover, can end the migration concurrently, but only once.
    for _ in 0..2 {
        let pending = prepared.is_pending(&ctx.state());
        let cancel = pending.then_some(Command::Cancel { migration: prepared.plan.migration });
        let entry = ctx.entry("cancel", cancel.into_iter().collect()).note(ABORT_STEP, &failure)?;
        match entry.log("Migration failed, aborting").commit().await {
            Err(Halt::Failed(_)) if pending && !prepared.is_pending(&ctx.state()) => {}
            outcome => {
                outcome?;
                break;
            }
        }
    }
    roll_back(ctx, prepared, failure).await
}

/// Rolls back after the cancellation is committed, and fails the job with the recorded error.
pub async fn roll_back(
    ctx: &Context,
    prepared: &PreparedMigration,
    failure: Failure,
) -> Result<Option<Migrated>, Halt> {
    let text = format!("Could not migrate instance '{}': {}", prepared.plan.name, failure.text);
    let text = match resume_on_source(ctx, prepared).await? {
        None => ctx.commit(STAYED, Vec::new()).await.map(|_| text)?,
        Some(left) => format!("{text}. {left}"),
    };
    Err(Failure::failed(text).into())
}

/// Stops the destination VM and resumes the guest on the source. Returns a description of any problem on the source.
pub async fn resume_on_source(ctx: &Context, prepared: &PreparedMigration) -> Result<Option<String>, Halt> {
    let plan = &prepared.plan;
    let state = ctx.state();
    let instance = prepared.instance(&state)?;
    let (name, from, to) = (&plan.name, state.node_name(plan.from), state.node_name(plan.to));
    let resume = calls::ResumeOnSource {
        hypervisor: instance.hypervisor.clone(),
        instance: name.clone(),
        run: plan.run,
        migration: plan.migration,
        disks: mirrored(instance),
    };
    let owned = prepared.owns(&state, plan.from, plan.run);
    let source = async {
        match owned {
            true => ctx.call(plan.from, resume).timeout(RESUME_TIMEOUT).raw_reply().await,
            false => Ok(()),
        }
    };
    let destination = ctx
        .call(plan.to, stop_call(instance, prepared.to_run, 0, false))
        .timeout(stop_margin(instance))
        .retry_briefly()
        .raw_reply();
    let (source, destination) = futures::join!(source, destination);
    if let Some(why) = reason(destination)? {
        ctx.warn(format!(
            "The VM prepared for instance '{name}' on node '{to}' could not be stopped ({why}). It will never run; \
             remove it with 'cardume instance migrate --cleanup {name}'"
        ))
        .await?;
    }
    let advice = format!("run 'cardume instance migrate --cleanup {name}'");
    Ok(match source {
        Err(CallError::Deposed) => return Err(Halt::Interrupted),
        Ok(_) if owned => None,
        Ok(_) => Some(format!(
            "Node '{from}' restarted meanwhile, and the guest is gone; 'cardume instance startup {name}' starts it"
        )),
        Err(CallError::Unreachable(why)) => Some(format!(
            "The migration is cancelled and the instance belongs to node '{from}', which does not answer ({why}). It \
             is not known whether the guest is running there. When the node is back, {advice}"
        )),
        Err(CallError::Failed(failure)) => Some(format!(
            "The migration is cancelled and the instance belongs to node '{from}', which could not resume it: {}; \
             {advice}",
            failure.text
        )),
    })
}

/// After the handover: resumes the guest on the destination and stops its old run. `last` is logged at the end.
pub async fn finish(
    ctx: &Context,
    prepared: &PreparedMigration,
    stats: &MigrationStats,
    last: Option<&str>,
) -> Result<Migrated, Halt> {
    let result = Migrated { total_ms: stats.total_ms, downtime_ms: stats.downtime_ms, bytes: stats.bytes };
    if ctx.is_done(DONE) {
        return Ok(result);
    }
    let lost = match ctx.recorded::<Failure>("lost")? {
        Some(failure) => Some(failure),
        None => resume_on_destination(ctx, prepared, stats).await?,
    };
    if let Some(failure) = lost {
        restart(ctx, prepared, failure).await?;
    }
    let plan = &prepared.plan;
    let state = ctx.state();
    let instance = prepared.instance(&state)?;
    if let Some(why) = reason(
        ctx.call(plan.from, stop_call(instance, plan.run, 0, false))
            .timeout(stop_margin(instance))
            .retry_briefly()
            .raw_reply()
            .await,
    )? {
        let from = state.node_name(plan.from);
        ctx.warn(format!(
            "The old VM of instance '{}' on node '{from}' could not be stopped ({why}). It will never run again; \
             remove it with 'cardume instance migrate --cleanup {}' when the node is back",
            plan.name, plan.name
        ))
        .await?;
    }
    let mut entry = ctx.entry(DONE, Vec::new());
    if let (Some(total), Some(downtime)) = (stats.total_ms, stats.downtime_ms) {
        let mib = stats.bytes as f64 / f64::from(1 << 20);
        entry = entry.log(format!(
            "* {mib:.1} MiB of memory sent in {:.2} s, the guest was paused for {downtime} ms of it",
            total as f64 / 1000.0
        ));
    }
    if let Some(last) = last {
        entry = entry.log(last);
    }
    entry.commit().await?;
    Ok(result)
}

/// Resumes the guest on the destination. If the guest is lost, records and returns the error.
async fn resume_on_destination(
    ctx: &Context,
    prepared: &PreparedMigration,
    stats: &MigrationStats,
) -> Result<Option<Failure>, Halt> {
    let plan = &prepared.plan;
    let state = ctx.state();
    let instance = prepared.instance(&state)?;
    let to = state.node_name(plan.to);
    let call = calls::ResumeOnTarget {
        hypervisor: instance.hypervisor.clone(),
        instance: plan.name.clone(),
        run: prepared.to_run,
        disks: mirrored(instance),
        paused: stats.paused,
    };
    let unreachable = |why: String| {
        let name = &plan.name;
        Halt::from(Failure::refused(
            ErrorCode::EnvironmentError,
            format!(
                "Instance '{name}' was handed over to node '{to}', which does not answer now ({why}). The instance \
                 stays on that node. When the node is back, run 'cardume instance migrate --cleanup {name}'"
            ),
        ))
    };
    for tries in 1.. {
        let failure = match ctx.call(plan.to, call.clone()).timeout(RESUME_TIMEOUT).raw_reply().await {
            Ok(_) => return Ok(None),
            Err(CallError::Failed(failure)) => failure,
            Err(CallError::Unreachable(why)) => return Err(unreachable(why)),
            Err(CallError::Deposed) => return Err(Halt::Interrupted),
        };
        // Retry while the destination still holds the guest's memory.
        let query = calls::QueryRun { hypervisor: instance.hypervisor.clone(), run: prepared.to_run };
        let there = match ctx.call(plan.to, query).timeout(RESUME_TIMEOUT).raw_reply().await {
            Ok(live) => live.is_some_and(|live| live.state != RunState::Ending),
            Err(CallError::Failed(_)) => true,
            Err(CallError::Unreachable(why)) => return Err(unreachable(why)),
            Err(CallError::Deposed) => return Err(Halt::Interrupted),
        };
        if !there || tries >= RESUME_RETRIES.0 {
            let name = &plan.name;
            ctx.entry("lose", Vec::new())
                .note("lost", &failure)?
                .warn(format!(
                    "Instance '{name}' could not be resumed on node '{to}' and is restarted there: {}",
                    failure.text
                ))
                .commit()
                .await?;
            return Ok(Some(failure));
        }
        ctx.world().sleep(RESUME_RETRIES.1).await;
    }
    Ok(None)
}

/// Cold-starts the guest on the destination, which owns the instance but has lost its memory.
async fn restart(ctx: &Context, prepared: &PreparedMigration, failure: Failure) -> Result<(), Halt> {
    let plan = &prepared.plan;
    let state = ctx.state();
    let instance = prepared.instance(&state)?;
    let (name, to) = (&plan.name, state.node_name(plan.to));
    if !ctx.is_done("own") && prepared.owns(&state, plan.to, prepared.to_run) {
        let stopped =
            ctx.call(plan.to, stop_call(instance, prepared.to_run, 0, true)).timeout(stop_margin(instance)).await;
        if let Err(left) = stopped.caught()? {
            return Err(Failure::failed(format!(
                "Instance '{name}' was handed over to node '{to}', but could not be resumed there: {}. It could \
                 not be stopped for a restart either: {}",
                failure.text, left.text
            ))
            .into());
        }
    }
    let own = vec![
        Command::Disown { instance: plan.id, run: prepared.to_run, want: None },
        Command::Own { instance: plan.id, node: plan.to },
    ];
    let run = run_of(&ctx.commit("own", own).await?)?;
    launch(ctx, plan.id, plan.to, run, &Params::new(), &Params::new(), false).await
}

/// Returns the error text of a failed RPC.
fn reason<T>(outcome: Result<T, CallError>) -> Result<Option<String>, Halt> {
    match outcome {
        Ok(_) => Ok(None),
        Err(CallError::Failed(failure)) => Ok(Some(failure.text)),
        Err(CallError::Unreachable(why)) => Ok(Some(format!("it does not answer: {why}"))),
        Err(CallError::Deposed) => Err(Halt::Interrupted),
    }
}
