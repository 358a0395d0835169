//! `OP_STANDBY_ADD`: makes an instance follow another cluster's backups.
//!
//! | the instance | what happens |
//! |---|---|
//! | does not exist | it is restored as a copy |
//! | is a copy | its settings change, and it is updated |
//! | is any other | its disks may have data that the other site never got, so they are backed up first (Y6) |

use std::collections::BTreeMap;

use model::backup::INTERVAL_RANGE;
use model::standby::{CopySettings, LastBackup, Site, StandbyChange};
use model::{Instance, InstanceChange, InstanceId, State, Timestamp};
use protocol::backups::{BackupEntry, short_id};
use protocol::op::replies::HeldBackup;
use protocol::op::{BackupRestore, StandbyAdd};
use protocol::preview::Preview;
use protocol::standby::wanted_backup;
use protocol::{ErrorCode, Failure};
use serde::{Deserialize, Serialize};

use super::{change, copy_of, handover, received, survey, undo, update, with_outcome};
use crate::context::{Context, Halt};
use crate::ops::backup::{repository, restore};
use crate::ops::common::swap::check_unused;
use crate::ops::instance::{AtTimeout, create, find, find_id};
use crate::ops::network::firewall;
use crate::ops::snapshot::has_snapshots;
use crate::ops::{wrong_input, wrong_state};

#[derive(Serialize, Deserialize)]
struct Plan {
    backup: BackupEntry,
    settings: CopySettings,
    exists: bool,
    /// Whether the disks have data that no backup has.
    is_unsaved: bool,
}

pub fn preview(state: &State, op: &StandbyAdd) -> Preview {
    let mut preview = Preview::default();
    if let Some(own) = state.instance_by_name(&op.instance_name).filter(|instance| !state.sites.is_copy(instance.id)) {
        let (name, target) = (&own.name, &op.target);
        let line = format!(
            "Instance '{name}' will become a standby copy. Its disks will be backed up to '{target}', and then \
             overwritten with the other cluster's data."
        );
        preview.about(own.id, line);
    }
    preview
}

pub async fn run(ctx: &Context, op: StandbyAdd) -> Result<BTreeMap<String, HeldBackup>, Halt> {
    let plan = ctx.step("check", || check(ctx, &op)).await?;
    let (id, name) = (plan.backup.instance_id, &op.instance_name);
    if plan.exists {
        follow(ctx, id, &plan).await?;
    } else {
        let StandbyAdd { pnode, snode, disk_template, pool, .. } = op.clone();
        let request = BackupRestore { pnode, snode, disk_template, pool, ..restore::request(name, &op.target) };
        let new = ctx.step("received", || received::check(ctx, request, &plan.backup, &plan.settings)).await?;
        let record = [StandbyChange::Configure(plan.settings), StandbyChange::Holds(new.content)];
        let mut commands = Vec::from(record.map(|part| change(id, part)));
        commands.extend(firewall::follow_rules(&ctx.state(), id, &new.plan.rule_sets));
        Box::pin(restore::execute(ctx, &new.op, &new.plan, commands)).await?;
        firewall::warn_of_differences(ctx, id, &new.plan.rule_sets).await?;
        // Marks are recorded only for instances that exist.
        ctx.or_warn(survey(ctx, &op.target).await, |why| format!("Could not read the marks of promotions: {why}"))
            .await?;
    }
    let state = ctx.state();
    let (instance, held) = (find_id(&state, id)?, copy_of(&state, id)?.1);
    if let Some(other) = state.sites.elsewhere.get(&id).filter(|other| other.number > held.note.promotion) {
        let site = &other.site.name;
        ctx.warn(format!(
            "Cluster '{site}' has promoted {name} since this backup. Repeat this command once it has made one"
        ))
        .await?;
    }
    if !has_snapshots(instance) && !instance.disks.is_empty() {
        ctx.warn(format!("The disks of '{name}' can't have snapshots, so each update first copies them")).await?;
    }
    for there in op.network_map.keys().filter(|there| held.connections.values().all(|nic| nic.to != **there)) {
        ctx.warn(format!("No NIC of '{name}' is connected to '{}' at its source", there.escape_debug())).await?;
    }
    update::conclude(ctx, id).await
}

async fn follow(ctx: &Context, id: InstanceId, plan: &Plan) -> Result<(), Halt> {
    if !ctx.is_done("configure") {
        let mut commands = vec![change(id, StandbyChange::Configure(plan.settings.clone()))];
        let state = ctx.state();
        let instance = find_id(&state, id)?;
        match copy_of(&state, id) {
            Ok((_, held)) => {
                let nics = Some(received::mapped_nics(ctx, instance, held, &plan.settings.networks).await?);
                commands.push(restore::modify(instance, InstanceChange { nics, ..InstanceChange::default() }));
            }
            Err(_) => undo::release(ctx, id, 0, AtTimeout::Kill).await?,
        }
        ctx.commit("configure", commands).await?;
    }
    let work = || async {
        if plan.is_unsaved {
            let saved = handover::save(ctx, id, &plan.settings.target).await?;
            let (name, target, backup) =
                (find_id(&ctx.state(), id)?.name.clone(), &plan.settings.target, short_id(&saved));
            ctx.log(format!(
                "This cluster's data of {name} is preserved: 'cardume backup restore --target {target} --id {backup} \
                 --no-nics --as NAME {name}' restores it"
            ))
            .await?;
        }
        update::to_newest(&ctx.stage("update"), id, update::Mode::Changes).await
    };
    with_outcome(ctx, id, work).await
}

async fn check(ctx: &Context, op: &StandbyAdd) -> Result<Plan, Halt> {
    let (state, name) = (ctx.state(), &op.instance_name);
    create::check_name(name)?;
    op.backup_id.as_deref().map_or(Ok(()), protocol::backups::check_id)?;
    if op.max_age_s.is_some_and(|age| !INTERVAL_RANGE.contains(&age)) {
        return Err(wrong_input("The maximum age has to be from 1 minute to 366 days").into());
    }
    let own = state.instance_by_name(name).map(|_| find(&state, name)).transpose()?;
    let copy = own.and_then(|own| state.sites.copies.get(&own.id));
    let mut settings = copy.map_or_else(|| CopySettings::new(&op.target), |copy| copy.settings.clone());
    settings.target.clone_from(&op.target);
    settings.max_age_s = op.max_age_s.unwrap_or(settings.max_age_s);
    settings.networks.extend(op.network_map.clone());
    settings.with_networks |= op.with_networks;
    received::check_map(&state, &settings.networks)?;

    let all = survey(ctx, &op.target).await?;
    let backup = choose(&ctx.state(), op, own, &all, ctx.now())?.clone();
    settings.source = backup.cluster_id.map(|id| Site { id, name: backup.cluster.chars().take(253).collect() });
    let is_unsaved = own.is_some() && copy.is_none_or(|copy| copy.content.is_none());
    if let Some(same) = state.instances.get(&backup.instance_id) {
        if same.name != *name {
            return Err(wrong_state(format!(
                "Instance '{name}' is called '{}' in this cluster; use that name",
                same.name
            ))
            .into());
        }
        if op.pnode.is_some() || op.snode.is_some() || op.disk_template.is_some() || op.pool.is_some() {
            return Err(wrong_input(format!("Instance '{name}' exists, and keeps its nodes and its storage")).into());
        }
        if copy.is_none() && !op.replace {
            return Err(Failure::name_in_use(format!(
                "Instance '{name}' exists. Nothing was changed; to overwrite it, make it follow the other site"
            ))
            .into());
        }
        if is_unsaved {
            check_unused(ctx, same, "make it a standby copy").await?;
            handover::check_savable(&state, same, &op.target)?;
        }
    }
    Ok(Plan { backup, settings, exists: own.is_some(), is_unsaved })
}

/// Chooses the instance and the cluster to follow, and returns their newest usable backup.
fn choose<'a>(
    state: &State,
    op: &StandbyAdd,
    own: Option<&Instance>,
    all: &'a [BackupEntry],
    now: Timestamp,
) -> Result<&'a BackupEntry, Failure> {
    let (name, target, here) = (&op.instance_name, &op.target, repository::cluster_id(state));
    let current = own.and_then(|own| state.sites.copies.get(&own.id)?.settings.source.as_ref());
    let mut newest = BTreeMap::new();
    for backup in
        all.iter().filter(|backup| backup.cluster_id != here && own.is_none_or(|own| own.id == backup.instance_id))
    {
        let is_meant = op.backup_id.as_ref().is_none_or(|id| backup.id.starts_with(id));
        newest.extend(backup.cluster_id.filter(|_| is_meant).map(|cluster| ((backup.instance_id, cluster), backup)));
    }
    // A name means the instance that had it in its last backup. With an ID, it is only the name of the copy.
    newest.retain(|_, last| {
        (own.is_some() || op.backup_id.is_some() || last.instance == *name)
            && last.site.last != Some(LastBackup::Superseded)
    });
    let usable =
        newest.keys().filter_map(|(instance, cluster)| wanted_backup(&state.sites, *instance, *cluster, all, now));
    // Of the clusters that have one instance, the last to promote it counts, and among equals the current source.
    let rank = |backup: &BackupEntry| (backup.site.promotion, backup.cluster_id == current.map(|source| source.id));
    let usable = Vec::from_iter(usable);
    let is_first = |backup: &&BackupEntry| {
        !usable.iter().any(|other| other.instance_id == backup.instance_id && rank(other) > rank(backup))
    };
    match Vec::from_iter(usable.iter().copied().filter(is_first))[..] {
        [only] => Ok(only),
        [one, other, ..] => Err(wrong_input(format!(
            "Several instances or clusters match on '{target}': cluster '{}' made the {}, and cluster '{}' the {}. \
             Nothing was changed; choose one with --id",
            one.cluster,
            repository::describe(one),
            other.cluster,
            repository::describe(other)
        ))),
        [] => {
            let advice = match (own, all.iter().rfind(|backup| backup.instance == *name && backup.cluster_id != here)) {
                (Some(own), Some(namesake)) if namesake.instance_id != own.id => format!(
                    "that name is another instance's in cluster '{}', which 'cardume standby add --id {} NAME' follows",
                    namesake.cluster,
                    short_id(&namesake.id)
                ),
                _ => "make one on the cluster that has last promoted or created it, which needs feature level 9".into(),
            };
            let text = format!(
                "Backup target '{target}' has no current backup of instance '{name}' by another cluster. Nothing was \
                 changed; {advice}"
            );
            Err(Failure::refused(ErrorCode::UnknownEntity, text))
        }
    }
}
