//! Freezes and thaws a guest's file systems through its agent. The node keeps the deadline, so a freeze ends whatever
//! becomes of the job and its master.

use std::time::Duration;

use model::{NodeId, RunId, State, capabilities};
use protocol::Failure;
use protocol::agent::calls;
use protocol::op::{InstanceFreeze, InstanceThaw, MAX_FREEZE_SECONDS};

use super::{check_online, current_run, find};
use crate::context::{Context, Halt};
use crate::ops::{wrong_input, wrong_state};

/// Timeout for both RPCs. The node gives up on the guest after 60 s.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(75);

pub async fn freeze(ctx: &Context, op: InstanceFreeze) -> Result<(), Halt> {
    let InstanceFreeze { instance_name: name, duration } = op;
    if !(1..=MAX_FREEZE_SECONDS).contains(&duration) {
        return Err(wrong_input(format!("The duration must be between 1 and {MAX_FREEZE_SECONDS} seconds")).into());
    }
    let (node, run) = ctx.step("check", || async { Ok(running(&ctx.state(), &name)?) }).await?;
    let call = calls::Freeze { run, seconds: duration };
    ctx.step("freeze", || async { ctx.unless_killed(ctx.call(node, call).timeout(FREEZE_TIMEOUT)).await? }).await?;
    let text =
        format!("The file systems of {name} are frozen until 'cardume instance thaw {name}', at most {duration} s");
    ctx.log(text).await?;
    Ok(())
}

pub async fn thaw(ctx: &Context, op: InstanceThaw) -> Result<(), Halt> {
    let name = op.instance_name;
    let (node, run) = ctx.step("check", || async { Ok(running(&ctx.state(), &name)?) }).await?;
    let call = calls::Thaw { run };
    if ctx.step("thaw", || async { ctx.unless_killed(ctx.call(node, call).timeout(FREEZE_TIMEOUT)).await? }).await? {
        return Ok(());
    }
    Err(Failure::failed(format!(
        "Instance '{name}' was not frozen, or its freeze has ended early: at its deadline, or by a migration or a \
         restart. It is thawed now. A snapshot taken meanwhile may be inconsistent; take it again, with a longer \
         --duration if needed"
    ))
    .into())
}

/// Returns the node and the run of an instance that can have a guest agent.
fn running(state: &State, name: &str) -> Result<(NodeId, RunId), Failure> {
    let instance = find(state, name)?;
    check_online(state, instance)?;
    if !capabilities::hypervisor(&instance.hypervisor).has_guest_agent {
        let hypervisor = &instance.hypervisor;
        return Err(wrong_input(format!(
            "Instance '{name}' has no guest agent: its hypervisor is {hypervisor}, not kvm"
        )));
    }
    let run = current_run(state, instance);
    Ok((instance.primary, run.ok_or_else(|| wrong_state(format!("Instance '{name}' is not running")))?))
}
