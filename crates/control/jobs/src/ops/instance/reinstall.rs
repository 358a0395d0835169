//! `OP_INSTANCE_REINSTALL`.

use model::private_params::OsScope;
use model::{AdminState, Command, Instance, InstanceChange, State};
use protocol::agent::OsScript;
use protocol::op::{DEFAULT_SHUTDOWN_TIMEOUT, InstanceReinstall, InstanceShutdown};

use super::{check_online, find, find_id, shutdown, unused};
use crate::context::{Context, Halt};
use crate::ops::common::swap::check_unused;
use crate::ops::common::{host_disks, private, scripts};
use crate::ops::image::{self, os_image};
use crate::ops::{wrong_input, wrong_state};

pub async fn reinstall(ctx: &Context, mut op: InstanceReinstall) -> Result<(), Halt> {
    if let Some(image) = os_image::resolve(ctx, "check", |state| os_image::of_reinstallation(state, &op)).await? {
        op.image = Some(image);
    }
    unused::warn_of_reinstallation(ctx, &op).await?;
    let id = ctx
        .step("check", || async {
            let state = ctx.state();
            let instance = find(&state, &op.instance_name)?;
            check_online(&state, instance)?;
            if !op.shutdown {
                check_stopped(ctx, instance).await?;
            }
            match &op.image {
                Some(source) => image::disks::check_fits(ctx, instance, source, op.accept_doubtful).await?,
                None => check_installable(ctx, &state, instance, &op).await?,
            }
            Ok(instance.id)
        })
        .await?;
    if let Some(source) = &op.image {
        ctx.step("open", || image::disks::prepare(ctx, id, source, op.accept_doubtful)).await?;
    }
    if op.shutdown {
        shutdown(&ctx.within("stop"), InstanceShutdown::new(&op.instance_name, DEFAULT_SHUTDOWN_TIMEOUT)).await?;
    }
    if op.os_type.is_some() || !op.osparams.is_empty() {
        let osparams = op.osparams.into_iter().map(|(name, value)| (name, Some(value))).collect();
        let change = Box::new(InstanceChange { os: op.os_type, osparams, ..InstanceChange::default() });
        ctx.commit("system", vec![Command::ModifyInstance { instance: id, change }]).await?;
    }
    private::commit(ctx, OsScope::Instance(id), private::setting(&op.osparams_private)).await?;
    match &op.image {
        Some(source) => {
            let state = ctx.state();
            let write = || async { image::disks::write(ctx, find_id(&state, id)?, &[(0, source)], None).await };
            host_disks::with_cleanup(ctx, id, write).await?;
        }
        None => scripts::run_with_cleanup(ctx, id, OsScript::Reinstall).await?,
    }
    Ok(())
}

/// Fails if the instance is running or is configured to run.
async fn check_stopped(ctx: &Context, instance: &Instance) -> Result<(), Halt> {
    let name = &instance.name;
    if instance.want == AdminState::Up {
        return Err(wrong_state(format!("Instance '{name}' is marked to be up, cannot reinstall")).into());
    }
    check_unused(ctx, instance, "reinstall it").await
}

/// Fails if the OS could not be installed on the instance's disks.
async fn check_installable(
    ctx: &Context,
    state: &State,
    instance: &Instance,
    op: &InstanceReinstall,
) -> Result<(), Halt> {
    let name = &instance.name;
    if instance.disks.is_empty() {
        return Err(wrong_input(format!("Instance '{name}' has no disks")).into());
    }
    let mut next = instance.clone();
    if let Some(os) = &op.os_type {
        next.os.clone_from(os);
    }
    if next.os.is_empty() {
        return Err(wrong_input(format!("Instance '{name}' has no operating system; name one with -o")).into());
    }
    next.osparams.extend(op.osparams.clone());
    let private = private::setting(&op.osparams_private);
    private::check(state, &OsScope::Instance(next.id), &next.osparams, &private)?;
    // The current variant was accepted when it was set.
    let force_variant = op.force_variant || op.os_type.is_none();
    private::check_os(ctx, &next, &private, force_variant).await
}
