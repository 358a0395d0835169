//! `OP_INSTANCE_RENAME`.

use model::{Command, InstanceChange, NodeId};
use protocol::agent::{DiskRef, OsScript, calls};
use protocol::op::InstanceRename;
use protocol::{ErrorCode, Failure};
use serde_json::Value;

use super::create::{check_address, check_name};
use super::{check_online, find, find_id};
use crate::context::{Context, Halt};
use crate::ops::common::scripts;
use crate::ops::common::spec::disks;
use crate::ops::common::swap::check_unused;

/// Name of the step that records why the rename was aborted. A new master that finds it continues the rollback.
const ABORT_STEP: &str = "given-up";

async fn rename_files(ctx: &Context, node: NodeId, files: &[DiskRef], to: &str) -> Result<(), Halt> {
    for disk in files {
        let call = calls::RenameDisk { disk: disk.clone(), to: to.to_owned() };
        ctx.step(&format!("disk-{}", disk.index), || ctx.call(node, call)).await?;
    }
    Ok(())
}

pub async fn rename(ctx: &Context, op: InstanceRename) -> Result<Value, Halt> {
    let id = ctx
        .step("check", || async {
            let state = ctx.state();
            let instance = find(&state, &op.instance_name)?;
            check_name(&op.new_name)?;
            if state.instance_by_name(&op.new_name).is_some() {
                let text = format!("Instance '{}' is already in the cluster", op.new_name);
                return Err(Failure::refused(ErrorCode::AlreadyExists, text).into());
            }
            check_online(&state, instance)?;
            check_unused(ctx, instance, "rename it").await?;
            if op.name_check {
                check_address(ctx, &op.new_name, op.ip_check).await?;
            }
            Ok(instance.id)
        })
        .await?;
    if !ctx.is_done("rename") {
        // Files have the instance's name in their paths.
        let state = ctx.state();
        let instance = find_id(&state, id)?;
        let files: Vec<DiskRef> =
            disks(&state, instance).into_iter().filter(|disk| disk.disk.mirror.is_none()).collect();
        let failure = match ctx.recorded::<Failure>(ABORT_STEP)? {
            Some(failure) => Some(failure),
            None => match rename_files(ctx, instance.primary, &files, &op.new_name).await {
                Err(Halt::Failed(failure)) => Some(ctx.step(ABORT_STEP, || async { Ok(failure) }).await?),
                outcome => outcome.map(|()| None)?,
            },
        };
        if let Some(failure) = failure {
            for disk in files {
                let back = calls::RenameDisk {
                    disk: DiskRef { instance: op.new_name.clone(), ..disk },
                    to: instance.name.clone(),
                };
                // Ignore failures: the disk may be lost, or may never have been renamed.
                if let Err(Halt::Interrupted) = ctx.call(instance.primary, back).await {
                    return Err(Halt::Interrupted);
                }
            }
            return Err(failure.into());
        }
    }
    let change = Box::new(InstanceChange { name: Some(op.new_name.clone()), ..InstanceChange::default() });
    ctx.commit("rename", vec![Command::ModifyInstance { instance: id, change }]).await?;
    let state = ctx.state();
    let instance = find_id(&state, id)?;
    if !instance.os.is_empty() && !instance.disks.is_empty() {
        let script = OsScript::Rename { old: op.instance_name };
        match scripts::run_with_cleanup(ctx, id, script).await {
            Err(Halt::Failed(failure)) => {
                let name = &instance.name;
                ctx.warn(format!("Instance '{name}' was renamed, but the OS rename script failed: {}", failure.text))
                    .await?;
            }
            outcome => outcome?,
        }
    }
    Ok(op.new_name.into())
}
