//! Lists backups, which takes long while the cache is empty.
//!
//! Clients list too, so unlike a [task](crate::tasks), a listing has no job whose end would stop it. It lives for as long
//! as its caller polls it.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use backup::{List, ListAfresh, Progress};
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use model::backup::{Doubt, Repository};
use model::{ErrorReason, InstanceId, Uuid};
use parking_lot::Mutex;
use protocol::backups::BackupEntry;
use protocol::{ErrorCode, Failure};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::{Access, Repositories, labels};
use crate::member::Member;

/// How long a poll waits for the result before it returns the progress.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);
/// A listing that was not polled for this long is cancelled.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the target may answer nothing.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);

type Listed = Result<Vec<BackupEntry>, Failure>;

/// The listings that are being polled. One that has failed stays, since its caller asks here before each poll of the next
/// node.
pub(super) type Listings = Arc<Mutex<HashMap<Uuid, Listing>>>;

/// Dropping the last clone ends the worker.
#[derive(Clone)]
pub(super) struct Listing {
    result: Shared<BoxFuture<'static, Listed>>,
    progress: watch::Receiver<Progress>,
    polled: Instant,
}

impl Repositories {
    /// See [`protocol::agent::Call::ListBackups`].
    pub async fn list_backups(
        &self,
        member: &Member,
        repository: &Repository,
        damage_of: Option<InstanceId>,
        poll: Option<Uuid>,
        must_be_complete: bool,
    ) -> Listed {
        let start = || Listing::start(member, repository, damage_of, must_be_complete);
        let Some(id) = poll else { return start()?.result.await };
        let known = self.listings.lock().get(&id).cloned();
        let listing = Listing { polled: Instant::now(), ..known.map_or_else(start, Ok)? };
        if self.listings.lock().insert(id, listing.clone()).is_none() {
            tokio::spawn(cancel_when_idle(Arc::clone(&self.listings), id));
        }
        if let Ok(listed) = timeout(POLL_TIMEOUT, listing.result).await {
            return listed.inspect(|_| drop(self.listings.lock().remove(&id)));
        }
        let Progress { phase, done, total } = *listing.progress.borrow();
        let share = (done * 100).checked_div(total).map(|percent| format!(": {percent}%")).unwrap_or_default();
        let text = format!("Node '{}' is {phase}{share}", member.name());
        Err(Failure::refused(ErrorCode::EnvironmentError, text).because(ErrorReason::InProgress))
    }
}

async fn cancel_when_idle(listings: Listings, id: Uuid) {
    while listings.lock().get(&id).is_some_and(|listing| listing.polled.elapsed() < IDLE_TIMEOUT) {
        sleep(POLL_TIMEOUT).await;
    }
    listings.lock().remove(&id);
}

impl Listing {
    fn start(
        member: &Member,
        repository: &Repository,
        damage_of: Option<InstanceId>,
        must_be_complete: bool,
    ) -> Result<Self, Failure> {
        let access = Access::new(member, repository)?;
        let has_failed = super::failed_verification(member, repository).is_some();
        let runner = access.runner.clone().with_stall_timeout(STALL_TIMEOUT);
        let worker = match damage_of {
            // Retention must not keep a backup that only the cache can still read.
            Some(instance) => runner.start(&access.target, ListAfresh { subject: instance.to_string() }),
            None => runner.start(&access.target, List {}),
        };
        let mut worker = worker.map_err(|error| access.failure(&error))?;
        let progress = worker.progress();
        // Read before the listing, which has the marks of every suspicion that has ended by then.
        let state = member.state();
        let is_listed = |target: &&model::backup::Target| target.repository.location == repository.location;
        let target = state.backups.targets.values().find(is_listed).map(|target| target.id);
        let result = async move {
            let listing = worker.wait().await.map_err(|error| access.failure(&error))?;
            if must_be_complete && let Some(id) = listing.unreadable.first() {
                return Err(Failure::refused(ErrorCode::EnvironmentError, protocol::backups::unreadable_backups(id)));
            }
            // A lost index file has no note in the repository, and a repair removes the note of a missing pack.
            let damage_of = damage_of.filter(|_| listing.has_damage || has_failed);
            let mut entries = entries(&access, listing, damage_of).await?;
            protocol::backups::add_suspicions(&mut entries, &state, target);
            Ok(entries)
        };
        Ok(Self { result: result.boxed().shared(), progress, polled: Instant::now() })
    }
}

/// Converts a listing, and checks the backups of one instance for damage.
async fn entries(access: &Access, listing: backup::Listing, damage_of: Option<InstanceId>) -> Listed {
    let mut entries: Vec<_> = listing.backups.into_iter().filter_map(labels::entry).collect();
    // The released reply is a bare list, so each entry has to say that the list is incomplete.
    for entry in &mut entries {
        entry.unreadable_beside = listing.unreadable.first().cloned();
    }
    let to_check = entries.iter().filter(|entry| Some(entry.instance_id) == damage_of && entry.doubt.is_none());
    let backups: Vec<_> = to_check.map(|entry| entry.id.clone()).collect();
    if !backups.is_empty() {
        let damaged = access.run(backup::Verify { backups, read_data: false, part: None }).await?.damaged;
        for entry in entries.iter_mut().filter(|entry| damaged.iter().any(|damage| damage.backup == entry.id)) {
            entry.doubt = Some(Doubt::Damaged);
        }
    }
    Ok(entries)
}
