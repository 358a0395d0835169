//! A restore whose guest starts before its disks are complete (protocol, section 22).
//!
//! The job ends once the guest runs, so that it holds no lock while the disk processes copy. A job of the watcher
//! finishes the restore, or one of the operator cancels it.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::try_join_all;
use model::backup::BackupChange;
use model::fill::{Fill, FillChange, FillSource, Former, map_disk_mib};
use model::{AdminState, Command, Disk, DiskRole, Instance, InstanceChange, InstanceId, NodeId, Provision, State};
use protocol::Failure;
use protocol::agent::calls;
use protocol::op::{BackupCancelRestore, BackupFinishRestore, BackupRestore, InstanceRemove, InstanceShutdown};
use serde::{Deserialize, Serialize};

use super::plan::{self, Plan};
use super::{COMPLETE, modify, remove_old_disks, secrets, start};
use crate::context::{Context, Halt, HaltExt};
use crate::ops::backup::repository;
use crate::ops::common::mirrors::nodes_of;
use crate::ops::common::volumes::{self, StoredDisk};
use crate::ops::common::{deferred, swap};
use crate::ops::disk::state_disks;
use crate::ops::instance::{self, create::new_disk, find, find_id};
use crate::ops::{confirmation, preview, wrong_input, wrong_state};

/// Timeout for a node to open the source.
const REACH_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

fn command(instance: InstanceId, change: FillChange) -> Command {
    Command::Backups(BackupChange::Fill { instance, change })
}

/// Checks that a planned restore can start at once, and adds the fill map to its disks.
pub(super) async fn prepare(ctx: &Context, op: &BackupRestore, plan: &mut Plan) -> Result<(), Halt> {
    let name = &plan.instance.name;
    if op.allow_gaps {
        return Err(wrong_input(format!(
            "A guest that starts at once is never given zeroes for damaged data. Nothing was changed; omit \
             --allow-gaps, and accept any gaps later with 'cardume backup finish-restore --allow-gaps {name}'"
        ))
        .into());
    }
    check_mirror(&plan.instance)?;
    if plan.instance.want != AdminState::Up {
        return Err(wrong_state(format!("Instance '{name}' is marked offline, so it can't start at once")).into());
    }
    add_map(ctx, &mut plan.instance)?;
    check_reach(ctx, &source(op, plan), deferred::nodes_with_storage(&plan.instance)).await
}

fn source(op: &BackupRestore, plan: &Plan) -> FillSource {
    FillSource::Backup { target: op.target.clone(), backup: plan.backup.id.clone() }
}

pub fn check_mirror(new: &Instance) -> Result<(), Failure> {
    if new.disk_template.is_mirrored() && !new.disks.iter().any(Disk::uses_kernel_drbd) {
        return Ok(());
    }
    Err(wrong_state(format!(
        "Instance '{}' can start at once only on the built-in mirror. Nothing was changed; omit --start-now",
        new.name
    )))
}

/// Adds the disk for the fill maps, after all others. Call it inside a step.
pub fn add_map(ctx: &Context, new: &mut Instance) -> Result<(), Failure> {
    let state = ctx.state();
    let request = state_disks::request(&state, new, map_disk_mib(&new.disks));
    let map = new_disk(ctx, &state, new.disk_template, &nodes_of(new), &request)?;
    let mut map = vec![Disk { role: Some(DiskRole::FillMap), ..map }];
    deferred::mark(&mut map, &new.deferred_nodes());
    new.disks.extend(map);
    Ok(())
}

/// Refuses nodes that could not go on filling the disks after a takeover.
pub async fn check_reach(ctx: &Context, source: &FillSource, nodes: Vec<NodeId>) -> Result<(), Halt> {
    let check = |node: NodeId| async move {
        let (outcome, what) = match source.clone() {
            FillSource::Backup { target, backup } => {
                let call = calls::FindBackup { repository: repository::of(ctx, &target)?, backup };
                (ctx.call(node, call).timeout(REACH_TIMEOUT).await, "the backup")
            }
            FillSource::Files(source) => {
                let pinned = source.files.clone();
                let outcome = match ctx.call(node, calls::CheckSourceFiles { source }).timeout(REACH_TIMEOUT).await {
                    Ok(found) if found.files != pinned => {
                        Err(Failure::failed("they have changed, or their paths lead to other files there").into())
                    }
                    found => found.map(drop),
                };
                (outcome, "the machine's disks")
            }
        };
        let name = ctx.state().node_name(node);
        outcome.reword(|why| {
            format!("Node '{name}' can't read {what}, which each server of a guest that starts at once must: {why}")
        })
    };
    try_join_all(Vec::from_iter(nodes.into_iter().map(check))).await.map(drop)
}

/// See [`FillChange::Begin`].
pub fn begin_command(instance: InstanceId, fill: Fill, files: Vec<String>) -> Command {
    command(instance, FillChange::Begin { fill: Box::new(fill), files })
}

/// Puts the new, empty disks and the configuration into effect, in one entry that begins with `add`, which introduces
/// the disks, and ends with `also`.
pub(super) async fn begin(
    ctx: &Context,
    op: &BackupRestore,
    plan: &Plan,
    add: Vec<Command>,
    also: Vec<Command>,
) -> Result<(), Halt> {
    let new = &plan.instance;
    // Only this entry protects the backup, and the old guest may have taken minutes to shut down.
    if plan.old.is_some() {
        check_reach(ctx, &source(op, plan), vec![new.primary]).await?;
    }
    let former = plan.old.as_ref().zip(plan.staging).map(|(old, holder)| Former {
        holder,
        undo: Box::new(InstanceChange { want: Some(old.want), ..plan::change(new, old) }),
        absent: plan.absent.clone(),
    });
    let fill = Fill { source: source(op, plan), former, progress: Default::default() };
    let mut commands = add;
    commands.push(begin_command(new.id, fill, plan.files.clone()));
    commands
        .push(modify(new, InstanceChange { provision: Some(Provision::Ready), want: Some(new.want), ..plan.change() }));
    commands.extend(secrets(ctx, &op.target, plan).await?);
    commands.extend(crate::ops::network::firewall::inherit(new.id, plan.rule_sets.clone()));
    commands.extend(also);
    ctx.commit(COMPLETE, commands).await.map(drop)
}

/// Returns an instance and its unfinished restore.
pub fn unfinished<'a>(state: &'a State, name: &str) -> Result<(&'a Instance, &'a Fill), Failure> {
    let instance = find(state, name)?;
    let fill = state.backups.fills.get(&instance.id);
    Ok((instance, fill.ok_or_else(|| wrong_state(format!("Instance '{name}' has no unfinished restore or import")))?))
}

/// What is deleted when a restore is finished.
#[derive(Serialize, Deserialize)]
struct Leftovers {
    instance: InstanceId,
    map: Vec<StoredDisk>,
    /// The staging instance, and the servers that keep its disks.
    former: Option<(Instance, BTreeSet<NodeId>)>,
    /// The damaged data that becomes zeroes.
    gaps_mib: u64,
}

/// Returns how many MiB are damaged, once nothing else is missing. What is missing only shrinks, so no later damage can
/// be added to what an operator has seen (Z5).
pub fn gaps_mib(state: &State, op: &BackupFinishRestore) -> Result<u64, Failure> {
    let name = &op.instance_name;
    let progress = state.fill_progress(unfinished(state, name)?.0).unwrap_or_default();
    if progress.is_copying() {
        return Err(wrong_state(format!(
            "{} MiB of instance '{name}' are still to be copied. Nothing was changed; the restore ends by itself",
            progress.left_mib
        )));
    }
    Ok(progress.damaged_mib)
}

fn leftovers(state: &State, op: &BackupFinishRestore) -> Result<Leftovers, Failure> {
    let name = &op.instance_name;
    let ((instance, fill), damaged) = (unfinished(state, name)?, gaps_mib(state, op)?);
    if damaged > 0 && !op.allow_gaps {
        return Err(wrong_state(format!(
            "{damaged} MiB of instance '{name}' are damaged on {}. Nothing was changed; --allow-gaps fills them with \
             zeroes",
            fill.source
        )));
    }
    let mut map = volumes::of(state, instance);
    map.retain(|(disk, _)| disk.disk.role == Some(DiskRole::FillMap));
    let holder = |former: &Former| Some((state.instances.get(&former.holder)?.clone(), former.absent.clone()));
    Ok(Leftovers { instance: instance.id, map, former: fill.former.as_ref().and_then(holder), gaps_mib: damaged })
}

/// `OP_BACKUP_FINISH_RESTORE`.
pub async fn finish(ctx: &Context, op: BackupFinishRestore) -> Result<(), Halt> {
    if op.source_is_unchanged {
        return repin(ctx, &op).await;
    }
    let check = || async {
        let leftovers = leftovers(&ctx.state(), &op)?;
        if op.allow_gaps {
            confirmation::announce(ctx, &preview::of_gaps(&ctx.state(), &op)?).await?;
        }
        Ok(leftovers)
    };
    let Leftovers { instance, map, former, gaps_mib: gaps } = ctx.step("check", check).await?;
    let name = &op.instance_name;
    if gaps > 0 {
        ctx.commit("accept", vec![command(instance, FillChange::AcceptGaps)]).await?;
        ctx.step("filled", || await_gaps(ctx, instance)).await?;
        ctx.warn(format!("Up to {gaps} MiB of {name} were damaged at the source, and are now zeroes")).await?;
    }
    ctx.commit("end", vec![command(instance, FillChange::End)]).await?;
    ctx.step("map-removed", || swap::remove(ctx, map)).await?;
    if let Some((holder, absent)) = &former {
        ctx.step("removed", || remove_old_disks(ctx, absent, holder)).await?;
    }
    ctx.log(format!("Instance {name} is complete, and no longer needs its source")).await
}

/// Continues an import whose files only have other times, as after a reboot of their host (Z11).
async fn repin(ctx: &Context, op: &BackupFinishRestore) -> Result<(), Halt> {
    let name = &op.instance_name;
    let check = || async {
        let state = ctx.state();
        let (instance, fill) = unfinished(&state, name)?;
        let (FillSource::Files(source), false) = (fill.source.clone(), op.allow_gaps) else {
            let text = "--source-is-unchanged is only for an import, and not together with --allow-gaps";
            return Err(wrong_input(text).into());
        };
        confirmation::announce(ctx, &preview::of_gaps(&state, op)?).await?;
        let found = ctx.call(instance.primary, calls::CheckSourceFiles { source }).timeout(REACH_TIMEOUT).await?;
        Ok((instance.id, found.files))
    };
    let (id, files) = ctx.step("check", check).await?;
    ctx.commit("repin", vec![command(id, FillChange::Repin(files))]).await?;
    ctx.log(format!("The import of {name} continues within a minute; see 'cardume status'")).await
}

async fn await_gaps(ctx: &Context, id: InstanceId) -> Result<(), Halt> {
    loop {
        let state = ctx.state();
        let instance = find_id(&state, id)?;
        if instance.is_filled() {
            return Ok(());
        }
        // This job's lock would keep the instance from being started.
        if instance::current_run(&state, instance).is_none()
            || state.fill_progress(instance).is_some_and(|it| it.is_stalled)
        {
            return Err(Failure::failed(format!(
                "The gaps are accepted, but '{}' is stopped or its source does not answer. The restore ends by \
                 itself once both work",
                instance.name
            ))
            .into());
        }
        ctx.unless_killed(ctx.world().sleep(POLL_INTERVAL)).await?;
    }
}

/// `OP_BACKUP_CANCEL_RESTORE`.
pub async fn cancel(ctx: &Context, op: BackupCancelRestore) -> Result<(), Halt> {
    let name = &op.instance_name;
    let check = || async {
        let state = ctx.state();
        let (instance, fill) = unfinished(&state, name)?;
        confirmation::announce(ctx, &preview::of_cancelled_restore(&state, &op)?).await?;
        Ok((instance.clone(), fill.former.clone()))
    };
    let (new, former): (Instance, Option<Former>) = ctx.step("check", check).await?;
    let Some(Former { undo, .. }) = former else {
        let remove = InstanceRemove { instance_name: name.clone(), shutdown_timeout: 0, ignore_failures: false };
        return instance::remove(&ctx.within("remove"), remove).await;
    };
    if !ctx.is_done("cancel") {
        // What the guest would write in a clean shutdown is discarded anyway.
        instance::shutdown(&ctx.within("stop"), InstanceShutdown::new(name, 0)).await?;
    }
    let was_up = undo.want == Some(AdminState::Up);
    ctx.commit("cancel", vec![command(new.id, FillChange::Cancel), modify(&new, *undo)]).await?;
    ctx.step("discarded", || swap::remove(ctx, volumes::of(&ctx.state(), &new))).await?;
    ctx.log(format!("Instance {name} has its former disks and configuration")).await?;
    if was_up {
        let started = start(ctx, name).await.caught()?;
        started.map_err(|why| {
            Failure::failed(format!("The restore is cancelled, but '{name}' is not running: {}", why.text))
        })?;
    }
    Ok(())
}
