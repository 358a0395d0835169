//! Keeps a job to the objects that its user meant.
//!
//! Opcodes have names and positions, whose meaning can change while a question is on the screen or a job is queued. So
//! each opcode is stored with the UUIDs of the instances that it names, and with the objects of the
//! [preview](super::preview) that the user has confirmed. Both are compared once the opcode has its locks.

use std::collections::{BTreeMap, BTreeSet};

use model::{InstanceId, NewJob, State};
use protocol::preview::{CONFIRMED, Preview};
use protocol::{Failure, Opcode};
use serde::de::DeserializeOwned;
use serde_json::json;

use super::{names, preview, protection, wrong_state};
use crate::context::{Context, Halt};
use crate::grants;

/// The parameter of a stored opcode that has the UUID for each name of an instance.
const INSTANCES: &str = "instance_uuids";
/// The parameter of a stored cluster shutdown that has the newest generation of a node at its submission.
const LAST_GENERATION: &str = "last_generation";

/// Records in a new job which objects it means.
pub fn bind(state: &State, job: &mut NewJob, confirmed: Option<BTreeSet<String>>) {
    let named = names::named_instances(state, job.ops.iter().map(|(input, _)| input));
    for ((input, _), instances) in job.ops.iter_mut().zip(named) {
        if !instances.is_empty() {
            input[INSTANCES] = json!(instances);
        }
        if protocol::op::OpId::ClusterShutdown.matches(input) {
            input[LAST_GENERATION] = json!(state.last_generation);
        }
        if let Some(objects) = &confirmed {
            input[CONFIRMED] = json!(objects);
        }
    }
}

/// Returns the instances that a stored opcode named when it was submitted.
pub(crate) fn bound_instances(input: &serde_json::Value) -> Vec<InstanceId> {
    let bound = input[INSTANCES].as_object().into_iter().flat_map(|by_name| by_name.values());
    bound.filter_map(|uuid| serde_json::from_value(uuid.clone()).ok()).collect()
}

/// Returns the instance that a name in a stored opcode meant when it was submitted.
pub fn bound_instance(input: &serde_json::Value, name: &str) -> Option<InstanceId> {
    serde_json::from_value(input[INSTANCES][name].clone()).ok()
}

/// Refuses an opcode that would act on other objects than were meant, or end a protection that the cluster keeps. A
/// dry run logs the preview.
pub async fn check(ctx: &Context, opcode: &Opcode) -> Result<(), Halt> {
    // An opcode with a step has passed this check, and may since have changed the objects itself.
    if ctx.with_op(|op| !op.steps.is_empty()) == Some(true) {
        return Ok(());
    }
    let state = ctx.state();
    if let Some(grantee) = parameter(ctx, grants::GRANTEE)? {
        grants::check(&state, &state.accounts.rights(&grantee), opcode)?;
    }
    for (name, id) in parameter::<BTreeMap<String, InstanceId>>(ctx, INSTANCES)?.unwrap_or_default() {
        if state.instance_by_name(&name).is_some_and(|instance| instance.id != id) {
            let fate =
                state.instances.get(&id).map_or("removed".into(), |meant| format!("renamed to '{}'", meant.name));
            return Err(wrong_state(format!(
                "Instance '{name}' was {fate} while this job waited, and another instance has that name now. Nothing \
                 was changed; repeat the command for the one that you mean"
            ))
            .into());
        }
    }
    protection::check(ctx, opcode).await?;
    // An opcode that chooses among backups announces its choice when it has listed them.
    if preview::target(opcode).is_some() {
        return Ok(());
    }
    if ctx.is_dry_run() {
        // The operation has the better words for a request that is wrong.
        announce(ctx, &preview::of(&state, &ctx.world().hosts(), opcode, &[], ctx.now()).unwrap_or_default()).await?;
    } else if confirmed(ctx)?.is_some() {
        check_confirmed(ctx, &preview::of(&state, &ctx.world().hosts(), opcode, &[], ctx.now())?)?;
    }
    Ok(())
}

/// Returns whether a server has begun a generation since this cluster shutdown was submitted.
pub fn has_server_booted(ctx: &Context) -> Result<bool, Failure> {
    let Some(last) = parameter::<u64>(ctx, LAST_GENERATION)? else { return Ok(false) };
    Ok(ctx.state().nodes.values().any(|node| node.vm_capable && node.generation.0 > last))
}

/// Returns the objects that the user has confirmed, or `None` if the job was submitted without a preview.
pub fn confirmed(ctx: &Context) -> Result<Option<BTreeSet<String>>, Failure> {
    parameter(ctx, CONFIRMED)
}

/// Writes a preview to the job log, if it passes [`check_confirmed`].
pub async fn announce(ctx: &Context, preview: &Preview) -> Result<(), Halt> {
    check_confirmed(ctx, preview)?;
    for line in &preview.lines {
        ctx.log(line).await?;
    }
    Ok(())
}

/// Fails if a preview goes beyond what the user has confirmed.
pub fn check_confirmed(ctx: &Context, preview: &Preview) -> Result<(), Failure> {
    if confirmed(ctx)?.is_none_or(|objects| preview.objects.is_subset(&objects)) {
        return Ok(());
    }
    Err(wrong_state(
        "Since the confirmation, the request has come to concern another instance, disk, snapshot or backup. Nothing \
         was changed; repeat it to see what would be lost now",
    ))
}

fn parameter<T: DeserializeOwned>(ctx: &Context, name: &str) -> Result<Option<T>, Failure> {
    let value = ctx.with_op(|op| op.input[name].clone()).unwrap_or_default();
    serde_json::from_value(value).map_err(|error| Failure::failed(format!("the job's '{name}' can't be read: {error}")))
}
