//! `OP_INSTANCE_REMOVE`.

use model::{AdminState, Command, Instance, InstanceChange, NodeId, Provision};
use protocol::Failure;
use protocol::agent::calls;
use protocol::op::InstanceRemove;

use super::{check_online, current_run, find, stop};
use crate::context::{Context, Halt, HaltExt};
use crate::ops::common::spec::disks;
use crate::ops::common::{deferred, mirrors, volumes};
use crate::ops::wrong_state;

/// Refuses to begin a removal that would leave a replica behind on a node that is not marked offline.
async fn check_secondary_answers(ctx: &Context, instance: &Instance, node: NodeId) -> Result<(), Halt> {
    let state = ctx.state();
    if state.nodes.get(&node).is_some_and(|node| node.offline) {
        return Ok(());
    }
    match ctx.call(node, calls::Ping).await.caught()? {
        Ok(_) => Ok(()),
        Err(failure) => Err(wrong_state(format!(
            "Secondary node '{}' of instance '{}' can't be asked to remove its disks ({}); use --ignore-failures to \
             remove the instance anyway and leave that node's replicas behind",
            state.node_name(node),
            instance.name,
            failure.text
        ))
        .into()),
    }
}

/// Refuses to begin a removal that would fail at the primary's disks, after the instance was marked as down and a
/// secondary has removed its replica.
async fn check_primary_answers(ctx: &Context, instance: &Instance) -> Result<(), Halt> {
    let name = &instance.name;
    let advice = format!("use --ignore-failures to remove instance '{name}' anyway and leave its disks there");
    ctx.call(instance.primary, calls::Ping).await.reword(|why| format!("{why}. Nothing was changed; {advice}"))
}

pub async fn remove(ctx: &Context, op: InstanceRemove) -> Result<(), Halt> {
    let (id, run) = ctx
        .step("check", || async {
            let state = ctx.state();
            let instance = find(&state, &op.instance_name)?;
            if !op.ignore_failures {
                check_online(&state, instance)?;
                for node in deferred::nodes_with_storage(instance).into_iter().skip(1) {
                    check_secondary_answers(ctx, instance, node).await?;
                }
                // With a run, the shutdown finds that out before anything is changed.
                if current_run(&state, instance).is_none() && !instance.disks.is_empty() {
                    check_primary_answers(ctx, instance).await?;
                }
            }
            Ok((instance.id, current_run(&state, instance)))
        })
        .await?;
    if ctx.is_done("remove") {
        return Ok(());
    }
    let want = Some(if ctx.state().sites.is_copy(id) { AdminState::Offline } else { AdminState::Down });
    match stop(ctx, id, run, op.shutdown_timeout, want).await {
        Err(Halt::Failed(failure)) if op.ignore_failures && failure != crate::killed(ctx.job()) => {
            ctx.warn(format!("Could not shut down instance '{}': {}", op.instance_name, failure.text)).await?;
            // With `ignore_failures` the operator accepts that the guest may still be running. It cannot start
            // elsewhere, because it is about to be removed.
            if let Some(run) = run {
                ctx.commit("stop", vec![Command::Disown { instance: id, run, want }]).await?;
            }
        }
        outcome => {
            outcome?;
        }
    }
    let change = InstanceChange { provision: Some(Provision::Removing(ctx.job())), ..InstanceChange::default() };
    ctx.commit("mark", vec![Command::ModifyInstance { instance: id, change: Box::new(change) }]).await?;

    let state = ctx.state();
    let instance = state.instances.get(&id).ok_or_else(|| Failure::unknown("Instance", &op.instance_name))?;
    for disk in disks(&state, instance) {
        // Remove the primary's replica last: no data is lost while it exists.
        for node in mirrors::holders(instance, &disk.disk).into_iter().rev() {
            let node = volumes::remover(&state, &disk, node);
            let call = calls::RemoveDisk(disk.clone());
            let is_offline = state.nodes.get(&node).is_none_or(|node| node.offline);
            let is_skipped = is_offline && (op.ignore_failures || node != instance.primary);
            let outcome = match is_skipped {
                true => Err(Failure::failed(format!("node '{}' is offline", state.node_name(node))).into()),
                false => ctx.call(node, call).timeout(volumes::removal_timeout(&disk)).await,
            };
            match outcome.caught()? {
                Ok(()) => {}
                Err(failure) if op.ignore_failures || is_skipped => {
                    ctx.warn(format!("Could not remove a disk of '{}': {}", op.instance_name, failure.text)).await?;
                }
                Err(failure) => {
                    // The instance is stopped and otherwise intact, so let the administrator try again.
                    let change = InstanceChange { provision: Some(Provision::Ready), ..InstanceChange::default() };
                    let change = Box::new(change);
                    ctx.propose(vec![Command::ModifyInstance { instance: id, change }]).await?;
                    return Err(failure.into());
                }
            }
        }
    }
    ctx.commit("remove", vec![Command::RemoveInstance { instance: id }]).await?;
    Ok(())
}
