//! Keeps this cluster's list of instances on a target up to date (Y9), and reads those of other clusters.

use std::convert::Infallible;
use std::time::Duration;

use agent::now;
use model::State;
use model::instance_list::InstanceList;
use protocol::Failure;
use protocol::agent::calls;
use protocol::backups::{BackupEntry, add_last_states};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::{LISTINGS, ask_any};
use crate::term::MasterTerm;

/// How long a history waits for the lists. With its own time, that stays below the 30 s of a forwarded request.
const HISTORY_LISTS_TIMEOUT: Duration = Duration::from_secs(4);
/// After this long, a list is compared with the target again, where it may have been damaged or deleted.
const STORED_TTL: Duration = Duration::from_secs(3600);
/// Shortest time between two lists. Each is a file, so the changes of a batch of jobs share one.
const STORE_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn read(term: &MasterTerm, state: &State, target: &str) -> Result<Vec<InstanceList>, Failure> {
    let repository = Box::new(state.backup_target(target)?.repository.clone());
    let _permit = LISTINGS.acquire().await;
    ask_any(term, state, calls::ReadInstanceLists { repository, until: None }).await
}

/// Says in a history what has become of each instance. What can't be read in time is unknown.
pub(super) async fn add_states(term: &MasterTerm, state: &State, target: &str, backups: &mut [BackupEntry]) {
    // The cluster knows its own instances, so no clock can make one of them unknown.
    let Some(own) = state.instance_list(target, model::Timestamp(u64::MAX)) else { return };
    let has_foreign = backups.iter().any(|backup| backup.cluster_id.is_some_and(|id| id != own.cluster));
    let mut lists = vec![own];
    if has_foreign && let Ok(Ok(stored)) = tokio::time::timeout(HISTORY_LISTS_TIMEOUT, read(term, state, target)).await
    {
        lists.extend(stored);
    }
    add_last_states(backups, &lists);
}

/// What one master has last stored on a target.
struct Stored {
    list: InstanceList,
    /// The cluster's newest backup then. The job of a later one has stored a list of its own.
    newest_backup: Option<String>,
    at: Instant,
}

/// Stores the list as soon as it changes: the site may be lost at any moment, and its recovery has nothing else. After a
/// failure it clears `is_reachable`, and waits until that is set again.
pub(super) async fn keep_current(term: &MasterTerm, target: &str, is_reachable: &watch::Sender<bool>) -> Infallible {
    let (mut views, mut reachable, mut stored) = (term.log().watch_configuration(), is_reachable.subscribe(), None);
    loop {
        let _ = reachable.wait_for(|is_reachable| *is_reachable).await;
        views.mark_unchanged();
        let outcome = store(term, target, &mut stored).await;
        sleep(STORE_INTERVAL).await;
        match outcome {
            Ok(()) => drop(timeout(STORED_TTL, views.changed()).await),
            Err(failure) => {
                tracing::debug!(target = target, failure = failure.text, "could not store the list of instances");
                is_reachable.send_replace(false);
            }
        }
    }
}

/// Stores the list on a target that has backups of this cluster, unless it is known to be there.
async fn store(term: &MasterTerm, target: &str, stored: &mut Option<Stored>) -> Result<(), Failure> {
    let state = term.member.state();
    let found = state.backup_target(target)?;
    let newest_backup = found.health.account.newest.clone();
    let has_backups = newest_backup.is_some()
        || state.instances.keys().any(|id| state.backups.outcome(*id, target).is_some_and(|it| it.success.is_some()));
    // A removable disk stays asleep, and gets the list with each backup.
    if !has_backups || found.is_read_only() || found.repository.removable_disk().is_some() {
        return Ok(());
    }
    let Some(list) = state.instance_list(target, now()) else { return Ok(()) };
    if stored.as_ref().is_some_and(|old| {
        old.list.says_the_same(&list) && old.newest_backup == newest_backup && old.at.elapsed() < STORED_TTL
    }) {
        return Ok(());
    }
    let repository = Box::new(found.repository.clone());
    *stored = None;
    ask_any(term, &state, calls::WriteInstanceList { repository, list: Box::new(list.clone()) }).await?;
    *stored = Some(Stored { list, newest_backup, at: Instant::now() });
    Ok(())
}
