//! Node storage: listing disks and free space, and maintaining volume groups.

use std::collections::BTreeMap;
use std::convert::identity;
use std::time::Duration;

use model::{DiskId, Level, NodeId, State};
use protocol::Failure;
use protocol::agent::{StorageUnit, calls};
use protocol::op::{NodeModifyStorage, NodeQueryStorage, NodeQueryVols, RepairNodeStorage};
use protocol::usage::nearest_mib;
use serde_json::{Value, json};

use crate::context::{Context, Halt};
use crate::ops::common::mirrors;
use crate::ops::{find_node, wrong_input};

const STORAGE_TYPES: [&str; 3] = ["file", "lvm-vg", "lvm-pv"];
const STORAGE_QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// The nodes that are named, or all that run instances; in natural order.
fn selected_nodes(state: &State, names: &[String]) -> Result<Vec<(NodeId, String)>, Failure> {
    let mut nodes: Vec<(NodeId, String)> = match names {
        [] => state.nodes.iter().filter(|(_, it)| it.vm_capable).map(|(id, it)| (*id, it.name.clone())).collect(),
        _ => names.iter().map(|name| Ok((find_node(state, name)?, name.clone()))).collect::<Result<_, Failure>>()?,
    };
    nodes.sort_by(|(_, one), (_, other)| protocol::format::natural_cmp(one, other));
    Ok(nodes)
}

/// Selects the requested columns from `values`.
fn row(fields: &[String], values: &Value) -> Result<Vec<Value>, Failure> {
    let value = |field: &String| {
        let known = values.get(field).cloned();
        known.ok_or_else(|| wrong_input(format!("Unknown output field '{field}'")))
    };
    fields.iter().map(value).collect()
}

/// Returns a node's storage units of one type.
async fn units(ctx: &Context, node: NodeId, kind: &str) -> Result<Vec<StorageUnit>, Halt> {
    let state = ctx.state();
    let cluster = state.cluster.as_ref().ok_or_else(Failure::not_a_cluster)?;
    let name = if kind == "file" { &cluster.file_storage_dir } else { &cluster.volume_group }.clone();
    if name.is_empty() {
        return Ok(Vec::new());
    }
    if kind == "lvm-pv" {
        return ctx
            .call(node, calls::PhysicalVolumes { group: name })
            .timeout(STORAGE_QUERY_TIMEOUT)
            .retry_briefly()
            .await;
    }
    let facts = ctx.call(node, calls::Facts::quick(&state)).timeout(STORAGE_QUERY_TIMEOUT).retry_briefly().await?;
    let (size_mib, free_mib) = match kind {
        "file" => (facts.disk_total_mib, facts.disk_free_mib),
        _ => (facts.volumes_total_mib, facts.volumes_free_mib),
    };
    Ok(vec![StorageUnit { name, size_mib, free_mib, allocatable: true }])
}

fn check_kind(kind: &str, known: &[&str], done: &str) -> Result<(), Failure> {
    match known.contains(&kind) {
        true => Ok(()),
        false => Err(wrong_input(format!("Storage of type '{kind}' can't be {done}, only {}", known.join(", ")))),
    }
}

/// Lists the file storage directory, the volume group or its physical volumes.
pub async fn storage(ctx: &Context, op: NodeQueryStorage) -> Result<Vec<Vec<Value>>, Halt> {
    let (state, kind) = (ctx.state(), op.storage_type.as_deref().unwrap_or("file"));
    check_kind(kind, &STORAGE_TYPES, "listed")?;
    let mut rows = Vec::new();
    for (node, name) in selected_nodes(&state, &op.nodes)? {
        if state.nodes[&node].offline {
            continue;
        }
        let listed = units(ctx, node, kind).await;
        let found = ctx.or_warn(listed, identity).await?.unwrap_or_default();
        for unit in found.iter().filter(|unit| op.name.as_ref().is_none_or(|wanted| *wanted == unit.name)) {
            let values = json!({
                "node": name, "type": kind, "name": unit.name, "size": unit.size_mib, "free": unit.free_mib,
                "used": unit.size_mib.saturating_sub(unit.free_mib), "allocatable": unit.allocatable,
            });
            rows.push(row(&op.output_fields, &values)?);
        }
    }
    Ok(rows)
}

/// Looks up a storage unit that belongs to the cluster. Other storage on a node is never touched.
async fn unit(ctx: &Context, node: &str, kind: &str, name: &str) -> Result<(NodeId, StorageUnit), Halt> {
    let id = find_node(&ctx.state(), node)?;
    let found = units(ctx, id, kind).await?.into_iter().find(|unit| unit.name == name);
    let missing =
        || wrong_input(format!("'{name}' is not among what 'cardume node list-storage -t {kind} {node}' shows"));
    Ok((id, found.ok_or_else(missing)?))
}

pub async fn modify(ctx: &Context, op: NodeModifyStorage) -> Result<(), Halt> {
    if op.changes.is_empty() && STORAGE_TYPES.contains(&op.storage_type.as_str()) {
        unit(ctx, &op.node_name, &op.storage_type, &op.name).await?;
        ctx.log(" - INFO: No changes to perform").await?;
        return Ok(());
    }
    check_kind(&op.storage_type, &["lvm-pv"], "modified")?;
    let (Some(&allocatable), 1) = (op.changes.get("allocatable"), op.changes.len()) else {
        return Err(wrong_input("Specify 'allocatable'; nothing else can be changed").into());
    };
    let (node, unit) = unit(ctx, &op.node_name, &op.storage_type, &op.name).await?;
    if unit.allocatable != allocatable {
        ctx.call(node, calls::SetAllocatable { device: unit.name, allocatable }).await?;
    }
    Ok(())
}

pub async fn repair(ctx: &Context, op: RepairNodeStorage) -> Result<(), Halt> {
    check_kind(&op.storage_type, &["lvm-vg"], "repaired")?;
    let (node, unit) = unit(ctx, &op.node_name, &op.storage_type, &op.name).await?;
    ctx.call(node, calls::RepairGroup { group: unit.name }).await.map(drop)
}

/// Returns the bytes that disks take on a node, as far as it can tell.
async fn allocations(ctx: &Context, state: &State, node: NodeId) -> Result<BTreeMap<DiskId, u64>, Halt> {
    if state.level < Level::GUEST_USAGE || state.nodes[&node].offline || state.nodes[&node].dead {
        return Ok(BTreeMap::new());
    }
    let held = state.instances.values().filter(|it| it.primary == node || it.secondaries.contains(&node));
    let call = calls::DiskAllocations { instances: held.map(|instance| instance.id).collect() };
    let measured = ctx.call(node, call).timeout(STORAGE_QUERY_TIMEOUT).retry_briefly().await;
    Ok(ctx.or_warn(measured, identity).await?.unwrap_or_default())
}

/// The disks that are on nodes, as the cluster knows them. Only the column `allocated` needs the nodes.
pub async fn volumes(ctx: &Context, op: NodeQueryVols) -> Result<Vec<Vec<Value>>, Halt> {
    let (state, measures) = (ctx.state(), op.output_fields.iter().any(|field| field == "allocated"));
    let mut rows = Vec::new();
    for (node, name) in selected_nodes(&state, &op.nodes)? {
        let allocated = if measures { allocations(ctx, &state, node).await? } else { BTreeMap::new() };
        let mut instances: Vec<_> = state.instances.values().collect();
        instances.sort_by(|one, other| protocol::format::natural_cmp(&one.name, &other.name));
        for instance in instances {
            for disk in instance.disks.iter().filter(|disk| mirrors::holders(instance, disk).contains(&node)) {
                let dir = state.storage_dir(instance.disk_template, disk);
                let dir = if dir.is_empty() { "replicas".to_owned() } else { dir };
                let values = json!({
                    "node": name, "phys": dir, "vg": instance.disk_template.name(), "name": disk.id.to_string(),
                    "size": disk.size_mib, "instance": instance.name,
                    "allocated": allocated.get(&disk.id).copied().map(nearest_mib),
                });
                rows.push(row(&op.output_fields, &values)?);
            }
        }
    }
    Ok(rows)
}
