//! Host attachments: the disks of an instance that does not run, served to its node itself: to the operating system's
//! scripts, to a copy, to an administrator.
//!
//! To the log a host attachment is a run as a guest's is: `Own` gives the right to write to the disks of a mirrored instance,
//! `Disown` gives it back, after the disks were brought to their orderly end. Which of the two a run is, the hypervisor
//! says: *a run that the owner's hypervisor does not have is one of the host.* It may also be that of a guest that has ended
//! by itself; that makes no difference, because in both cases nothing but the host can be using the disks, and
//! [`Call::DetachDisks`] ends it.

use model::{Applied, Command, Instance, InstanceId, RunId};
use protocol::Failure;
#[cfg(doc)]
use protocol::agent::Call;
use protocol::agent::calls;

use super::spec::disks;
use crate::context::{Context, Halt};
use crate::ops::instance::{current_run, find_id, is_running};
use crate::ops::wrong_state;

/// Gives an instance's primary node the right to its mirrored disks; `step` is the name of the step.
pub async fn own(ctx: &Context, step: &str, id: InstanceId) -> Result<RunId, Halt> {
    let node = find_id(&ctx.state(), id)?.primary;
    let applied = ctx.commit(step, vec![Command::Own { instance: id, node }]).await?;
    match applied[..] {
        [Applied::Run(run)] => Ok(run),
        _ => Err(Failure::failed(format!("internal error: no run was assigned for the disks: {applied:?}")).into()),
    }
}

/// The run that [`own`] was given in that step, if the instance still is in it: since then a takeover may have given it to
/// a guest.
pub fn owned(ctx: &Context, step: &str, id: InstanceId) -> Result<Option<RunId>, Halt> {
    let run = match ctx.recorded::<Vec<Applied>>(step)?.as_deref() {
        Some([Applied::Run(run)]) => Some(*run),
        _ => None,
    };
    let now = ctx.state().instances.get(&id).and_then(|instance| instance.run);
    Ok(run.filter(|run| now == Some(*run)))
}

/// Shows the disks on the primary node; `run` is the one that was committed, if they are mirrored. Where they are.
pub async fn attach(ctx: &Context, id: InstanceId, run: Option<RunId>) -> Result<Vec<String>, Halt> {
    let state = ctx.state();
    let instance = find_id(&state, id)?;
    check_still(ctx, id, run)?;
    let disks = disks(&state, instance);
    ctx.call(instance.primary, calls::AttachDisks { disks, run }).await
}

/// Refuses to go on in a run that ended because its node was restarted.
pub fn check_still(ctx: &Context, id: InstanceId, run: Option<RunId>) -> Result<(), Failure> {
    let state = ctx.state();
    let instance = find_id(&state, id)?;
    if run.is_some() && current_run(&state, instance) != run {
        let name = state.node_name(instance.primary);
        return Err(Failure::failed(format!("node '{name}' was restarted in the meantime")));
    }
    Ok(())
}

/// Ends what the host does with an instance's disks in a run, so that it can be disowned. With `force` also if somebody has
/// them open. Nothing has to be done where the node was restarted since.
pub async fn detach(ctx: &Context, id: InstanceId, run: Option<RunId>, force: bool) -> Result<(), Halt> {
    let state = ctx.state();
    let Some(instance) = state.instances.get(&id) else { return Ok(()) };
    if run.is_some() && current_run(&state, instance) != run {
        return Ok(());
    }
    let call = calls::DetachDisks { disks: disks(&state, instance), run, force };
    ctx.call_within(instance.primary, call, crate::ops::instance::STOP).await
}

/// The command that gives the right back, if it has not been given back yet.
pub fn disown(ctx: &Context, id: InstanceId, run: RunId) -> Option<Command> {
    let state = ctx.state();
    let owned = state.instances.get(&id).is_some_and(|instance| instance.run == Some(run));
    owned.then_some(Command::Disown { instance: id, run, want: None })
}

/// Refuses what the disks of a running instance are not to be had for.
pub async fn check_not_running(ctx: &Context, instance: &Instance, doing: &str) -> Result<Option<RunId>, Halt> {
    let Some(run) = current_run(&ctx.state(), instance) else { return Ok(None) };
    if is_running(ctx, instance, run).await? {
        return Err(
            wrong_state(format!("Instance '{}' is running, cannot {doing}; stop it first", instance.name)).into()
        );
    }
    Ok(Some(run))
}
