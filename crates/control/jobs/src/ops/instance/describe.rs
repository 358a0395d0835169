//! `OP_INSTANCE_QUERY_DATA`: what `gnt-instance info` shows, with the keys that clients of Ganeti's API read.

use std::collections::BTreeMap;
use std::time::Duration;

use model::{Disk, Instance, Nic, NodeId, State};
use protocol::agent::calls;
use protocol::op::InstanceQueryData;
use protocol::wire::MIRROR_PORT;
use serde_json::{Value, json};

use super::{current_run, find};
use crate::context::{Context, Halt};

/// Timeout for asking a node whether a guest is running.
const RUN_QUERY_TIMEOUT: Duration = Duration::from_secs(1);

pub async fn instances(ctx: &Context, op: InstanceQueryData) -> Result<BTreeMap<String, Value>, Halt> {
    let state = ctx.state();
    let mut chosen = op.instances.iter().map(|name| find(&state, name)).collect::<Result<Vec<_>, _>>()?;
    if chosen.is_empty() {
        chosen.extend(state.instances.values());
    }
    let mut described = BTreeMap::new();
    for instance in chosen {
        let runs = if op.is_static { None } else { runs(ctx, &state, instance).await };
        described.insert(instance.name.clone(), describe(&state, instance, runs));
    }
    Ok(described)
}

/// Returns whether the guest is running, or `None` if its node does not answer.
async fn runs(ctx: &Context, state: &State, instance: &Instance) -> Option<bool> {
    let Some(run) = current_run(state, instance) else { return Some(false) };
    let request = calls::QueryRun { hypervisor: instance.hypervisor.clone(), run };
    ctx.call(instance.primary, request)
        .timeout(RUN_QUERY_TIMEOUT)
        .once()
        .raw_reply()
        .await
        .ok()
        .map(|live| live.is_some())
}

fn describe(state: &State, instance: &Instance, runs: Option<bool>) -> Value {
    let group_name = |node| Some(&state.groups.get(&state.group_of(node)?)?.name);
    let secondaries = |of: &dyn Fn(NodeId) -> Value| instance.secondaries.iter().copied().map(of).collect::<Value>();
    let nic = |nic: &Nic| {
        let params = state.nicparams_of(instance, nic);
        let [mode, link, vlan] = ["mode", "link", "vlan"].map(|name| params.get(name));
        let network = nic.network.and_then(|id| state.networks.get(&id)).map(|network| json!({"name": network.name}));
        json!([nic.name, nic.uuid, nic.ip, nic.mac, mode, link, vlan, nic.network, network])
    };
    let disk = |(index, disk): (usize, &Disk)| {
        let drbd_info = disk.mirror.as_ref().map(|mirror| {
            let minor = mirror.kernel.as_ref().map(|kernel| kernel.minor);
            json!({
                "primary_node": state.node_name(instance.primary), "primary_minor": minor,
                "secondary_node": instance.secondaries.first().map(|node| state.node_name(*node)),
                "secondary_minor": minor, "port": mirror.kernel.as_ref().map_or(MIRROR_PORT, |kernel| kernel.port),
            })
        });
        json!({
            "iv_name": format!("disk/{index}"), "dev_type": instance.disk_template, "size": disk.size_mib,
            "mode": disk.access, "name": disk.name, "uuid": disk.id, "children": [], "spindles": null,
            "drbd_info": drbd_info, "logical_id": [], "pstatus": null, "sstatus": null,
        })
    };
    json!({
        "name": instance.name,
        "uuid": instance.id,
        "serial_no": instance.serial_no,
        "ctime": instance.ctime.seconds(),
        "mtime": instance.mtime.seconds(),
        "config_state": instance.want.as_str(),
        "run_state": runs.map(|runs| if runs { "up" } else { "down" }),
        "pnode": state.node_name(instance.primary),
        "pnode_group_uuid": state.group_of(instance.primary),
        "pnode_group_name": group_name(instance.primary),
        "snodes": secondaries(&|node| json!(state.node_name(node))),
        "snodes_group_uuids": secondaries(&|node| json!(state.group_of(node))),
        "snodes_group_names": secondaries(&|node| json!(group_name(node))),
        "os": instance.os,
        "hypervisor": instance.hypervisor,
        "network_port": instance.network_port,
        "nics": instance.nics.iter().map(nic).collect::<Value>(),
        "disk_template": instance.disk_template,
        "disks": instance.guest_disks().enumerate().map(disk).collect::<Value>(),
        "hv_instance": instance.hvparams,
        "hv_actual": state.hvparams_of(instance, &instance.hvparams),
        "be_instance": instance.beparams,
        "be_actual": state.filled_beparams(&instance.beparams),
        "os_instance": instance.osparams,
        "os_actual": state.osparams_of(instance),
    })
}
