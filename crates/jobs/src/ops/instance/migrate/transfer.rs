//! Transferring a guest to its destination, up to and including the handover entry (H2 to H5).

use std::time::Duration;

use model::{Command, ParamValue, Params};
use protocol::Failure;
use protocol::agent::{InstanceSpec, RunState, Sending, calls};
use protocol::op::MigrationMode;
use serde::{Deserialize, Serialize};

use super::{HANDOVER, Trip};
use crate::context::{Context, Halt};
use crate::ops::common::spec::spec;
use crate::ops::instance::mirrored;

/// Timeout for creating the destination VM, including the STP forwarding delay of its tap devices.
const RECEIVE: Duration = Duration::from_secs(130);
/// How long the node holds a progress query, and thus the interval between progress lines.
const LONG_POLL: Duration = Duration::from_secs(5);
/// Timeout for an RPC, on top of any time that it is asked to wait.
const ANSWER: Duration = Duration::from_secs(30);
/// Timeout for quiescing the disks.
const QUIESCE: Duration = Duration::from_secs(30);
/// Number of polls, and their interval, of a destination that has all memory but has not yet reported so.
const ARRIVAL: (u32, Duration) = (200, Duration::from_millis(10));

const MIB: f64 = 1_048_576.0;

/// Name of the step that records the statistics.
pub const FIGURES: &str = "figures";

/// Statistics of a migration.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Figures {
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
pub async fn transfer(ctx: &Context, trip: &Trip, mode: MigrationMode) -> Result<Figures, Halt> {
    let plan = &trip.plan;
    let state = ctx.state();
    if !trip.is_pending(&state) {
        return Err(Failure::failed("the migration was ended by another command").into());
    }
    let instance = trip.instance(&state)?;
    let (from, to) = (state.node_name(plan.from), state.node_name(plan.to));
    let (hypervisor, name) = (&instance.hypervisor, &plan.name);

    let receive = calls::Receive {
        spec: Box::new(as_it_runs(spec(&state, instance, &Params::new(), &Params::new()), trip)),
        run: trip.to_run,
        migration: plan.migration,
        machine: plan.guest.machine.clone(),
    };
    let received = ctx.unless_killed(ctx.call_briefly(plan.to, receive, RECEIVE)).await?;
    named(received, || format!("node '{to}' can't receive it"))?;
    let send = calls::Send {
        hypervisor: hypervisor.clone(),
        instance: name.clone(),
        run: plan.run,
        migration: plan.migration,
        to: plan.to,
        to_run: trip.to_run,
        mode,
    };
    let told = ctx
        .entry("send", Vec::new())
        .say(format!("* migrating instance to {to}"))
        .say("* starting memory transfer")
        .commit();
    let (told, sending) = futures::join!(told, ctx.call_briefly(plan.from, send, ANSWER));
    told?;
    let unsent = || format!("node '{from}' can't send it");
    let figures = watch(ctx, trip, hypervisor, named(sending, unsent)?).await?;

    let disks = mirrored(instance);
    let quiesce = calls::Quiesce { migration: plan.migration, disks };
    let frames = calls::TakeFrames { id: plan.id, run: trip.to_run };
    // The guest is paused from here on.
    let (arrived, quiesced, frames) = futures::join!(
        arrived(ctx, trip, hypervisor),
        ctx.call_briefly(plan.from, quiesce, QUIESCE),
        ctx.call_briefly(plan.to, frames, ANSWER)
    );
    arrived?;
    named(quiesced, || format!("its disks could not be closed on node '{from}'"))?;
    named(frames, || format!("node '{to}' can't take its network"))?;
    ctx.entry(HANDOVER, vec![Command::Handover { migration: plan.migration }])
        .note(FIGURES, &figures)?
        .say("* memory transfer complete")
        .commit()
        .await?;
    Ok(figures)
}

/// Prefixes a failure with a description of what failed.
fn named<T>(outcome: Result<T, Halt>, what: impl FnOnce() -> String) -> Result<T, Halt> {
    outcome.map_err(|halt| match halt {
        Halt::Failed(failure) => Failure { text: format!("{}: {}", what(), failure.text), ..failure }.into(),
        halt => halt,
    })
}

/// Adjusts the spec to the guest's current virtual hardware.
fn as_it_runs(mut spec: InstanceSpec, trip: &Trip) -> InstanceSpec {
    let guest = &trip.plan.guest;
    let memory = i64::try_from(guest.memory_mib).unwrap_or(i64::MAX);
    spec.beparams.insert("maxmem".to_owned(), ParamValue::Int(memory));
    spec.beparams.insert("vcpus".to_owned(), ParamValue::Int(i64::from(guest.vcpus)));
    spec.with(guest.hardware.clone())
}

/// Waits until all of the guest's memory is at the destination.
async fn watch(ctx: &Context, trip: &Trip, hypervisor: &str, mut sending: Sending) -> Result<Figures, Halt> {
    let plan = &trip.plan;
    let mut told = String::new();
    let mut previous = None;
    loop {
        match sending {
            Sending::Complete { total_ms, downtime_ms, bytes, paused } => {
                return Ok(Figures { total_ms, downtime_ms, bytes, paused });
            }
            Sending::Failed { why } => {
                let to = ctx.state().node_name(plan.to);
                return Err(Failure::failed(format!("the transfer of its memory to node '{to}' failed: {why}")).into());
            }
            Sending::Active { transferred, remaining, total } => {
                let now = ctx.now();
                if let Some((then, before)) = previous.replace((now, transferred)) {
                    let seconds = Duration::from_micros(now.0.saturating_sub(then.0).max(1)).as_secs_f64();
                    let line = format!(
                        "* memory transfer progress: {:.2} % ({:.1} MiB remaining, {:.1} MiB/s)",
                        percent(remaining, total),
                        remaining as f64 / MIB,
                        transferred.saturating_sub(before) as f64 / MIB / seconds
                    );
                    if line != told {
                        ctx.say(line.clone()).await?;
                        told = line;
                    }
                }
            }
        }
        let look = calls::LookAtSending {
            hypervisor: hypervisor.to_owned(),
            run: plan.run,
            migration: plan.migration,
            wait_ms: LONG_POLL.as_millis() as u64,
        };
        let answer = ctx.unless_killed(ctx.call_briefly(plan.from, look, LONG_POLL + ANSWER)).await?;
        sending = named(answer, || "the progress of the memory transfer is unknown".to_owned())?;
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
async fn arrived(ctx: &Context, trip: &Trip, hypervisor: &str) -> Result<(), Halt> {
    let plan = &trip.plan;
    let to = ctx.state().node_name(plan.to);
    for _ in 0..ARRIVAL.0 {
        let look = calls::LookAtRun { hypervisor: hypervisor.to_owned(), run: trip.to_run };
        match ctx.call_briefly(plan.to, look, ANSWER).await? {
            Some(live) if live.state == RunState::Paused => return Ok(()),
            Some(live) if live.state == RunState::Incoming => {}
            _ => return Err(Failure::failed(format!("the guest was lost during the transfer to node '{to}'")).into()),
        }
        ctx.world().sleep(ARRIVAL.1).await;
    }
    Err(Failure::failed(format!("it did not arrive completely on node '{to}'")).into())
}
