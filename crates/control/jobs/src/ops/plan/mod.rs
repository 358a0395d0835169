//! The plan for a configuration file, with what only the operations know: their checks, and their cost in protection.

mod rehearsal;
mod scratch;

use std::collections::BTreeMap;

use configuration::{Planned, text};
use model::{Command, State};
use protocol::config::{Action, Fault, Plan, PlanConfig};
use protocol::wire::Request;
use protocol::{Failure, Opcode};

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
    PlanConfig { document, prune }: &PlanConfig,
    commands_of: CommandsOf<'_>,
) -> Plan {
    let (mut rehearsal, mut operations, mut paths) = (None, Vec::new(), Vec::new());
    let (mut refused_removals, mut starts) = (BTreeMap::new(), Vec::new());
    let Planned { mut plan, renamed } =
        configuration::plan(state, caller, world.now(), document, |renamed, change, operation| {
            // No rename depends on another, and `renamed` has the effect of all.
            if change.action == Action::Rename {
                return Rehearsal::new(state, world, caller, commands_of).check(change, operation);
            }
            // No later change may count on what such a removal would free.
            if change.action == Action::Remove && *prune == Some(false) {
                return Ok(());
            }
            operations.push(operation.clone());
            paths.push(text::path(&change.kind, &change.name));
            let rehearsal = rehearsal.get_or_insert_with(|| Rehearsal::new(renamed, world, caller, commands_of));
            if matches!(operation.opcode(), Some(Opcode::InstanceStartup(_))) {
                starts.push((change.clone(), operation.clone()));
                return Ok(());
            }
            match rehearsal.check(change, operation) {
                Err(failure) if change.action == Action::Remove => {
                    let title = text::title(change);
                    let text = format!("--prune can't {title}: {}", failure.text);
                    if prune.is_some() {
                        return Err(Failure { text, ..failure });
                    }
                    refused_removals.entry(title).or_insert(text);
                    Ok(())
                }
                outcome => outcome,
            }
        });
    plan.warnings.extend(refused_removals.into_values());
    // Guests start after all other changes.
    if let Some(rehearsal) = rehearsal.as_mut().filter(|_| plan.faults.is_empty()) {
        for (change, start) in starts {
            if let Err(failure) = rehearsal.check(&change, &start) {
                let path = [text::path(&change.kind, &change.name), vec!["state".to_owned()]].concat();
                plan.faults.push(Fault { path, text: failure.text });
            }
        }
    }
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
