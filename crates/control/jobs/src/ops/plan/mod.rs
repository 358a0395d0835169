//! The plan for a configuration file, with what only the operations know: their checks, and their cost in protection.

mod rehearsal;
mod scratch;

use configuration::{Planned, text};
use model::{Command, State};
use protocol::Failure;
use protocol::config::{Action, Fault, Plan, Settings};
use protocol::wire::Request;

use self::rehearsal::Rehearsal;
use super::protection;
use crate::world::World;

/// Returns what a request would commit, or `None` if the state alone does not tell.
type CommandsOf<'a> = &'a dyn Fn(&State, Request) -> Option<Result<Vec<Command>, Failure>>;

/// Returns the changes that `caller` has to apply so that the cluster agrees with the document.
pub fn config_plan(
    state: &State,
    world: &dyn World,
    caller: &str,
    document: &Settings,
    commands_of: CommandsOf<'_>,
) -> Plan {
    let (mut rehearsal, mut operations, mut paths) = (None, Vec::new(), Vec::new());
    let Planned { mut plan, renamed } =
        configuration::plan(state, caller, world.now(), document, |renamed, change, operation| {
            // No rename depends on another, and `renamed` has the effect of all.
            if change.action == Action::Rename {
                return Rehearsal::new(state, world, caller, commands_of).check(change, operation);
            }
            operations.push(operation.clone());
            paths.push(text::path(&change.kind, &change.name));
            rehearsal
                .get_or_insert_with(|| Rehearsal::new(renamed, world, caller, commands_of))
                .check(change, operation)
        });
    if !plan.faults.is_empty() {
        return plan;
    }
    let losses = protection::preview_of_plan(&renamed, world, &operations);
    if !losses.is_empty()
        && let Some((index, failure)) = protection::refusal_of_plan(&renamed, world, &operations)
    {
        plan.faults.push(Fault { path: paths.swap_remove(index), text: failure.text });
    } else {
        plan.warnings.extend(losses);
    }
    plan
}
