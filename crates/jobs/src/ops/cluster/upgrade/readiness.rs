//! Whether the cluster can do without a node: all nodes are present, and all replicas are in sync.

use std::time::Duration;

use futures::future::join_all;
use model::{AdminState, Instance, InstanceId, NodeId, State};
use protocol::agent::calls;

use super::retry;
use crate::context::{Context, Halt};
use crate::ops::cluster::shutdown::{by_priority, runs_on};
use crate::ops::common::mirrors::{nodes_of, wait_for_sync};
use crate::ops::common::target::check_in_sync;
use crate::ops::instance::current_run;

/// How long the cluster may take to recover from a restart, apart from resyncs that make progress.
pub(super) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(180);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Explains why no node may be disturbed now. `emptied` is the node that this job has put into maintenance.
pub(super) async fn obstacle(ctx: &Context, emptied: Option<NodeId>) -> Option<String> {
    if let Some(why) = absence(ctx, emptied).await {
        return Some(why);
    }
    let state = ctx.state();
    state.instances.values().find_map(|instance| {
        let node = state.node_name(*outdated_nodes(&state, instance).first()?);
        Some(format!("the replica of {} on {node} is not in sync; see 'cardume disk status'", instance.name))
    })
}

/// Waits until there is no [`obstacle`].
pub(super) async fn wait(ctx: &Context, emptied: Option<NodeId>) -> Result<(), Halt> {
    retry(ctx, RECOVERY_TIMEOUT, || async { absence(ctx, emptied).await.map_or(Ok(()), Err) }).await?;
    let state = ctx.state();
    for instance in state.instances.values().filter(|instance| current_run(&state, instance).is_some()) {
        let nodes = outdated_nodes(&state, instance);
        if !nodes.is_empty() {
            wait_for_sync(ctx, instance.id, &nodes).await?;
        }
    }
    retry(ctx, RECOVERY_TIMEOUT, || async { obstacle(ctx, emptied).await.map_or(Ok(()), Err) }).await
}

fn outdated_nodes(state: &State, instance: &Instance) -> Vec<NodeId> {
    nodes_of(instance).into_iter().filter(|node| check_in_sync(state, instance, *node).is_err()).collect()
}

/// Names a node that is not in service. An offline node counts only if it is a voter.
async fn absence(ctx: &Context, emptied: Option<NodeId>) -> Option<String> {
    let (state, quorum) = (ctx.state(), ctx.world().quorum());
    let expected = state.nodes.iter().filter(|(id, node)| !node.offline || quorum.voters.contains(id));
    let expected = Vec::from_iter(expected.map(|(id, _)| *id));
    // A voter that lags behind can't help to commit anything yet.
    let index = ctx.world().applied_index();
    let ask = |id: &NodeId| ctx.call(*id, calls::CaughtUp { index }).timeout(ANSWER_TIMEOUT).once().raw_reply();
    let replies = join_all(expected.iter().map(ask)).await;
    expected.iter().zip(replies).find_map(|(id, reply)| {
        let node = &state.nodes[id];
        let why = match node.why_unavailable() {
            Some(why) if emptied != Some(*id) => why,
            _ if node.dead || reply.is_err() => "does not answer; see 'cardume status'",
            _ if quorum.unleased.contains(id) => "has no lease; see 'cardume ha status'",
            _ => return None,
        };
        Some(format!("node {} {why}", node.name))
    })
}

/// Returns the guests that run on a node.
pub(super) fn guests(state: &State, node: NodeId) -> Vec<InstanceId> {
    by_priority(state, |instance| runs_on(state, instance, node)).iter().map(|instance| instance.id).collect()
}

/// Waits until the nodes report those of the guests that should be up.
pub(super) async fn wait_for_guests(ctx: &Context, guests: &[InstanceId]) -> Result<(), Halt> {
    retry(ctx, RECOVERY_TIMEOUT, || check_running(ctx, guests)).await
}

async fn check_running(ctx: &Context, guests: &[InstanceId]) -> Result<(), String> {
    let state = ctx.state();
    for id in guests {
        let Some(instance) = state.instances.get(id).filter(|instance| instance.want == AdminState::Up) else {
            continue;
        };
        let is_running = match current_run(&state, instance) {
            Some(run) => {
                let query = calls::QueryRun { hypervisor: instance.hypervisor.clone(), run };
                ctx.call(instance.primary, query).once().raw_reply().await.is_ok_and(|live| live.is_some())
            }
            None => false,
        };
        if !is_running {
            return Err(format!("{0} does not run again; see 'cardume why {0}'", instance.name));
        }
    }
    Ok(())
}
