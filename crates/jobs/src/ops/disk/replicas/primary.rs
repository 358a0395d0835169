//! `replace-disks -p`. A replica that serves a guest is never made anew: the instance is on a secondary node meanwhile.

use model::State;
use protocol::op::{InstanceMigrate, InstanceReplaceDisks, ReplaceMode};
use protocol::{Failure, Opcode};

use crate::ops::instance::{current_run, find};
use crate::ops::wrong_input;

/// The opcodes that a job gets for one that was submitted: that one, unless it is for the replicas of a primary node. Of a dry
/// run only what can be checked now.
///
/// # Errors
/// There is no such instance, or it has nowhere to go.
pub fn spelled_out(state: &State, op: Opcode, is_dry: bool) -> Result<Vec<Opcode>, Failure> {
    let op = match op {
        Opcode::InstanceReplaceDisks(op) if op.mode == ReplaceMode::OnPrimary => op,
        other => return Ok(vec![other]),
    };
    let name = &op.instance_name;
    let instance = find(state, name)?;
    let Some(&secondary) = instance.secondaries.first() else {
        return Err(wrong_input(format!(
            "Instance '{name}' has no secondary node to run on while its primary replicas are replaced"
        )));
    };
    let to = |node, ignore_ipolicy| {
        Opcode::InstanceMigrate(InstanceMigrate {
            instance_name: name.clone(),
            // One that runs is never booted for this.
            allow_failover: current_run(state, instance).is_none(),
            target_node: Some(state.node_name(node)),
            ignore_ipolicy,
            ..InstanceMigrate::default()
        })
    };
    // Wherever it may go, it may go back.
    let (there, back) = (to(secondary, op.ignore_ipolicy), to(instance.primary, true));
    let old_secondary = Some(state.node_name(instance.primary));
    let replacement = InstanceReplaceDisks { mode: ReplaceMode::OnSecondary, old_secondary, ..op };
    Ok(if is_dry { vec![there] } else { vec![there, Opcode::InstanceReplaceDisks(replacement), back] })
}
