//! Creates the replicas that were deferred while their node was away (protocol, section 3).
//!
//! The job ends as soon as the new replicas are on record, so that the instance is not locked for hours. They are then
//! resynchronised like any replica that is out of sync.

use model::{Instance, NodeId};
use protocol::op::{InstanceReplaceDisks, ReplaceMode};

use super::{Plan, add_commands, check, undo, with_fresh};
use crate::context::{ABORT_STEP, Context, Halt};
use crate::ops::common::mirrors::commit_on_newest;
use crate::ops::common::volumes;
use crate::ops::instance::{find, find_id};
use crate::ops::wrong_input;

/// `OP_INSTANCE_REPLACE_DISKS` with `only_deferred`.
pub(super) async fn run(ctx: &Context, op: &InstanceReplaceDisks) -> Result<(), Halt> {
    if op.mode != ReplaceMode::OnSecondary || op.remote_node.is_some() || !op.only_disks.is_empty() {
        let text = "'only_deferred' needs the mode 'replace_on_secondary', and excludes 'remote_node' and 'only_disks'";
        return Err(wrong_input(text).into());
    }
    let state = ctx.state();
    let instance = find(&state, &op.instance_name)?;
    if let Some(node) = check::replaced_node(&state, instance, op)? {
        create(ctx, instance, node).await?;
    }
    Ok(())
}

/// Replaces an instance's deferred replicas on a node, if it has any. After a failure they are still deferred.
pub async fn create(ctx: &Context, instance: &Instance, node: NodeId) -> Result<(), Halt> {
    // Also after the last step, which is the commit.
    if !instance.deferred_nodes().contains(&node) {
        return Ok(());
    }
    let state = ctx.state();
    let plan = ctx.step("check", || check::deferred(ctx, &state, instance, node)).await?;
    if let Err(failure) = ctx.attempt(ABORT_STEP, || execute_plan(ctx, &plan)).await? {
        undo(ctx, &plan).await?;
        return Err(failure.into());
    }
    Ok(())
}

/// The disks need not be served, as they must for other replacements: a deferred replica has no writes to lose.
async fn execute_plan(ctx: &Context, plan: &Plan) -> Result<(), Halt> {
    let state = ctx.state();
    let (disks, node) = (with_fresh(&state, find_id(&state, plan.id)?, plan), state.node_name(plan.node));
    ctx.log(format!("* creating {} replica(s) on {node}; 'cardume status' shows their resync", disks.len())).await?;
    volumes::create_on(ctx, plan.node, &disks).await?;
    commit_on_newest(ctx, "add", |state| add_commands(ctx, state, plan)).await
}
