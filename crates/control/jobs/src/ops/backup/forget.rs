//! `OP_BACKUP_FORGET`. It records the IDs of the backups first, so that a replay removes no others.

use model::{Cluster, InstanceId, State, Timestamp};
use protocol::Failure;
use protocol::agent::Expiry;
use protocol::backups::{BackupEntry, complete_id, is_from_active_peer, short_id};
use protocol::op::BackupForget;
use protocol::preview::Preview;

use super::expiry;
use super::inventory;
use super::protection::{self, Rules};
use super::repository::{self, describe};
use super::selection::Selection;
use crate::context::{Context, Halt};
use crate::ops::{confirmation, wrong_input, wrong_state};

/// Maximum number of backups that a preview names.
const MAX_LISTED: usize = 100;

pub async fn forget(ctx: &Context, op: BackupForget) -> Result<Vec<String>, Halt> {
    let expiries = ctx.step("check", || check(ctx, &op)).await?;
    let mut removed = Vec::new();
    for (index, expiry) in expiries.into_iter().enumerate() {
        removed.extend(ctx.step(&format!("forget-{index}"), || repository::forget(ctx, &op.target, expiry)).await?);
    }
    for id in op.backup_ids.iter().filter(|id| !removed.iter().any(|whole| whole.starts_with(*id))) {
        ctx.warn(format!("Backup target '{}' has no backup {id}", op.target)).await?;
    }
    let (count, target) = (removed.len(), &op.target);
    if inventory::lacks_newest(ctx, target) {
        let listed = inventory::list(ctx, target).await;
        ctx.or_warn(listed, |why| format!("Could not list the backups that are left: {why}")).await?;
    }
    ctx.log(format!("{count} backup(s) were removed; 'cardume backup prune --target {target}' frees their space"))
        .await?;
    Ok(removed)
}

async fn check(ctx: &Context, op: &BackupForget) -> Result<Vec<Expiry>, Halt> {
    let (_, mut all) = repository::list(ctx, &op.target).await?;
    if let damage_of @ Some(_) = subject(&ctx.state(), op, &all) {
        (_, all) = repository::list_with_damage(ctx, &op.target, damage_of).await?;
    }
    let mut choice = Choice::new(&ctx.state(), op, &all, ctx.now())?;
    // Not a part of the choice: after a failed preview, a client asks without limiting the job to any backups.
    let state = ctx.state();
    if let Some(instance) = subject(&state, op, &all).and_then(|id| state.instances.get(&id))
        && state.may_be_damaged(instance)
    {
        let name = &instance.name;
        return Err(wrong_state(format!(
            "The replicas of instance '{name}' differ, so an older backup may have the only good copy of a block. \
             Nothing was removed; repair them as 'cardume status' advises and make a new backup, or name \
             the backups with --id"
        ))
        .into());
    }
    if let Some(confirmed) = confirmation::confirmed(ctx)? {
        // A backup that was made since the question lets more of the old ones expire.
        choice.ids.retain(|id| confirmed.contains(id));
    }
    confirmation::announce(ctx, &choice.preview(&op.target, &all)).await?;
    if choice.foreign > 0 && !ctx.is_dry_run() {
        let count = choice.foreign;
        ctx.warn(format!("{count} backup(s) of another cluster or instance are kept; only --id removes them")).await?;
    }
    Ok(vec![Expiry::Backups(choice.ids)])
}

/// Returns a test for the backups that `cluster` removes by name: its own, and those of a lost cluster that it has
/// replaced.
fn is_own<'a>(cluster: &'a Cluster, all: &[BackupEntry]) -> impl Fn(&BackupEntry) -> bool + use<'a> {
    let is_peers = is_from_active_peer(cluster, all);
    move |backup| backup.is_from(cluster) || backup.is_from_predecessor(cluster) && !is_peers(backup)
}

/// Returns the instance whose backups expire: the one with the name, or else the last removed one that had it. A
/// [`Choice`] needs a listing with its damage, so that no damaged backup is kept in place of a good one.
pub fn subject(state: &State, op: &BackupForget, all: &[BackupEntry]) -> Option<InstanceId> {
    let (name, cluster) = op.instance_name.as_ref().zip(state.cluster.as_ref())?;
    let is_own = is_own(cluster, all);
    let own = all.iter().filter(|backup| backup.is_of(state, name) && is_own(backup));
    own.map(|backup| backup.instance_id)
        .rfind(|id| state.instances.get(id).is_none_or(|instance| instance.name == *name))
}

/// The backups to remove.
pub struct Choice {
    /// Oldest first. The ID of a backup that is not listed may be abbreviated.
    ids: Vec<String>,
    /// How many backups have the requested name, but belong to another cluster or instance.
    foreign: usize,
    /// How many would expire, but are protected or too young.
    protected: usize,
}

impl Choice {
    pub fn new(state: &State, op: &BackupForget, all: &[BackupEntry], now: Timestamp) -> Result<Self, Failure> {
        protection::check_access(state, &op.target)?;
        let rules = Rules::new(state, &op.target, all, now)?;
        let name = match (&op.instance_name, op.backup_ids.is_empty(), op.keep.keeps_all()) {
            (None, false, true) => {
                let ids: Vec<_> = op.backup_ids.iter().map(|id| complete(id, all)).collect::<Result<_, _>>()?;
                protection::check_sources(state, &op.target, &ids)?;
                ids.iter().try_for_each(|id| rules.check(id))?;
                return Ok(Self { ids, foreign: 0, protected: 0 });
            }
            (Some(name), true, false) => name,
            _ => return Err(wrong_input("Give either the IDs of backups, or an instance and how many to keep")),
        };
        let cluster = state.cluster.as_ref().ok_or_else(Failure::not_a_cluster)?;
        let selection = Selection { instance_name: Some(name), ..Selection::default() };
        let (subject, is_own) = (subject(state, op, all), is_own(cluster, all));
        let (series, foreign): (Vec<_>, Vec<_>) = selection
            .filter(state, &op.target, all.to_vec())?
            .into_iter()
            .partition(|backup| Some(backup.instance_id) == subject && is_own(backup));
        let schedule = series.iter().rev().find_map(|backup| state.backups.schedules.get(backup.schedule.as_ref()?));
        let zone = schedule.and_then(|schedule| schedule.time_zone.as_ref());
        let expired = expiry::expired(&series, op.keep, zone, now).into_iter().map(|backup| backup.id.clone());
        let (protected, ids): (Vec<_>, Vec<_>) = expired.partition(|id| rules.keeps(id));
        Ok(Self { ids, foreign: foreign.len(), protected: protected.len() })
    }

    pub fn preview(&self, target: &str, all: &[BackupEntry]) -> Preview {
        let mut preview = Preview { objects: self.ids.iter().cloned().collect(), ..Preview::default() };
        preview.say(format!("{} backup(s) will be removed from '{target}' for good.", self.ids.len()));
        let (older, listed) = self.ids.split_at(self.ids.len().saturating_sub(MAX_LISTED));
        for id in listed.iter().rev() {
            preview.say(match all.iter().find(|backup| backup.id == *id) {
                Some(backup) => format!("Lost: {}, made by cluster '{}'.", describe(backup), backup.cluster),
                None => format!("Lost: backup {}, which is unreadable or does not exist.", short_id(id)),
            });
        }
        if !older.is_empty() {
            preview.say(format!("Lost: {} more.", older.len()));
        }
        if self.protected > 0 {
            preview.say(format!("Kept: {} backup(s) that are protected or below the minimum age.", self.protected));
        }
        if self.foreign > 0 {
            let count = self.foreign;
            preview.say(format!("Kept: {count} backup(s) of another cluster or instance, which only --id removes."));
        }
        preview
    }
}

/// Returns the whole of an abbreviated ID. A damaged backup may not be listed, so an unknown ID stays as it is.
fn complete(id: &str, all: &[BackupEntry]) -> Result<String, Failure> {
    Ok(complete_id(id, all.iter().map(|backup| &backup.id))?.unwrap_or_else(|| id.to_owned()))
}
