//! Instance policies: what is refused because of them, and who violates them.

use std::collections::BTreeSet;

use model::{Command, GroupId, Instance, InstanceId, NodeId, State};
use protocol::Failure;

use crate::context::{Context, Halt};
use crate::ops::{after, wrong_input};

/// What the policy of its group does not allow of an instance, in Ganeti's words.
pub fn violations(state: &State, instance: &Instance) -> Vec<String> {
    state.policy(state.group_of(instance.primary)).violations(&state.size_of(instance))
}

/// Refuses an instance that its group's policy does not allow. What it violated `before` in the same way is not held against it.
pub fn check(state: &State, before: Option<&Instance>, instance: &Instance) -> Result<(), Failure> {
    let known = before.map_or_else(Vec::new, |before| violations(state, before));
    let mut new = violations(state, instance);
    new.retain(|violation| !known.contains(violation));
    refusal(state, state.group_of(instance.primary), &new).map_or(Ok(()), Err)
}

/// Refuses a node of another group, whose policy does not allow the instance. Within its group an instance may always move.
pub fn check_target(state: &State, instance: &Instance, to: NodeId) -> Result<(), Failure> {
    let group = state.group_of(to);
    if group == state.group_of(instance.primary) {
        return Ok(());
    }
    let violations = state.policy(group).violations(&state.size_of(instance));
    refusal(state, group, &violations).map_or(Ok(()), Err)
}

/// What is said where a group's policy is violated.
pub fn refusal(state: &State, group: Option<GroupId>, violations: &[String]) -> Option<Failure> {
    let group = group.and_then(|group| state.groups.get(&group)).map_or("", |group| group.name.as_str());
    (!violations.is_empty()).then(|| {
        wrong_input(format!(
            "Instance allocation to group '{group}' violates policy: {}; 'gnt-group info {group}' shows what is allowed",
            violations.join(", ")
        ))
    })
}

/// Warns of the instances that will violate a policy because of a change, and don't yet.
pub async fn warn_of(ctx: &Context, change: &Command) -> Result<(), Halt> {
    let state = ctx.state();
    // Why it is refused is said where it is committed.
    let Ok(next) = after(ctx, &state, change.clone()) else { return Ok(()) };
    let violating = |state: &State| -> BTreeSet<InstanceId> {
        let instances = state.instances.values().filter(|instance| !violations(state, instance).is_empty());
        instances.map(|instance| instance.id).collect()
    };
    let new = &violating(&next) - &violating(&state);
    if new.is_empty() {
        return Ok(());
    }
    let names: Vec<&str> = new.iter().filter_map(|id| Some(next.instances.get(id)?.name.as_str())).collect();
    ctx.warn(format!("After the ipolicy change the following instances violate them: {}", names.join(", "))).await
}
