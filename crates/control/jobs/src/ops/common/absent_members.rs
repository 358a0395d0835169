//! Members on dead nodes, which `Own` takes out of the in-sync set (protocol, P4).

use std::time::Duration;

use model::{Disk, DiskId, InstanceId, NodeId, State};
use protocol::agent::calls;

use crate::context::{Context, Halt};
use crate::ops::instance::find_id;
use crate::ops::wrong_state;

const QUERY_TIMEOUT: Duration = Duration::from_secs(30);

/// Refuses to give the disks to `node` if that would leave a failed replica there as the only member.
pub async fn check_dispensable(ctx: &Context, id: InstanceId, node: NodeId) -> Result<(), Halt> {
    let state = ctx.state();
    let instance = find_id(&state, id)?;
    let at_risk = Vec::from_iter(instance.disks.iter().filter_map(|disk| Some((disk.id, absent(&state, disk, node)?))));
    if at_risk.is_empty() {
        return Ok(());
    }
    let disks: Vec<DiskId> = at_risk.iter().map(|(disk, _)| *disk).collect();
    let reports = ctx.call(node, calls::Replicas { disks }).timeout(QUERY_TIMEOUT).retry_briefly().await?;
    for (disk, other) in at_risk {
        if let Some(why) = reports.iter().find(|report| report.disk == disk).and_then(|it| it.failed.as_ref()) {
            let (name, node, other) = (&instance.name, state.node_name(node), state.node_name(other));
            return Err(wrong_state(format!(
                "A replica of instance '{name}' on node '{node}' can't be used ({why}), and node '{other}', whose replica \
                 is in sync, is down. The disks were not changed; bring '{other}' back, or repair the storage of '{node}'"
            ))
            .into());
        }
    }
    Ok(())
}

/// Returns a dead node with a member of the disk, unless a live node other than `node` has one.
fn absent(state: &State, disk: &Disk, node: NodeId) -> Option<NodeId> {
    let members = disk.mirror.as_ref()?.replicas.values().filter(|it| it.member.is_some() && it.node != node);
    let mut others = members.map(|replica| replica.node);
    let is_dead = |other: NodeId| state.nodes.get(&other).is_some_and(|it| it.dead);
    let first = others.next()?;
    (is_dead(first) && others.all(is_dead)).then_some(first)
}
