//! Enforces a target's [`Protection`] on the jobs that delete. It binds root too, who has to weaken it first,
//! except to accept a loss.

use std::collections::BTreeSet;

use model::backup::{Protection, Target};
use model::{State, Timestamp};
use protocol::Failure;
use protocol::backups::{BackupEntry, short_id};
use protocol::op::duration_text;

use super::expiry;
use super::repository;
use crate::context::{Context, Halt};
use crate::ops::wrong_state;

/// Says which backups of a target are protected or too young.
pub struct Rules<'a> {
    target: &'a str,
    protection: Protection,
    all: &'a [BackupEntry],
    too_young: BTreeSet<&'a str>,
    /// The backups that instances are being filled from.
    sources: BTreeSet<String>,
}

impl<'a> Rules<'a> {
    /// `all` is the target's whole listing.
    pub fn new(state: &State, target: &'a str, all: &'a [BackupEntry], now: Timestamp) -> Result<Self, Failure> {
        let protection = state.backup_protection(target)?;
        let mut age_s = protection.min_age_s;
        if let Some(uptime) = state.backups.uptime.as_ref().filter(|_| age_s > 0) {
            age_s = age_s.saturating_add(uptime.gain_s(age_s, now));
        }
        let sources = state.fill_sources(target).into_iter().map(|(backup, _)| backup.to_owned()).collect();
        Ok(Self { target, too_young: expiry::too_young(all, age_s, now), sources, protection, all })
    }

    /// Returns whether a listed backup must stay.
    pub fn keeps(&self, id: &str) -> bool {
        self.protection.protected.contains(id) || self.too_young.contains(id) || self.sources.contains(id)
    }

    /// Refuses to give up a backup that must stay. One that is not listed may have an abbreviated ID.
    pub fn check(&self, id: &str) -> Result<(), Failure> {
        let (target, short) = (self.target, short_id(id));
        if self.protection.protected.iter().any(|protected| protected.starts_with(id)) {
            return Err(is_protected(target, id));
        }
        let (what, how_far) = if self.too_young.contains(id) {
            ("is", "")
        } else if self.protection.min_age_s > 0 && self.all.iter().all(|backup| backup.id != id) {
            ("is not listed, so it may be", " to 0")
        } else {
            return Ok(());
        };
        Err(wrong_state(format!(
            "Backup {short} {what} younger than {}, the minimum age on '{target}'. Nothing was deleted; root on a \
             server can lower the age{how_far} with 'cardume backup target modify --min-age'",
            duration_text(self.protection.min_age_s)
        )))
    }
}

/// Refuses to give up a backup that an instance is being filled from (Z9). The IDs may be abbreviated.
pub fn check_sources<'a>(
    state: &State,
    target: &str,
    ids: impl IntoIterator<Item = &'a String>,
) -> Result<(), Failure> {
    let sources = state.fill_sources(target);
    let needed = ids.into_iter().find_map(|id| sources.iter().find(|(backup, _)| backup.starts_with(id.as_str())));
    let Some((backup, instance)) = needed else { return Ok(()) };
    Err(wrong_state(format!(
        "Instance '{}' is still being restored from backup {}. Nothing was deleted; wait until 'cardume status' no \
         longer says so",
        instance.name,
        short_id(backup)
    )))
}

fn is_protected(target: &str, id: &str) -> Failure {
    let short = short_id(id);
    wrong_state(format!(
        "Backup {short} is protected. Nothing was deleted; root on a server can run 'cardume backup unprotect --target \
         {target} --id {short}'"
    ))
}

/// Refuses to give up vanished backups that must stay. The minimum age does not bind root here: to lower it for that
/// would let retention remove the young backups that still exist.
pub fn check_loss<'a>(ctx: &Context, target: &str, lost: impl Iterator<Item = &'a String>) -> Result<(), Failure> {
    let lost = Vec::from_iter(lost);
    check_sources(&ctx.state(), target, lost.iter().copied())?;
    let protection = ctx.state().backup_protection(target)?;
    if let Some(id) = lost.into_iter().find(|id| protection.protected.contains(*id)) {
        return Err(is_protected(target, id));
    }
    if protection.min_age_s > 0 && !model::caller::has_root_rights(&ctx.user()) {
        return Err(wrong_state(format!(
            "Backup target '{target}' has a minimum age, so only root on a server or an owner may accept a loss. \
             Nothing was deleted"
        )));
    }
    Ok(())
}

/// Returns false for a target that is append-only or read-only.
pub fn allows_deletion(ctx: &Context, target: &str) -> bool {
    ctx.state().backup_target(target).ok().is_none_or(Target::allows_deletion)
}

/// Refuses to delete anything on a target that is append-only or read-only.
pub fn check_access(state: &State, target: &str) -> Result<(), Failure> {
    let access = state.backup_target(target)?.repository.access;
    if access.is_full() {
        return Ok(());
    }
    Err(wrong_state(format!(
        "Backup target '{target}' is {access}. Nothing was deleted; use a machine whose credentials can delete, or run \
         'cardume backup target modify --access full {target}' as root on a server"
    )))
}

/// Checks backups immediately before their removal: the protection may have changed since a recorded step chose them.
pub async fn check_removal(ctx: &Context, target: &str, ids: &[String]) -> Result<(), Halt> {
    let protection = ctx.state().backup_protection(target).map_err(Failure::from)?;
    if protection.is_none() {
        return Ok(());
    }
    let identity = || ctx.state().backup_target(target).ok().map(|target| target.repository.clone());
    let listed_target = identity();
    let (_, all) = repository::list(ctx, target).await?;
    if protection.min_age_s > 0 && super::retention::has_clock_problem(ctx).await {
        return Err(wrong_state(format!(
            "The clocks disagree or have jumped, so no backup is known to have the minimum age of '{target}'. Nothing \
             was deleted; see 'cardume status'"
        ))
        .into());
    }
    // The listing of one repository must not justify a removal from another that has taken its name.
    if identity() != listed_target {
        return Err(wrong_state(format!("Backup target '{target}' was replaced meanwhile. Nothing was deleted")).into());
    }
    let rules = Rules::new(&ctx.state(), target, &all, ctx.now())?;
    // An interrupted attempt may have removed the others.
    let mut listed = all.iter().filter(|backup| ids.iter().any(|id| backup.id.starts_with(id)));
    Ok(listed.try_for_each(|backup| rules.check(&backup.id))?)
}
