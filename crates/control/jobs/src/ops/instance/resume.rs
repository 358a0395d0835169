//! What `startup` does for an instance that already has a VM.

use model::{InstanceId, Params, RunId};
use protocol::agent::calls;

use super::{START_TIMEOUT, current_run, find_id};
use crate::context::{Context, Halt};
use crate::ops::common::spec::spec;
use crate::ops::wrong_state;

/// Resumes a guest that is paused or asleep. It needs no step: a new master finds the guest running, or resumes it.
pub(super) async fn resume(ctx: &Context, id: InstanceId, run: RunId) -> Result<(), Halt> {
    let state = ctx.state();
    let instance = find_id(&state, id)?;
    // The cleanup of an interrupted migration decides where its guest resumes.
    if instance.migration.is_some() || current_run(&state, instance) != Some(run) {
        return Ok(());
    }
    let facts = ctx.call(instance.primary, calls::Facts::new(&state).without_volumes()).await?;
    let Some(live) = facts.instances.iter().find(|live| live.run == run) else { return Ok(()) };
    if live.is_unmanaged() {
        let (name, node) = (&instance.name, state.node_name(instance.primary));
        return Err(wrong_state(format!(
            "Instance '{name}' has a process on {node}, which that node cannot examine or control. Nothing was started; \
             'cardume instance reboot {name}' kills it and starts it again"
        ))
        .into());
    }
    if live.is_paused() {
        let spec = Box::new(spec(&state, instance, &Params::new(), &Params::new()));
        ctx.call(instance.primary, calls::Start { spec, run, paused: false }).timeout(START_TIMEOUT).await?;
    }
    Ok(())
}
