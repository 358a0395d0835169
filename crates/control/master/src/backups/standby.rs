//! Surveys the backup targets for what other sites have stored: promotions, and backups that a standby copy lacks. The
//! decisions are those of [`query::standby`].

use std::collections::BTreeSet;
use std::time::Duration;

use agent::now;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use model::{Command, State};
use protocol::agent::calls;
use protocol::backups::BackupEntry;
use protocol::{ErrorCode, Failure};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::{CHECK_INTERVAL, ask, history, instance_lists};
use crate::term::MasterTerm;

/// Pause between two surveys of a target.
const SURVEY_INTERVAL: Duration = Duration::from_secs(60);
/// Likewise, for a target that standby copies use.
const COPIES_SURVEY_INTERVAL: Duration = Duration::from_secs(15);
/// Likewise, after a refused login, unless the target changes. A NAS bans clients that keep trying.
const REFUSED_SURVEY_INTERVAL: Duration = Duration::from_secs(3600);

/// How long after a site's return its starts wait for the marks (Y8).
const MARKS_TIMEOUT: Duration = Duration::from_secs(30);
/// Delay before a target is read again within that time. It, or the way to it, may be booting too.
const MARKS_RETRY_DELAY: Duration = Duration::from_secs(2);
/// A cluster that had no leader for longer than this was away, and not just electing one.
const ABSENCE_THRESHOLD: Duration = Duration::from_secs(60);

/// When this node's cluster last came back, as far as the node has seen.
#[derive(Default)]
pub(crate) struct SiteReturn {
    at: Option<Instant>,
    leaderless_since: Option<Instant>,
}

impl SiteReturn {
    /// Returns until when starts wait for the marks. An ordinary change of the master finds that time passed, so no
    /// takeover waits for a target.
    pub(crate) fn observe(&mut self, has_leader: bool, now: Instant) -> Instant {
        if !has_leader {
            self.leaderless_since.get_or_insert(now);
        } else if self.leaderless_since.take().is_some_and(|since| now > since + ABSENCE_THRESHOLD) || self.at.is_none()
        {
            self.at = Some(now);
        }
        self.at.unwrap_or(now) + MARKS_TIMEOUT
    }
}

/// The targets whose marks one master has yet to read.
pub(crate) struct UnreadMarks {
    targets: watch::Sender<BTreeSet<String>>,
    deadline: Instant,
}

impl UnreadMarks {
    pub(crate) fn new(state: &State, deadline: Instant) -> Self {
        let targets = state.backups.targets.keys().cloned();
        Self { targets: watch::Sender::new(targets.collect()), deadline }
    }

    /// See [`jobs::World::await_marks`].
    pub(crate) async fn wait(&self) {
        let mut targets = self.targets.subscribe();
        if Instant::now() < self.deadline {
            let _ = tokio::time::timeout_at(self.deadline, targets.wait_for(BTreeSet::is_empty)).await;
        }
    }

    fn is_awaited(&self, target: &str) -> bool {
        Instant::now() < self.deadline && self.targets.borrow().contains(target)
    }

    fn remove(&self, target: &str) {
        self.targets.send_if_modified(|targets| targets.remove(target));
    }
}

impl MasterTerm {
    /// Runs for the whole term. Each target has its own survey, so that one that hangs delays no other.
    pub(crate) async fn survey_sites(&self) {
        let (mut surveys, mut surveyed) = (FuturesUnordered::new(), BTreeSet::new());
        // A site that returns after an outage has to learn of a promotion at once.
        let mut is_first = true;
        loop {
            let state = self.member.state();
            let names = state.backups.targets.keys();
            for name in names.filter(|name| surveyed.insert((*name).clone())) {
                surveys.push(self.survey_target(name.clone(), is_first));
            }
            is_first = false;
            if !state.sites.copies.is_empty() {
                self.submit_each(query::standby::preemptions(&state)).await;
            }
            drop(state);
            tokio::select! {
                Some(removed) = surveys.next() => drop(surveyed.remove(&removed)),
                () = guard::next_tick(CHECK_INTERVAL) => {}
            }
        }
    }

    /// Returns the target's name once it was removed.
    async fn survey_target(&self, name: String, is_due: bool) -> String {
        // Only the survey tries a target that has failed, since it knows when to.
        let is_reachable = watch::Sender::new(!is_due);
        tokio::select! {
            () = self.keep_surveying(&name, is_due, &is_reachable) => {}
            never = instance_lists::keep_current(self, &name, &is_reachable) => match never {},
        }
        name
    }

    async fn keep_surveying(&self, name: &str, mut is_due: bool, is_reachable: &watch::Sender<bool>) {
        let has_copies = || {
            let sites = &self.member.state().sites;
            let copies = sites.copies.values().map(|copy| &copy.settings);
            copies.chain(sites.subscriptions.iter().map(|it| &it.settings)).any(|settings| settings.target == name)
        };
        let mut newest_seen = None;
        let mut waited = Duration::ZERO;
        let current = || self.member.state().backups.targets.get(&name.to_owned()).cloned();
        let mut was_read = false;
        while let Some(target) = current() {
            // No other site writes to a disk while it is connected here, so it may stay unmounted and asleep.
            let is_marked =
                self.member.state().sites.promoted.values().any(|own| own.repository_id == target.repository_id);
            if target.repository.removable_disk().is_some() && !is_marked {
                is_due = !target.health.is_absent && !was_read;
                was_read = !target.health.is_absent;
            }
            // The failures of a target are reported by the backups and by the age of the copies.
            let exchanged = if is_due { Some(self.exchange_marks(name).await) } else { None };
            if let Some(outcome) = &exchanged {
                is_reachable.send_replace(outcome.is_ok());
            }
            if let Some(Err(failure)) = exchanged {
                tracing::debug!(target = name, failure = failure.text, "could not read or write promotions");
                let is_refused = failure.code == Some(ErrorCode::WrongInput);
                if !is_refused && self.unread_marks.is_awaited(name) && target.repository.removable_disk().is_none() {
                    sleep(MARKS_RETRY_DELAY).await;
                    continue;
                }
                if is_refused {
                    self.unread_marks.remove(name);
                    let changed = async {
                        while current().is_some_and(|now| now.repository == target.repository) {
                            sleep(CHECK_INTERVAL).await;
                        }
                    };
                    let _ = tokio::time::timeout(REFUSED_SURVEY_INTERVAL, changed).await;
                }
                was_read = false;
            }
            self.unread_marks.remove(name);
            if has_copies() {
                let backups = history(self, &self.member.state(), name, None).await.unwrap_or_default();
                self.submit_each(query::standby::due_updates(&self.member.state(), name, &backups, now())).await;
                // Without a new backup, only a changed tag or a retry can call for a copy, and those can wait.
                let newest = backups.last().map(|backup| backup.id.clone());
                if std::mem::replace(&mut newest_seen, newest.clone()) != newest || is_due {
                    self.follow_sources(name, &backups).await;
                }
            }
            sleep(COPIES_SURVEY_INTERVAL).await;
            waited = if is_due { COPIES_SURVEY_INTERVAL } else { waited + COPIES_SURVEY_INTERVAL };
            is_due = waited >= SURVEY_INTERVAL;
        }
    }

    /// Queues the jobs that add the copies which the subscriptions lack.
    async fn follow_sources(&self, name: &str, backups: &[BackupEntry]) {
        let state = self.member.state();
        if state.sites.subscriptions.iter().any(|it| it.settings.target == name)
            && let Ok(lists) = instance_lists::read(self, &state, name).await
        {
            self.submit_each(query::standby::due_additions(&self.member.state(), name, &lists, backups, now())).await;
        }
    }

    /// Records other clusters' promotions, and stores this cluster's where they are missing.
    async fn exchange_marks(&self, name: &str) -> Result<(), Failure> {
        let state = self.member.state();
        let target = state.backup_target(name)?;
        let repository = Box::new(target.repository.clone());
        let mut outcome = Err(Failure::failed("no server is up"));
        for node in state.backup_nodes() {
            match ask(self, node, calls::ListPromotions { repository: repository.clone() }).await {
                Err(failure) => outcome = Err(failure),
                Ok(marks) => {
                    self.submit_each(protocol::standby::news(&state, &marks, now())).await;
                    self.unread_marks.remove(name);
                    let promotions = query::standby::unmarked(&state, &target.repository_id, &marks);
                    if promotions.is_empty() || target.is_read_only() {
                        return Ok(());
                    }
                    return ask(self, node, calls::MarkPromotions { repository, promotions }).await;
                }
            }
        }
        outcome
    }

    async fn submit_each(&self, commands: Vec<Command>) {
        for command in commands {
            // The queue is drained, the object is gone, or the term is ending. The next survey decides again.
            if let Err(failure) = self.submit(vec![command]).await {
                tracing::debug!(failure = failure.text, "could not act on the survey of a backup target");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn starts_wait_after_a_boot_or_an_absence_but_not_after_an_election() {
        let (boot, mut site) = (Instant::now(), SiteReturn::default());
        let mut deadline =
            |has_leader, second| (site.observe(has_leader, boot + Duration::from_secs(second)) - boot).as_secs();
        for (lost, found, expected) in [(0, 5, 35), (10, 12, 35), (500, 505, 35), (600, 4000, 4030)] {
            deadline(false, lost);
            assert_eq!(deadline(true, found), expected);
        }
    }
}
