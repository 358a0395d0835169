//! Host attachments: the disks of a stopped instance, served to the node itself for OS scripts, a copy or an
//! administrator.
//!
//! In the replicated state a host attachment is a run like a guest's: `Own` grants the right to write to a mirrored
//! instance's disks, and `Disown` returns it after the disks are closed cleanly. Only the hypervisor tells the two
//! apart: *a run that the owner's hypervisor does not have is a host attachment.* It may also belong to a guest that
//! has exited, but that makes no difference: in both cases only the host can be using the disks, and
//! [`Call::DetachDisks`] ends the run.

use model::{Applied, Command, Instance, InstanceId, RunId};
use protocol::Failure;
#[cfg(doc)]
use protocol::agent::Call;
use protocol::agent::calls;

use super::absent_members;
use super::spec::disks;
use crate::context::{Context, Halt};
use crate::ops::instance::{current_run, find_id, is_running};
use crate::ops::pool::ceph::await_access;
use crate::ops::wrong_state;

/// Makes an instance's primary node the owner of its mirrored disks, in the step named `step`.
pub async fn own(ctx: &Context, step: &str, id: InstanceId) -> Result<RunId, Halt> {
    let node = find_id(&ctx.state(), id)?.primary;
    if !ctx.is_done(step) {
        absent_members::check_dispensable(ctx, id, node).await?;
    }
    await_access(ctx, id, node).await;
    let applied = ctx.commit(step, vec![Command::Own { instance: id, node }]).await?;
    match applied[..] {
        [Applied::Run(run)] => Ok(run),
        _ => Err(Failure::failed(format!("internal error: no run was assigned for the disks: {applied:?}")).into()),
    }
}

/// Returns the run that [`own`] obtained in `step`, if it is still current. A takeover may have given the disks to a
/// guest since.
pub fn owned(ctx: &Context, step: &str, id: InstanceId) -> Result<Option<RunId>, Halt> {
    let run = match ctx.recorded::<Vec<Applied>>(step)?.as_deref() {
        Some([Applied::Run(run)]) => Some(*run),
        _ => None,
    };
    let now = ctx.state().instances.get(&id).and_then(|instance| instance.run);
    Ok(run.filter(|run| now == Some(*run)))
}

/// Attaches the disks on the primary node and returns their paths. `run` is the committed run if they are mirrored.
pub async fn attach(ctx: &Context, id: InstanceId, run: Option<RunId>) -> Result<Vec<String>, Halt> {
    let state = ctx.state();
    let instance = find_id(&state, id)?;
    check_run_current(ctx, id, run)?;
    let disks = disks(&state, instance);
    ctx.call(instance.primary, calls::AttachDisks { disks, run }).await
}

/// Fails if the run has ended because its node restarted.
pub fn check_run_current(ctx: &Context, id: InstanceId, run: Option<RunId>) -> Result<(), Failure> {
    let state = ctx.state();
    let instance = find_id(&state, id)?;
    if run.is_some() && current_run(&state, instance) != run {
        let name = state.node_name(instance.primary);
        return Err(Failure::failed(format!("node '{name}' was restarted in the meantime")));
    }
    Ok(())
}

/// Detaches the disks from the host, so that the run can be disowned; with `force`, even if they are open. Does nothing
/// if the node has restarted since.
pub async fn detach(ctx: &Context, id: InstanceId, run: Option<RunId>, force: bool) -> Result<(), Halt> {
    let state = ctx.state();
    let Some(instance) = state.instances.get(&id) else { return Ok(()) };
    if run.is_some() && current_run(&state, instance) != run {
        return Ok(());
    }
    let call = calls::DetachDisks { disks: disks(&state, instance), run, force };
    ctx.call(instance.primary, call).timeout(crate::ops::instance::stop_margin(instance)).await
}

/// Returns the command that disowns the run, unless it is already disowned.
pub fn disown(ctx: &Context, id: InstanceId, run: RunId) -> Option<Command> {
    let state = ctx.state();
    let owned = state.instances.get(&id).is_some_and(|instance| instance.run == Some(run));
    owned.then_some(Command::Disown { instance: id, run, want: None })
}

/// Fails if the instance is running. Otherwise returns the run of its host attachment, if any.
pub async fn check_not_running(ctx: &Context, instance: &Instance, doing: &str) -> Result<Option<RunId>, Halt> {
    let Some(run) = current_run(&ctx.state(), instance) else { return Ok(None) };
    if is_running(ctx, instance, run).await? {
        return Err(
            wrong_state(format!("Instance '{}' is running, cannot {doing}; stop it first", instance.name)).into()
        );
    }
    Ok(Some(run))
}
