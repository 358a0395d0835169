//! The master's handling of backup targets and schedules. The decisions are those of [`query::backups`].

pub(crate) mod boot_tests;
mod instance_lists;
mod locations;
mod presence;
mod protection;
pub(crate) mod requests;
pub(crate) mod schedules;
pub(crate) mod setup;
mod standby;
mod targets;
mod upkeep;

use std::sync::Arc;
use std::time::Duration;

use agent::now;
use jobs::CallError;
use model::{NodeId, State};
use protocol::agent::{NodeRpc, calls};
use protocol::backups::BackupEntry;
use protocol::{ErrorCode, Failure};
use tokio::sync::Semaphore;

pub(crate) use self::standby::{SiteReturn, UnreadMarks};
pub(crate) use self::upkeep::ask_any;
use crate::term::MasterTerm;

/// Interval between checks for backups that are due.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Timeout for a request that reads a repository. A node that has forwarded it waits for 30 s.
const REPOSITORY_TIMEOUT: Duration = Duration::from_secs(25);
/// After this long, a client that does not poll gets the progress of a listing in place of its result.
const HISTORY_TIMEOUT: Duration = Duration::from_secs(21);

/// Limits the processes that read repositories for clients, who need no more than the role `read`.
static LISTINGS: Semaphore = Semaphore::const_new(2);

pub(crate) fn wrong_input(text: impl std::fmt::Display) -> Failure {
    Failure::refused(ErrorCode::WrongInput, format!("{text}. Nothing was changed"))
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
        CallError::Deposed => crate::requests::master_changing(),
    })
}

/// Returns the list of backups, for a client that waits for one reply.
pub(crate) async fn history(
    term: &MasterTerm,
    state: &State,
    target: &str,
    damage_of: Option<model::InstanceId>,
) -> Result<Vec<BackupEntry>, Failure> {
    let (id, began) = (model::Uuid::new_v4(), tokio::time::Instant::now());
    loop {
        let mut progress = match poll_history(term, state, target, damage_of, id).await {
            Err(progress) if progress.is_in_progress() => progress,
            listed => return listed,
        };
        if began.elapsed() >= HISTORY_TIMEOUT {
            progress.text.push_str(". It keeps what it has read, so try again");
            return Err(progress);
        }
    }
}

/// Returns the list of backups, or the progress of the listing `id`, from the first server that can read it.
async fn poll_history(
    term: &MasterTerm,
    state: &State,
    target: &str,
    damage_of: Option<model::InstanceId>,
    id: model::Uuid,
) -> Result<Vec<BackupEntry>, Failure> {
    let repository = Box::new(state.backup_target(target)?.repository.clone());
    let _permit = LISTINGS.acquire().await;
    let mut first_failure = None;
    for node in state.backup_nodes() {
        let repository = repository.clone();
        match ask(term, node, calls::ListBackups { repository, damage_of, poll: Some(id), must_be_complete: false })
            .await
        {
            Ok(backups) => return Ok(backups),
            Err(progress) if progress.is_in_progress() => return Err(progress),
            Err(failure) => first_failure.get_or_insert(failure),
        };
    }
    Err(first_failure.unwrap_or_else(|| Failure::refused(ErrorCode::WrongState, "No server is up")))
}

impl MasterTerm {
    /// Runs for the whole term. A target that hangs during its adoption delays no scheduled job.
    pub(crate) async fn schedule_backups(self: &Arc<Self>) {
        tokio::join!(self.queue_due_backups(), upkeep::adopt_existing(self), upkeep::count_uptime(self));
    }

    async fn queue_due_backups(self: &Arc<Self>) {
        loop {
            presence::update(self).await;
            let state = self.member.state();
            if !state.backups.schedules.is_empty()
                && let Some(commands) = rpc::offload(move || query::backups::next_job(&state, now())).await
                && let Err(failure) = self.submit(commands).await
            {
                // The queue is drained, or the term is ending. The next check retries.
                tracing::debug!(failure = failure.text, "could not queue a scheduled backup");
            }
            guard::next_tick(CHECK_INTERVAL).await;
        }
    }
}
