//! Starting, stopping and restarting instances.

pub(super) mod addresses;
pub mod boot_test;
mod cdroms;
pub(super) mod cloud_init;
pub mod create;
pub mod deletion_protection;
pub mod describe;
pub mod devices;
pub(super) mod doubts;
pub mod failover;
pub mod force;
pub mod freeze;
mod guest_os;
pub mod hotplug;
pub mod identity;
pub(crate) mod killed;
pub mod migrate;
pub mod modify;
pub mod nics;
pub mod notes;
pub mod omitted;
mod promoted;
pub mod reinstall;
pub mod relocate;
mod removal;
pub mod rename;
pub mod restart;
mod resume;
pub mod saved;
pub mod sectors;
mod unused;
mod usb;

use std::time::Duration;

use model::{
    AdminState, Command, DiskId, Instance, InstanceChange, InstanceId, NodeId, Params, Provision, RunId, State, params,
};
use protocol::Failure;
#[cfg(doc)]
use protocol::agent::Call;
use protocol::agent::{Stopped, calls};
use protocol::op::{AdminStateSource, InstanceReboot, InstanceShutdown, InstanceStartup, RebootType};

pub use self::removal::remove;
use crate::CallError;
use crate::context::{Context, Halt, HaltExt};
use crate::ops::common::spec::spec;
use crate::ops::common::{absent_members, attachment, fit, ft};
use crate::ops::pool::ceph::await_access;
use crate::ops::{dry_run, wrong_input, wrong_state};

/// Timeout for starting an instance. Long enough for Xen to report its own failure after two minutes.
const START_TIMEOUT: Duration = Duration::from_secs(150);
/// Timeout for resetting a guest within its process.
const RESET_TIMEOUT: Duration = Duration::from_secs(30);

/// Looks up an instance by its stored name. Fails if it is being created, converted or removed.
pub fn find<'a>(state: &'a State, name: &str) -> Result<&'a Instance, Failure> {
    let instance = state.instance_by_name(name).ok_or_else(|| state.instance_names().unknown(name))?;
    match instance.provision {
        Provision::Ready => Ok(instance),
        Provision::Creating(job) => Err(wrong_state(format!("Instance '{name}' is still being created by job {job}"))),
        Provision::Converting(job) => {
            Err(wrong_state(format!("The disks of instance '{name}' are being converted by job {job}")))
        }
        Provision::Removing(job) => Err(wrong_state(format!("Instance '{name}' is being removed by job {job}"))),
    }
}

pub fn find_id(state: &State, id: InstanceId) -> Result<&Instance, Failure> {
    state.instances.get(&id).ok_or_else(|| Failure::unknown("Instance", id))
}

/// Fails if the instance's primary node is marked offline.
pub fn check_online(state: &State, instance: &Instance) -> Result<(), Failure> {
    match state.nodes.get(&instance.primary) {
        Some(node) if node.offline => {
            Err(wrong_state(format!("Primary node '{}' of instance '{}' is marked offline", node.name, instance.name)))
        }
        _ => Ok(()),
    }
}

/// Returns the instance's run, if its owner's generation is still alive.
pub fn current_run(state: &State, instance: &Instance) -> Option<RunId> {
    let owner = instance.owner?;
    let alive = state.nodes.get(&owner.node).is_some_and(|node| node.generation == owner.generation && !node.dead);
    if alive { instance.run } else { None }
}

/// Whether the hypervisor has that run.
pub async fn is_running(ctx: &Context, instance: &Instance, run: RunId) -> Result<bool, Halt> {
    let facts = ctx.call(instance.primary, calls::Facts::new(&ctx.state()).without_volumes()).await?;
    Ok(facts.instances.iter().any(|live| live.run == run))
}

async fn has_guest(ctx: &Context, state: &State, instance: &Instance) -> Result<bool, Halt> {
    let Some(run) = current_run(state, instance) else { return Ok(false) };
    is_running(ctx, instance, run).await
}

/// Starts an instance: commits its ownership first, then starts the VM.
pub async fn start(
    ctx: &Context,
    id: InstanceId,
    hvparams: &Params,
    beparams: &Params,
    paused: bool,
) -> Result<(), Halt> {
    let state = ctx.state();
    let node = find_id(&state, id)?.primary;
    if !ctx.is_done("own") {
        absent_members::check_dispensable(ctx, id, node).await?;
    }
    await_access(ctx, id, node).await;
    let owned = ctx.commit("own", vec![Command::Own { instance: id, node }]).await.caught()?;
    let applied = owned.map_err(|failure| with_recovery_hint(&ctx.state(), id, failure))?;
    let run = failover::run_of(&applied)?;
    launch(ctx, id, node, run, hvparams, beparams, paused).await
}

/// In a dry run, fails if [`start`] would be refused once the `old` run has ended.
fn check_ownable(ctx: &Context, id: InstanceId, old: Option<RunId>) -> Result<(), Failure> {
    let state = ctx.state();
    let disown = old.map(|run| Command::Disown { instance: id, run, want: None });
    let own = Command::Own { instance: id, node: find_id(&state, id)?.primary };
    dry_run::check_commands(ctx, disown.into_iter().chain([own]).collect())
        .map_err(|failure| with_recovery_hint(&state, id, failure))
}

/// Adds a recovery hint to a start failure if the disks are unverified or only a secondary has current data.
fn with_recovery_hint(state: &State, id: InstanceId, failure: Failure) -> Failure {
    let Some(instance) = state.instances.get(&id) else { return failure };
    let is_in_sync = |node: NodeId| {
        instance.disks.iter().all(|disk| disk.mirror.as_ref().is_some_and(|mirror| mirror.is_member_on(node)))
    };
    let mut mirrors = instance.disks.iter().filter_map(|disk| disk.mirror.as_ref());
    if mirrors.any(|mirror| mirror.unverified) {
        let text = format!(
            "{}. 'cardume instance failover --ignore-consistency {}' continues with the data on node '{}'",
            failure.text,
            instance.name,
            state.node_name(instance.primary)
        );
        return Failure { text, ..failure };
    }
    match instance.secondaries.iter().find(|node| is_in_sync(**node)) {
        Some(node) if !is_in_sync(instance.primary) => Failure {
            text: format!(
                "{}; node '{}' has all of its data: 'cardume instance failover {}' starts it there",
                failure.text,
                state.node_name(*node),
                instance.name
            ),
            ..failure
        },
        _ => failure,
    }
}

/// Starts a run that was committed for `node`, and disowns it if the start fails.
pub async fn launch(
    ctx: &Context,
    id: InstanceId,
    node: NodeId,
    run: RunId,
    hvparams: &Params,
    beparams: &Params,
    paused: bool,
) -> Result<(), Halt> {
    let state = ctx.state();
    let instance = find_id(&state, id)?;
    let spec = Box::new(spec(&state, instance, hvparams, beparams));
    let started = ctx
        .step("start", || async {
            if current_run(&state, instance) != Some(run) {
                let name = state.node_name(node);
                return Ok(Some(Failure::failed(format!("node '{name}' was restarted in the meantime"))));
            }
            let call = calls::Start { spec: spec.clone(), run, paused };
            // The stop RPC below aborts the start on the node.
            let started = ctx.unless_killed_after_delay(ctx.call(node, call).timeout(START_TIMEOUT)).await.flatten();
            Ok(started.caught()?.err())
        })
        .await?;
    let Some(failure) = started else {
        return omitted::report(ctx, &spec, node, run).await;
    };
    let text = format!("Could not start instance '{}': {}", spec.name, failure.text);
    if !ctx.is_done("disown") {
        // Disown only after the node confirms that the VM is gone. An unreachable node keeps ownership, so that no
        // second copy can start. After a node restart the run has no disks to release.
        let now = ctx.state();
        let release = find_id(&now, id).is_ok_and(|instance| current_run(&now, instance) == Some(run));
        let call = stop_call(instance, run, 0, release);
        if let Err(left) = ctx.call(node, call).timeout(stop_margin(instance)).await.caught()? {
            let text = format!("{text}; its leftover process could not be stopped: {}", left.text);
            return Err(Failure { text, ..failure }.into());
        }
        ctx.commit("disown", vec![Command::Disown { instance: id, run, want: None }]).await?;
    }
    Err(Failure { text, ..failure }.into())
}

/// Builds the RPC that stops a run; see [`Call::Stop`].
pub fn stop_call(instance: &Instance, run: RunId, timeout: u32, release: bool) -> calls::Stop {
    calls::Stop {
        hypervisor: instance.hypervisor.clone(),
        instance: instance.name.clone(),
        id: instance.id,
        run,
        timeout,
        disks: mirrored(instance),
        release,
        only_cleanly: false,
    }
}

/// Returns how long a node may take for a [`stop_call`], besides the guest's own shutdown.
pub fn stop_margin(instance: &Instance) -> Duration {
    // Destroying a domain runs hotplug scripts and drains its disks, for which the driver allows 90 s.
    Duration::from_secs(if model::capabilities::hypervisor(&instance.hypervisor).bare_metal { 120 } else { 30 })
}

pub fn mirrored(instance: &Instance) -> Vec<DiskId> {
    instance.disks.iter().filter(|disk| disk.mirror.is_some()).map(|disk| disk.id).collect()
}

/// Stops and disowns `run`, if there is one. `run` comes from a recorded step, because a replay must not stop a run
/// that started since.
async fn stop(
    ctx: &Context,
    id: InstanceId,
    run: Option<RunId>,
    timeout: u32,
    want: Option<AdminState>,
) -> Result<Option<Stopped>, Halt> {
    stop_or(ctx, id, run, timeout, AtTimeout::Kill, want).await
}

/// What happens if a guest does not shut down in time.
#[derive(Clone, Copy, PartialEq)]
pub enum AtTimeout {
    Kill,
    /// The guest keeps running.
    Fail,
}

async fn stop_or(
    ctx: &Context,
    id: InstanceId,
    run: Option<RunId>,
    timeout: u32,
    at_timeout: AtTimeout,
    want: Option<AdminState>,
) -> Result<Option<Stopped>, Halt> {
    if ctx.is_done("stop") {
        return Ok(None);
    }
    let Some(run) = run else {
        if let Some(want) = want {
            let change = Box::new(InstanceChange::want(want));
            ctx.commit("stop", vec![Command::ModifyInstance { instance: id, change }]).await?;
        }
        return Ok(None);
    };
    let state = ctx.state();
    let instance = find_id(&state, id)?;
    // Detach host-attached disks first. This fails if they are open.
    if instance.disk_template.fences_writers() && !is_running(ctx, instance, run).await? {
        attachment::detach(ctx, id, Some(run), false).await?;
    }
    // After a node restart the run has no disks to release.
    let release = current_run(&state, instance) == Some(run);
    let call =
        calls::Stop { only_cleanly: at_timeout == AtTimeout::Fail, ..stop_call(instance, run, timeout, release) };
    let deadline = stop_margin(instance) + Duration::from_secs(u64::from(timeout));
    let how = ctx.call(instance.primary, call).timeout(deadline).await?;
    ctx.commit("stop", vec![Command::Disown { instance: id, run, want }]).await?;
    Ok(Some(how))
}

/// If the instance's node is marked offline, only records the requested state and returns `true`.
async fn record_if_offline(ctx: &Context, name: &str, want: Option<AdminState>) -> Result<bool, Halt> {
    let offline = ctx
        .step("offline", || async {
            let state = ctx.state();
            let instance = find(&state, name)?;
            Ok((check_online(&state, instance).is_err() && instance.want != AdminState::Offline).then_some(instance.id))
        })
        .await?;
    let Some(instance) = offline else { return Ok(false) };
    let change = Box::new(InstanceChange { want, ..InstanceChange::default() });
    ctx.commit("noted", vec![Command::ModifyInstance { instance, change }]).await?;
    ctx.warn(format!("The node of instance '{name}' is marked offline, so nothing was started or stopped")).await?;
    Ok(true)
}

/// Validates the one-time parameters and converts each value to its parameter's type.
fn checked(state: &State, op: InstanceStartup) -> Result<InstanceStartup, Failure> {
    let instance = find(state, &op.instance_name)?;
    let check = |defs, given| params::check(defs, given).map_err(|error| wrong_input(error.to_string()));
    let hvparams = check(params::hypervisor(&instance.hypervisor).unwrap_or(&[]), &op.hvparams)?;
    state.require_hvparams(&instance.hypervisor, &hvparams)?;
    ft::check_mode(state, &instance.hypervisor, hvparams.get(model::hv_key!(ft_written)))?;
    if hvparams.get(model::hv_key!(generation_id)).is_some_and(|id| id.as_text() == Some(model::identity::AUTO)) {
        return Err(wrong_input(
            "A new generation_id has to be stored: use 'cardume instance modify -H generation_id=auto'",
        ));
    }
    let beparams = check(params::BACKEND, &op.beparams)?;
    if !beparams.is_empty() {
        let filled = state.filled_beparams(&instance.beparams);
        create::check_memory_bounds(&params::fill(params::BACKEND, &[&filled, &beparams]))?;
    }
    Ok(InstanceStartup { hvparams, beparams, ..op })
}

pub async fn startup(ctx: &Context, op: InstanceStartup) -> Result<(), Halt> {
    let op = checked(&ctx.state(), op)?;
    if op.ignore_offline_nodes
        && record_if_offline(ctx, &op.instance_name, (!op.no_remember).then_some(AdminState::Up)).await?
    {
        return Ok(());
    }
    if !ctx.is_done("check") {
        let state = ctx.state();
        let instance = find(&state, &op.instance_name)?;
        // While the primary node lives, an admin decides whether the instance leaves it. A member can't.
        if state.live(instance.primary).is_none() || state.assignment(instance.id).is_some() {
            crate::ops::project::check_start(ctx, &state, instance)?;
            failover::move_if_stranded(ctx, &op.instance_name).await?;
        }
    }
    let id = ctx
        .step("check", || async {
            let state = ctx.state();
            let instance = find(&state, &op.instance_name)?;
            check_online(&state, instance)?;
            if instance.want == AdminState::Offline {
                let text = format!("Instance '{}' is marked to be offline, cannot start it", instance.name);
                return Err(wrong_state(text).into());
            }
            if instance.disk_template.is_in_ceph() {
                crate::ops::snapshot::check_no_rollback(&state, instance)?;
            }
            ft::check_once(&state, instance, &op.hvparams)?;
            crate::ops::project::check_start(ctx, &state, instance)?;
            fit::check_start(ctx, &state, instance, (&op.hvparams, &op.beparams), false).await?;
            Ok(instance.id)
        })
        .await?;

    // The recorded run may be gone: the guest may have shut itself down or crashed.
    let (old, runs) = ctx
        .step("look", || async {
            let state = ctx.state();
            let instance = find(&state, &op.instance_name)?;
            let runs = has_guest(ctx, &state, instance).await?;
            if !runs {
                promoted::check(ctx, instance).await?;
            }
            Ok((current_run(&state, instance), runs))
        })
        .await?;
    if !runs {
        check_ownable(ctx, id, old)?;
    }
    if !op.no_remember {
        ctx.commit("want", vec![crate::ops::project::want_up(&ctx.state(), id)]).await?;
    }
    if runs {
        if let Some(run) = old.filter(|_| !op.startup_paused) {
            resume::resume(ctx, id, run).await?;
        }
        return Ok(());
    }
    crate::ops::common::damage::warn_of_start(ctx, id).await?;
    stop(ctx, id, old, 0, None).await?;
    start(ctx, id, &op.hvparams, &op.beparams, op.startup_paused).await?;
    Ok(())
}

pub async fn shutdown(ctx: &Context, op: InstanceShutdown) -> Result<(), Halt> {
    shutdown_or(ctx, op, AtTimeout::Kill).await
}

pub async fn shutdown_or(ctx: &Context, op: InstanceShutdown, at_timeout: AtTimeout) -> Result<(), Halt> {
    if op.admin_state_source == Some(AdminStateSource::User) {
        return release_powered_off(ctx, &op.instance_name).await;
    }
    // Otherwise 'shutdown --all' followed by 'startup --all' would start instances that are marked offline.
    let is_offline = |instance: &Instance| instance.want == AdminState::Offline;
    let stays_offline = ctx.state().instance_by_name(&op.instance_name).is_some_and(is_offline);
    let want = (!op.no_remember && !stays_offline).then_some(AdminState::Down);
    if op.ignore_offline_nodes && record_if_offline(ctx, &op.instance_name, want).await? {
        return Ok(());
    }
    let (id, run) = ctx
        .step("check", || async {
            let state = ctx.state();
            let instance = find(&state, &op.instance_name)?;
            let run = current_run(&state, instance);
            if run.is_some() {
                check_online(&state, instance)?;
            }
            Ok((instance.id, run))
        })
        .await?;
    match stop_or(ctx, id, run, op.timeout, at_timeout, want).await? {
        Some(how) => killed::warn_if_killed(ctx, &op.instance_name, how, op.timeout).await,
        None => Ok(()),
    }
}

/// Releases the run of a guest that has powered itself off, unless another job has dealt with the instance since.
async fn release_powered_off(ctx: &Context, name: &str) -> Result<(), Halt> {
    let found = ctx
        .step("check", || async {
            let state = ctx.state();
            let instance = state.instance_by_name(name).filter(|instance| instance.want == AdminState::UserDown);
            let Some((instance, run)) = instance.and_then(|it| Some((it, current_run(&state, it)?))) else {
                return Ok(None);
            };
            Ok((!is_running(ctx, instance, run).await?).then_some((instance.id, run)))
        })
        .await?;
    if let Some((id, run)) = found {
        stop(ctx, id, Some(run), 0, None).await?;
    }
    Ok(())
}

/// Restarts a guest, or starts a stopped one.
pub async fn reboot(ctx: &Context, op: InstanceReboot) -> Result<(), Halt> {
    let look = || async {
        let state = ctx.state();
        let instance = find(&state, &op.instance_name)?;
        check_online(&state, instance)?;
        has_guest(ctx, &state, instance).await
    };
    let is_soft = op.reboot_type == RebootType::Soft && ctx.step("look", look).await?;
    let (id, run) = ctx
        .step("check", || async {
            let state = ctx.state();
            let instance = find(&state, &op.instance_name)?;
            check_online(&state, instance)?;
            if instance.want == AdminState::Offline {
                let text = format!(
                    "Instance '{}' is marked to be offline, cannot reboot it; mark it online with 'cardume instance \
                     modify --online'",
                    instance.name
                );
                return Err(wrong_state(text).into());
            }
            let run = current_run(&state, instance);
            if run.is_none() || state.sites.rival(instance.id).is_some() && !has_guest(ctx, &state, instance).await? {
                promoted::check(ctx, instance).await?;
            }
            // Check before the guest is stopped.
            if !is_soft || run.is_none() {
                fit::check_start(ctx, &state, instance, (&Params::new(), &Params::new()), true).await?;
                check_ownable(ctx, instance.id, run)?;
            }
            Ok((instance.id, run))
        })
        .await?;
    if run.is_none() {
        ctx.log(format!(" - INFO: Instance {} was already stopped, starting now", op.instance_name)).await?;
    }
    if find_id(&ctx.state(), id)?.want != AdminState::Up {
        ctx.commit("want", vec![crate::ops::project::want_up(&ctx.state(), id)]).await?;
    }
    if let Some(run) = run.filter(|_| is_soft) {
        reset(ctx, id, run).await?;
        return Ok(());
    }
    stop(ctx, id, run, op.shutdown_timeout, None).await?;
    start(ctx, id, &Params::new(), &Params::new(), false).await?;
    Ok(())
}

/// Resets the guest within its process. This is not idempotent, so it is tried only once; if the reply is lost, the
/// error says that the outcome is unknown.
async fn reset(ctx: &Context, id: InstanceId, run: RunId) -> Result<(), Halt> {
    let state = ctx.state();
    let instance = find_id(&state, id)?;
    let lost = |why: &str| {
        Failure::failed(format!("It is not known whether instance '{}' was restarted: {why}", instance.name))
    };
    if ctx.is_open("reset") {
        return Err(lost("the master changed during the operation").into());
    }
    let call = calls::Reset { hypervisor: instance.hypervisor.clone(), instance: instance.name.clone(), run };
    ctx.step("reset", || async {
        match ctx.call(instance.primary, call).timeout(RESET_TIMEOUT).once().raw_reply().await {
            Ok(_) => Ok(()),
            Err(CallError::Failed(failure)) => Err(failure.into()),
            Err(CallError::Unreachable(why)) => {
                Err(lost(&format!("node '{}' does not answer: {why}", state.node_name(instance.primary))).into())
            }
            Err(CallError::Deposed) => Err(Halt::Interrupted),
        }
    })
    .await
}
