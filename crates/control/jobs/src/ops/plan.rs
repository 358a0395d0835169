//! The plan for a configuration file, with what only the operations know: their checks, and their cost in protection.

use std::collections::BTreeSet;

use configuration::{Operation, Planned};
use model::{Command, State};
use protocol::config::{Plan, Settings};
use protocol::wire::Request;
use protocol::{Failure, FailureExt, Opcode};

use super::group::check_group_name;
use super::instance::create::{self, check_name};
use super::network::{self, firewall};
use super::{after_commands, cluster, protection};
use crate::world::World;

/// Returns the changes that `caller` has to apply so that the cluster agrees with the document.
pub fn config_plan(state: &State, world: &dyn World, caller: &str, document: &Settings) -> Plan {
    let (mut expected, mut created) = (None::<State>, BTreeSet::new());
    let Planned { plan, renamed, operations } =
        configuration::plan(state, caller, world.now(), document, |renamed, operation| {
            check(expected.get_or_insert_with(|| renamed.clone()), &mut created, world, operation)
        });
    if !plan.faults.is_empty() {
        return plan;
    }
    Plan { warnings: protection::preview_of_plan(&renamed, world, &operations), ..plan }
}

/// Makes those checks of an operation that need no node. Each checks again when it runs.
///
/// `state` follows the plan's changes to the cluster's settings and the networks, and `created` has its new instances.
/// No check here may depend on anything else that a plan changes.
fn check(
    state: &mut State,
    created: &mut BTreeSet<String>,
    world: &dyn World,
    operation: &Operation,
) -> Result<(), Failure> {
    let opcode = match operation {
        Operation::Job(opcode) => &**opcode,
        Operation::Request(request) if matches!(**request, Request::HaSwitch { on: false }) => {
            return protection::check_disarming(state).at("armed");
        }
        Operation::Request(_) => return Ok(()),
    };
    let command = match opcode {
        Opcode::ClusterSetParams(op) => Command::ModifyCluster(cluster::planned(state, op)?),
        Opcode::NetworkAdd(op) => {
            let (id, new) = network::planned(state, world.now(), op, || world.new_uuid())?;
            Command::AddNetwork { id, network: Box::new(new) }
        }
        Opcode::NetworkSetParams(op) => {
            let (id, settings) = network::planned_settings(state, op)?;
            network::modification(id, settings)
        }
        Opcode::InstanceCreate(op) => {
            created.insert(op.instance_name.clone());
            check_name(&op.instance_name)?;
            return create::plan::check_disk_count(create::plan::template(state, op), op.disks.len()).at("disks");
        }
        Opcode::FirewallAdd(op) => {
            return firewall::check_peers(state, &op.set_name, op.settings.rules.as_deref(), created);
        }
        Opcode::FirewallSetParams(op) => {
            return firewall::check_peers(state, &op.set_name, op.settings.rules.as_deref(), created);
        }
        Opcode::InstanceRename(op) => return check_name(&op.new_name),
        Opcode::GroupAdd(op) => return check_group_name(&op.group_name),
        Opcode::GroupRename(op) => return check_group_name(&op.new_name),
        Opcode::NetworkRename(op) => return check_group_name(&op.new_name),
        Opcode::ImageAdd(op) => return Ok(model::image::check_name(&op.image_name)?),
        _ => return Ok(()),
    };
    *state = after_commands(state, world.now(), vec![command])?;
    Ok(())
}
