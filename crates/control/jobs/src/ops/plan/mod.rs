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

/// The most other orders that are tried for a plan. Each costs a whole rehearsal.
const MAX_REORDERINGS: usize = 8;

/// Returns the changes that `caller` has to apply so that the cluster agrees with the document.
///
/// A refused change may need what a later one gives up, such as an address, so it is tried again after the others. If no
/// order works, the faults are those of the usual one.
pub fn config_plan(
    state: &State,
    world: &dyn World,
    caller: &str,
    request: &PlanConfig,
    commands_of: CommandsOf<'_>,
) -> Plan {
    let (mut postponed, mut refused) = (Vec::new(), Vec::new());
    let mut plan = plan_in_order(state, world, caller, request, commands_of, &postponed, &mut refused);
    if plan.faults.is_empty() {
        return plan;
    }
    for _ in 0..MAX_REORDERINGS {
        if postponed.ends_with(&refused) {
            break;
        }
        postponed.retain(|title| !refused.contains(title));
        postponed.append(&mut refused);
        let other = plan_in_order(state, world, caller, request, commands_of, &postponed, &mut refused);
        if other.faults.is_empty() {
            plan = other;
        }
    }
    plan
}

/// Makes the plan in which the changes with the titles in `postponed` come last, and adds those of the refused changes to
/// `refused`.
fn plan_in_order(
    state: &State,
    world: &dyn World,
    caller: &str,
    PlanConfig { document, prune }: &PlanConfig,
    commands_of: CommandsOf<'_>,
    postponed: &[String],
    refused: &mut Vec<String>,
) -> Plan {
    let (mut rehearsal, mut operations, mut paths) = (None, Vec::new(), Vec::new());
    let (mut refused_removals, mut starts) = (BTreeMap::new(), Vec::new());
    let Planned { mut plan, renamed } =
        configuration::plan(state, caller, world.now(), document, postponed, |renamed, change, operation| {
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
            // Otherwise a bad change would pass by moving behind a gap.
            let new = || Rehearsal::new(renamed, world, caller, commands_of).strict(!postponed.is_empty());
            let rehearsal = rehearsal.get_or_insert_with(new);
            if matches!(operation.opcode(), Some(Opcode::InstanceStartup(_))) {
                starts.push((change.clone(), operation.clone()));
                return Ok(());
            }
            let (outcome, title) = (rehearsal.check(change, operation), text::title(change));
            if outcome.is_err() && !refused.contains(&title) {
                refused.push(title.clone());
            }
            match outcome {
                Err(failure) if change.action == Action::Remove => {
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
    plan.warnings.extend(rehearsal.into_iter().flat_map(|rehearsal| rehearsal.untried).map(|title| {
        format!("It is not known yet whether the cluster can {title}, because that depends on an earlier change")
    }));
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
