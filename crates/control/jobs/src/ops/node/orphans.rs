//! Orphaned replicas, which belong to no instance. They remain when a node is unreachable while an instance is removed
//! or its replicas are replaced.

use std::collections::BTreeSet;

use model::{DiskTemplate, NodeId, ReplicaId, State};
use protocol::agent::{StoredReplica, calls};
use protocol::preview::Preview;
use serde_json::json;

use crate::context::{Context, Halt};
use crate::ops::{confirmation, find_node};

/// Returns the RPC that lists a node's replicas.
pub fn listing(state: &State) -> calls::StoredReplicas {
    let volumes = state.cluster.as_ref().map_or_else(String::new, |cluster| cluster.storage_dir(DiskTemplate::Plain));
    calls::StoredReplicas { volumes }
}

async fn find(ctx: &Context, node: NodeId) -> Result<Vec<StoredReplica>, Halt> {
    let stored = ctx.call(node, listing(&ctx.state())).await?;
    Ok(among(&ctx.state(), stored))
}

/// Returns the orphans in a listing. `state` must have been read after it: a replica is in its job's step records from
/// before its creation until an instance has it.
pub fn among(state: &State, mut stored: Vec<StoredReplica>) -> Vec<StoredReplica> {
    let mirrors = state.instances.values().flat_map(|it| &it.disks).filter_map(|disk| disk.mirror.as_ref());
    let known: BTreeSet<ReplicaId> = mirrors.flat_map(|mirror| mirror.replicas.keys().copied()).collect();
    stored.retain(|it| !known.contains(&it.replica));
    if !stored.is_empty() {
        let ops = state.jobs_in_progress().flat_map(|job| &job.ops);
        let records: String = ops.map(|op| json!(op.steps).to_string()).collect();
        stored.retain(|it| !records.contains(&it.replica.to_string()));
    }
    stored
}

/// Returns what their removal destroys. After a restore, an orphan may have the only copy of the newest writes.
pub fn preview(node: &str, orphans: &[StoredReplica]) -> Preview {
    let mut preview = Preview::default();
    preview.say(format!("Node {node} has {} orphaned replica(s).", orphans.len()));
    for orphan in orphans {
        preview.about(orphan.replica, format!("Lost: {} ({} MiB).", orphan.path, orphan.size_mib));
    }
    preview
}

pub(crate) async fn remove(ctx: &Context, name: &str) -> Result<Vec<StoredReplica>, Halt> {
    let node = find_node(&ctx.state(), name)?;
    let orphans = ctx.step("check", || find(ctx, node)).await?;
    confirmation::announce(ctx, &preview(name, &orphans)).await?;
    if ctx.is_dry_run() {
        ctx.log(crate::preflight::DRY_RUN_PASSED).await?;
        return Ok(orphans);
    }
    for orphan in &orphans {
        ctx.call(node, calls::RemoveOrphan(orphan.clone())).await?;
    }
    Ok(orphans)
}
