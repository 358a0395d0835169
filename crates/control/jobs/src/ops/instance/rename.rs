//! `OP_INSTANCE_RENAME`.

use model::{AdminState, Command, Instance, InstanceChange, NodeId, State};
use protocol::agent::{DiskRef, OsScript, calls};
use protocol::op::{DEFAULT_SHUTDOWN_TIMEOUT, InstanceRename, InstanceShutdown, InstanceStartup};
use protocol::{Failure, FailureExt};

use super::create::{check_address, check_name};
use super::{check_online, find, find_id, shutdown, startup};
use crate::context::{ABORT_STEP, Context, Halt, HaltExt};
use crate::ops::common::scripts;
use crate::ops::common::spec::disks;
use crate::ops::common::swap::check_unused;

async fn rename_files(ctx: &Context, node: NodeId, files: &[DiskRef], to: &str) -> Result<(), Halt> {
    for disk in files {
        let call = calls::RenameDisk { disk: disk.clone(), to: to.to_owned() };
        ctx.step(&format!("disk-{}", disk.index), || ctx.call(node, call)).await?;
    }
    Ok(())
}

/// Returns the instance, unless the state forbids its rename even when it is stopped.
fn find_renamable<'a>(state: &'a State, op: &InstanceRename) -> Result<&'a Instance, Failure> {
    let instance = find(state, &op.instance_name)?;
    check_name(&op.new_name).at("new_name")?;
    if state.instance_by_name(&op.new_name).is_some_and(|other| other.id != instance.id) {
        let text = format!("Instance '{}' is already in the cluster", op.new_name);
        return Err(Failure::name_in_use(text).at("new_name"));
    }
    check_online(state, instance)?;
    Ok(instance)
}

pub async fn rename(ctx: &Context, op: InstanceRename) -> Result<String, Halt> {
    let find_running = || async {
        let state = ctx.state();
        let instance = find_renamable(&state, &op)?;
        if op.name_check {
            check_address(ctx, &op.new_name, op.ip_check).await?;
        }
        Ok((instance.want == AdminState::Up).then_some(instance.id))
    };
    let running = if op.restart { ctx.step("running", find_running).await? } else { None };
    let Some(id) = running else { return rename_stopped(ctx, op).await };
    shutdown(&ctx.within("shutdown"), InstanceShutdown::new(&op.instance_name, DEFAULT_SHUTDOWN_TIMEOUT)).await?;
    // A failure is recorded, so that a new master does not try again under the guest that is started next.
    let renamed = ctx.attempt("not-renamed", || rename_stopped(ctx, op)).await?;
    let instance_name = find_id(&ctx.state(), id)?.name.clone();
    let start = InstanceStartup { instance_name, ..InstanceStartup::default() };
    let started = startup(&ctx.within("startup"), start).await;
    match renamed {
        Ok(name) => {
            started.reword(|why| format!("The instance is called '{name}' now, but was not started again: {why}"))?;
            Ok(name)
        }
        Err(failure) => {
            ctx.or_warn(started, |why| format!("The guest was not started again: {why}")).await?;
            Err(failure.into())
        }
    }
}

async fn rename_stopped(ctx: &Context, op: InstanceRename) -> Result<String, Halt> {
    let id = ctx
        .step("check", || async {
            let state = ctx.state();
            let instance = find_renamable(&state, &op)?;
            check_unused(ctx, instance, "rename it").await?;
            if op.name_check {
                check_address(ctx, &op.new_name, op.ip_check).await?;
            }
            Ok(instance.id)
        })
        .await?;
    // As in Ganeti, a rename to the same name only runs the OS script again, such as after a change of address.
    if !ctx.is_done("rename") && op.new_name != op.instance_name {
        // Files have the instance's name in their paths.
        let state = ctx.state();
        let instance = find_id(&state, id)?;
        let files: Vec<DiskRef> =
            disks(&state, instance).into_iter().filter(|disk| disk.disk.mirror.is_none()).collect();
        let renamed = ctx.attempt(ABORT_STEP, || rename_files(ctx, instance.primary, &files, &op.new_name)).await?;
        if let Err(failure) = renamed {
            for disk in files {
                let back = calls::RenameDisk {
                    disk: DiskRef { instance: op.new_name.clone(), ..disk },
                    to: instance.name.clone(),
                };
                // Ignore failures: the disk may be lost, or may never have been renamed.
                ctx.call(instance.primary, back).await.caught()?.ok();
            }
            return Err(failure.into());
        }
    }
    let change = Box::new(InstanceChange { name: Some(op.new_name.clone()), ..InstanceChange::default() });
    ctx.commit("rename", vec![Command::ModifyInstance { instance: id, change }]).await?;
    let state = ctx.state();
    let instance = find_id(&state, id)?;
    // Only an update may write to a standby copy (Y1).
    if !instance.os.is_empty() && !instance.disks.is_empty() && !state.sites.is_copy(id) {
        let script = OsScript::Rename { old: op.instance_name };
        let ran = scripts::run_with_cleanup(ctx, id, script).await;
        let name = &instance.name;
        ctx.or_warn(ran, |why| format!("Instance '{name}' was renamed, but the OS rename script failed: {why}"))
            .await?;
    }
    Ok(op.new_name)
}
