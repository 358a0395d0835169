//! `gnt-instance replace-disks -s` for kernel DRBD: resolves a split brain by discarding the secondary's changes.

use model::{Disk, State};
use protocol::agent::calls;
use protocol::op::{InstanceReplaceDisks, ReplaceMode};

use crate::context::{Context, Halt, HaltExt};
use crate::ops::common::host_disks::{HostDisks, Work};
use crate::ops::common::mirrors::wait_for_sync;
use crate::ops::instance::{check_online, current_run, find, mirrored};
use crate::ops::wrong_state;

/// Returns whether the opcode asks for a split-brain resolution.
pub fn is_requested(state: &State, op: &InstanceReplaceDisks) -> bool {
    let mut disks = state.instance_by_name(&op.instance_name).into_iter().flat_map(|instance| &instance.disks);
    op.mode == ReplaceMode::OnSecondary && op.old_secondary.is_none() && disks.any(Disk::uses_kernel_drbd)
}

/// Resolves the split brain. The node overwrites only replicas that are not in the in-sync set.
pub async fn resolve(ctx: &Context, op: &InstanceReplaceDisks) -> Result<(), Halt> {
    let check = || async {
        let state = ctx.state();
        let instance = find(&state, &op.instance_name)?;
        check_online(&state, instance)?;
        let node = instance.secondaries.first().copied();
        let node = node.ok_or_else(|| wrong_state(format!("Instance '{}' has no secondary node", instance.name)))?;
        let reports = ctx.call(node, calls::Replicas { disks: mirrored(instance) }).await?;
        if !reports.iter().any(|it| it.failed.is_some() || it.generations.is_some()) {
            return Err(wrong_state(format!(
                "Instance '{}' has no split brain, and replicas of the kernel's DRBD are replaced for no other reason",
                instance.name
            ))
            .into());
        }
        Ok((instance.id, node, mirrored(instance), current_run(&state, instance).is_some()))
    };
    let (id, node, disks, served) = ctx.step("check", check).await?;
    let host = HostDisks::own(ctx, id, Work::Mirror, !served).await?;
    host.attach().await?;
    let joined = async {
        ctx.log(format!(" - INFO: discarding the writes that only {} holds", ctx.state().node_name(node))).await?;
        ctx.step("give-up", || ctx.call(node, calls::DiscardDiverged { disks })).await?;
        ctx.step("sync", || async { wait_for_sync(ctx, id, &[node]).await }).await
    };
    let joined = joined.await.caught()?;
    host.finish_or_warn().await?;
    joined?;
    Ok(())
}
