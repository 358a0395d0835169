//! Orphaned replicas, which belong to no instance. They remain when a node is unreachable while an instance is removed
//! or its replicas are replaced.

use std::collections::BTreeSet;

use model::{DiskTemplate, NodeId, ReplicaId};
use protocol::agent::{Call, StoredReplica, calls};
use serde_json::{Value, json};

use crate::context::{Context, Halt};
use crate::ops::find_node;

async fn find(ctx: &Context, node: NodeId) -> Result<Vec<StoredReplica>, Halt> {
    let volumes = ctx.state().cluster.as_ref().map_or_else(String::new, |it| it.storage_dir(DiskTemplate::Plain));
    let mut stored = ctx.call(node, calls::StoredReplicas { volumes }).await?;
    // Read the state after the reply: a replica is in its job's step records from before its creation until an instance
    // has it.
    let state = ctx.state();
    let mirrors = state.instances.values().flat_map(|it| &it.disks).filter_map(|disk| disk.mirror.as_ref());
    let known: BTreeSet<ReplicaId> = mirrors.flat_map(|mirror| mirror.replicas.keys().copied()).collect();
    stored.retain(|it| !known.contains(&it.replica));
    if !stored.is_empty() {
        let ops = state.jobs_in_progress().flat_map(|job| &job.ops);
        let records: String = ops.map(|op| json!(op.steps).to_string()).collect();
        stored.retain(|it| !records.contains(&it.replica.to_string()));
    }
    Ok(stored)
}

/// Returns the `verify` warnings for a node's orphans.
pub async fn warnings(ctx: &Context, node: NodeId) -> Result<Vec<String>, Halt> {
    let state = ctx.state();
    let is_asked = Call::StoredReplicas { volumes: String::new() }.since() <= state.level;
    let Some(name) = state.nodes.get(&node).filter(|it| is_asked && !it.is_witness()).map(|it| &it.name) else {
        return Ok(Vec::new());
    };
    let text = |StoredReplica { path, size_mib, .. }| {
        format!(
            "replica {path} ({size_mib} MiB) belongs to no instance; 'cardume disk remove-orphans {name}' deletes it"
        )
    };
    match find(ctx, node).await {
        Ok(orphans) => Ok(orphans.into_iter().map(text).collect()),
        Err(Halt::Failed(failure)) => Ok(vec![format!("its replicas could not be listed: {}", failure.text)]),
        Err(halt) => Err(halt),
    }
}

pub async fn remove(ctx: &Context, name: &str) -> Result<Value, Halt> {
    let node = find_node(&ctx.state(), name)?;
    let orphans = ctx.step("check", || find(ctx, node)).await?;
    ctx.log(format!("Node {name} has {} orphaned replica(s)", orphans.len())).await?;
    for orphan in &orphans {
        ctx.log(format!("* {} ({} MiB)", orphan.path, orphan.size_mib)).await?;
    }
    for orphan in &orphans {
        ctx.call(node, calls::RemoveOrphan(orphan.clone())).await?;
    }
    Ok(json!(orphans))
}
