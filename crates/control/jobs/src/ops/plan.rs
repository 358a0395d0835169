//! The plan for a configuration file, with what only the operations know: their checks, and their cost in protection.

use configuration::Planned;
use model::{Command, State};
use protocol::config::{Plan, Settings};
use protocol::{Failure, Opcode};

use super::group::check_group_name;
use super::instance::create::check_name;
use super::{after_commands, cluster, protection};
use crate::world::World;

/// Returns the changes that `caller` has to apply so that the cluster agrees with the document.
pub fn config_plan(state: &State, world: &dyn World, caller: &str, document: &Settings) -> Plan {
    let Planned { plan, renamed, operations } =
        configuration::plan(state, caller, world.now(), document, |opcode| check(state, world, opcode));
    Plan { warnings: protection::preview_of_plan(&renamed, world, &operations), ..plan }
}

/// Refuses what an opcode would refuse whatever the plan has changed before it. Each checks again when it runs.
fn check(state: &State, world: &dyn World, opcode: &Opcode) -> Result<(), Failure> {
    match opcode {
        Opcode::InstanceCreate(op) => check_name(&op.instance_name),
        Opcode::InstanceRename(op) => check_name(&op.new_name),
        Opcode::GroupAdd(op) => check_group_name(&op.group_name),
        Opcode::GroupRename(op) => check_group_name(&op.new_name),
        Opcode::NetworkAdd(op) => check_group_name(&op.network_name),
        Opcode::NetworkRename(op) => check_group_name(&op.new_name),
        Opcode::ImageAdd(op) => Ok(model::image::check_name(&op.image_name)?),
        // The cluster's own settings come first in a plan.
        Opcode::ClusterSetParams(op) => {
            after_commands(state, world.now(), vec![Command::ModifyCluster(cluster::planned(state, op)?)])?;
            Ok(())
        }
        _ => Ok(()),
    }
}
