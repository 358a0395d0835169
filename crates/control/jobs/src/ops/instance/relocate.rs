//! `OP_INSTANCE_MOVE`: moves an instance with file or volume disks to another node.
//!
//! The disks are converted to mirrored ones with a replica on the target, the instance is failed over, and the disks
//! are converted back. The cluster thus knows of a complete copy at all times, and each of the nested operations rolls
//! back its own failures.

use model::{AdminState, DiskTemplate};
use protocol::Failure;
use protocol::op::{InstanceFailover, InstanceMove, InstanceSetParams, InstanceShutdown, InstanceStartup};

use super::create::check_template;
use super::{check_online, failover, find};
use crate::context::{Context, Halt, HaltExt};
use crate::ops::common::mirrors::usable_node;
use crate::ops::common::pools;
use crate::ops::common::target::check_can_start;
use crate::ops::common::{mirrors, policy};
use crate::ops::disk::convert;
use crate::ops::{instance, wrong_input};

pub async fn relocate(ctx: &Context, op: InstanceMove) -> Result<(), Halt> {
    let (runs, template) = ctx
        .step("check", || async {
            let state = ctx.state();
            let instance = find(&state, &op.instance_name)?;
            let name = &instance.name;
            let template = instance.disk_template;
            if !template.is_local() {
                return Err(wrong_input(format!(
                    "Instance '{name}' has disks of template '{template}', which need no copying; 'cardume instance migrate' and \
                     'cardume instance failover' move it"
                ))
                .into());
            }
            let target = usable_node(&state, &op.target_node, "target")?;
            if target == instance.primary {
                let text = format!("Instance '{name}' is already on the node '{}'", op.target_node);
                return Err(wrong_input(text).into());
            }
            if !op.ignore_ipolicy {
                policy::check_target(&state, instance, target)?;
            }
            check_online(&state, instance)?;
            // Check before the guest is stopped.
            check_template(&state, DiskTemplate::Drbd)?;
            let needed = pools::sizes(&instance.disks);
            for node in [instance.primary, target] {
                let facts = mirrors::facts(ctx, &state, node).await?;
                pools::check_disk_space(&state, node, &facts, DiskTemplate::Drbd, &needed)?;
            }
            let runs = instance.want == AdminState::Up;
            if runs {
                check_can_start(ctx, &state, instance, target, Some(state.memory_mib(instance))).await?;
            }
            Ok((runs, instance.disk_template))
        })
        .await?;
    let moved = execute_move(ctx, &op, template).await.caught()?;
    if runs {
        ctx.log(format!(" - INFO: Starting instance {}", op.instance_name)).await?;
        let start = InstanceStartup { instance_name: op.instance_name.clone(), ..InstanceStartup::default() };
        match (instance::startup(&ctx.within("start"), start).await.caught()?, &moved) {
            // The failure of the move is the primary error.
            (Err(again), Err(failure)) => {
                let text = format!("{}; nor could it be started again: {}", failure.text, again.text);
                return Err(Failure { text, ..failure.clone() }.into());
            }
            (outcome, _) => {
                outcome?;
            }
        }
    }
    moved.map_err(Halt::from)
}

async fn execute_move(ctx: &Context, op: &InstanceMove, template: DiskTemplate) -> Result<(), Halt> {
    ctx.log(format!(" - INFO: Shutting down instance {}", op.instance_name)).await?;
    let no_remember = ctx.state().instance_by_name(&op.instance_name).is_some_and(|it| it.want == AdminState::UserDown);
    let stop = InstanceShutdown { no_remember, ..InstanceShutdown::new(&op.instance_name, op.shutdown_timeout) };
    instance::shutdown(&ctx.within("stop"), stop).await?;
    let as_template = |template, remote_node| InstanceSetParams {
        instance_name: op.instance_name.clone(),
        disk_template: Some(template),
        remote_node,
        // The disks are mirrored only temporarily, and the final configuration was already checked.
        ignore_ipolicy: true,
        ..InstanceSetParams::default()
    };
    ctx.log(format!("* copying its disks to node {}...", op.target_node)).await?;
    let mirrored = as_template(DiskTemplate::Drbd, Some(op.target_node.clone()));
    convert::convert(&ctx.within("mirror"), &mirrored, DiskTemplate::Drbd).await?;
    let to_target = InstanceFailover {
        target_node: Some(op.target_node.clone()),
        ignore_ipolicy: true,
        ..InstanceFailover::new(&op.instance_name, op.shutdown_timeout)
    };
    let moved = failover::failover(&ctx.within("go"), to_target).await.caught()?;
    ctx.log(" - INFO: Removing the disks on the original node").await?;
    // Convert back to the original template, on whichever node the instance now is.
    convert::convert(&ctx.within("file"), &as_template(template, None), template).await?;
    moved.map_err(Halt::from)
}
