//! `OP_STANDBY_UPDATE`: brings a copy to the newest backup of its source.
//!
//! The disks are overwritten where the two backups differ. If the source has added or removed one, or they can have no
//! snapshot, they are first copied to new disks. In both cases one Raft entry changes the configuration and the record.

use std::collections::BTreeMap;

use model::InstanceId;
use model::standby::StandbyChange;
use protocol::Failure;
use protocol::agent::{BackupProgress, BackupTask, Onto};
use protocol::backups::{BackupEntry, incomplete_listing};
use protocol::op::replies::HeldBackup;
use protocol::op::{BackupRestore, InstanceGrowDisk, StandbyUpdate};
use protocol::standby::{has_lost_undo, held_damage, news, wanted_backup};

use super::received::{self, NetworkMap, Received};
use super::{change, copy_of, describe, read_target, report, survey, undo, with_outcome};
use crate::context::{ABORT_STEP, Context, Halt};
use crate::ops::backup::{repository, restore};
use crate::ops::common::host_disks::{self, HostDisks, Work};
use crate::ops::common::progress::human;
use crate::ops::common::spec;
use crate::ops::instance::{find, find_id};
use crate::ops::network::firewall;
use crate::ops::{disk, preview_command, wrong_state};

/// Name of the step that puts the new backup into effect.
const COMPLETE: &str = "complete";

/// How far an update relies on the copy's record.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Mode {
    Changes,
    /// The disks may differ from the recorded backup.
    Full,
    /// Also, the recorded backup and promotions may be forged (Y7).
    Reset,
}

pub async fn run(ctx: &Context, op: StandbyUpdate) -> Result<BTreeMap<String, HeldBackup>, Halt> {
    let check = || async {
        let state = ctx.state();
        let id = find(&state, &op.instance_name)?.id;
        Ok(copy_of(&state, id).map(|_| id)?)
    };
    let id = ctx.step("check", check).await?;
    let mode = match (op.reset, op.full) {
        (true, _) => Mode::Reset,
        (false, true) => Mode::Full,
        (false, false) => Mode::Changes,
    };
    with_outcome(ctx, id, || to_newest(ctx, id, mode)).await?;
    conclude(ctx, id).await
}

/// Logs and returns what a copy holds.
pub(super) async fn conclude(ctx: &Context, id: InstanceId) -> Result<BTreeMap<String, HeldBackup>, Halt> {
    let (state, now) = (ctx.state(), ctx.step("concluded", || async { Ok(ctx.now()) }).await?);
    let held = describe(copy_of(&state, id)?.1, now);
    ctx.log(format!("The standby copy {} holds {held}", find_id(&state, id)?.name)).await?;
    report(&state, &[id])
}

pub(super) async fn to_newest(ctx: &Context, id: InstanceId, mode: Mode) -> Result<(), Halt> {
    if !has_lost_undo(&ctx.state(), id) {
        undo::settle(&ctx.stage("before"), id).await?;
    }
    let choose = || async {
        if mode == Mode::Reset {
            return choose_afresh(ctx, id).await.map(Some);
        }
        let all = survey(ctx, &copy_of(&ctx.state(), id)?.0.settings.target).await?;
        match backup_to_fetch(ctx, id, &all, mode).await? {
            None if mode == Mode::Full || has_lost_undo(&ctx.state(), id) => {
                Err(wrong_state("The target has neither the copy's backup nor a newer one. Nothing was changed").into())
            }
            None => match held_damage(copy_of(&ctx.state(), id)?.0, &all) {
                Some(damage) => Err(wrong_state(format!(
                    "{damage}. The copy keeps that data until its source has repaired the disk and made a new backup"
                ))
                .into()),
                None => Ok(None),
            },
            chosen => Ok(chosen),
        }
    };
    match ctx.step("choose", choose).await? {
        Some(backup) => to_backup(ctx, id, &backup, &NetworkMap::new(), mode).await,
        None => ctx.log(" - INFO: The target has no newer backup that the copy can follow").await,
    }
}

/// Returns the backup that a new copy would get, and replaces the recorded promotions with those on the target.
async fn choose_afresh(ctx: &Context, id: InstanceId) -> Result<BackupEntry, Halt> {
    let settings = copy_of(&ctx.state(), id)?.0.settings.clone();
    let (marks, all) = read_target(ctx, &settings.target).await?;
    let forget = change(id, StandbyChange::ForgetPromotions);
    let mut next = preview_command(ctx, &ctx.state(), forget.clone()).map_err(Failure::from)?;
    let seen = news(&next, &marks, ctx.now());
    for command in &seen {
        next = preview_command(ctx, &next, command.clone()).map_err(Failure::from)?;
    }
    next.sites.copies.remove(&id);
    let wanted = settings.source.and_then(|source| wanted_backup(&next.sites, id, source.id, &all, ctx.now()));
    let Some(backup) = wanted else {
        return Err(wrong_state(
            "The copy's source has made no backup since the last promotion that the target shows. Nothing was changed; \
             see 'cardume status' there, and make one",
        )
        .into());
    };
    if !ctx.is_dry_run() {
        ctx.propose([vec![forget], seen].concat()).await?;
    }
    Ok(backup.clone())
}

/// Returns the backup in a listing that is to be written to a copy, and warns of reasons to doubt the result.
pub(super) async fn backup_to_fetch(
    ctx: &Context,
    id: InstanceId,
    all: &[BackupEntry],
    mode: Mode,
) -> Result<Option<BackupEntry>, Halt> {
    let state = ctx.state();
    let Ok((copy, held)) = copy_of(&state, id) else { return Ok(None) };
    let source = copy.settings.source.as_ref().map(|site| site.id);
    let wanted = source.and_then(|source| wanted_backup(&state.sites, id, source, all, ctx.now()));
    let chosen = wanted.or_else(|| all.iter().find(|backup| backup.id == held.backup));
    let newest = all.iter().rfind(|backup| backup.instance_id == id && source.is_some() && backup.cluster_id == source);
    let skipped = newest.filter(|newest| Some(*newest) != chosen).map(|newest| {
        format!(
            "The copy does not take the {}, which is doubtful or was superseded. If \
             the target had forged backups or marks, use 'cardume standby update --reset'",
            repository::describe(newest)
        )
    });
    for warning in [incomplete_listing(all), chosen.and_then(BackupEntry::warning), skipped].into_iter().flatten() {
        ctx.warn(warning).await?;
    }
    Ok(chosen.filter(|backup| backup.id != held.backup || mode == Mode::Full || has_lost_undo(&state, id)).cloned())
}

/// `map` adds to the copy's own map of networks.
pub(super) async fn to_backup(
    ctx: &Context,
    id: InstanceId,
    backup: &BackupEntry,
    map: &NetworkMap,
    mode: Mode,
) -> Result<(), Halt> {
    let check = || async {
        let state = ctx.state();
        let mut settings = copy_of(&state, id)?.0.settings.clone();
        let op = BackupRestore { replace: true, ..restore::request(&find_id(&state, id)?.name, &settings.target) };
        settings.networks.extend(map.clone());
        let mut received = received::check(ctx, op, backup, &settings).await?;
        // This is the way past an old disk that can't be read.
        if mode != Mode::Changes {
            received.plan.prefilled.clear();
        }
        Ok(received)
    };
    let received = ctx.step("received", check).await?;
    let sets = &received.plan.rule_sets;
    if !received.keeps_disks {
        let mut commands = Vec::from_iter(firewall::follow(ctx, id, sets.clone()).await?);
        commands.push(change(id, StandbyChange::Holds(received.content.clone())));
        commands.extend(firewall::follow_rules(&ctx.state(), id, sets));
        Box::pin(restore::execute(&ctx.stage("restore"), &received.op, &received.plan, commands)).await?;
        return firewall::warn_of_differences(ctx, id, sets).await;
    }
    let Err(failure) = ctx.attempt(ABORT_STEP, || overwrite(ctx, id, &received, mode)).await? else {
        return firewall::warn_of_differences(ctx, id, sets).await;
    };
    host_disks::roll_back(ctx, id, host_disks::LET_GO).await?;
    let undone = undo::settle(&ctx.stage("after"), id).await;
    let left = match ctx.or_warn(undone, |why| format!("Could not undo the update: {why}")).await? {
        Some(()) => "The copy holds its previous backup",
        None => "The update will be undone before the copy is used",
    };
    Err(Failure::failed(format!("{}. {left}", failure.text)).into())
}

async fn overwrite(ctx: &Context, id: InstanceId, received: &Received, mode: Mode) -> Result<(), Halt> {
    if ctx.is_done(COMPLETE) {
        return Ok(());
    }
    let Received { op, plan, content, .. } = received;
    let sizes = plan.old.iter().flat_map(|old| &old.disks).zip(&plan.instance.disks);
    for (index, (_, new)) in sizes.enumerate().filter(|(_, (old, new))| old.size_mib < new.size_mib) {
        let growth = InstanceGrowDisk {
            instance_name: op.instance_name.clone(),
            disk: index,
            uuid: None,
            amount: new.size_mib,
            absolute: true,
            ignore_ipolicy: false,
        };
        disk::grow(&ctx.within(&format!("grow-{index}")), growth).await?;
    }
    undo::begin(ctx, id, None).await?;
    ctx.log(format!("* fetching the changes up to {}", repository::describe(&plan.backup))).await?;
    let host = HostDisks::own(ctx, id, Work::Copy, true).await?;
    let state = ctx.state();
    let (instance, held) = (find_id(&state, id)?, copy_of(&state, id)?.1);
    // This cluster's own last backup may have been read from another replica, or have inherited an error.
    let is_known = mode == Mode::Changes
        && held.made_by == content.made_by
        && !instance.mirrors().any(|mirror| mirror.is_in_doubt());
    let task = BackupTask::Restore {
        backup: content.backup.clone(),
        disks: plan.files.iter().cloned().zip(spec::disks(&state, instance)).collect(),
        run: host.run(),
        allow_gaps: false,
        onto: if is_known { Onto::Backup(held.backup.clone()) } else { Onto::Unknown },
    };
    match host.step("write", || repository::run_task(ctx, instance.primary, &op.target, task)).await? {
        BackupProgress::Updated { bytes_fetched } => {
            ctx.log(format!(" - INFO: {} fetched", human(bytes_fetched))).await?
        }
        other => return Err(repository::unexpected(other)),
    }
    let mut commands = Vec::from_iter(host.detach().await?);
    commands.push(restore::modify(instance, plan.change()));
    commands.extend(restore::secrets(ctx, &op.target, plan).await?);
    commands.extend(firewall::follow(ctx, id, plan.rule_sets.clone()).await?);
    commands.push(change(id, StandbyChange::Holds(content.clone())));
    commands.extend(firewall::follow_rules(&state, id, &plan.rule_sets));
    ctx.commit(COMPLETE, commands).await.map(drop)
}
