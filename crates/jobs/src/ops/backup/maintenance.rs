//! `OP_BACKUP_VERIFY`, `OP_BACKUP_FORGET` and `OP_BACKUP_PRUNE`. The repository's own locks order them.

use std::collections::BTreeSet;

use model::Command;
use model::backup::{BackupChange, Maintenance, SCHEDULER};
use protocol::Failure;
use protocol::agent::{BackupProgress, BackupTask, Expiry};
use protocol::backups::short_id;
use protocol::op::{BackupForget, BackupPrune, BackupVerify};
use serde_json::{Value, json};

use super::repository::{self, Selection};
use crate::context::{Context, Halt};
use crate::ops::common::progress::human;
use crate::ops::{wrong_input, wrong_state};

/// Maximum number of damaged backups that the job log names.
const MAX_DAMAGE_LINES: usize = 100;

async fn record(ctx: &Context, target: &str, work: Maintenance, failure: Option<String>) -> Result<(), Halt> {
    let Ok(target) = ctx.state().backup_target(target).map(|target| target.id) else { return Ok(()) };
    let change = BackupChange::Maintained { target, work, job: ctx.job(), failure };
    ctx.commit("record", vec![Command::Backups(change)]).await.map(drop)
}

pub async fn verify(ctx: &Context, op: BackupVerify) -> Result<Value, Halt> {
    let selection =
        Selection { instance_name: op.instance_name.as_deref(), at: None, backup_id: op.backup_id.as_deref() };
    let is_whole = selection.instance_name.is_none() && selection.backup_id.is_none();
    let (node, backups) = ctx
        .step("check", || async {
            let (node, all) = repository::list(ctx, &op.target).await?;
            let chosen = if is_whole { Vec::new() } else { selection.filter(&ctx.state(), &op.target, all)? };
            Ok((node, Vec::from_iter(chosen.into_iter().map(|backup| backup.id))))
        })
        .await?;
    let task = BackupTask::Verify { backups, read_data: !op.quick };
    let (backups, bytes_read, damaged) =
        match ctx.step("verify", || repository::run_task(ctx, node, &op.target, task)).await? {
            BackupProgress::Verified { backups, bytes_read, damaged } => (backups, bytes_read, damaged),
            other => return Err(repository::unexpected(other)),
        };
    for (id, problem) in damaged.iter().take(MAX_DAMAGE_LINES) {
        ctx.warn(format!("Backup {} is damaged: {problem}", short_id(id))).await?;
    }
    if let Some((first, _)) = damaged.first() {
        let count = BTreeSet::from_iter(damaged.iter().map(|(id, _)| id)).len();
        let text = format!("{count} of {backups} backup(s) are damaged, among them {}", short_id(first));
        record(ctx, &op.target, Maintenance::Verify, Some(text.clone())).await?;
        let advice = "Make new backups, and remove the damaged ones with 'cardume backup forget --id'";
        return Err(Failure::failed(format!("{text}. {advice}")).into());
    }
    // Only a check of all data disproves earlier damage.
    if is_whole && !op.quick {
        record(ctx, &op.target, Maintenance::Verify, None).await?;
    }
    let how = if op.quick {
        "complete; their data was not read".into()
    } else {
        format!("intact; {} read", human(bytes_read))
    };
    ctx.log(format!("{backups} backup(s) are {how}")).await?;
    Ok(json!({ "backups": backups, "bytes_read": bytes_read }))
}

pub async fn forget(ctx: &Context, op: BackupForget) -> Result<Value, Halt> {
    let expiries = ctx.step("check", || plan_expiries(ctx, &op)).await?;
    let mut removed = Vec::new();
    for (index, expiry) in expiries.into_iter().enumerate() {
        removed.extend(ctx.step(&format!("forget-{index}"), || repository::forget(ctx, &op.target, expiry)).await?);
    }
    for id in op.backup_ids.iter().filter(|id| !removed.iter().any(|it| it.starts_with(*id))) {
        ctx.warn(format!("Backup target '{}' has no backup {id}", op.target)).await?;
    }
    let (count, target) = (removed.len(), &op.target);
    ctx.log(format!("{count} backup(s) were removed; 'cardume backup prune --target {target}' frees their space"))
        .await?;
    Ok(json!(removed))
}

async fn plan_expiries(ctx: &Context, op: &BackupForget) -> Result<Vec<Expiry>, Halt> {
    let is_by_id = match (&op.instance_name, op.backup_ids.is_empty(), op.keep.keeps_all()) {
        (None, false, true) => true,
        (Some(_), true, false) => false,
        _ => return Err(wrong_input("Give either the IDs of backups, or an instance and how many to keep").into()),
    };
    let (_, all) = repository::list(ctx, &op.target).await?;
    if is_by_id {
        // An ID need not be listed, since a damaged backup may not be.
        for id in &op.backup_ids {
            repository::check_id(id)?;
            if all.iter().filter(|backup| backup.id.starts_with(id)).count() > 1 {
                return Err(wrong_input(format!("The IDs of several backups begin with {id}; give more digits")).into());
            }
        }
        return Ok(vec![Expiry::Backups(op.backup_ids.clone())]);
    }
    let (state, selection) =
        (ctx.state(), Selection { instance_name: op.instance_name.as_deref(), ..Selection::default() });
    // Another cluster may have an instance of the same name.
    let is_ours = |cluster: &str| state.cluster.as_ref().is_some_and(|it| it.name == cluster);
    let backups = selection.filter(&state, &op.target, all)?.into_iter();
    let ours = backups.filter(|it| is_ours(&it.cluster) || state.instances.contains_key(&it.instance_id));
    let instances: BTreeSet<_> = ours.map(|backup| backup.instance_id).collect();
    Ok(instances.into_iter().map(|instance| Expiry::Retention { instance, series: None, keep: op.keep }).collect())
}

pub async fn prune(ctx: &Context, BackupPrune { target }: BackupPrune) -> Result<Value, Halt> {
    let work = || async {
        let (node, _) = repository::list(ctx, &target).await?;
        repository::run_task(ctx, node, &target, BackupTask::Prune).await
    };
    match ctx.step("prune", work).await {
        Ok(BackupProgress::Pruned { bytes_freed }) => {
            record(ctx, &target, Maintenance::Prune, None).await?;
            ctx.log(format!("{} were freed", human(bytes_freed))).await?;
            Ok(json!({ "bytes_freed": bytes_freed }))
        }
        Ok(BackupProgress::Busy) => {
            Err(wrong_state(format!("Backup target '{target}' is in use. Nothing was changed; try again later")).into())
        }
        Ok(other) => Err(repository::unexpected(other)),
        Err(Halt::Failed(failure)) if ctx.user() == SCHEDULER && !ctx.was_killed() => {
            record(ctx, &target, Maintenance::Prune, Some(failure.text.clone())).await?;
            Err(failure.into())
        }
        Err(halt) => Err(halt),
    }
}
