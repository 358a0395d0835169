//! `OP_STANDBY_PROMOTE`: makes copies ordinary instances, all in one Raft entry, and starts them (Y4).
//!
//! The target may have been lost with the other site. So an unplanned promotion waits for it only briefly, and leaves
//! its marks after the guests have started. The master's survey stores those that are missing.
//!
//! An instance that was restored from another cluster's backup is promoted too, on the operator's word (Y12).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use model::standby::{Promotion, Site, StandbyChange};
use model::{Command, Instance, InstanceChange, InstanceId, State, Timestamp};
use protocol::Failure;
use protocol::agent::calls;
use protocol::backups::BackupEntry;
use protocol::format::date_time_utc;
use protocol::op::StandbyPromote;
use protocol::op::replies::HeldBackup;
use protocol::preview::Preview;
use protocol::standby::has_lost_undo;

use super::{
    change, copy_of, describe, find_all, join, networks, received, report, start_all, start_order, survey, undo, update,
};
use crate::context::{Context, Halt, HaltExt};
use crate::ops::backup::{repository, restore};
use crate::ops::instance::find_id;
use crate::ops::{wrong_input, wrong_state};

/// How long an unplanned promotion waits for a target's listing.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(3);
const MARK_TIMEOUT: Duration = Duration::from_secs(20);
/// Name of the step that promotes the instances.
const PROMOTE: &str = "promote";
/// Likewise, for a restored instance.
const CLAIM: &str = "claim";

pub fn preview(state: &State, op: &StandbyPromote, now: Timestamp) -> Result<Preview, Failure> {
    let mut preview = Preview::default();
    for id in check(state, op)? {
        let instance = find_id(state, id)?;
        let line = if op.planned {
            format!("{} continues from the backup of its handover.", instance.name)
        } else {
            consequences(state, instance, now)
        };
        preview.about(id, line);
    }
    if op.update && !op.planned {
        preview.say("If the backup target answers and has a newer backup, that is fetched first.");
    }
    Ok(preview)
}

/// Says with which data an instance continues, and what that leaves behind.
fn consequences(state: &State, instance: &Instance, now: Timestamp) -> String {
    let (name, held) = (&instance.name, copy_of(state, instance.id).ok());
    let foreign = held.filter(|(_, content)| Some(content.made_by) != repository::cluster_id(state));
    let mut text = match foreign {
        Some((_, content)) if state.sites.is_final(instance.id) => {
            format!("{name} continues from {}, the last one of its handover.", describe(content, now))
        }
        Some((_, content)) => format!(
            "{name} continues from {}. It lacks whatever was written since, and must not run at its source any more.",
            describe(content, now)
        ),
        None => format!("{name} continues with the data that it last had here, and must not run at another site."),
    };
    if let Some(failed) = held.and_then(|(copy, _)| copy.failure.as_ref()) {
        text += &format!(" Its last update has failed: {}.", failed.text);
    }
    let is_later = |other: &&Promotion| held.is_none_or(|(_, content)| other.number > content.note.promotion);
    if let Some(other) = state.sites.elsewhere.get(&instance.id).filter(is_later) {
        text += &format!(" Cluster '{}' has promoted it at {}.", other.site.name, date_time_utc(other.at));
    }
    text
}

fn check(state: &State, op: &StandbyPromote) -> Result<Vec<InstanceId>, Failure> {
    let ids = find_all(state, &op.instance_names)?;
    // An ordinary instance is promoted to overrule another site's promotion, or the site that it was restored from.
    let has_other_site = |id: InstanceId| state.sites.rival(id).is_some() || state.sites.restored.contains_key(&id);
    for id in ids.iter().filter(|id| !state.sites.is_copy(**id) && !has_other_site(**id)) {
        copy_of(state, *id)?;
    }
    received::check_map(state, &op.network_map)?;
    Ok(ids)
}

pub async fn run(ctx: &Context, op: StandbyPromote) -> Result<BTreeMap<String, HeldBackup>, Halt> {
    let ids = ctx.step("check", || async { Ok(check(&ctx.state(), &op)?) }).await?;
    let prepare = || async {
        catch_up(ctx, &op, &ids).await.reword(|why| format!("{why}. Nothing was promoted"))?;
        let state = ctx.state();
        let lines = ids
            .iter()
            .filter_map(|id| state.instances.get(id))
            .map(|instance| consequences(&state, instance, ctx.now()));
        Ok((report(&state, &ids)?, Vec::from_iter(lines), start_order(&state, &ids)))
    };
    let (result, lines, batches) = ctx.step("prepared", prepare).await?;
    let services = networks::held_services(ctx, &ids).await?;
    if !ctx.is_done(PROMOTE) {
        ctx.commit(PROMOTE, commands(ctx, &op, &ids).await?).await?;
    }
    for line in lines {
        ctx.log(line).await?;
    }
    let failures = if op.start { start_all(ctx, &batches).await? } else { BTreeMap::new() };
    ctx.step("marked", || leave_marks(ctx, &ids)).await?;
    networks::add_services(ctx, services).await?;
    let state = ctx.state();
    for instance in ids.iter().filter_map(|id| state.instances.get(id)) {
        if !state.backups.schedules.values().any(|schedule| schedule.covers(instance)) {
            ctx.warn(format!("No schedule backs {} up; see 'cardume backup schedule set --help'", instance.name))
                .await?;
        }
    }
    if failures.is_empty() {
        return Ok(result);
    }
    let text = format!(
        "All instances are promoted, but these do not run: {}. Remove the cause, then use 'cardume instance startup'",
        join(&failures)
    );
    Err(Failure::failed(text).into())
}

/// Leaves each copy with one whole backup: the newest, if that can be had.
async fn catch_up(ctx: &Context, op: &StandbyPromote, ids: &[InstanceId]) -> Result<(), Halt> {
    let newer = ctx.step("survey", || newer_backups(ctx, op, ids)).await?;
    for (name, id) in op.instance_names.iter().zip(ids) {
        let ctx = &ctx.stage(&format!("copy-{name}"));
        let backup = newer.get(id).filter(|_| op.update);
        if backup.is_none() || !has_lost_undo(&ctx.state(), *id) {
            undo::settle(ctx, *id).await.reword(|why| format!("The copy '{name}' is not usable: {why}"))?;
        }
        let Some(backup) = backup else { continue };
        // A failure is no reason to fall back on older data unasked: that may lose a whole handover.
        let updated = Box::pin(update::to_backup(ctx, *id, backup, &op.network_map, update::Mode::Changes)).await;
        updated.reword(|why| format!("Could not update '{name}', which --no-update would skip: {why}"))?;
    }
    let state = ctx.state();
    let held = ids.iter().filter_map(|id| copy_of(&state, *id).ok());
    let used = BTreeSet::from_iter(held.flat_map(|(_, content)| content.connections.values()).map(|nic| &nic.to));
    if let Some(there) = op.network_map.keys().find(|there| !used.contains(there)) {
        return Err(wrong_input(format!("No NIC is connected to {there:?} at the source, only to {used:?}")).into());
    }
    let is_handed_over = |id: &InstanceId| {
        state.sites.is_final(*id)
            && copy_of(&state, *id).is_ok_and(|(_, held)| Some(held.made_by) != repository::cluster_id(&state))
    };
    match op.instance_names.iter().zip(ids).find(|(_, id)| op.planned && !is_handed_over(id)) {
        None => Ok(()),
        Some((name, _)) => Err(wrong_state(format!(
            "Instance '{name}' was not handed over to this cluster. Run 'cardume standby handover {name}' where it \
             runs, and 'cardume standby add {name}' here if it does not follow that cluster yet"
        ))
        .into()),
    }
}

async fn newer_backups(
    ctx: &Context,
    op: &StandbyPromote,
    ids: &[InstanceId],
) -> Result<BTreeMap<InstanceId, BackupEntry>, Halt> {
    let state = ctx.state();
    let target_of = |id: &InstanceId| state.sites.copies.get(id).map(|copy| &copy.settings.target);
    let targets = BTreeSet::from_iter(ids.iter().filter_map(target_of));
    let listings = targets.iter().map(|target| async move {
        if op.planned {
            return survey(ctx, target).await.map(Some);
        }
        let listing = within(ctx, SURVEY_TIMEOUT, survey(ctx, target)).await;
        ctx.or_warn(listing, |why| format!("It is unknown whether '{target}' has newer backups: {why}")).await
    });
    let mut newer = BTreeMap::new();
    for (target, listing) in targets.iter().zip(join_all(listings).await) {
        let all = listing?.unwrap_or_default();
        for id in ids.iter().filter(|id| target_of(id) == Some(target)) {
            newer.extend(
                update::backup_to_fetch(ctx, *id, &all, update::Mode::Changes).await?.map(|backup| (*id, backup)),
            );
        }
    }
    if ctx.was_killed() { Err(crate::killed(ctx.job()).into()) } else { Ok(newer) }
}

async fn commands(ctx: &Context, op: &StandbyPromote, ids: &[InstanceId]) -> Result<Vec<Command>, Halt> {
    let (state, mut commands) = (ctx.state(), Vec::new());
    for &id in ids {
        let instance = find_id(&state, id)?;
        if let Ok((_, held)) = copy_of(&state, id) {
            let nics = Some(received::mapped_nics(ctx, instance, held, &op.network_map).await?);
            commands.push(restore::modify(instance, InstanceChange { nics, ..InstanceChange::default() }));
        }
        commands.push(promotion(&state, id, ctx.now())?);
    }
    Ok(commands)
}

fn promotion(state: &State, id: InstanceId, at: Timestamp) -> Result<Command, Failure> {
    let (cluster, sites) = (state.cluster.as_ref().ok_or_else(Failure::not_a_cluster)?, &state.sites);
    let repository_id = match (sites.copies.get(&id), sites.rival(id)) {
        (Some(copy), _) => state.backup_target(&copy.settings.target).map_err(Failure::from)?.repository_id.clone(),
        (None, Some(rival)) => rival.repository_id.clone(),
        (None, None) => sites.restored.get(&id).map(|from| from.repository_id.clone()).unwrap_or_default(),
    };
    let (number, site) =
        (sites.last_number(id).saturating_add(1), Site { id: cluster.uuid, name: cluster.name.clone() });
    Ok(change(id, StandbyChange::Promote(Promotion { instance: id, number, site, at, repository_id })))
}

/// Promotes an instance that was just restored from another cluster's backup. That overrules no other mark than the one
/// under which the backup was made. Returns whether it has, and [`mark_claim`] must follow.
pub async fn claim(ctx: &Context, id: InstanceId, backup: &BackupEntry) -> Result<bool, Halt> {
    if !ctx.is_done(CLAIM) {
        let state = ctx.state();
        let is_later = |rival: &Promotion| match Some(rival.site.id) == backup.cluster_id {
            true => rival.number > backup.site.promotion,
            false => rival.number >= backup.site.promotion,
        };
        if !state.sites.restored.contains_key(&id) {
            return Ok(false);
        }
        if let Some(site) = state.sites.rival(id).filter(|rival| is_later(rival)).map(|rival| &rival.site.name) {
            ctx.warn(format!("Cluster '{site}' has promoted the instance since this backup, and keeps it")).await?;
            return Ok(false);
        }
        ctx.commit(CLAIM, vec![promotion(&state, id, ctx.now())?]).await?;
    }
    Ok(true)
}

pub async fn mark_claim(ctx: &Context, id: InstanceId) -> Result<(), Halt> {
    let ids = [id];
    ctx.step("claim-marked", || leave_marks(ctx, &ids)).await
}

async fn leave_marks(ctx: &Context, ids: &[InstanceId]) -> Result<(), Halt> {
    let state = ctx.state();
    for (name, target) in state.backups.targets.iter() {
        let own = ids.iter().filter_map(|id| state.sites.promoted.get(id));
        let promotions = Vec::from_iter(own.filter(|own| own.repository_id == target.repository_id).cloned());
        if promotions.is_empty() {
            continue;
        }
        if target.is_read_only() {
            ctx.warn(format!("The other site does not learn of the promotion, because '{name}' is read-only")).await?;
            continue;
        }
        let call = calls::MarkPromotions { repository: repository::of(ctx, name)?, promotions };
        let marked = within(ctx, MARK_TIMEOUT, repository::on_any_node(ctx, call)).await;
        ctx.or_warn(marked, |why| {
            format!("The other site does not learn of the promotion until '{name}' can be written: {why}")
        })
        .await?;
    }
    Ok(())
}

/// Records the marks of an instance that a restore has just brought back. No survey could, while it did not exist (Y8).
pub async fn learn_marks(ctx: &Context, target: &str) -> Result<(), Halt> {
    let read = async {
        let call = calls::ListPromotions { repository: repository::of(ctx, target)? };
        let (_, marks) = within(ctx, MARK_TIMEOUT, repository::on_any_node(ctx, call)).await?;
        let news = protocol::standby::news(&ctx.state(), &marks, ctx.now());
        if news.is_empty() { Ok(()) } else { ctx.propose(news).await.map(drop) }
    };
    let warning = |why| format!("It is unknown whether another site has promoted the instance: {why}");
    ctx.or_warn(read.await, warning).await.map(drop)
}

async fn within<T>(ctx: &Context, timeout: Duration, work: impl Future<Output = Result<T, Halt>>) -> Result<T, Halt> {
    tokio::select! {
        biased;
        outcome = work => outcome,
        () = ctx.world().sleep(timeout) => Err(Failure::failed(format!("it did not answer within {} s", timeout.as_secs())).into()),
    }
}
