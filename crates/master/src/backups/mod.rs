//! The master's handling of backup targets and schedules. The decisions are those of [`query::backups`].

mod targets;

use std::sync::Arc;
use std::time::Duration;

use agent::now;
use jobs::CallError;
use model::backup::{BackupChange, Schedule};
use model::snapshot::SnapshotChange;
use model::{Command, NodeId, State, Timestamp};
use protocol::agent::{NodeRpc, calls};
use protocol::backups::{BackupEntry, BackupRequest};
use protocol::handle::{Answer, to_answer};
use protocol::{ErrorCode, Failure};
use tokio::sync::Semaphore;

use crate::term::MasterTerm;

/// Interval between checks for backups that are due.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Timeout for a request that reads a repository. A node that has forwarded it waits for 30 s.
const REPOSITORY_TIMEOUT: Duration = Duration::from_secs(25);

/// Limits the processes that read repositories for clients, who need no more than the role `read`.
static LISTINGS: Semaphore = Semaphore::const_new(2);

fn wrong_input(text: impl std::fmt::Display) -> Failure {
    Failure::refused(ErrorCode::WrongInput, format!("{text}. Nothing was changed"))
}

pub(crate) async fn answer(term: &Arc<MasterTerm>, request: BackupRequest, user: &str) -> Result<Answer, Failure> {
    let state = crate::confirmed_state(&term.member).await?;
    let change = match request {
        BackupRequest::List => return rpc::offload(move || to_answer(&query::backups::report(&state, now()))).await,
        BackupRequest::History { target, instance } => {
            let mut backups = in_time(&target, history(term, &state, &target, None)).await?;
            backups.retain(|backup| instance.as_ref().is_none_or(|name| backup.is_of(&state, name)));
            return to_answer(&backups);
        }
        BackupRequest::AddTarget { name, repository, no_replace } => {
            if no_replace && state.backup_target(&name).is_ok() {
                return Err(model::Rejection::Exists { kind: "Backup target".into(), name }.into());
            }
            let (change, added) = in_time(&name, targets::check(term, &state, &name, repository, user)).await?;
            term.submit_for_client(Command::Backups(change)).await?;
            return to_answer(&added);
        }
        BackupRequest::RemoveTarget { name } => {
            let tracker = state.backup_target(&name)?.id.to_string();
            term.submit_for_client(Command::Backups(BackupChange::RemoveTarget { name })).await?;
            let untrack = Command::Snapshot(SnapshotChange::RemoveBaseline { name: tracker, instance: None });
            return term.submit_for_client(untrack).await.map(|_| Answer::default());
        }
        BackupRequest::SetSchedule {
            name,
            target,
            instances,
            tags,
            interval_s,
            start,
            keep,
            no_replace,
            verify_days,
        } => {
            let old = state.backups.schedules.get(&name);
            let is_known = |it: &&String| {
                state.instance_by_name(it).is_some() || old.is_some_and(|old| old.instances.contains(*it))
            };
            if let Some(unknown) = instances.iter().find(|it| !is_known(it)) {
                return Err(Failure::unknown("Instance", unknown).at("instances"));
            }
            tags.iter().try_for_each(|tag| model::tags::check(tag)).map_err(wrong_input)?;
            let now = now();
            let given = start.map(|seconds| Timestamp(seconds.saturating_mul(1_000_000)));
            if given
                .is_some_and(|start| start.0.saturating_sub(now.0) / 1_000_000 > *model::backup::INTERVAL_RANGE.end())
            {
                return Err(wrong_input("The schedule has to start within 366 days; 'start' is in seconds since 1970"));
            }
            let start = given.or(old.map(|old| old.start)).unwrap_or(now);
            let mut schedule = Box::new(Schedule { target, instances, tags, interval_s, start, keep, verify_days });
            // A script whose list of instances came out empty must not widen its schedule.
            if schedule.covers_all() && old.is_some_and(|old| !old.covers_all()) && !no_replace {
                return Err(wrong_input("Name the schedule's instances or tags. To cover all, remove it first"));
            }
            // No backup is due for a time before the schedule was set.
            if given.is_some() {
                schedule.start = schedule.first_from(now);
            }
            if no_replace {
                BackupChange::AddSchedule { name, schedule }
            } else {
                BackupChange::SetSchedule { name, schedule }
            }
        }
        BackupRequest::RemoveSchedule { name } => BackupChange::RemoveSchedule { name },
    };
    term.submit_for_client(Command::Backups(change)).await.map(|_| Answer::default())
}

pub(crate) async fn in_time<T>(target: &str, work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    tokio::time::timeout(REPOSITORY_TIMEOUT, work).await.unwrap_or_else(|_| {
        let seconds = REPOSITORY_TIMEOUT.as_secs();
        let text = format!("Backup target '{target}' did not answer within {seconds} s. Check its storage and network");
        Err(Failure::refused(ErrorCode::EnvironmentError, text))
    })
}

pub(crate) async fn ask<R: NodeRpc>(term: &MasterTerm, node: NodeId, call: R) -> Result<R::Response, Failure> {
    term.ask(node, call, 2 * REPOSITORY_TIMEOUT).await.map_err(|error| match error {
        CallError::Failed(failure) => failure,
        CallError::Unreachable(why) => {
            let name = term.member.state().node_name(node);
            Failure::refused(ErrorCode::EnvironmentError, format!("Node '{name}' does not answer: {why}"))
        }
        CallError::Deposed => crate::no_master(&term.member),
    })
}

/// Returns the list of backups from the first server that can read it.
pub(crate) async fn history(
    term: &MasterTerm,
    state: &State,
    target: &str,
    damage_of: Option<model::InstanceId>,
) -> Result<Vec<BackupEntry>, Failure> {
    let repository = Box::new(state.backup_target(target)?.repository.clone());
    let _permit = LISTINGS.acquire().await;
    let mut first_failure = None;
    for node in state.backup_nodes() {
        match ask(term, node, calls::ListBackups { repository: repository.clone(), damage_of }).await {
            Ok(backups) => return Ok(backups),
            Err(failure) => first_failure.get_or_insert(failure),
        };
    }
    Err(first_failure.unwrap_or_else(|| Failure::refused(ErrorCode::WrongState, "No server is up")))
}

impl MasterTerm {
    /// Queues the scheduled jobs as they become due. Runs for the whole term.
    pub(crate) async fn schedule_backups(self: &Arc<Self>) {
        loop {
            let state = self.member.state();
            if !state.backups.schedules.is_empty()
                && let Some(commands) = rpc::offload(move || query::backups::next_job(&state, now())).await
                && let Err(failure) = self.submit(commands).await
            {
                // The queue is drained, or the term is ending. The next check retries.
                tracing::debug!(failure = failure.text, "could not queue a scheduled backup");
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}
