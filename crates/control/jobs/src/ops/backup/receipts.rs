//! Compares a repository's backups with their receipts, of whichever cluster. Below level 10 it does nothing.
//!
//! All of it can be repeated, so none of it is a step.

use model::Level;
use model::backup::{AccountChange, HealthChange, Target};
use protocol::agent::{Audit, Expiry, calls};

use super::{inventory, repository};
use crate::context::{Context, Halt};

fn is_enabled(ctx: &Context) -> bool {
    ctx.state().level >= Level::BACKUP_ACCOUNTING
}

fn is_read_only(ctx: &Context, target: &str) -> bool {
    ctx.state().backup_target(target).is_ok_and(Target::is_read_only)
}

pub async fn record(ctx: &Context, target: &str, change: AccountChange) -> Result<(), Halt> {
    match inventory::command(ctx, target, HealthChange::Account(change)).filter(|_| is_enabled(ctx)) {
        Some(command) => ctx.propose(vec![command]).await.map(drop),
        None => Ok(()),
    }
}

/// Changes nothing, so that a dry run can do it.
pub async fn read(ctx: &Context, target: &str) -> Result<Audit, Halt> {
    if !is_enabled(ctx) {
        return Ok(Audit::default());
    }
    let call = calls::AuditBackups { repository: repository::of(ctx, target)? };
    Ok(repository::on_any_node(ctx, call).await?.1)
}

/// Records which backups have vanished or come back.
pub async fn audit(ctx: &Context, target: &str) -> Result<Audit, Halt> {
    let before = inventory::health(ctx, target).account;
    let audit = read(ctx, target).await?;
    let loss = audit.loss(&before);
    // An acceptance that only this cluster knows of ends when it could be written down.
    if loss != before.loss || before.is_loss_accepted && !is_read_only(ctx, target) {
        record(ctx, target, AccountChange::Audited(loss)).await?;
    }
    Ok(audit)
}

/// Like [`audit`], and tells the user what has vanished. Then it adopts the backups that have no receipt.
pub async fn check(ctx: &Context, target: &str) -> Result<Audit, Halt> {
    let audit = audit(ctx, target).await?;
    update_stand_in(ctx, target, audit.has_stand_in).await?;
    let account = inventory::health(ctx, target).account;
    if account.open_loss().is_some() {
        for backup in &audit.described {
            ctx.warn(format!("The {} has vanished", repository::describe(backup))).await?;
        }
        if let Some(id) = audit.missing.iter().find(|id| id.starts_with(Audit::STAND_IN_PREFIX)) {
            ctx.warn(format!(
                "The receipt {id} stands for backups that another cluster misses, and has no file to copy. Run 'cardume \
                 backup verify' on that cluster"
            ))
            .await?;
        }
    }
    // An adoption would hide that receipts were lost, and it would end a dry run.
    if !account.loss.is_some_and(|loss| loss.lacks_receipts) && !ctx.is_dry_run() {
        let adopted = adopt(ctx, target, false).await;
        ctx.or_warn(adopted, |why| format!("Could not write receipts for the backups that have none: {why}")).await?;
    }
    Ok(audit)
}

/// Keeps other clusters from pruning while this one's count misses backups. [`check`] makes up for a failure.
pub(super) async fn update_stand_in(ctx: &Context, target: &str, has_stand_in: bool) -> Result<(), Halt> {
    let is_needed = inventory::health(ctx, target).account.tally.missing > 0;
    if is_needed == has_stand_in || ctx.is_dry_run() || is_read_only(ctx, target) {
        return Ok(());
    }
    let call = calls::SetStandIn { repository: repository::of(ctx, target)?, is_needed };
    let set = repository::on_any_node(ctx, call).await;
    ctx.or_warn(set, |why| format!("Could not tell other clusters whether backups are missing: {why}")).await.map(drop)
}

async fn adopt(ctx: &Context, target: &str, accepts_loss: bool) -> Result<(), Halt> {
    if !is_enabled(ctx) || is_read_only(ctx, target) {
        return Ok(());
    }
    repository::on_any_node(ctx, calls::AdoptBackups { repository: repository::of(ctx, target)?, accepts_loss })
        .await?;
    if inventory::health(ctx, target).account.is_adopted {
        return Ok(());
    }
    record(ctx, target, AccountChange::Adopted).await
}

/// Gives up what an audit has found missing, but nothing that has vanished since.
pub async fn accept(ctx: &Context, target: &str, found: Audit) -> Result<(), Halt> {
    let Some(loss) = inventory::health(ctx, target).account.loss else { return Ok(()) };
    if is_read_only(ctx, target) {
        return record(ctx, target, AccountChange::LossAccepted).await;
    }
    if loss.lacks_receipts {
        adopt(ctx, target, true).await?;
    }
    cancel(ctx, target, found.missing).await.map(drop)
}

/// Cancels the receipts of the vanished backups whose IDs begin with these, and returns their IDs.
pub async fn cancel(ctx: &Context, target: &str, prefixes: Vec<String>) -> Result<Vec<String>, Halt> {
    if !is_enabled(ctx) {
        return Ok(Vec::new());
    }
    let call = calls::ForgetBackups { repository: repository::of(ctx, target)?, expiry: Expiry::Vanished(prefixes) };
    let (_, cancelled) = repository::on_any_node(ctx, call).await?;
    audit(ctx, target).await.map(|_| cancelled)
}
