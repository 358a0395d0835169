//! Surveys the backup targets for what other sites have stored: promotions, and backups that a standby copy lacks. The
//! decisions are those of [`query::standby`].

use std::collections::BTreeSet;
use std::time::Duration;

use agent::now;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use model::{Command, Level};
use protocol::Failure;
use protocol::agent::calls;
use tokio::time::sleep;

use super::{CHECK_INTERVAL, ask, history};
use crate::term::MasterTerm;

/// Pause between two surveys of a target.
const SURVEY_INTERVAL: Duration = Duration::from_secs(60);
/// Likewise, for a target that standby copies use.
const COPIES_SURVEY_INTERVAL: Duration = Duration::from_secs(15);
/// Likewise, after a refused login, unless the target changes. A NAS bans clients that keep trying.
const REFUSED_SURVEY_INTERVAL: Duration = Duration::from_secs(3600);

impl MasterTerm {
    /// Runs for the whole term. Each target has its own survey, so that one that hangs delays no other.
    pub(crate) async fn survey_sites(&self) {
        let (mut surveys, mut surveyed) = (FuturesUnordered::new(), BTreeSet::new());
        // A site that returns after an outage has to learn of a promotion at once.
        let mut is_first = true;
        loop {
            let state = self.member.state();
            let names = state.backups.targets.keys().filter(|_| state.level >= Level::STANDBY_SITES);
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
    async fn survey_target(&self, name: String, mut is_due: bool) -> String {
        let has_copies = || self.member.state().sites.copies.values().any(|copy| copy.settings.target == name);
        let mut waited = Duration::ZERO;
        let current = || self.member.state().backups.targets.get(&name).cloned();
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
            if is_due && let Err(failure) = self.exchange_marks(&name).await {
                tracing::debug!(target = name, failure = failure.text, "could not read or write promotions");
                if failure.code == Some(protocol::ErrorCode::WrongInput) {
                    let changed = async {
                        while current().is_some_and(|now| now.repository == target.repository) {
                            sleep(CHECK_INTERVAL).await;
                        }
                    };
                    let _ = tokio::time::timeout(REFUSED_SURVEY_INTERVAL, changed).await;
                }
                was_read = false;
            }
            if has_copies() {
                let backups = history(self, &self.member.state(), &name, None).await.unwrap_or_default();
                self.submit_each(query::standby::due_updates(&self.member.state(), &name, &backups, now())).await;
            }
            sleep(COPIES_SURVEY_INTERVAL).await;
            waited = if is_due { COPIES_SURVEY_INTERVAL } else { waited + COPIES_SURVEY_INTERVAL };
            is_due = waited >= SURVEY_INTERVAL;
        }
        name
    }

    /// Records other clusters' promotions, and stores this cluster's where they are missing.
    async fn exchange_marks(&self, name: &str) -> Result<(), Failure> {
        let state = self.member.state();
        let target = state.backup_target(name)?;
        let repository = Box::new(target.repository.clone());
        let mut outcome = Ok(());
        for node in state.backup_nodes() {
            match ask(self, node, calls::ListPromotions { repository: repository.clone() }).await {
                Err(failure) => outcome = Err(failure),
                Ok(marks) => {
                    self.submit_each(protocol::standby::news(&state, &marks, now())).await;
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
