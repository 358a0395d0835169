//! `OP_NODE_QUERY_STORAGE` and `OP_NODE_QUERYVOLS`: where disks are, and what is free.

use std::time::Duration;

use model::{NodeId, State};
use opcodes::Failure;
use opcodes::op::{NodeQueryStorage, NodeQueryVols};
use serde_json::{Value, json};

use super::{find_node, mirrors, wrong_input};
use crate::agent::{Call, Reply};
use crate::context::{Context, Halt};

/// How long a node may take to look at its space.
const LOOK: Duration = Duration::from_secs(10);

/// The nodes that are named, or all that run instances; in natural order.
fn chosen(state: &State, names: &[String]) -> Result<Vec<(NodeId, String)>, Failure> {
    let mut nodes: Vec<(NodeId, String)> = match names {
        [] => state.nodes.iter().filter(|(_, it)| it.vm_capable).map(|(id, it)| (*id, it.name.clone())).collect(),
        _ => names.iter().map(|name| Ok((find_node(state, name)?, name.clone()))).collect::<Result<_, Failure>>()?,
    };
    nodes.sort_by(|(_, one), (_, other)| opcodes::format::natural_cmp(one, other));
    Ok(nodes)
}

/// The columns that are asked for, of what there is.
fn row(fields: &[String], values: &Value) -> Result<Value, Failure> {
    let value = |field: &String| {
        let known = values.get(field).cloned();
        known.ok_or_else(|| wrong_input(format!("Unknown output field '{field}'")))
    };
    fields.iter().map(value).collect::<Result<Vec<_>, _>>().map(Value::from)
}

/// The folder for files, or the volume group.
pub async fn storage(ctx: &Context, op: NodeQueryStorage) -> Result<Value, Halt> {
    let state = ctx.state();
    let cluster = state.cluster.as_ref().ok_or_else(Failure::not_a_cluster)?;
    let kind = op.storage_type.as_deref().unwrap_or("file");
    let place = match kind {
        "file" => &cluster.file_storage_dir,
        "lvm-vg" if cluster.volume_group.is_empty() => return Ok(json!([])),
        "lvm-vg" => &cluster.volume_group,
        _ => {
            return Err(
                wrong_input(format!("Storage of type '{kind}' is not listed, only 'file' and 'lvm-vg' are")).into()
            );
        }
    };
    let mut rows = Vec::new();
    for (node, name) in chosen(&state, &op.nodes)? {
        if state.nodes[&node].offline {
            continue;
        }
        let facts = match ctx.call_briefly(node, Call::facts_soon(&state), LOOK).await {
            Ok(Reply::Facts(facts)) => facts,
            Ok(other) => return Err(super::instance::unexpected(&other)),
            Err(Halt::Failed(failure)) => {
                ctx.warn(failure.text).await?;
                continue;
            }
            Err(halt) => return Err(halt),
        };
        if op.name.as_deref().is_some_and(|wanted| wanted != place) {
            continue;
        }
        let (size, free) = match kind {
            "file" => (facts.disk_total_mib, facts.disk_free_mib),
            _ => (facts.volumes_total_mib, facts.volumes_free_mib),
        };
        let values = json!({
            "node": name, "type": kind, "name": place, "size": size, "used": size.saturating_sub(free), "free": free,
            "allocatable": true,
        });
        rows.push(row(&op.output_fields, &values)?);
    }
    Ok(rows.into())
}

/// The disks that are on nodes, as the cluster knows them.
pub fn volumes(ctx: &Context, op: &NodeQueryVols) -> Result<Value, Halt> {
    let state = ctx.state();
    let mut rows = Vec::new();
    for (node, name) in chosen(&state, &op.nodes)? {
        let mut instances: Vec<_> = state.instances.values().collect();
        instances.sort_by(|one, other| opcodes::format::natural_cmp(&one.name, &other.name));
        for instance in instances {
            let folder =
                state.cluster.as_ref().map_or_else(String::new, |cluster| cluster.folder(instance.disk_template));
            let folder = if folder.is_empty() { "replicas".to_owned() } else { folder };
            for disk in instance.disks.iter().filter(|disk| mirrors::holders(instance, disk).contains(&node)) {
                let values = json!({
                    "node": name, "phys": folder, "vg": instance.disk_template.name(), "name": disk.id.to_string(),
                    "size": disk.size_mib, "instance": instance.name,
                });
                rows.push(row(&op.output_fields, &values)?);
            }
        }
    }
    Ok(rows.into())
}
