//! Puts a clone on the server that a new instance would get.
//!
//! A clone can only be made on a node that holds its source. If another server is chosen, it is made with its second
//! replica there, or without one, and is moved before its first start.

use model::{DiskTemplate, Instance, NodeId};
use protocol::op::{DEFAULT_SHUTDOWN_TIMEOUT, InstanceCreate, InstanceFailover, InstanceMove};
use serde::{Deserialize, Serialize};

use crate::context::{Context, Halt, HaltExt};
use crate::ops::instance::create::plan::allocate_nodes;
use crate::ops::instance::nics::plan_nics;
use crate::ops::instance::{failover, relocate};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub struct Placement<Node = String> {
    /// Where the clone is made.
    pub primary: Node,
    pub secondary: Option<Node>,
    /// Where it goes afterwards.
    pub destination: Option<Node>,
}

/// Returns `None` if no server has room for the running clone. It then stays with its source, where the creation's own
/// checks decide.
pub async fn choose(
    ctx: &Context,
    source: &Instance,
    request: &InstanceCreate,
    holders: &[NodeId],
) -> Result<Option<Placement>, Halt> {
    let state = ctx.state();
    let group = state.group_of(source.primary).and_then(|id| state.groups.get(&id));
    // A clone that is stopped now will run later, and so will the earlier ones. Otherwise all would get the same server.
    let group_name = group.map(|group| group.name.clone());
    let open = InstanceCreate { pnode: None, snode: None, start: true, group_name, ..request.clone() };
    let needs = placement::needs_of(&state, &Instance { nics: Vec::new(), ..source.clone() });
    let (template, nics) = (request.disk_template.unwrap_or(source.disk_template), plan_nics(ctx, &state, &open.nics)?);
    let chosen =
        allocate_nodes(&ctx.within("choice"), &state, &open, (template, &open.beparams, &nics), &needs, true).await;
    let Ok((primary, secondaries)) = chosen.caught()? else { return Ok(None) };
    let name = |node| state.node_name(node);
    Ok(route(primary, secondaries.first().copied(), holders).map(|it| Placement {
        primary: name(it.primary),
        secondary: it.secondary.map(name),
        destination: it.destination.map(name),
    }))
}

/// Keeps the chosen primary. Only a clone whose nodes all hold the source can be thin, so those are preferred to the
/// chosen secondary.
fn route(primary: NodeId, secondary: Option<NodeId>, holders: &[NodeId]) -> Option<Placement<NodeId>> {
    let chosen_holder = secondary.filter(|node| holders.contains(node));
    let other_holder = chosen_holder.or_else(|| holders.iter().copied().find(|node| *node != primary));
    Some(if holders.contains(&primary) {
        Placement { primary, secondary: secondary.and(other_holder).or(secondary), destination: None }
    } else {
        Placement { primary: other_holder?, secondary: secondary.and(Some(primary)), destination: Some(primary) }
    })
}

/// Moves a stopped clone. It is complete where it is, so a failure is only a warning.
pub async fn deliver(ctx: &Context, name: &str, template: DiskTemplate, destination: &str) -> Result<(), Halt> {
    ctx.log(format!("* moving it to {destination}...")).await?;
    let (part, instance_name, shutdown_timeout) = (ctx.within("deliver"), name.to_owned(), DEFAULT_SHUTDOWN_TIMEOUT);
    let moved = if template.is_local() {
        let op =
            InstanceMove { instance_name, target_node: destination.into(), shutdown_timeout, ignore_ipolicy: false };
        Box::pin(relocate::relocate(&part, op)).await
    } else {
        let op = InstanceFailover {
            instance_name,
            target_node: Some(destination.into()),
            shutdown_timeout,
            ignore_consistency: false,
            ignore_ipolicy: false,
            ignore_damage: false,
        };
        Box::pin(failover::failover(&part, op)).await
    };
    ctx.or_warn(moved, |why| format!("The clone stays on the node of its source: {why}")).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clone_is_made_where_its_source_is_and_ends_on_the_chosen_server() {
        for (chosen, holders, expected) in [
            ((1, Some(2)), &[1, 2][..], Some((1, Some(2), None))),
            ((2, Some(3)), &[1, 2], Some((2, Some(1), None))),
            ((2, Some(3)), &[2], Some((2, Some(3), None))),
            ((3, Some(2)), &[1, 2], Some((2, Some(3), Some(3)))),
            ((3, Some(4)), &[1, 2], Some((1, Some(3), Some(3)))),
            ((1, None), &[1, 2], Some((1, None, None))),
            ((3, None), &[1], Some((1, None, Some(3)))),
            ((3, None), &[], None),
        ] {
            let holders = Vec::from_iter(holders.iter().copied().map(NodeId));
            let found = route(NodeId(chosen.0), chosen.1.map(NodeId), &holders);
            let found =
                found.map(|it| (it.primary.0, it.secondary.map(|node| node.0), it.destination.map(|node| node.0)));
            assert_eq!(found, expected, "{chosen:?} with {holders:?}");
        }
    }
}
