//! Changes to an instance's list of disks: adding, removing, renaming, and changing the access mode.

use model::{DiskAccess, DiskTemplate, Instance, InstanceChange, NewStorage, NodeId, Params, State};
use protocol::Failure;
use protocol::op::{DiskChange, DiskRequest, InstanceSetParams, ListAction};

use super::state_disks;
use crate::context::{Context, Halt};
use crate::ops::common::mirrors::{self, check_disk_space, holders, nodes_of};
use crate::ops::common::spec::disks;
use crate::ops::common::swap::{Plan, check_unused};
use crate::ops::instance::create::{MAX_DISKS, new_disk};
use crate::ops::wrong_input;

/// Validates and plans the changes, and the state disks that the instance's new `hvparams` need. Appends their
/// descriptions, in Ganeti's format, to `summary`.
pub async fn plan(
    ctx: &Context,
    state: &State,
    instance: &Instance,
    hvparams: &Params,
    op: &InstanceSetParams,
    summary: &mut Vec<(String, String)>,
) -> Result<Plan, Halt> {
    let (name, template) = (&instance.name, instance.disk_template);
    if template == DiskTemplate::Diskless {
        return Err(
            wrong_input(format!("Disk operations not supported for diskless instances, such as '{name}'")).into()
        );
    }
    let mut next = Instance { hvparams: hvparams.clone(), ..instance.clone() };
    for change in &op.disks {
        apply(ctx, state, &mut next, change, summary)?;
    }
    let given = next.disks.len();
    state_disks::add_missing(ctx, state, &mut next)?;
    for (index, disk) in next.disks.iter().enumerate().skip(given) {
        summary.extend(disk.role.map(|role| (format!("disk/{index}"), format!("add:empty, for {}", role.content()))));
    }
    match next.guest_disks().count() {
        0 => return Err(wrong_input(format!("Instance '{name}' needs at least one disk")).into()),
        count if count > MAX_DISKS => {
            return Err(
                wrong_input(format!("Too many disks ({count}): an instance can have at most {MAX_DISKS}")).into()
            );
        }
        _ => {}
    }
    let had = |id| instance.disks.iter().any(|disk| disk.id == id);
    let needs_a_stop = op.disks.iter().any(|change| match change.action {
        // A hot-plugged disk is always placed last, so the guest would find it at another position after a takeover.
        ListAction::Add => op.hotplug != Some(false) && !next.guest_disks().is_sorted_by_key(|disk| !had(disk.id)),
        ListAction::Remove => op.hotplug == Some(false),
        ListAction::Modify => change.disk.mode.is_some(),
    });
    let removes_state = instance.disks.iter().any(|disk| disk.role.is_some() && !next.disks.contains(disk));
    let under = if needs_a_stop || removes_state {
        None
    } else {
        crate::ops::instance::hotplug::guest(ctx, state, instance).await?
    };
    if under.is_none() {
        check_unused(ctx, instance, "change its disks").await?;
    }
    let fresh: Vec<usize> = (0..next.disks.len()).filter(|index| !had(next.disks[*index].id)).collect();
    let needed: u64 = fresh.iter().map(|index| next.disks[*index].size_mib).sum();
    let holders_of_new: Vec<NodeId> = fresh.first().map_or_else(Vec::new, |index| holders(&next, &next.disks[*index]));
    for node in holders_of_new {
        check_disk_space(state, node, &mirrors::facts(ctx, state, node).await?, template, needed)?;
    }
    let gone = |disk: &protocol::agent::DiskRef| next.disks.iter().all(|it| it.id != disk.disk.id);
    let old: Vec<_> = disks(state, instance).into_iter().filter(gone).collect();
    for disk in &old {
        crate::ops::snapshot::effects::warn_of_removal(ctx, state, instance.id, disk).await?;
    }
    let old = old.into_iter().map(|disk| (disk.clone(), holders(instance, &disk.disk))).collect();
    let storage = NewStorage { template, disks: next.disks, primary: None, secondaries: next.secondaries };
    Ok(Plan { id: instance.id, storage, change: InstanceChange { under, ..InstanceChange::default() }, fresh, old })
}

fn apply(
    ctx: &Context,
    state: &State,
    next: &mut Instance,
    change: &DiskChange,
    summary: &mut Vec<(String, String)>,
) -> Result<(), Failure> {
    // The state disks come last, and are meant only by their explicit index.
    let is_explicit = change.action != ListAction::Add && change.index >= 0;
    let count = if is_explicit { next.disks.len() } else { next.guest_disks().count() };
    let index = crate::ops::instance::modify::resolve_index(change.action, change.index, count, "disk")?;
    let new = &change.disk;
    let name = new.name.clone().filter(|name| name != "none");
    let mode = |mode| if mode == DiskAccess::Ro { "ro" } else { "rw" };
    if change.action != ListAction::Add && (new.size.is_some() || new.vg.is_some()) {
        return Err(wrong_input(format!(
            "Only name and mode of disk {index} can be changed; to grow it, run 'gnt-instance grow-disk {} {index} \
             AMOUNT'",
            next.name
        )));
    }
    match change.action {
        ListAction::Add => {
            let size = new.size.filter(|size| *size > 0);
            let size = size.ok_or_else(|| wrong_input("A new disk needs a size of at least 1 MiB"))?;
            if new.vg.is_some() && next.disk_template != DiskTemplate::Plain {
                let template = next.disk_template;
                return Err(wrong_input(format!("'vg' is for disks of the template plain, not {template}")));
            }
            let request = DiskRequest {
                size,
                mode: new.mode.unwrap_or_default(),
                name,
                vg: new.vg.clone(),
                ..DiskRequest::default()
            };
            let disk = new_disk(ctx, state, next.disk_template, &nodes_of(next), &request);
            summary.push((format!("disk/{index}"), format!("add:size={size},mode={}", mode(disk.access))));
            next.disks.insert(index, disk);
        }
        ListAction::Remove => {
            next.disks.remove(index);
            summary.push((format!("disk/{index}"), "remove".into()));
        }
        ListAction::Modify => {
            state_disks::check_modifiable(next, index)?;
            let disk = &mut next.disks[index];
            if let Some(access) = new.mode {
                disk.access = access;
                summary.push((format!("disk.mode/{index}"), mode(access).into()));
            }
            if let Some(given) = &new.name {
                disk.name = name;
                summary.push((format!("disk.name/{index}"), given.clone()));
            }
        }
    }
    Ok(())
}
