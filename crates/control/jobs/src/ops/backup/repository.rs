//! Access to a target's repository through the nodes: finding a backup, and following a task.

use std::time::Duration;

use model::backup::Repository;
use model::{NodeId, State, Uuid};
use protocol::Failure;
use protocol::agent::{BackupProgress, BackupTask, Expiry, NodeRpc, Reply, calls};
use protocol::backups::{BackupEntry, short_id};
use protocol::format::date_time_utc;

pub use super::selection::Selection;
use super::{protection, tally};
use crate::context::{Context, Halt, HaltExt};
use crate::ops::common::task::{follow, owner};
use crate::ops::wrong_state;

/// Timeout for a node to list backups, to read a manifest or to remove backups.
const REPOSITORY_TIMEOUT: Duration = Duration::from_secs(300);

/// Returns the repository of a target.
pub fn of(ctx: &Context, target: &str) -> Result<Box<Repository>, Failure> {
    Ok(Box::new(ctx.state().backup_target(target)?.repository.clone()))
}

/// Returns the identity that this cluster records in its backups.
pub fn cluster_id(state: &State) -> Option<Uuid> {
    state.cluster.as_ref().map(|cluster| cluster.uuid)
}

/// Sends an RPC to one server after another, until it succeeds. Returns that server too, or else the first error.
pub async fn on_any_node<R>(ctx: &Context, call: R) -> Result<(NodeId, R::Response), Halt>
where
    R: NodeRpc<Response: Send + 'static> + Clone,
{
    let mut first_failure = None;
    for node in ctx.state().backup_nodes() {
        match until_answered(ctx, node, call.clone()).await? {
            Err(failure) => first_failure.get_or_insert(failure),
            Ok(response) => return Ok((node, response)),
        };
    }
    Err(first_failure.unwrap_or_else(|| wrong_state("No server is up")).into())
}

/// Returns a target's backups, oldest first, and the server that has read them.
pub async fn list(ctx: &Context, target: &str) -> Result<(NodeId, Vec<BackupEntry>), Halt> {
    list_with_damage(ctx, target, None).await
}

/// Like [`list`], and marks the damaged backups of an instance.
pub async fn list_with_damage(
    ctx: &Context,
    target: &str,
    damage_of: Option<model::InstanceId>,
) -> Result<(NodeId, Vec<BackupEntry>), Halt> {
    let poll = Some(ctx.new_uuid());
    on_any_node(ctx, calls::ListBackups { repository: of(ctx, target)?, damage_of, poll, must_be_complete: false })
        .await
}

/// Repeats an RPC for as long as the node answers with its progress. Returns the node's last answer.
async fn until_answered<R>(ctx: &Context, node: NodeId, call: R) -> Result<Result<R::Response, Failure>, Halt>
where
    R: NodeRpc<Response: Send + 'static> + Clone,
{
    let mut polls = 0u32;
    loop {
        let progress =
            match ctx.unless_killed(ctx.call(node, call.clone()).timeout(REPOSITORY_TIMEOUT)).await?.caught()? {
                Err(progress) if progress.is_in_progress() => progress,
                answer => return Ok(answer),
            };
        polls += 1;
        // Ever more rarely, to keep the job log short.
        if polls.is_power_of_two() {
            ctx.log(format!(" - INFO: {}", progress.text)).await?;
        }
    }
}

/// Removes backups unless the target's protection forbids it, and returns their IDs.
pub async fn forget(ctx: &Context, target: &str, expiry: Expiry) -> Result<Vec<String>, Halt> {
    if let Expiry::Backups(ids) = &expiry {
        protection::check_removal(ctx, target, ids).await?;
    }
    protection::check_access(&ctx.state(), target)?;
    let Expiry::Backups(mut prefixes) = expiry else { return remove(ctx, target, expiry).await };
    let mut unlisted = tally::announce_removal(ctx, target, &prefixes).await?;
    if !unlisted.is_empty() {
        // Another cluster's backup was never counted.
        let (audit, own) = (super::receipts::read(ctx, target).await?, cluster_id(&ctx.state()));
        unlisted.retain(|prefix| !audit.described.iter().any(|it| it.id.starts_with(prefix) && it.cluster_id != own));
    }
    let expected = super::inventory::expected(&ctx.state(), target);
    let mut removed = remove(ctx, target, Expiry::Backups(prefixes.clone())).await?;
    prefixes.retain(|prefix| !removed.iter().any(|id| id.starts_with(prefix)));
    if !prefixes.is_empty() {
        removed.extend(super::receipts::cancel(ctx, target, prefixes).await?);
    }
    // A mistyped ID must not excuse a loss.
    unlisted.retain(|prefix| removed.iter().chain(&expected).any(|id| id.starts_with(prefix)));
    tally::give_up(ctx, target, unlisted.len() as u64).await?;
    Ok(removed)
}

/// Removes a backup that this job has stored and then found unsound. It never counted, so it has no minimum age.
/// On an append-only target the node marks it as damaged instead.
pub async fn withdraw(ctx: &Context, target: &str, id: String) -> Result<(), Halt> {
    remove(ctx, target, Expiry::Backups(vec![id])).await.map(drop)
}

async fn remove(ctx: &Context, target: &str, expiry: Expiry) -> Result<Vec<String>, Halt> {
    // As late as possible: a restore takes no lock that would keep it from beginning beside this job.
    let (Expiry::Backups(ids) | Expiry::Vanished(ids)) = &expiry;
    protection::check_sources(&ctx.state(), target, ids)?;
    let call = calls::ForgetBackups { repository: of(ctx, target)?, expiry: expiry.clone() };
    let (_, removed) = on_any_node(ctx, call).await?;
    // One that is named may have vanished, or have been removed by an interrupted attempt.
    let gone = if let Expiry::Backups(named) = &expiry { named } else { &removed };
    super::inventory::forgotten(ctx, target, gone).await?;
    Ok(removed)
}

/// Runs a task to its end.
pub async fn run_task(ctx: &Context, node: NodeId, target: &str, task: BackupTask) -> Result<BackupProgress, Halt> {
    follow(ctx, node, calls::RunBackupTask { owner: owner(ctx), repository: of(ctx, target)?, task }).await
}

pub fn unexpected(progress: BackupProgress) -> Halt {
    protocol::agent::unexpected(&Reply::Backup(progress)).into()
}

/// Names a backup in a message.
pub fn describe(backup: &BackupEntry) -> String {
    format!("backup {} of {} from {}", short_id(&backup.id), backup.instance, date_time_utc(backup.time))
}

/// Returns the one backup that a request means; see [`Selection::choose`].
pub async fn find(ctx: &Context, target: &str, selection: &Selection<'_>) -> Result<BackupEntry, Halt> {
    let (_, all) = list(ctx, target).await?;
    let state = ctx.state();
    let name = selection.full_name(&state, &all)?;
    let backup = Selection { instance_name: name.as_deref(), ..*selection }.choose(&state, target, all.clone())?;
    for warning in super::inventory::warnings(&state, target, &backup, &all) {
        ctx.warn(warning).await?;
    }
    Ok(backup)
}
