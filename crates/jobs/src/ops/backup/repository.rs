//! Access to a target's repository through the nodes: finding a backup, and following a task.

use std::time::Duration;

use model::backup::Repository;
use model::{NodeId, State};
use protocol::agent::{BackupProgress, BackupTask, Expiry, NodeRpc, Reply, TaskOwner, calls};
use protocol::backups::{BackupEntry, short_id};
use protocol::format::date_time_utc;
use protocol::{ErrorCode, Failure};

use crate::context::{Context, Halt};
use crate::ops::common::progress::ProgressLog;
use crate::ops::{wrong_input, wrong_state};

/// Timeout for a node to list backups, to read a manifest or to remove backups.
const REPOSITORY_TIMEOUT: Duration = Duration::from_secs(300);
/// Minimum length of an abbreviated ID.
const MIN_ID_LENGTH: usize = 8;

/// Returns the repository of a target.
pub fn of(ctx: &Context, target: &str) -> Result<Box<Repository>, Failure> {
    Ok(Box::new(ctx.state().backup_target(target)?.repository.clone()))
}

/// Sends an RPC to one server after another, until it succeeds. Returns that server too, or else the first error.
pub async fn on_any_node<R: NodeRpc + Clone>(ctx: &Context, call: R) -> Result<(NodeId, R::Response), Halt> {
    let mut first_failure = None;
    for node in ctx.state().backup_nodes() {
        match ctx.unless_killed(ctx.call_within(node, call.clone(), REPOSITORY_TIMEOUT)).await? {
            Err(Halt::Failed(failure)) => first_failure.get_or_insert(failure),
            outcome => return outcome.map(|response| (node, response)),
        };
    }
    Err(first_failure.unwrap_or_else(|| wrong_state("No server is up")).into())
}

/// Returns a target's backups, oldest first, and the server that has read them.
pub async fn list(ctx: &Context, target: &str) -> Result<(NodeId, Vec<BackupEntry>), Halt> {
    on_any_node(ctx, calls::ListBackups { repository: of(ctx, target)? }).await
}

/// Removes backups, and returns their IDs.
pub async fn forget(ctx: &Context, target: &str, expiry: Expiry) -> Result<Vec<String>, Halt> {
    Ok(on_any_node(ctx, calls::ForgetBackups { repository: of(ctx, target)?, expiry }).await?.1)
}

/// Runs a task to its end. If the job is killed, the node stops the work and then answers with that error.
pub async fn run_task(ctx: &Context, node: NodeId, target: &str, task: BackupTask) -> Result<BackupProgress, Halt> {
    let owner = TaskOwner { job: ctx.job(), op: ctx.op() };
    let call = calls::RunBackupTask { owner, repository: of(ctx, target)?, task };
    let mut progress = ProgressLog::new(ctx, node);
    loop {
        match ctx.call(node, call.clone()).await? {
            BackupProgress::Running { stage, done, total } => progress.report(&stage, done, total).await?,
            result => return Ok(result),
        }
    }
}

pub fn unexpected(progress: BackupProgress) -> Halt {
    protocol::agent::unexpected(&Reply::Backup(progress)).into()
}

/// Names a backup in a message.
pub fn describe(backup: &BackupEntry) -> String {
    format!("backup {} of {} from {}", short_id(&backup.id), backup.instance, date_time_utc(backup.time))
}

/// Refuses an abbreviated ID that could stand for many backups.
pub fn check_id(id: &str) -> Result<(), Failure> {
    match (MIN_ID_LENGTH..=64).contains(&id.len()) && id.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f')) {
        true => Ok(()),
        false => Err(wrong_input(format!(
            "The ID of a backup has {MIN_ID_LENGTH} to 64 hexadecimal digits; 'cardume backup history' shows the IDs"
        ))),
    }
}

/// Conditions on backups. An absent one matches all.
#[derive(Clone, Copy, Default)]
pub struct Selection<'a> {
    pub instance_name: Option<&'a str>,
    /// The latest time, in seconds since 1970.
    pub at: Option<u64>,
    pub backup_id: Option<&'a str>,
}

impl Selection<'_> {
    /// Returns the matching backups, of which there must be one at least.
    pub fn filter(self, state: &State, target: &str, mut all: Vec<BackupEntry>) -> Result<Vec<BackupEntry>, Failure> {
        self.backup_id.map_or(Ok(()), check_id)?;
        all.retain(|backup| {
            self.instance_name.is_none_or(|name| backup.is_of(state, name))
                && self.at.is_none_or(|at| backup.time.0 / 1_000_000 <= at)
                && self.backup_id.is_none_or(|id| backup.id.starts_with(id))
        });
        if let (Some(id), [_, _, ..]) = (self.backup_id, &all[..]) {
            return Err(wrong_input(format!("The IDs of several backups begin with {id}; give more digits")));
        }
        if !all.is_empty() {
            return Ok(all);
        }
        let id = self.backup_id.map(|id| format!(" {id}")).unwrap_or_default();
        let of = self.instance_name.map(|name| format!(" of instance '{name}'")).unwrap_or_default();
        let until = self.at.map(|at| date_time_utc(model::Timestamp(at.saturating_mul(1_000_000))));
        let until = until.map(|time| format!(" from {time} or earlier")).unwrap_or_default();
        let text = format!(
            "Backup target '{target}' has no backup{id}{of}{until}; 'cardume backup history --target {target}' lists \
             its backups"
        );
        Err(Failure::refused(ErrorCode::UnknownEntity, text))
    }
}

/// Returns the newest matching backup. Refuses to choose between two clusters' instances that only share a name.
pub async fn find(ctx: &Context, target: &str, selection: &Selection<'_>) -> Result<BackupEntry, Halt> {
    let (_, all) = list(ctx, target).await?;
    let mut older = selection.filter(&ctx.state(), target, all)?;
    let newest = older.pop().ok_or_else(|| Failure::unknown("Backup on target", target))?;
    let is_unrelated = |it: &&BackupEntry| it.cluster != newest.cluster && it.instance_id != newest.instance_id;
    match older.iter().find(is_unrelated).zip(selection.instance_name) {
        None => Ok(newest),
        Some((other, name)) => Err(wrong_input(format!(
            "The clusters '{}' and '{}' have each backed up an instance '{name}' to '{target}'. Nothing was changed; \
             choose a backup with --id",
            other.cluster, newest.cluster
        ))
        .into()),
    }
}
