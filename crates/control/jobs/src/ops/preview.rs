//! What an opcode would destroy: the one text for the command line's question, the web form and the dry run.

use model::snapshot::{Purpose, Snapshot};
use model::{AdminState, Disk, Instance, State, Timestamp};
use protocol::backups::BackupEntry;
use protocol::format::{Units, date_time_utc, size};
use protocol::op::{
    BackupCancelRestore, BackupFinishRestore, BackupRestore, InstanceReinstall, SnapshotRemove, SnapshotRollback,
};
use protocol::preview::Preview;
use protocol::{Failure, Opcode};

pub use super::backup::forget::subject as forget_subject;
pub use super::backup::inventory::with_audit;
use super::backup::repository::describe;
pub use super::backup::site::plan::{Plan as SitePlan, Readings as SiteReadings};
use super::backup::{forget, inventory, restore, standby};
use super::common::mirrors::nodes_of;
use super::disk::disk_list;
pub use super::export::named_exports;
use super::image::os_image;
use super::instance::{current_run, doubts};
pub use super::node::orphans;
use super::snapshot::find_snapshot;

/// Returns the backup target whose listing [`of`] needs.
pub fn target(opcode: &Opcode) -> Option<&str> {
    match opcode {
        Opcode::BackupRestore(op) => Some(&op.target),
        Opcode::BackupRestoreSite(op) => Some(&op.target),
        Opcode::BackupForget(op) => Some(&op.target),
        Opcode::BackupPrune(op) if op.accept_vanished => Some(&op.target),
        _ => None,
    }
}

/// Returns an opcode's preview, which is empty for most. It fails only if the objects can't be chosen; whether the
/// operation is possible is for the job to find out.
pub fn of(
    state: &State,
    hosts: &std::collections::BTreeMap<model::NodeId, placement::Host>,
    opcode: &Opcode,
    backups: &[BackupEntry],
    now: Timestamp,
) -> Result<Preview, Failure> {
    Ok(match opcode {
        Opcode::BackupRestore(op) => {
            let chosen = restore::selection(op).choose(state, &op.target, backups.to_vec())?;
            let mut preview = of_restore(state, op, &chosen, backups);
            for warning in restore_warnings(state, op, &chosen, backups) {
                preview.say(format!("WARNING: {warning}."));
            }
            preview
        }
        Opcode::BackupCancelRestore(op) => of_cancelled_restore(state, op)?,
        Opcode::BackupFinishRestore(op) => of_gaps(state, op)?,
        Opcode::BackupForget(op) => forget::Choice::new(state, op, backups, now)?.preview(&op.target, backups),
        Opcode::BackupPrune(op) if op.accept_vanished => inventory::preview_of_prune(state, &op.target, backups),
        Opcode::BackupExport(op) if op.remove_instance => {
            let fate = "will be removed after the export, which has its disks but no snapshots";
            of_loss(state, find(state, &op.instance_name)?, fate, |_, _| true)
        }
        Opcode::InstanceCreate(op) => Preview {
            warnings: Vec::from_iter(doubts::of_creation(op).into_iter().map(|doubt| doubt + ".")),
            ..Preview::default()
        },
        Opcode::NodeAdd(op) => {
            Preview { warnings: Vec::from_iter(super::node::doubt_about_link(state, op)), ..Preview::default() }
        }
        Opcode::ClusterUpgrade(op) => super::cluster::upgrade::preview(state, hosts, op)?,
        Opcode::NodeMaintenance(op) if op.on => super::node::maintenance::preview(state, hosts, &op.node_name)?,
        Opcode::StandbyAdd(op) => standby::add::preview(state, op),
        Opcode::StandbyHandover(op) => standby::handover::preview(find(state, &op.instance_name)?, op),
        Opcode::StandbyPromote(op) => standby::promote::preview(state, op, now)?,
        Opcode::SnapshotRollback(op) => of_rollback(state, op)?,
        Opcode::SnapshotRemove(op) => of_snapshot_removal(state, op)?,
        Opcode::InstanceReinstall(op) => of_reinstallation(state, op)?,
        Opcode::InstanceRemove(op) => of_loss(state, find(state, &op.instance_name)?, "will be removed", |_, _| true),
        Opcode::ProjectRemove(op) if op.with_instances => of_losses(
            state,
            state.instances_of_project(&op.project_name).map(|(instance, _)| instance),
            "will be removed",
        ),
        Opcode::ProjectReset(op) => {
            let clones = super::project::class::clones_to_reset(state, op)?.into_iter().map(|(instance, ..)| instance);
            of_losses(state, clones, "will be replaced by a new clone of its template")
        }
        Opcode::InstanceRecreateDisks(op) => {
            let is_chosen =
                |index, _: &Disk| op.disks.is_empty() || op.disks.iter().any(|(chosen, _)| *chosen == index);
            of_loss(state, find(state, &op.instance_name)?, "will get new, empty disks", is_chosen)
        }
        Opcode::InstanceSetParams(op) => {
            let instance = find(state, &op.instance_name)?;
            let removed = disk_list::removed(instance, &op.disks)?;
            if removed.is_empty() {
                return Ok(Preview::default());
            }
            let fate = format!("will lose {} disk(s)", removed.len());
            of_loss(state, instance, &fate, |_, disk| removed.contains(&disk.id))
        }
        // It needs more of the target than the listing: see `SitePlan`.
        Opcode::BackupRestoreSite(_) => Preview::default(),
        // Only the nodes know what these delete: see `named_exports` and `orphans`.
        Opcode::BackupRemove(_) | Opcode::NodeRemoveOrphans(_) => Preview::default(),
        // The user has typed the serial number of each drive with data.
        Opcode::DriveFormat(_) | Opcode::DriveReplace(_) => Preview::default(),
        other if other.is_destructive() => return Err(Failure::failed(format!("{} has no preview", other.id()))),
        Opcode::BackupAttach(_)
        | Opcode::BackupDetach(_)
        | Opcode::BackupExport(_)
        | Opcode::BackupMount(_)
        | Opcode::BackupPrepare(_)
        | Opcode::BackupPrune(_)
        | Opcode::BackupRestoreConfig(_)
        | Opcode::BackupRun(_)
        | Opcode::BackupUnmount(_)
        | Opcode::BackupVerify(_)
        | Opcode::BackupVerifyBoot(_)
        | Opcode::ClusterCopyFile(_)
        | Opcode::ClusterDrill(_)
        | Opcode::ClusterRedistConf(_)
        | Opcode::ClusterRemoveRule(_)
        | Opcode::ClusterRename(_)
        | Opcode::ClusterRenewCrypto(_)
        | Opcode::CertificateRenew(_)
        | Opcode::ClusterRunCommand(_)
        | Opcode::ClusterScheduleBalance(_)
        | Opcode::ClusterScheduleDrill(_)
        | Opcode::ClusterSetAllowedPaths(_)
        | Opcode::ClusterSetParams(_)
        | Opcode::ClusterSetRule(_)
        | Opcode::ClusterShutdown(_)
        | Opcode::ClusterVerify(_)
        | Opcode::ClusterVerifyConfig(_)
        | Opcode::ClusterVerifyGroup(_)
        | Opcode::GroupAdd(_)
        | Opcode::GroupAssignNodes(_)
        | Opcode::GroupEvacuate(_)
        | Opcode::GroupRemove(_)
        | Opcode::GroupRename(_)
        | Opcode::GroupSetParams(_)
        | Opcode::ImageAdd(_)
        | Opcode::ImageInspect(_)
        | Opcode::ImagePlanImport(_)
        | Opcode::ImageRemove(_)
        | Opcode::InstanceActivateDisks(_)
        | Opcode::InstanceAddReplica(_)
        | Opcode::InstanceChangeGroup(_)
        | Opcode::InstanceClone(_)
        | Opcode::InstanceCloneMany(_)
        | Opcode::InstanceTestBoot(_)
        | Opcode::InstanceDeactivateDisks(_)
        | Opcode::InstanceEvacuate(_)
        | Opcode::InstanceFailover(_)
        | Opcode::InstanceFreeze(_)
        | Opcode::InstanceGrowDisk(_)
        | Opcode::InstanceMigrate(_)
        | Opcode::InstanceMove(_)
        | Opcode::InstanceMultiAlloc(_)
        | Opcode::InstanceQueryData(_)
        | Opcode::InstanceReboot(_)
        | Opcode::InstanceRemoveReplica(_)
        | Opcode::InstanceRename(_)
        | Opcode::InstanceReplaceDisks(_)
        | Opcode::InstanceRestart(_)
        | Opcode::InstanceReturn(_)
        | Opcode::InstanceShutdown(_)
        | Opcode::InstanceStartup(_)
        | Opcode::InstanceThaw(_)
        | Opcode::InstanceVerifyDisks(_)
        | Opcode::NetworkAdd(_)
        | Opcode::NetworkConnect(_)
        | Opcode::NetworkDisconnect(_)
        | Opcode::NetworkRemove(_)
        | Opcode::NetworkRename(_)
        | Opcode::NetworkSetParams(_)
        | Opcode::NodeEvacuate(_)
        | Opcode::NodeMaintenance(_)
        | Opcode::NodeMigrate(_)
        | Opcode::NodeModifyStorage(_)
        | Opcode::NodePowercycle(_)
        | Opcode::NodeQueryStorage(_)
        | Opcode::NodeQueryVols(_)
        | Opcode::NodeRemove(_)
        | Opcode::NodeSetParams(_)
        | Opcode::OobCommand(_)
        | Opcode::QueueChangePriority(_)
        | Opcode::QueueDeleteFilter(_)
        | Opcode::QueueReplaceFilter(_)
        | Opcode::QueueSetDrainFlag(_)
        | Opcode::RepairNodeStorage(_)
        | Opcode::RestrictedCommand(_)
        | Opcode::ServiceAdd(_)
        | Opcode::ServiceRemove(_)
        | Opcode::FirewallAdd(_)
        | Opcode::FirewallSetParams(_)
        | Opcode::FirewallRemove(_)
        | Opcode::PoolAdd(_)
        | Opcode::PoolSetParams(_)
        | Opcode::PoolRemove(_)
        | Opcode::PoolRebuild(_)
        | Opcode::ProjectAdd(_)
        | Opcode::ProjectAssign(_)
        | Opcode::ProjectCreateInstance(_)
        | Opcode::ProjectRemove(_)
        | Opcode::ProjectSetParams(_)
        | Opcode::InstanceMoveDisk(_)
        | Opcode::ServiceSetParams(_)
        | Opcode::SnapshotAbortRollback(_)
        | Opcode::SnapshotCreate(_)
        | Opcode::SnapshotQueryExports(_)
        | Opcode::SnapshotRemoveBaseline(_)
        | Opcode::StandbyFollow(_)
        | Opcode::StandbyTest(_)
        | Opcode::StandbyUnfollow(_)
        | Opcode::StandbyUpdate(_)
        | Opcode::TagsDel(_)
        | Opcode::TagsGet(_)
        | Opcode::TagsSearch(_)
        | Opcode::TagsSet(_)
        | Opcode::TestDelay(_)
        | Opcode::WatcherSetPause(_) => Preview::default(),
    })
}

/// Returns a sentence for each guest that runs although one of `opcodes` needs it stopped, and none of them stops it.
pub fn running_guests(state: &State, opcodes: &[Opcode]) -> Vec<String> {
    let is_stopped =
        |name: &str| opcodes.iter().any(|it| matches!(it, Opcode::InstanceShutdown(op) if op.instance_name == name));
    let sentence = |opcode: &Opcode| {
        let name = match opcode {
            Opcode::SnapshotRollback(op) => &op.instance_name,
            Opcode::InstanceReinstall(op) => &op.instance_name,
            Opcode::InstanceRecreateDisks(op) => &op.instance_name,
            _ => return None,
        };
        let instance = state.instance_by_name(name)?;
        (instance.want == AdminState::Up && current_run(state, instance).is_some() && !is_stopped(name)).then(|| {
            format!("{name} is running, so this will be refused. Stop it first: 'cardume instance shutdown {name}'.")
        })
    };
    opcodes.iter().filter_map(sentence).collect()
}

pub(super) fn of_cancelled_restore(state: &State, op: &BackupCancelRestore) -> Result<Preview, Failure> {
    let (instance, fill) = restore::fill::unfinished(state, &op.instance_name)?;
    let fate = match fill.former {
        Some(_) => {
            "will get its former disks and configuration back, and lose all that it has written since the restore"
        }
        None => "will be removed, with all that it has written since the restore",
    };
    Ok(of_loss(state, instance, fate, |_, disk| disk.role != Some(model::DiskRole::FillMap)))
}

pub(super) fn of_gaps(state: &State, op: &BackupFinishRestore) -> Result<Preview, Failure> {
    let (instance, fill) = restore::fill::unfinished(state, &op.instance_name)?;
    let mut preview = Preview::default();
    if op.source_is_unchanged {
        preview.say(format!(
            "If anything was written to the original disks of {}, its own will be a mixture of two states, and corrupt.",
            instance.name
        ));
    }
    if op.allow_gaps {
        let damaged = restore::fill::gaps_mib(state, op)?;
        preview.say(format!("{damaged} MiB of {} are damaged at its source, and will be zeroes.", instance.name));
        if fill.former.is_some() {
            preview.say("Lost: the disks and snapshots that it had before the restore.".to_owned());
        }
    }
    Ok(preview)
}

/// Returns the reasons to doubt that `backup` is the one that the user wants.
pub(super) fn restore_warnings(
    state: &State,
    op: &BackupRestore,
    backup: &BackupEntry,
    all: &[BackupEntry],
) -> Vec<String> {
    let mut warnings = inventory::warnings(state, &op.target, backup, all);
    let name = op.new_name.as_ref().unwrap_or(&op.instance_name);
    if state.instance_by_name(name).is_none()
        && let Some(original) = state.instances.get(&backup.instance_id)
        && original.name != op.instance_name
    {
        warnings.push(format!("It is a backup of the instance that is now called {}", original.name));
    }
    warnings
}

/// Returns the preview of a restore from `backup`, which is one of `all`, without the [`restore_warnings`].
pub(super) fn of_restore(state: &State, op: &BackupRestore, backup: &BackupEntry, all: &[BackupEntry]) -> Preview {
    let mut preview = Preview::default();
    let is_own = state.cluster.as_ref().is_some_and(|cluster| backup.is_from(cluster));
    let maker = if is_own { "this cluster".into() } else { format!("another cluster, '{}'", backup.cluster) };
    preview.about(&backup.id, format!("The {} will be restored. It was made by {maker}.", describe(backup)));
    if op.allow_gaps {
        preview.say("What is damaged in it will read as zeroes.");
    }
    let newest = all.iter().rfind(|other| other.instance_id == backup.instance_id);
    if let Some(newer) = newest.filter(|newest| newest.id != backup.id) {
        preview.say(format!("The newest is the {}, made by cluster '{}'.", describe(newer), newer.cluster));
    }
    let name = op.new_name.as_ref().unwrap_or(&op.instance_name);
    let is_new = state.instance_by_name(name).is_none() && !state.instances.contains_key(&backup.instance_id);
    if is_new && *name == backup.instance && restore::changes_sites(state, backup) {
        let cluster = &backup.cluster;
        preview.say(match op.source_is_off {
            true => format!("Cluster '{cluster}' will no longer start {name}."),
            false => format!("Cluster '{cluster}' can still start {name} too. If it has lost it, add --source-is-off."),
        });
    }
    let Some(old) = state.instance_by_name(name).filter(|_| op.replace) else {
        return preview;
    };
    if old.id != backup.instance_id {
        let now = state.instances.get(&backup.instance_id).map(|other| format!(", which is now called {}", other.name));
        preview.say(format!("It is a backup of another instance{}.", now.unwrap_or_default()));
    }
    preview.append(of_loss(state, old, "will get the disks and the configuration of the backup", |_, _| true));
    if old.want == AdminState::Up {
        preview.say("The guest will be shut down first, and started again afterwards.");
    }
    if op.ignore_consistency {
        let node = state.node_name(old.primary);
        preview.say(format!("If {node} does not answer, it will count as powered off, for all of its instances."));
    }
    for node in nodes_of(old).iter().filter_map(|id| state.nodes.get(id)).filter(|node| node.dead || node.offline) {
        preview.say(format!(
            "Node {} is down. It will keep its old disks, and get no new ones before it is back.",
            node.name
        ));
    }
    preview
}

fn of_rollback(state: &State, op: &SnapshotRollback) -> Result<Preview, Failure> {
    let instance = find(state, &op.instance_name)?;
    let snapshot = find_snapshot(state, instance, &op.snapshot_name)?;
    let mut preview = heading(instance, &format!("will return to the {}", snapshot_label(snapshot)));
    preview.objects.insert(snapshot.id.to_string());
    for (index, disk) in instance.disks.iter().enumerate() {
        if snapshot.config.disks.iter().any(|saved| saved.id == disk.id) {
            preview.about(disk.id, format!("Lost: all that was written to {} since then.", disk_label(index, disk)));
        }
    }
    if let Some(node) = &op.source_node {
        preview.say(format!("The snapshot's copy on {node} will replace the others."));
    }
    Ok(preview)
}

fn of_snapshot_removal(state: &State, op: &SnapshotRemove) -> Result<Preview, Failure> {
    let instance = find(state, &op.instance_name)?;
    let snapshot = find_snapshot(state, instance, &op.snapshot_name)?;
    let mut preview = heading(instance, "will keep its disks as they are");
    preview.about(snapshot.id, format!("Lost: {}.", snapshot_label(snapshot)));
    Ok(preview)
}

fn of_reinstallation(state: &State, op: &InstanceReinstall) -> Result<Preview, Failure> {
    let instance = find(state, &op.instance_name)?;
    let image = op.image.clone().or_else(|| os_image::of_reinstallation(state, op).ok().flatten());
    let source = image.as_ref().map(|image| format!(" from {image}")).unwrap_or_default();
    let mut preview = heading(instance, &format!("will be reinstalled{source}"));
    for (index, disk) in instance.guest_disks().enumerate() {
        if index == 0 {
            preview.about(disk.id, format!("Lost: the data on {}.", disk_label(index, disk)));
        } else if image.is_none() {
            preview.about(disk.id, format!("The OS scripts may also overwrite {}.", disk_label(index, disk)));
        }
    }
    Ok(preview)
}

/// Returns the preview of an operation that deletes disks, and with them their part of each snapshot.
fn of_loss(state: &State, instance: &Instance, fate: &str, is_lost: impl Fn(usize, &Disk) -> bool) -> Preview {
    let mut preview = heading(instance, fate);
    let mut lost = Vec::new();
    for (index, disk) in instance.disks.iter().enumerate().filter(|(index, disk)| is_lost(*index, disk)) {
        preview.about(disk.id, format!("Lost: {}.", disk_label(index, disk)));
        lost.push(disk.id);
    }
    for snapshot in state.snapshots_of(instance.id).into_iter().filter(|snapshot| snapshot.purpose == Purpose::User) {
        let (label, disks) = (snapshot_label(snapshot), &snapshot.config.disks);
        match disks.iter().filter(|disk| lost.contains(&disk.id)).count() {
            0 => {}
            count if count == disks.len() => preview.about(snapshot.id, format!("Lost: {label}.")),
            count => preview.about(snapshot.id, format!("Lost: {count} of the {} disks in {label}.", disks.len())),
        }
    }
    preview
}

/// Returns the preview of an operation that deletes whole instances.
fn of_losses<'a>(state: &State, instances: impl Iterator<Item = &'a Instance>, fate: &str) -> Preview {
    let (mut preview, mut instances) = (Preview::default(), Vec::from_iter(instances));
    instances.sort_by_key(|&instance| &instance.name);
    for instance in instances {
        preview.append(heading(
            instance,
            &format!("{fate}, and lose its disks and {} snapshot(s)", state.snapshots_of(instance.id).len()),
        ));
    }
    preview
}

/// Looks up an instance, even one that another job is working on: the new job would wait for that.
fn find<'a>(state: &'a State, name: &str) -> Result<&'a Instance, Failure> {
    Ok(state.instance_by_name(name).ok_or_else(|| state.instance_names().unknown(name))?)
}

fn heading(instance: &Instance, fate: &str) -> Preview {
    let mut preview = Preview::default();
    preview
        .about(instance.id, format!("Instance {}, created {}, {fate}.", instance.name, date_time_utc(instance.ctime)));
    preview
}

fn disk_label(index: usize, disk: &Disk) -> String {
    let name = disk.name.as_deref().or(disk.role.map(|role| role.content()));
    let name = name.map(|name| format!("{name}, ")).unwrap_or_default();
    format!("disk {index} ({name}{})", size(disk.size_mib as f64, Units::Human))
}

fn snapshot_label(snapshot: &Snapshot) -> String {
    format!("snapshot {} from {}", snapshot.name, date_time_utc(snapshot.time))
}
