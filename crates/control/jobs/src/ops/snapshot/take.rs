//! Takes a snapshot of an instance's disks. The caller holds the instance's lock.

use std::time::Duration;

use model::ft::CutSource;
use model::snapshot::{Purpose, SnapshotChange};
use model::{Command, Instance, InstanceId, NodeId, RunId, SnapshotId, State};
use protocol::Failure;
use protocol::agent::{CutResult, Freezing, calls};
use serde::{Deserialize, Serialize};

use crate::context::{Context, Halt};
use crate::ops::common::attachment;
use crate::ops::common::host_disks::{self, HostDisks, Work};
use crate::ops::instance::{check_online, current_run, find_id, is_running, mirrored};
use crate::ops::{preview_command, wrong_state};

/// Timeout for a node to freeze the guest, capture its disks and thaw it. It gives the guest's agent 60 s each time.
pub(super) const CUT_TIMEOUT: Duration = Duration::from_secs(180);

/// Name of the step whose result is the [`CutResult`].
const CUT: &str = "cut";

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Plan {
    snapshot: SnapshotId,
    node: NodeId,
    /// The run of the guest or of a host attachment.
    run: Option<RunId>,
    running: bool,
}

/// Whether an instance's disks can have snapshots.
pub fn has_snapshots(instance: &Instance) -> bool {
    instance.disk_template.capabilities().snapshots && !instance.disks.iter().any(|disk| disk.uses_kernel_drbd())
}

/// Fails if the disks can't be captured now.
pub(super) fn check_settled(state: &State, instance: &Instance) -> Result<(), Failure> {
    check_online(state, instance)?;
    let name = &instance.name;
    if instance.migration.is_some() {
        return Err(wrong_state(format!(
            "A migration of instance '{name}' is unfinished. Nothing was changed; run 'cardume instance migrate \
             --cleanup {name}'"
        )));
    }
    check_no_rollback(state, instance)
}

/// Fails if the disks may mix old and new data.
pub fn check_no_rollback(state: &State, instance: &Instance) -> Result<(), Failure> {
    let name = &instance.name;
    if state.rollback(instance).is_some() {
        return Err(wrong_state(format!(
            "A rollback of instance '{name}' is unfinished. Nothing was changed; run 'cardume snapshot rollback' again"
        )));
    }
    Ok(())
}

/// Returns the new snapshot. After a failure, the end of the job removes what is left of it.
pub(crate) async fn take(
    ctx: &Context,
    id: InstanceId,
    name: &str,
    purpose: Purpose,
    freeze: bool,
) -> Result<SnapshotId, Halt> {
    let begin = |snapshot| {
        let job = Some(ctx.job());
        Command::Snapshot(SnapshotChange::Begin { id: snapshot, instance: id, name: name.into(), purpose, job })
    };
    let plan = ctx
        .step("plan", || async {
            let state = ctx.state();
            let instance = find_id(&state, id)?;
            check_settled(&state, instance)?;
            let snapshot = SnapshotId(ctx.new_uuid());
            preview_command(ctx, &state, begin(snapshot)).map_err(Failure::from)?;
            let run = current_run(&state, instance);
            let running = match run {
                Some(run) => is_running(ctx, instance, run).await?,
                None => false,
            };
            Ok(Plan { snapshot, node: instance.primary, run, running })
        })
        .await?;
    ctx.commit("begin", vec![begin(plan.snapshot)]).await?;
    host_disks::with_cleanup(ctx, id, || cut(ctx, id, plan, freeze)).await?;
    Ok(plan.snapshot)
}

async fn cut(ctx: &Context, id: InstanceId, plan: Plan, freeze: bool) -> Result<(), Halt> {
    let Plan { snapshot, node, running, .. } = plan;
    let host = HostDisks::own(ctx, id, Work::Mirror, plan.run.is_none()).await?;
    let run = plan.run.or(host.run()).ok_or_else(|| Failure::failed("internal error: the disks have no run"))?;
    let cut = ctx
        .step(CUT, || async {
            attachment::check_run_current(ctx, id, Some(run))?;
            ctx.call(node, calls::CaughtUp { index: ctx.world().applied_index() }).await?;
            let disks = mirrored(find_id(&ctx.state(), id)?);
            ctx.call(node, calls::CutSnapshot { snapshot, disks, run, freeze }).timeout(CUT_TIMEOUT).await
        })
        .await?;
    let frozen = cut.freezing == Freezing::Frozen;
    // The run is the recorded one, so a job that continues after a takeover can't pass its cuts off as the new run's.
    let state = ctx.state();
    let session = state.ft.sessions.get(&id).map(|session| session.id);
    let source = state.wants_session(find_id(&state, id)?).then_some(CutSource { run, session });
    let taken = SnapshotChange::Taken { id: snapshot, holders: cut.holders, frozen, running, source };
    // In one entry with the release of the disks, so that a failure of that leaves no snapshot.
    let mut commands = vec![Command::Snapshot(taken)];
    commands.extend(host.detach().await?);
    ctx.commit("taken", commands).await?;
    report_freezing(ctx, &cut.freezing, running).await
}

/// Returns whether the guest was frozen for the snapshot that [`take`] has taken in this context.
pub(super) fn freezing(ctx: &Context) -> Result<Freezing, Halt> {
    Ok(ctx.recorded::<CutResult>(CUT)?.map_or(Freezing::Skipped, |cut| cut.freezing))
}

/// Logs how consistent the data of a capture is.
pub(super) async fn report_freezing(ctx: &Context, freezing: &Freezing, running: bool) -> Result<(), Halt> {
    const UNFROZEN: &str = "the disks are as they would be after a power failure";
    match freezing {
        Freezing::Frozen => ctx.log(" - INFO: The guest's file systems were frozen").await,
        Freezing::Skipped if running => {
            ctx.log(format!(" - INFO: The guest's file systems were not frozen, so {UNFROZEN}")).await
        }
        Freezing::Skipped => Ok(()),
        Freezing::Failed(why) => {
            ctx.warn(format!("The guest's file systems could not be frozen ({why}), so {UNFROZEN}")).await
        }
    }
}
