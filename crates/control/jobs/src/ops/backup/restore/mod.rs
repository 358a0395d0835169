//! `OP_BACKUP_RESTORE`: restores an instance, as a new one or in place.
//!
//! The backup is always written to new disks. An instance that exists keeps its disks and configuration until one Raft
//! entry replaces both. Until then it is marked as [converting](Provision::Converting), which keeps it from being
//! started (protocol, 9.4).
//!
//! Only a disk in the state can be mirrored, and a run owns all disks of its instance. So new mirrored disks belong to a
//! *staging instance* while they are written, and the old ones, which may be lost, are never opened.

pub mod config;
pub mod fill;
pub(super) mod nodes;
pub(super) mod plan;
mod prefill;
mod projects;
pub mod restrictions;
pub(super) mod saved_config;

use std::collections::BTreeSet;

use model::cloud_init::CloudInit;
use model::private_params::{OsScope, PrivateChanges};
use model::standby::{Provenance, StandbyChange, is_plausible};
use model::{
    AdminState, Command, Disk, Instance, InstanceChange, InstanceId, Level, NewStorage, NodeId, Provision, State,
};
use protocol::Failure;
use protocol::agent::{BackupProgress, BackupTask, DiskRef, Onto, calls};
use protocol::backups::BackupEntry;
use protocol::op::replies::RestoredBackup;
use protocol::op::{BackupRestore, InstanceFailover, InstanceShutdown, InstanceStartup};

use self::plan::Plan;
use super::manifest::Manifest;
use super::repository;
use super::selection::Selection;
use super::standby::promote;
use crate::context::{ABORT_STEP, Context, Halt, HaltExt};
use crate::ops::common::host_disks::{self, HostDisks, Work};
use crate::ops::common::progress::human;
use crate::ops::common::{attachment, private, spec, swap, volumes};
use crate::ops::instance::{self, find_id};

/// Name of the step that adds the new instance, or marks the old one.
const ADD: &str = "add";
/// Name of the step that puts the restored disks and configuration into effect.
const COMPLETE: &str = "complete";
/// Name of the step that records whether the old instance must be restarted on another node.
const PRIMARY_DIED: &str = "primary-died";
/// Prefix of the steps that start the instance.
const START: &str = "start";

/// Returns the conditions on the backup to restore.
pub fn selection(op: &BackupRestore) -> Selection<'_> {
    Selection {
        instance_name: Some(&op.instance_name),
        at: op.at,
        backup_id: op.backup_id.as_deref(),
        cluster: op.cluster.as_deref(),
    }
}

/// Returns the request that restores the newest backup of an instance that does not exist.
pub(super) fn request(instance_name: &str, target: &str) -> BackupRestore {
    BackupRestore {
        instance_name: instance_name.to_owned(),
        target: target.to_owned(),
        at: None,
        backup_id: None,
        cluster: None,
        recovery: false,
        new_name: None,
        replace: false,
        ignore_consistency: false,
        start: false,
        start_now: false,
        source_is_off: false,
        no_nics: false,
        allow_gaps: false,
        pnode: None,
        snode: None,
        disk_template: None,
        pool: None,
        shutdown_timeout: 0,
        ignore_ipolicy: false,
    }
}

/// Returns whether an instance that a restore brings back under its UUID can take the place of another cluster's (Y12).
pub fn changes_sites(state: &State, backup: &BackupEntry) -> bool {
    state.level >= Level::SITE_RECOVERY && state.cluster.as_ref().is_some_and(|own| !backup.is_from(own))
}

/// Returns the command after which the restored instance can be promoted, if it comes from another cluster.
fn provenance(ctx: &Context, op: &BackupRestore, plan: &Plan) -> Option<Command> {
    let state = ctx.state();
    if !plan.brings_back() || !changes_sites(&state, &plan.backup) {
        return None;
    }
    let repository_id = state.backup_target(&op.target).ok()?.repository_id.clone();
    let promotion = Some(plan.backup.site.promotion).filter(|number| is_plausible(*number, ctx.now())).unwrap_or(0);
    let change = StandbyChange::Restored(Provenance { repository_id, promotion });
    Some(Command::Standby { instance: plan.instance.id, change })
}

pub async fn restore(ctx: &Context, op: BackupRestore) -> Result<RestoredBackup, Halt> {
    let op = BackupRestore { start: op.start || op.start_now, ..op };
    let plan = ctx.step("check", || plan::check(ctx, &op)).await?;
    execute(ctx, &op, &plan, Vec::from_iter(provenance(ctx, &op, &plan))).await?;
    Box::pin(projects::rejoin(ctx, &op.target, &plan)).await?;
    let name = &plan.instance.name;
    let outcome = if op.start_now {
        format!("Instance {name} depends on backup target {} until its data is copied; see 'cardume status'", op.target)
    } else {
        format!("Instance {name} is restored")
    };
    ctx.log(outcome).await?;
    let result =
        RestoredBackup { instance_name: name.clone(), backup: plan.backup.clone(), gaps: None, bytes_lost: None };
    let result = super::gaps::report(ctx, ctx.recorded("write")?, result).await?;
    if plan.brings_back() {
        promote::learn_marks(ctx, &op.target).await?;
    }
    let is_claimed = op.source_is_off && promote::claim(ctx, plan.instance.id, &plan.backup).await?;
    // The job for the site starts it, once it has overruled the mark of the lost cluster.
    let starts = plan.instance.want == AdminState::Up && !(op.recovery && op.start_now);
    // A guest that starts at once needs only to read the target, so it does not wait for a write there (Y12).
    let is_marked_later = starts && op.start_now;
    if is_claimed && !is_marked_later {
        promote::mark_claim(ctx, plan.instance.id).await?;
    }
    let started = if starts { start(ctx, name).await.caught()? } else { Ok(()) };
    if is_claimed && is_marked_later {
        promote::mark_claim(ctx, plan.instance.id).await?;
    }
    // A failure has no result, so only its text can tell the audit trail which backup it was.
    let backup = repository::describe(&plan.backup);
    started.map_err(|why| {
        Failure::failed(format!("Instance '{name}' is restored from {backup}, but not running: {}", why.text))
    })?;
    Ok(result)
}

/// Writes the new disks, and puts them into effect in one Raft entry with `also`.
pub(super) async fn execute(ctx: &Context, op: &BackupRestore, plan: &Plan, also: Vec<Command>) -> Result<(), Halt> {
    if let Err(failure) = ctx.attempt(ABORT_STEP, || build(ctx, op, plan, also)).await? {
        return Err(undo(ctx, plan, failure).await?.into());
    }
    if let Some(old) = plan.old.as_ref().filter(|_| !op.start_now) {
        ctx.step("removed", || remove_old_disks(ctx, &plan.absent, old)).await?;
    }
    Ok(())
}

/// Removes the replaced disks, except from absent nodes: those may have writes that no backup has.
async fn remove_old_disks(ctx: &Context, absent: &BTreeSet<NodeId>, old: &Instance) -> Result<(), Halt> {
    let state = ctx.state();
    let mut disks = volumes::of(&state, old);
    for (DiskRef { index, disk, file_storage_dir, .. }, nodes) in
        disks.iter_mut().filter(|(disk, _)| !disk.template.is_in_ceph())
    {
        for node in nodes.iter().filter(|node| absent.contains(node)) {
            let (node, id) = (state.node_name(*node), disk.id);
            let advice = match disk.mirror {
                Some(_) => format!("'cardume disk remove-orphans {node}' deletes it"),
                None => format!("delete it by hand, below {file_storage_dir}"),
            };
            ctx.warn(format!("Node '{node}' keeps the old disk {index} ({id}). When it is back, {advice}")).await?;
        }
        nodes.retain(|node| !absent.contains(node));
    }
    swap::remove(ctx, disks).await
}

/// Returns the staging instance for the disks of `new`. It has nothing that a service, a schedule or a rule could select,
/// and a name that no user can give.
fn staging_instance(ctx: &Context, id: InstanceId, new: &Instance) -> Instance {
    Instance {
        id,
        name: format!("restore_{}", ctx.job()),
        provision: Provision::Creating(ctx.job()),
        want: AdminState::Down,
        owner: None,
        run: None,
        migration: None,
        standby: None,
        network_port: None,
        hvparams: Default::default(),
        nics: Vec::new(),
        tags: Default::default(),
        ..new.clone()
    }
}

/// Ends the run of the instance that is replaced.
async fn stop(ctx: &Context, op: &BackupRestore, plan: &Plan, old: &Instance) -> Result<(), Halt> {
    if let Some(owner) = plan.asserted_off {
        let state = ctx.state();
        // Together, so that the node's death starts no takeover of the old guest.
        let mut commands = vec![modify(old, InstanceChange::want(AdminState::Down))];
        // The assertion is not about a node that has rejoined since.
        if !state.is_fenced(owner) {
            commands.extend(instance::failover::assertion(&state, owner.node));
        }
        ctx.commit("off", commands).await?;
        ctx.warn(format!("Please make sure that node {} is off", state.node_name(owner.node))).await?;
    }
    if old.want == AdminState::Up {
        ctx.log(format!(" - INFO: Shutting down instance {}", old.name)).await?;
    }
    let stopping = ctx.within("stop");
    let shut_down = || instance::shutdown(&stopping, InstanceShutdown::new(&old.name, op.shutdown_timeout));
    let mut outcome = shut_down().await.caught()?;
    // Only as a last resort: the node may be able to prove that another replica has every write.
    if outcome.is_err() && !ctx.was_killed() && outdate_peers_of_lost_replicas(ctx, old.id).await? {
        let (name, node) = (&old.name, ctx.state().node_name(old.primary));
        ctx.warn(format!(
            "The old replica on {node} can't be opened, and may have writes that the others lack, so they are now \
             outdated. If the restore fails, they keep their data; to use it, power {node} off and run 'cardume \
             instance failover --ignore-consistency {name}'"
        ))
        .await?;
        outcome = shut_down().await.caught()?;
    }
    outcome?;
    crate::ops::pool::ceph::await_access(ctx, old.id, plan.instance.primary).await;
    // A shutdown also succeeds if the node was declared dead after the checks.
    let state = ctx.state();
    match state.may_still_run_on(find_id(&state, old.id)?) {
        Some(node) if !ctx.is_done(ADD) => Err(nodes::may_still_run(&state, old, node).into()),
        Some(_) | None => Ok(()),
    }
}

/// A primary that may write alone, and can't open its replica, does not release the disk while it has other members:
/// they may lack writes (protocol, O6). This outdates them, as the end of its generation would (7.2). A repetition finds
/// nothing to do, so it is no step. Returns whether it has outdated any.
async fn outdate_peers_of_lost_replicas(ctx: &Context, id: InstanceId) -> Result<bool, Halt> {
    let state = ctx.state();
    let instance = find_id(&state, id)?;
    let by = match instance.owner {
        Some(owner) if !state.has_ended(owner) => owner,
        Some(_) | None => return Ok(false),
    };
    let mut has_outdated = false;
    for disk in &instance.disks {
        let Some(mirror) = disk.mirror.as_ref().filter(|mirror| mirror.kernel.is_none()) else { continue };
        let peers = Vec::from_iter(mirror.in_sync().into_iter().filter(|rid| mirror.replicas[rid].node != by.node));
        if !state.may_write_alone(mirror) || !mirror.is_member_on(by.node) || peers.is_empty() {
            continue;
        }
        let reports = ctx.call(by.node, calls::Replicas { disks: vec![disk.id] }).await?;
        if reports.iter().any(|report| report.state == "Diskless" && report.failed.is_some()) {
            let (disk, epoch, ver) = (disk.id, mirror.epoch, mirror.ver);
            ctx.propose(vec![Command::Outdate { disk, by, epoch, ver, replicas: peers }]).await?;
            has_outdated = true;
        }
    }
    Ok(has_outdated)
}

fn with_disks(instance: &Instance, disks: Vec<Disk>) -> Option<NewStorage> {
    Some(NewStorage {
        template: instance.disk_template,
        disks,
        primary: None,
        secondaries: instance.secondaries.clone(),
    })
}

pub(super) fn modify(instance: &Instance, change: InstanceChange) -> Command {
    Command::ModifyInstance { instance: instance.id, change: Box::new(change) }
}

async fn start(ctx: &Context, name: &str) -> Result<(), Halt> {
    ctx.log(format!(" - INFO: Starting instance {name}")).await?;
    let op = InstanceStartup { instance_name: name.to_owned(), ..InstanceStartup::default() };
    instance::startup(&ctx.within(START), op).await.map(drop)
}

async fn build(ctx: &Context, op: &BackupRestore, plan: &Plan, also: Vec<Command>) -> Result<(), Halt> {
    if ctx.is_done(COMPLETE) {
        return Ok(());
    }
    let new = &plan.instance;
    ctx.log("* creating new disks...").await?;
    volumes::create_all(ctx, &volumes::of_new(&ctx.state(), new)).await?;
    let is_mirrored = new.disk_template.is_mirrored();
    let add = match &plan.old {
        None => vec![Command::AddInstance(Box::new(Instance { want: AdminState::Down, ..new.clone() }))],
        Some(old) => {
            // A resumed job would take the run that serves its own capture for the guest's.
            if !prefill::has_begun(ctx) {
                stop(ctx, op, plan, old).await?;
            }
            let mark =
                InstanceChange { provision: Some(Provision::Converting(ctx.job())), ..InstanceChange::default() };
            let staging = plan.staging.map(|id| Command::AddInstance(Box::new(staging_instance(ctx, id, new))));
            [modify(new, mark)].into_iter().chain(staging).collect()
        }
    };
    if op.start_now {
        return Box::pin(fill::begin(ctx, op, plan, add, also)).await;
    }
    let capture = Box::pin(prefill::begin(ctx, plan)).await?;
    ctx.commit(ADD, add).await?;

    let holder = plan.holder();
    let mut host = HostDisks::own(ctx, holder, Work::Copy, is_mirrored).await?;
    let run = host.run();
    let node = if is_mirrored { find_id(&ctx.state(), holder)?.primary } else { new.primary };
    let disks = spec::disks(&ctx.state(), new);
    Box::pin(prefill::copy(ctx, plan, capture.as_ref(), &disks, node, run)).await?;
    let is_prefilled = !plan.prefilled.is_empty();
    ctx.log(format!("* restoring {}", repository::describe(&plan.backup))).await?;
    let task = |run, onto| {
        let onto = if is_prefilled { Onto::Unknown } else { onto };
        let disks = plan.files.iter().cloned().zip(disks.clone()).collect();
        BackupTask::Restore { backup: plan.backup.id.clone(), disks, run, allow_gaps: op.allow_gaps, onto }
    };
    let written = super::writing::write(ctx, &mut host, node, &op.target, task).await?;
    if is_prefilled && let BackupProgress::Updated { bytes_fetched } = written {
        ctx.log(format!(" - INFO: {} fetched", human(bytes_fetched))).await?;
    }
    // The node has also attached disks that need no run, and the state may not have them yet.
    if run.is_none() {
        host.step(host_disks::DETACH, || ctx.call(node, calls::DetachDisks { disks, run, force: true })).await?;
    }

    let mut commands = Vec::from_iter(host.detach().await?);
    let mut change = InstanceChange { provision: Some(Provision::Ready), want: Some(new.want), ..plan.change() };
    if let Some(from) = plan.staging {
        commands.push(Command::TransferDisks { from, to: new.id });
    } else if let Some(old) = &plan.old {
        let primary = (new.primary != old.primary).then_some(new.primary);
        let storage = with_disks(find_id(&ctx.state(), new.id)?, new.disks.clone());
        change.storage = storage.map(|storage| NewStorage { primary, ..storage });
    }
    commands.push(modify(new, change));
    commands.extend(secrets(ctx, &op.target, plan).await?);
    commands.extend(crate::ops::network::firewall::inherit(new.id, plan.rule_sets.clone()));
    commands.extend(also);
    ctx.commit(COMPLETE, commands).await.map(drop)
}

/// Returns the commands that replace the cloud-init settings and the private OS parameters.
pub(super) async fn secrets(ctx: &Context, target: &str, plan: &Plan) -> Result<Vec<Command>, Halt> {
    let (mut user_data, mut changes) = (None, PrivateChanges::new());
    let id = plan.instance.id;
    if let Some(old) = ctx.state().private_osparams.instances.get(&id) {
        changes.extend(old.keys().map(|name| (name.clone(), None)));
    }
    if plan.has_secrets {
        let manifest = Manifest::read(ctx, target, &plan.backup.id).await?;
        user_data = manifest.cloud_init.and_then(|settings| settings.user_data);
        changes.extend(private::setting(&manifest.osparams_private));
    }
    let settings = plan.cloud_init.clone().map(|settings| Box::new(CloudInit { user_data, ..settings }));
    let cloud_init = Command::SetCloudInit { instance: id, settings };
    Ok([cloud_init].into_iter().chain(private::command(OsScope::Instance(id), changes)).collect())
}

/// Removes the new disks, and the new instance or restarts the old one. Returns the error for the user.
async fn undo(ctx: &Context, plan: &Plan, failure: Failure) -> Result<Failure, Halt> {
    let (state, new, holder) = (ctx.state(), &plan.instance, plan.holder());
    let own = [Provision::Creating(ctx.job()), Provision::Converting(ctx.job())];
    let mut commands = Vec::new();
    if let Some(now) = state.instances.get(&holder).filter(|instance| own.contains(&instance.provision)) {
        // An owner that has died stays, so that the instance is taken over.
        if let Some(run) = instance::current_run(&state, now) {
            let detached = attachment::detach(ctx, holder, Some(run), true).await;
            ctx.or_warn(detached, |why| format!("Could not detach the disks: {why}")).await?;
            // The run has written only to the new disks, so it can be disowned in any case.
            commands.extend(attachment::disown(ctx, holder, run));
        }
        let ready = InstanceChange { provision: Some(Provision::Ready), ..InstanceChange::default() };
        if plan.old.is_none() || plan.staging.is_some() {
            commands.push(Command::RemoveInstance { instance: holder });
        }
        commands.extend(plan.old.as_ref().map(|old| modify(old, ready)));
    }
    let was_up = plan.old.as_ref().is_some_and(|old| old.want == AdminState::Up);
    commands.extend(was_up.then(|| modify(new, InstanceChange::want(AdminState::Up))));
    ctx.commit("undo", commands).await?;
    ctx.step("discarded", || swap::remove(ctx, volumes::of(&state, new))).await?;
    let is_unowned = ctx.state().instances.get(&new.id).is_some_and(|it| it.owner.is_none());
    if was_up && (is_unowned || ctx.within(START).is_done("check") || ctx.is_done(PRIMARY_DIED)) {
        let started = restart_old(ctx, plan).await;
        ctx.or_warn(started, |why| format!("Could not start '{}' again: {why}", new.name)).await?;
    }
    let left = match plan.old {
        Some(_) => format!("Instance '{}' has its former disks and configuration", new.name),
        None => "No instance was created".into(),
    };
    Ok(Failure::failed(format!("{}. {left}", failure.text)))
}

/// Starts the old instance again. Beside a staging instance it had no run, so the death of its node causes no takeover.
async fn restart_old(ctx: &Context, plan: &Plan) -> Result<(), Halt> {
    let Instance { id, name, .. } = &plan.instance;
    let has_primary_died = || async {
        let state = ctx.state();
        Ok(state.live(find_id(&state, *id)?.primary).is_none())
    };
    if plan.staging.is_some() && ctx.step(PRIMARY_DIED, has_primary_died).await? {
        return instance::failover::failover(&ctx.stage("failover"), InstanceFailover::new(name, 0)).await;
    }
    start(ctx, name).await
}
