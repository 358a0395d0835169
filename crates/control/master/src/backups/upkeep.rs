//! What the master does for backup targets without a job.

use std::collections::BTreeMap;
use std::time::Duration;

use jobs::ops::BackupCensus;
use model::backup::{AccountChange, BackupChange, HealthChange, Repository, UPTIME_INTERVAL_S};
use model::{Command, Level, State, Uuid};
use protocol::agent::{NodeRpc, calls};
use protocol::{ErrorCode, Failure};
use tokio::time::Instant;

use super::{CHECK_INTERVAL, ask};
use crate::term::MasterTerm;

/// Delay before an adoption is repeated. SFTP servers ban clients whose logins fail too often.
const RETRY_DELAY: Duration = Duration::from_secs(900);

/// Returns the answer of the first server that succeeds, or else the first error.
pub(crate) async fn ask_any<R: NodeRpc + Clone>(
    term: &MasterTerm,
    state: &State,
    call: R,
) -> Result<R::Response, Failure> {
    let mut first_failure = None;
    for node in state.backup_nodes() {
        match ask(term, node, call.clone()).await {
            Ok(response) => return Ok(response),
            Err(failure) => first_failure.get_or_insert(failure),
        };
    }
    Err(first_failure.unwrap_or_else(|| Failure::refused(ErrorCode::WrongState, "No server is up")))
}

/// Has receipts written for the backups of a target, and returns the command that records that.
pub(super) async fn adopt(
    term: &MasterTerm,
    state: &State,
    target: Uuid,
    repository: &Repository,
) -> Result<Command, Failure> {
    ask_any(term, state, calls::AdoptBackups { repository: Box::new(repository.clone()), accepts_loss: false }).await?;
    Ok(Command::Backups(BackupChange::Health { target, change: HealthChange::Account(AccountChange::Adopted) }))
}

/// Adopts the backups that exist when the upgrade is finished, or when their target is added or connected.
pub(super) async fn adopt_existing(term: &MasterTerm) {
    let mut failed: BTreeMap<Uuid, Instant> = BTreeMap::new();
    loop {
        guard::next_tick(CHECK_INTERVAL).await;
        failed.retain(|_, at| at.elapsed() < RETRY_DELAY);
        let state = term.member.state();
        let due = state.backups.targets.iter().find(|(_, target)| {
            let can_write = !target.is_read_only() && !target.health.is_absent && !failed.contains_key(&target.id);
            state.level >= Level::BACKUP_ACCOUNTING && !target.health.account.is_adopted && can_write
        });
        let Some((name, target)) = due else { continue };
        let work = async {
            let mut commands = vec![adopt(term, &state, target.id, &target.repository).await?];
            let repository = Box::new(target.repository.clone());
            // If this fails, the next verification or prune counts them.
            if let Ok(all) = ask_any(
                term,
                &state,
                calls::ListBackups { repository, damage_of: None, poll: None, must_be_complete: false },
            )
            .await
            {
                let change = BackupCensus::begin(&state, name, None).change(&state, &all).map(HealthChange::Account);
                commands
                    .extend(change.map(|change| Command::Backups(BackupChange::Health { target: target.id, change })));
            }
            term.submit(commands).await
        };
        if let Err(failure) = work.await {
            tracing::warn!(target = name, failure = failure.text, "could not adopt the backups of a target");
            failed.insert(target.id, Instant::now());
        }
    }
}

/// Reports the time that passes while a minimum age is set.
pub(super) async fn count_uptime(term: &MasterTerm) {
    let mut reported = Instant::now();
    loop {
        let (state, seconds) = (term.member.state(), reported.elapsed().as_secs());
        if state.level < Level::COUNTED_AGES || !state.backups.has_min_age() {
            reported = Instant::now();
        } else if seconds >= UPTIME_INTERVAL_S || state.backups.uptime.is_none() {
            // Also if the proposal fails, which may yet be committed: time that is counted twice would age backups.
            reported += Duration::from_secs(seconds);
            if let Err(failure) = term.submit(vec![Command::Backups(BackupChange::Elapsed(seconds))]).await {
                tracing::debug!(failure = failure.text, "could not record the elapsed time");
            }
        }
        guard::next_tick(CHECK_INTERVAL).await;
    }
}
