//! The disks and NICs of an instance.
//!
//! A file's lists are matched with the instance's by position. So that a deleted line can't give one device the settings
//! of the next, a file neither removes nor reorders devices.

use model::capabilities::StorageKind;
use model::{Disk, DiskTemplate, Instance, Nic, State, params};
use protocol::config::Fault;
use protocol::op::OpId;
use serde_json::{Value, json};

use super::Given;
use crate::edit::{Edit, clearing, fault, typed};
use crate::keys::check_parameters;
use crate::values::{delta, is_unset, items, merged, only, tidy, without};

/// Returns the disks that the guest sees as such, each with its index.
fn guest_disks(instance: &Instance) -> impl Iterator<Item = (usize, &Disk)> {
    instance.disks.iter().enumerate().filter(|(_, disk)| disk.role.is_none())
}

pub(super) fn export_disks(state: &State, instance: &Instance) -> Value {
    let export = |(_, disk): (usize, &Disk)| {
        let pool = state.pools.get(&disk.pool).map(|pool| &pool.name);
        let settings = json!({"size": disk.size_mib, "mode": disk.access, "name": disk.name, "pool": pool, "vg": disk.volume_group});
        merged(&settings, &json!(disk.identity))
    };
    guest_disks(instance).map(export).collect()
}

pub(super) fn export_nics(state: &State, instance: &Instance) -> Value {
    let export = |nic: &Nic| {
        let network = nic.network.and_then(|id| state.networks.get(&id)).map(|network| &network.name);
        merged(&json!({"mac": nic.mac, "ip": nic.ip, "name": nic.name, "network": network}), &json!(nic.params))
    };
    instance.nics.iter().map(export).collect()
}

pub(super) fn normalise(Given { state, old, given }: &Given<'_>, new: &mut Value) -> Result<(), Fault> {
    for (index, disk) in list(new, "disks").enumerate() {
        let old = &old["disks"][index];
        if !old.is_null() {
            *disk = without(disk, "image adopt");
        }
        // A disk in the default pool of its template has no `pool`.
        if state.all_pools().iter().any(|pool| pool.id.is_implicit() && disk["pool"] == pool.name) {
            disk["pool"] = Value::Null;
        }
        keep_chosen(disk, old, "serial", "auto");
        clear(disk, "name serial device_id wwn");
    }
    for (index, nic) in list(new, "nics").enumerate() {
        let (old, given) = (&old["nics"][index], &given["nics"][index]);
        clear(nic, "name ip network");
        if nic["ip"] == "automatic" {
            nic["ip"] = match (nic["network"].is_null(), old["network"].is_null()) {
                (false, _) => json!("pool"),
                (true, true) => old["ip"].clone(),
                (true, false) => Value::Null,
            };
        }
        if nic["network"] == old["network"] {
            keep_chosen(nic, old, "ip", "pool");
        } else {
            for key in ["mode", "link", "ip"].into_iter().filter(|key| given.get(key).is_none()) {
                nic[key] = Value::Null;
            }
        }
        keep_chosen(nic, old, "mac", "auto");
        nic["mac"] = json!(nic["mac"].as_str().map(str::to_ascii_lowercase));
        let mut nicparams = only(nic, "mode link vlan");
        check_parameters(params::NIC, &mut nicparams).map_err(|why| fault(&format!("nics/{index}"), why))?;
        *nic = merged(nic, &nicparams);
    }
    Ok(())
}

fn list<'a>(settings: &'a mut Value, key: &str) -> impl Iterator<Item = &'a mut Value> + use<'a> {
    settings.get_mut(key).and_then(Value::as_array_mut).into_iter().flatten()
}

/// Where `word` lets the cluster choose a value, the one that it has chosen is no difference.
fn keep_chosen(device: &mut Value, old: &Value, key: &str, word: &str) {
    if device[key] == word && !old[key].is_null() {
        device[key] = old[key].clone();
    }
}

fn clear(device: &mut Value, keys: &str) {
    for key in keys.split_ascii_whitespace() {
        if device[key] == "none" {
            device[key] = Value::Null;
        }
    }
}

/// Returns each device of a list as it is, or `null`, and as it should be.
fn pairs(edit: &Edit<'_>, key: &str, option: &str) -> Result<Vec<(Value, Value)>, Fault> {
    let (old, new) = (items(&edit.old[key]), items(&edit.new[key]));
    if new.len() < old.len() {
        let (count, name) = (old.len(), edit.name);
        let text = format!(
            "The instance has {count}, and a file removes none. Run 'cardume instance modify {option} INDEX:remove {name}'"
        );
        return Err(fault(key, text));
    }
    for (index, device) in new.iter().enumerate() {
        let is_same =
            |other: &Value| ["name", "serial", "mac"].iter().any(|id| !device[id].is_null() && device[id] == other[id]);
        if let Some(found) = old.iter().position(is_same).filter(|_| !old.get(index).is_some_and(is_same)) {
            let text = format!("This is the instance's number {found}. A file keeps the order, and adds at the end");
            return Err(fault(&format!("{key}/{index}"), text));
        }
    }
    Ok(new.iter().enumerate().map(|(index, new)| (old.get(index).cloned().unwrap_or_default(), new.clone())).collect())
}

pub(super) fn change(edit: &mut Edit<'_>, instance: &Value) -> Result<(), Fault> {
    let stored = edit.state.instance_by_name(edit.name).into_iter().flat_map(guest_disks);
    let stored = Vec::from_iter(stored.map(|(index, disk)| (index, disk.id)));
    let disks = pairs(edit, "disks", "--disk")?;
    // Only together can several disks enter or leave Ceph.
    let follows_first = |(old, new): &(Value, Value)| old["pool"] != new["pool"] && new["pool"] == disks[0].1["pool"];
    let move_together = stored.len() > 1 && disks.iter().take(stored.len()).all(follows_first);
    for (position, (old, new)) in disks.into_iter().enumerate() {
        let Some((index, id)) = stored.get(position) else {
            edit.job(OpId::InstanceSetParams, instance, &json!({"disks": [["add", new]]}))?;
            continue;
        };
        let changed = delta(&old, &new);
        if new["size"].as_u64() < old["size"].as_u64() {
            return Err(fault(
                &format!("disks/{position}/size"),
                format!("The disk has {} MiB, and can't shrink", old["size"]),
            ));
        }
        if changed.get("vg").is_some() {
            return Err(fault(&format!("disks/{position}/vg"), "It can't change; give the disk a 'pool' instead"));
        }
        let settings = clearing(&without(&changed, "size pool"), "none");
        if !is_unset(&settings) {
            edit.job(OpId::InstanceSetParams, instance, &json!({"disks": [["modify", index, settings]]}))?;
        }
        if let Some(pool) = changed.get("pool").filter(|_| position == 0 || !move_together) {
            let storage = typed::<DiskTemplate>("disk_template", &edit.old["disk_template"])?.capabilities().storage;
            if !matches!(storage, Some(StorageKind::Replicas | StorageKind::Ceph)) {
                return Err(fault(&format!("disks/{position}/pool"), "Only mirrored disks and those in Ceph can move"));
            }
            edit.job(
                OpId::InstanceMoveDisk,
                instance,
                &json!({"disk": (!move_together).then_some(index), "pool": pool.as_str().unwrap_or("default")}),
            )?;
        }
        if let Some(size) = changed.get("size") {
            // A move to or from Ceph makes a new disk.
            let id = changed.get("pool").is_none().then_some(id);
            edit.job(
                OpId::InstanceGrowDisk,
                instance,
                &json!({"disk": index, "uuid": id, "amount": size, "absolute": true}),
            )?;
        }
    }
    for (index, (old, new)) in
        pairs(edit, "nics", "--net")?.into_iter().enumerate().filter(|(_, (old, new))| old != new)
    {
        let changed = delta(&old, &new);
        // The opcode drops the mode and the link by itself when a NIC enters a network.
        let settings = merged(&tidy(changed.clone()), &clearing(&only(&changed, "name ip network"), "none"));
        let change = if old.is_null() { json!(["add", new]) } else { json!(["modify", index, settings]) };
        edit.job(OpId::InstanceSetParams, instance, &json!({"nics": [change]}))?;
    }
    Ok(())
}
