//! Transferring a guest to its destination, up to and including the handover entry (H2 to H5).

use std::time::Duration;

use model::{Command, ParamValue, Params};
use protocol::Failure;
use protocol::agent::{InstanceSpec, RunState, Sending, calls};
use protocol::op::MigrationMode;
use serde::{Deserialize, Serialize};

use super::{HANDOVER, PreparedMigration};
use crate::context::{Context, Halt, HaltExt};
use crate::ops::common::spec::spec;
use crate::ops::instance::mirrored;

/// Timeout for creating the destination VM, including the STP forwarding delay of its tap devices.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(130);
/// How long the node holds a progress query, and thus the interval between progress lines.
const LONG_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout for an RPC, on top of any time that it is asked to wait.
const RPC_TIMEOUT: Duration = Duration::from_secs(30);
const QUIESCE_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of polls, and their interval, of a destination that has all memory but has not yet reported so.
const ARRIVAL_POLLS: (u32, Duration) = (200, Duration::from_millis(10));

const MIB: f64 = 1_048_576.0;

/// Name of the step that records the statistics.
pub const STATS_STEP: &str = "figures";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct MigrationStats {
    /// Total duration in milliseconds, as reported by the hypervisor.
    pub total_ms: Option<u64>,
    /// Milliseconds for which the guest was paused.
    pub downtime_ms: Option<u64>,
    /// Bytes of memory sent.
    pub bytes: u64,
    /// Whether the guest was already paused before the migration.
    pub paused: bool,
}

/// Transfers the guest and commits the handover. On failure the guest is still on the source, and the caller must
/// cancel the migration.
pub async fn transfer(
    ctx: &Context,
    prepared: &PreparedMigration,
    mode: MigrationMode,
) -> Result<MigrationStats, Halt> {
    let plan = &prepared.plan;
    let state = ctx.state();
    if !prepared.is_pending(&state) {
        return Err(Failure::failed("the migration was ended by another command").into());
    }
    let instance = prepared.instance(&state)?;
    let (from, to) = (state.node_name(plan.from), state.node_name(plan.to));
    let (hypervisor, name) = (&instance.hypervisor, &plan.name);

    let receive = calls::Receive {
        spec: Box::new(running_spec(spec(&state, instance, &Params::new(), &Params::new()), prepared)),
        run: prepared.to_run,
        migration: plan.migration,
        machine: plan.guest.machine.clone(),
    };
    let received = ctx.unless_killed(ctx.call(plan.to, receive).timeout(RECEIVE_TIMEOUT).retry_briefly()).await?;
    received.reword(|why| format!("node '{to}' can't receive it: {why}"))?;
    let send = calls::Send {
        hypervisor: hypervisor.clone(),
        instance: name.clone(),
        run: plan.run,
        migration: plan.migration,
        to: plan.to,
        to_run: prepared.to_run,
        mode,
    };
    let logged = ctx
        .entry("send", Vec::new())
        .log(format!("* migrating instance to {to}"))
        .log("* starting memory transfer")
        .commit();
    let (logged, sending) =
        futures::join!(logged, ctx.call(plan.from, send).timeout(RPC_TIMEOUT).retry_briefly().into_future());
    logged?;
    let unsent = |why: &str| format!("node '{from}' can't send it: {why}");
    let stats = wait_for_transfer(ctx, prepared, hypervisor, sending.reword(unsent)?).await?;

    let disks = mirrored(instance);
    let quiesce = calls::Quiesce { migration: plan.migration, disks };
    let frames = calls::RedirectFrames { id: plan.id, run: prepared.to_run };
    // The guest is paused from here on.
    let (arrived, quiesced, frames) = futures::join!(
        wait_for_arrival(ctx, prepared, hypervisor),
        ctx.call(plan.from, quiesce).timeout(QUIESCE_TIMEOUT).retry_briefly().into_future(),
        ctx.call(plan.to, frames).timeout(RPC_TIMEOUT).retry_briefly().into_future()
    );
    arrived?;
    quiesced.reword(|why| format!("its disks could not be closed on node '{from}': {why}"))?;
    frames.reword(|why| format!("its network traffic could not be redirected to node '{to}': {why}"))?;
    ctx.entry(HANDOVER, vec![Command::Handover { migration: plan.migration }])
        .note(STATS_STEP, &stats)?
        .log("* memory transfer complete")
        .commit()
        .await?;
    Ok(stats)
}

/// Adjusts the spec to the guest's current virtual hardware.
fn running_spec(mut spec: InstanceSpec, prepared: &PreparedMigration) -> InstanceSpec {
    let guest = &prepared.plan.guest;
    let memory = i64::try_from(guest.memory_mib).unwrap_or(i64::MAX);
    spec.beparams.insert("maxmem".to_owned(), ParamValue::Int(memory));
    spec.beparams.insert("vcpus".to_owned(), ParamValue::Int(i64::from(guest.vcpus)));
    spec.with(guest.hardware.clone())
}

/// Waits until all of the guest's memory is at the destination.
async fn wait_for_transfer(
    ctx: &Context,
    prepared: &PreparedMigration,
    hypervisor: &str,
    mut sending: Sending,
) -> Result<MigrationStats, Halt> {
    let plan = &prepared.plan;
    let mut logged = String::new();
    let mut previous = None;
    loop {
        match sending {
            Sending::Complete { total_ms, downtime_ms, bytes, paused } => {
                return Ok(MigrationStats { total_ms, downtime_ms, bytes, paused });
            }
            Sending::Failed { why } => {
                let to = ctx.state().node_name(plan.to);
                return Err(Failure::failed(format!("the transfer of its memory to node '{to}' failed: {why}")).into());
            }
            Sending::Active { transferred, remaining, total } => {
                // At the end QEMU would pause the guest, and then wait for its requests.
                let state = ctx.state();
                if state.instances.get(&plan.id).and_then(|it| state.fill_progress(it)).is_some_and(|it| it.is_stalled)
                {
                    return Err(Failure::failed("it waits for the source that it is restored or imported from").into());
                }
                let now = ctx.now();
                if let Some((then, before)) = previous.replace((now, transferred)) {
                    let seconds = Duration::from_micros(now.0.saturating_sub(then.0).max(1)).as_secs_f64();
                    let line = format!(
                        "* memory transfer progress: {:.2} % ({:.1} MiB remaining, {:.1} MiB/s)",
                        percent(remaining, total),
                        remaining as f64 / MIB,
                        transferred.saturating_sub(before) as f64 / MIB / seconds
                    );
                    if line != logged {
                        ctx.log(line.clone()).await?;
                        logged = line;
                    }
                }
            }
        }
        let query = calls::QueryTransfer {
            hypervisor: hypervisor.to_owned(),
            run: plan.run,
            migration: plan.migration,
            wait_ms: LONG_POLL_INTERVAL.as_millis() as u64,
        };
        let answer = ctx
            .unless_killed(ctx.call(plan.from, query).timeout(LONG_POLL_INTERVAL + RPC_TIMEOUT).retry_briefly())
            .await?;
        sending = answer.reword(|why| format!("the progress of the memory transfer is unknown: {why}"))?;
    }
}

/// Returns the percentage of memory that is up to date on the destination.
fn percent(remaining: u64, total: u64) -> f64 {
    if total == 0 {
        return 0.0;
    }
    100.0 * total.saturating_sub(remaining) as f64 / total as f64
}

/// Waits until the destination has the complete, paused guest. The source reports completion slightly earlier.
async fn wait_for_arrival(ctx: &Context, prepared: &PreparedMigration, hypervisor: &str) -> Result<(), Halt> {
    let plan = &prepared.plan;
    let to = ctx.state().node_name(plan.to);
    for _ in 0..ARRIVAL_POLLS.0 {
        let query = calls::QueryRun { hypervisor: hypervisor.to_owned(), run: prepared.to_run };
        match ctx.call(plan.to, query).timeout(RPC_TIMEOUT).retry_briefly().await? {
            Some(live) if live.state == RunState::Paused => return Ok(()),
            Some(live) if live.state == RunState::Incoming => {}
            _ => return Err(Failure::failed(format!("the guest was lost during the transfer to node '{to}'")).into()),
        }
        ctx.world().sleep(ARRIVAL_POLLS.1).await;
    }
    Err(Failure::failed(format!("it did not arrive completely on node '{to}'")).into())
}
