//! Export and import of instances. An export is a directory on a node with the instance's configuration and its disks,
//! stored as for the `file` template.

pub mod config;
pub mod ganeti;
pub mod import;
pub mod named_exports;
pub mod online;
mod shared_exports;

use model::{AdminState, Command, Disk, DiskId, DiskTemplate, InstanceChange, InstanceId, NodeId};
use protocol::Failure;
use protocol::agent::{CopySource, DiskRef, EXPORTS, calls};
use protocol::op::replies::ExportStatus;
use protocol::op::{BackupExport, BackupRemove, InstanceRemove, InstanceShutdown, InstanceStartup};
use serde::{Deserialize, Serialize};

pub use self::config::Exported;
use crate::context::{ABORT_STEP, Context, Halt, HaltExt};
use crate::ops::common::host_disks::{self, HostDisks, Work};
use crate::ops::common::mirrors::usable_node;
use crate::ops::common::spec::disks;
use crate::ops::common::{copy, damage, volumes};
use crate::ops::instance::{check_online, find, find_id};
use crate::ops::{confirmation, instance, wrong_input, wrong_state};

/// Name of the step that makes the copies an export, and removes an older one.
const FINISH: &str = "export";
/// Name of the step that records a failure of [`deliver`], after which the copies are removed.
const DELIVERY_ABORT_STEP: &str = "delivery-given-up";

/// The recorded plan of an export.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Plan {
    id: InstanceId,
    /// Whether the instance is stopped for the copy, and started again.
    runs: bool,
    /// Whether a capture is copied.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    online: bool,
    from: NodeId,
    to: NodeId,
    exported: Exported,
}

/// Describes the copy of a disk in an export.
fn copy_of(ctx: &Context, disk: &DiskRef) -> DiskRef {
    DiskRef {
        template: DiskTemplate::File,
        file_storage_dir: EXPORTS.into(),
        pools: Vec::new(),
        disk: Disk {
            id: DiskId(ctx.new_uuid()),
            mirror: None,
            volume_group: None,
            pool: model::PoolId::DEFAULT,
            ..disk.disk.clone()
        },
        ..disk.clone()
    }
}

pub async fn export(ctx: &Context, op: BackupExport) -> Result<ExportStatus, Halt> {
    let plan = ctx.step("check", || check(ctx, &op)).await?;
    let failure = ctx.attempt(ABORT_STEP, || copy(ctx, &op, &plan)).await?.err();
    if failure.is_some() {
        host_disks::roll_back(ctx, plan.id, host_disks::LET_GO).await?;
    }
    let stays_down = failure.is_none() && op.remove_instance;
    if !stays_down {
        restart(ctx, &op, &plan).await?;
    }
    let failure = match failure {
        Some(failure) => Some(failure),
        // The job was killed while the guest was restarting.
        None if ctx.was_killed() => Some(crate::killed(ctx.job())),
        None => ctx.attempt(DELIVERY_ABORT_STEP, || deliver(ctx, &plan)).await?.err().map(Failure::after_changes),
    };
    if let Some(failure) = failure {
        if stays_down {
            restart(ctx, &op, &plan).await?;
        }
        if may_be_finished(ctx, &plan).await? {
            ctx.warn("The new export may have replaced the older one already, so its disks are kept").await?;
        } else {
            remove_copies(ctx, plan.from, &plan.exported.disks).await?;
            remove_copies(ctx, plan.to, &sent(ctx, &plan.exported.disks)).await?;
        }
        return Err(failure.into());
    }
    if op.remove_instance {
        ctx.log(format!(" - INFO: Removing instance {}", op.instance_name)).await?;
        let (instance_name, shutdown_timeout) = (op.instance_name, op.shutdown_timeout);
        let remove = InstanceRemove { instance_name, shutdown_timeout, ignore_failures: false };
        instance::remove(&ctx.within("remove"), remove).await?;
    }
    Ok(ExportStatus(true, vec![true; plan.exported.disks.len()]))
}

/// Starts an instance that was stopped for the copy.
async fn restart(ctx: &Context, op: &BackupExport, plan: &Plan) -> Result<(), Halt> {
    if !plan.runs || plan.exported.instance.want != AdminState::Up {
        return Ok(());
    }
    ctx.log(format!(" - INFO: Starting instance {}", op.instance_name)).await?;
    // Record that the instance should be up, even if its node is currently unreachable.
    let up = Box::new(InstanceChange::want(AdminState::Up));
    ctx.commit("wanted", vec![Command::ModifyInstance { instance: plan.id, change: up }]).await?;
    let start = InstanceStartup { instance_name: op.instance_name.clone(), ..InstanceStartup::default() };
    let started = instance::startup(&ctx.within("start"), start).await;
    ctx.or_warn(started, |why| format!("Could not start instance '{}' again: {why}", op.instance_name)).await?;
    Ok(())
}

async fn check(ctx: &Context, op: &BackupExport) -> Result<Plan, Halt> {
    let state = ctx.state();
    let instance = find(&state, &op.instance_name)?;
    let name = &instance.name;
    check_online(&state, instance)?;
    let to = usable_node(&state, &op.target_node, "target")?;
    let online = online::is_requested(op);
    let run = instance::current_run(&state, instance).filter(|_| !online);
    let runs = match run {
        Some(run) => instance::is_running(ctx, instance, run).await?,
        None => false,
    };
    if runs && !op.shutdown {
        return Err(
            wrong_input(format!("Instance '{name}' is running, and can't be removed without a shutdown")).into()
        );
    }
    // The shutdown also releases the run of a guest that has crashed.
    let runs = runs || run.is_some() && op.shutdown && instance.want == AdminState::Up;
    if run.is_some() && !runs {
        return Err(wrong_state(format!(
            "The disks of instance '{name}' are in use on its node; run 'cardume instance deactivate-disks {name}' first"
        ))
        .into());
    }
    let from = if online { online::reader(&state, instance, to) } else { instance.primary };
    damage::check_copy(&state, instance, from)?;
    let replaced = named_exports::read(ctx, name).await?;
    confirmation::announce(ctx, &named_exports::preview(&state, name, Some(instance.id), &replaced)).await?;
    let instance = &volumes::measured(ctx, instance).await?;
    let copies = disks(&state, instance).iter().map(|disk| copy_of(ctx, disk)).collect();
    let exported = Exported::new(&state, instance, copies);
    Ok(Plan { id: instance.id, runs, online, from, to, exported })
}

/// Copies the disks into the export directory on the instance's primary node.
async fn copy(ctx: &Context, op: &BackupExport, plan: &Plan) -> Result<(), Halt> {
    if plan.online {
        return online::copy(ctx, plan).await;
    }
    if plan.runs {
        ctx.log(format!(" - INFO: Shutting down instance {}", op.instance_name)).await?;
        let stop = InstanceShutdown::new(&op.instance_name, op.shutdown_timeout);
        instance::shutdown(&ctx.within("stop"), stop).await?;
    }
    volumes::create_on(ctx, plan.from, &plan.exported.disks).await?;
    let of_instance = disks(&ctx.state(), find_id(&ctx.state(), plan.id)?);
    let mut pairs = Vec::from_iter(of_instance.into_iter().zip(plan.exported.disks.clone()));
    for (from, to) in &mut pairs {
        // The plan has the measured size.
        from.disk.size_mib = to.disk.size_mib;
    }
    copy_disks(ctx, plan.id, plan.from, plan.from, pairs).await
}

/// Copies each pair of disks on the instance's node, attaching the instance's disks first if they are mirrored. The
/// sources are on `holder`; if that is another node, they belong to an export.
async fn copy_disks(
    ctx: &Context,
    id: InstanceId,
    holder: NodeId,
    node: NodeId,
    pairs: Vec<(DiskRef, DiskRef)>,
) -> Result<(), Halt> {
    let needs_run = find_id(&ctx.state(), id)?.disk_template.fences_writers();
    let host = HostDisks::own(ctx, id, Work::Copy, needs_run).await?;
    host.attach().await?;
    for (from, to) in pairs {
        ctx.log(format!("* copying disk/{}...", from.index)).await?;
        let step = format!("copy-{}", from.index);
        let source =
            if holder == node { CopySource::Disk(from) } else { CopySource::Export { node: holder, disk: from } };
        host.step(&step, || copy::to_new_disk(ctx, node, source, to, host.run())).await?;
    }
    host.finish().await
}

/// Sends the copies to the target node and completes the export. An older export of the same name is removed only then.
async fn deliver(ctx: &Context, plan: &Plan) -> Result<(), Halt> {
    let (name, copies) = (&plan.exported.instance.name, &plan.exported.disks);
    let state = ctx.state();
    let online = state.nodes.iter().filter(|(_, node)| node.vm_capable && !node.offline && !node.dead);
    let others = online.map(|(id, _)| *id).chain([plan.from]).filter(|id| *id != plan.to).collect();
    let mut sharing = shared_exports::probe(ctx, &format!("export-{}", plan.id), plan.to, others).await?;
    sharing.insert(plan.to, Ok(true));
    let is_there = sharing.get(&plan.from).cloned().unwrap_or(Ok(false))?;
    if !is_there {
        ctx.log(format!("* sending the export to node {}...", state.node_name(plan.to))).await?;
        send(ctx, plan.from, plan.to, copies).await?;
    }
    // An NFS client may not see yet what another one has written.
    let writer = if is_there { plan.from } else { plan.to };
    let config = config::text(ctx, &plan.exported)?;
    let keep = copies.iter().map(|disk| disk.disk.id).collect();
    let finish = calls::FinishExport { name: name.clone(), config, keep };
    ctx.step(FINISH, || ctx.call(writer, finish)).await?;
    // Remove the copies on the instance's node, and older exports elsewhere, which an import could mistake for this
    // one.
    for (id, shares) in sharing {
        let removed = match shares {
            Ok(true) => continue,
            Ok(false) => ctx.call(id, calls::RemoveExport { name: name.clone() }).await.map(drop),
            Err(failure) => Err(failure.into()),
        };
        let node = state.node_name(id);
        ctx.or_warn(removed, |why| format!("An older export may be left on node '{node}': {why}")).await?;
    }
    Ok(())
}

/// Returns whether the copies of a failed export may by now be the only backup: the reply to [`FINISH`] may have been
/// lost.
async fn may_be_finished(ctx: &Context, plan: &Plan) -> Result<bool, Halt> {
    if !ctx.is_open(FINISH) {
        return Ok(ctx.is_done(FINISH));
    }
    for node in [plan.from, plan.to] {
        if has_export(ctx, node, &plan.exported).await.caught()?.unwrap_or(true) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether the export that a node has of an instance consists of the same disks as this one.
async fn has_export(ctx: &Context, node: NodeId, exported: &Exported) -> Result<bool, Halt> {
    let name = exported.directory();
    let config = ctx.call(node, calls::ReadExport { name: name.clone() }).await?;
    Ok(config.is_some_and(|config| Exported::parse(name, &config).is_ok_and(|it| it.disks == exported.disks)))
}

/// Copies disks of an export from one node to another.
async fn send(ctx: &Context, from: NodeId, to: NodeId, copies: &[DiskRef]) -> Result<(), Halt> {
    for disk in copies {
        ctx.step(&send_step(disk), || async {
            ctx.call(to, calls::CreateDisk(disk.clone())).await?;
            let source = CopySource::Export { node: from, disk: disk.clone() };
            copy::to_new_disk(ctx, to, source, disk.clone(), None).await
        })
        .await?;
    }
    Ok(())
}

fn send_step(disk: &DiskRef) -> String {
    format!("send-{}", disk.index)
}

/// Returns the disks that [`send`] may have created on its target.
fn sent(ctx: &Context, copies: &[DiskRef]) -> Vec<DiskRef> {
    copies.iter().filter(|disk| ctx.is_open(&send_step(disk)) || ctx.is_done(&send_step(disk))).cloned().collect()
}

async fn remove_copies(ctx: &Context, node: NodeId, copies: &[DiskRef]) -> Result<(), Halt> {
    for disk in copies {
        volumes::discard(ctx, node, disk).await?;
    }
    Ok(())
}

/// Removes an instance's exports, wherever they are.
pub async fn remove(ctx: &Context, op: BackupRemove) -> Result<(), Halt> {
    instance::create::check_name(&op.instance_name)?;
    let state = ctx.state();
    if ctx.is_dry_run() || confirmation::confirmed(ctx)?.is_some() {
        let exports = named_exports::read(ctx, &op.instance_name).await?;
        confirmation::announce(ctx, &named_exports::preview(&state, &op.instance_name, None, &exports)).await?;
    }
    let mut found = false;
    for (id, node) in state.nodes.iter().filter(|(_, node)| node.vm_capable && !node.offline && !node.dead) {
        let removed = ctx.call(*id, calls::RemoveExport { name: op.instance_name.clone() }).await;
        let warning = |why| format!("Could not remove the export on node '{}': {why}", node.name);
        found |= ctx.or_warn(removed, warning).await?.unwrap_or(false);
    }
    if !found {
        ctx.warn(format!("There is no export of instance '{}'", op.instance_name)).await?;
    }
    Ok(())
}
