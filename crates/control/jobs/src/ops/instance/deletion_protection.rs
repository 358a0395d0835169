//! The back-end parameter `deletion_protection`.
//!
//! It is checked for the opcodes that people submit. A job that removes its own temporary instance, which may have
//! inherited the parameter, is not concerned.

use model::params::DELETION_PROTECTION;
use model::{Instance, ParamValue, State};
use protocol::op::ListAction;
use protocol::{Failure, Opcode};

use crate::context::Context;
use crate::ops::wrong_state;

/// Fails if an opcode would destroy the disks of a protected instance, or what was written to them.
pub fn check(ctx: &Context, opcode: &Opcode) -> Result<(), Failure> {
    // An opcode with a step has passed this check, and must be allowed to finish.
    if ctx.with_op(|op| !op.steps.is_empty()) == Some(true) {
        return Ok(());
    }
    let (name, fate) = match opcode {
        Opcode::InstanceRemove(op) => (&op.instance_name, "be removed"),
        Opcode::BackupExport(op) if op.remove_instance => (&op.instance_name, "be removed"),
        Opcode::InstanceReinstall(op) => (&op.instance_name, "be reinstalled"),
        Opcode::BackupRestore(op) if op.replace => (op.new_name.as_ref().unwrap_or(&op.instance_name), "be replaced"),
        Opcode::SnapshotRollback(op) => (&op.instance_name, "be rolled back"),
        // Without other nodes, only missing disks are replaced. With them, so are those on a node that is merely down.
        Opcode::InstanceRecreateDisks(op) if !op.nodes.is_empty() => (&op.instance_name, "get empty disks elsewhere"),
        Opcode::BackupCancelRestore(op) => (&op.instance_name, "lose its restored disks"),
        Opcode::StandbyAdd(op) if op.replace => (&op.instance_name, "be overwritten"),
        Opcode::InstanceSetParams(op) if op.disks.iter().any(|disk| disk.action == ListAction::Remove) => {
            (&op.instance_name, "lose a disk")
        }
        _ => return Ok(()),
    };
    refuse(&ctx.state(), name, fate)
}

/// Fails if an instance is protected. An opcode that destroys many asks this of each before it begins.
pub fn refuse(state: &State, name: &str, fate: &str) -> Result<(), Failure> {
    if !state.instance_by_name(name).is_some_and(|instance| is_protected(state, instance)) {
        return Ok(());
    }
    Err(wrong_state(format!(
        "Instance '{name}' is protected, so it can't {fate}. Nothing was changed; to lift the protection, run 'cardume \
         instance modify -B {DELETION_PROTECTION}=no {name}'"
    )))
}

fn is_protected(state: &State, instance: &Instance) -> bool {
    // A standby copy has its source's parameter and can't be modified, so nothing could lift its protection.
    !state.sites.is_copy(instance.id)
        && state.beparam(&instance.beparams, DELETION_PROTECTION) == Some(ParamValue::Bool(true))
}
