//! Creating and growing a disk on its nodes. The new space of a logical volume is zeroed first, which can take hours.

use std::time::Duration;

use model::capabilities::StorageKind;
use model::{Instance, Level, NodeId, State};
#[cfg(doc)]
use protocol::agent::Call;
use protocol::agent::{DiskRef, NodeRpc, calls};

use super::{mirrors, spec};
use crate::context::{Context, Halt};
use crate::ops::wrong_state;

/// How long a call may take besides its zeroing: LVM waits for its locks and for udev, and the device is synced.
const LVM_TIMEOUT: Duration = Duration::from_secs(300);
/// Shortest time between two lines of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// A disk and the nodes that hold it.
pub type StoredDisk = (DiskRef, Vec<NodeId>);

/// Returns the disks of an instance, which need not be in the state.
pub fn of(state: &State, instance: &Instance) -> Vec<StoredDisk> {
    spec::disks(state, instance)
        .into_iter()
        .map(|disk| (disk.clone(), mirrors::holders(instance, &disk.disk)))
        .collect()
}

/// Like [`of`], for creating them. An instance with a fill map gets its zeroes while it is filled.
pub fn of_new(state: &State, instance: &Instance) -> Vec<StoredDisk> {
    let mut disks = of(state, instance);
    for (new, _) in &mut disks {
        new.unzeroed =
            instance.fill_map().is_some() && model::fill::starts_unzeroed(state, instance.disk_template, &new.disk);
    }
    disks
}

/// Returns an instance with the sizes that a copy of its disks needs. Its guest sees all of a `plain` volume, which LVM
/// rounds up to whole extents.
///
/// A file or image is larger than recorded only after a failed growth or a change by hand. That is refused, because
/// it is unknown which of the two sizes a running guest has.
pub async fn measured(ctx: &Context, instance: &Instance) -> Result<Instance, Halt> {
    let (state, mut measured) = (ctx.state(), instance.clone());
    let (name, template) = (&instance.name, instance.disk_template);
    if template.is_mirrored() || state.level < Level::WHOLE_DISKS {
        return Ok(measured);
    }
    // The formats of the state disks have a fixed size.
    for stored in spec::disks(&state, instance).into_iter().filter(|stored| stored.disk.role.is_none()) {
        let (index, recorded_mib) = (stored.index, stored.disk.size_mib);
        let size_mib = ctx.call(instance.primary, calls::MeasureDisk(stored)).timeout(LVM_TIMEOUT).await?;
        if size_mib > recorded_mib && !template.is_stored_in(StorageKind::Volumes) {
            return Err(wrong_state(format!(
                "Disk {index} of instance '{name}' has {size_mib} MiB, but a copy would take only the recorded \
                 {recorded_mib} MiB. Nothing was changed; record its size with \
                 'cardume instance grow-disk --absolute {name} {index} {size_mib}m'"
            ))
            .into());
        }
        measured.disks[index].size_mib = size_mib.max(recorded_mib);
    }
    Ok(measured)
}

/// Creates each disk on each of its nodes, a step each.
pub async fn create_all(ctx: &Context, disks: &[StoredDisk]) -> Result<(), Halt> {
    for (disk, nodes) in disks {
        for node in nodes {
            ctx.step(&format!("disk-{}-{node}", disk.index), || create(ctx, *node, disk)).await?;
        }
    }
    Ok(())
}

/// Creates each disk on one node, a step each.
pub async fn create_on(ctx: &Context, node: NodeId, disks: &[DiskRef]) -> Result<(), Halt> {
    for disk in disks {
        ctx.step(&format!("disk-{}", disk.index), || create(ctx, node, disk)).await?;
    }
    Ok(())
}

/// [`Call::CreateDisk`].
pub async fn create(ctx: &Context, node: NodeId, disk: &DiskRef) -> Result<(), Halt> {
    let size_mib = disk.disk.size_mib;
    zero(ctx, node, disk, size_mib, size_mib).await?;
    finish(ctx, node, disk, size_mib, calls::CreateDisk(disk.clone())).await
}

/// Returns the node that removes a disk of `holder`. If that is down, any other with access can remove an RBD image.
pub fn remover(state: &State, disk: &DiskRef, holder: NodeId) -> NodeId {
    let is_able = |node: &NodeId| {
        state.ceph.is_open(*node) && state.nodes.get(node).is_some_and(|node| !node.dead && !node.offline)
    };
    let others =
        disk.pools.iter().filter(|pool| pool.ceph_pool().is_some()).flat_map(|pool| state.nodes_with_pool(pool));
    std::iter::once(holder).chain(others).find(is_able).unwrap_or(holder)
}

/// Returns how long a node may take to remove a disk. Ceph's client deletes each object of an image itself.
pub fn removal_timeout(disk: &DiskRef) -> Duration {
    Duration::from_secs(if disk.template.is_in_ceph() { 3600 } else { 30 })
}

/// Removes a disk that no instance has. A failure is only a warning, which says how to remove the disk later.
pub async fn discard(ctx: &Context, node: NodeId, disk: &DiskRef) -> Result<(), Halt> {
    let node = remover(&ctx.state(), disk, node);
    let removed = ctx.call(node, calls::RemoveDisk(disk.clone())).timeout(removal_timeout(disk)).await;
    let (node, DiskRef { index, instance, file_storage_dir, .. }) = (ctx.state().node_name(node), disk);
    let advice = match &disk.adopt {
        Some(volume) => format!("If its volume is still named after {}, rename it to '{volume}'", disk.disk.id),
        None if disk.template.is_mirrored() => format!("If it is left, run 'cardume disk remove-orphans {node}'"),
        None if disk.template.is_in_ceph() => {
            format!("If it is left, delete the RBD image {}", model::ceph::image_name(disk.disk.id))
        }
        None => format!("If it is left, delete '{}.*' under {file_storage_dir} there", disk.disk.id),
    };
    let warning = |why| format!("Could not remove disk {index} of '{instance}' on node '{node}': {why}. {advice}");
    ctx.or_warn(removed, warning).await.map(drop)
}

/// [`Call::GrowDisk`] on each node, a step each.
pub async fn grow(ctx: &Context, nodes: &[NodeId], disk: &DiskRef, size_mib: u64) -> Result<(), Halt> {
    let (step, new_mib) = (|node| format!("grow-{node}"), size_mib.saturating_sub(disk.disk.size_mib));
    // Zero all volumes before any replica grows, so that a cancelled job does not leave them with different sizes.
    if !nodes.iter().any(|node| ctx.is_done(&step(*node))) {
        for node in nodes {
            zero(ctx, *node, disk, size_mib, new_mib).await?;
        }
    }
    for node in nodes {
        let call = calls::GrowDisk { disk: disk.clone(), size_mib };
        ctx.step(&step(*node), || finish(ctx, *node, disk, new_mib, call)).await?;
    }
    Ok(())
}

/// Returns whether [`Call::ZeroVolume`] has to prepare the disk.
fn needs_zeroing(disk: &DiskRef) -> bool {
    // A replica without a volume group is a file, and an adopted volume keeps its data.
    !disk.file_storage_dir.is_empty() && disk.adopt.is_none() && disk.template.capabilities().needs_zeroing
}

/// Sends the final RPC. It zeroes whatever is left, so the timeout allows for 1 MiB/s.
async fn finish(
    ctx: &Context,
    node: NodeId,
    disk: &DiskRef,
    new_mib: u64,
    call: impl NodeRpc<Response = ()>,
) -> Result<(), Halt> {
    match needs_zeroing(disk) {
        true => ctx.call(node, call).timeout(LVM_TIMEOUT + Duration::from_secs(new_mib)).await,
        false => ctx.call(node, call).await,
    }
}

/// Has the volume zeroed piece by piece, so that the job shows progress and can be cancelled in between.
async fn zero(ctx: &Context, node: NodeId, disk: &DiskRef, size_mib: u64, new_mib: u64) -> Result<(), Halt> {
    if !needs_zeroing(disk) {
        return Ok(());
    }
    let name = ctx.state().node_name(node);
    // A guest sees all of a `plain` volume, but policies and quotas count the recorded size, so the two must not stay apart.
    let is_cancellable = !disk.template.is_stored_in(StorageKind::Volumes) || size_mib == disk.disk.size_mib;
    // The time and the remaining MiB at the first reply and at the last progress line.
    let (mut first, mut logged) = (None, None);
    loop {
        let call = calls::ZeroVolume { disk: disk.clone(), size_mib };
        let left = if is_cancellable {
            ctx.call(node, call).timeout(LVM_TIMEOUT).run_to_completion().await?
        } else {
            ctx.call(node, call).timeout(LVM_TIMEOUT).await?
        };
        if left == 0 {
            return Ok(());
        }
        let now = Duration::from_micros(ctx.now().0);
        let percent = |left: u64| new_mib.saturating_sub(left) * 100 / new_mib.max(1);
        let (began, left_then) = *first.get_or_insert((now, left));
        let (logged_at, left_logged) = *logged.get_or_insert((now, left));
        if now.abs_diff(logged_at) >= PROGRESS_INTERVAL && percent(left) > percent(left_logged) {
            logged = Some((now, left));
            let seconds = now.saturating_sub(began).as_secs() * left / left_then.saturating_sub(left).max(1);
            let (index, done, minutes, seconds) = (disk.index, percent(left), seconds / 60, seconds % 60);
            ctx.log(format!(" - INFO: - disk/{index} on {name}: {done}% zeroed, {minutes}m {seconds}s remaining"))
                .await?;
        }
    }
}
