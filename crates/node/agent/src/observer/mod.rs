//! Times when this node's guests run, for their [availability records](model::availability).
//!
//! It follows the hypervisors' events and the lease, and keeps each change in a journal until the daemon has had it
//! committed. It only listens: no start, takeover or migration waits for it.
//!
//! It owns that journal and the load history, which both outlast a forced recovery. It also runs the guests' health
//! checks, and asks them and this node's neighbours by ARP.

mod answer;
pub(crate) mod file_systems;
pub(crate) mod health_checks;
mod journal;
mod load;
pub(crate) mod neighbours;
mod usage;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use guard::boottime;
use hypervisor::{Event, EventKind, Hypervisor, LiveState, StopReason};
use model::RunId;
use model::availability::{Observation, RunChange};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::sync::broadcast::error::RecvError;
use tokio::task::JoinSet;

use self::journal::Journal;
use self::load::LoadHistory;
use crate::guests::Guests;
use crate::hypervisors::{Hypervisors, run_number};
use crate::lease::Lease;
use crate::machines::Machines;
use crate::member::Member;
use crate::migration::Migrations;

/// How often an expired lease is checked. The first check is this late too, because a renewal may still be unread.
const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The observer of this node's guests.
pub struct Observer {
    hypervisors: Arc<Hypervisors>,
    lease: Arc<Lease>,
    machines: Arc<Machines>,
    guests: Arc<Guests>,
    migrations: Arc<Migrations>,
    /// The unreported changes.
    journal: Mutex<Journal>,
    changed: Notify,
    load: LoadHistory,
    neighbours: tokio::sync::Mutex<neighbours::Watch>,
}

impl Observer {
    pub(crate) fn new(
        config: &crate::Config,
        hypervisors: &Arc<Hypervisors>,
        lease: &Arc<Lease>,
        machines: &Arc<Machines>,
        guests: &Arc<Guests>,
        migrations: &Arc<Migrations>,
    ) -> Arc<Self> {
        Arc::new(Self {
            hypervisors: Arc::clone(hypervisors),
            lease: Arc::clone(lease),
            machines: Arc::clone(machines),
            guests: Arc::clone(guests),
            migrations: Arc::clone(migrations),
            journal: Default::default(),
            changed: Default::default(),
            load: LoadHistory::new(crate::state_dir::load_dir(&config.state_dir)),
            neighbours: Default::default(),
        })
    }

    /// The load of this node, and of the guests that ran here.
    pub fn load(&self) -> &LoadHistory {
        &self.load
    }

    fn update<T>(&self, change: impl FnOnce(&mut Journal) -> T) -> T {
        let result = change(&mut self.journal.lock());
        self.changed.notify_one();
        result
    }

    /// Waits for changes to report. They are returned again until [`Self::forget_observations`].
    pub async fn observations(&self) -> Vec<Observation> {
        loop {
            let now = boottime();
            let (due, next) = {
                let mut journal = self.journal.lock();
                journal.runs().into_iter().for_each(|(run, _)| self.complete_switchover(&mut journal, run));
                journal.due(now)
            };
            if !due.is_empty() {
                return due;
            }
            let wait = next.map_or(Duration::MAX, |next| next - now);
            let _ = tokio::time::timeout(wait, self.changed.notified()).await;
        }
    }

    /// Drops changes that were reported.
    pub fn forget_observations(&self, reported: &[Observation]) {
        self.journal.lock().remove(reported);
    }

    /// Notes whether a guest fails its health check. An outage that has already begun keeps its cause.
    fn observe_check(&self, run: RunId, is_failing: bool) {
        let (from, to) = if is_failing {
            (RunChange::Running, RunChange::CheckFailed)
        } else {
            (RunChange::CheckFailed, RunChange::Running)
        };
        self.update(|journal| {
            if journal.condition(run) == Some(from) {
                journal.add(run, to, boottime());
            }
        });
    }

    /// The hypervisor tells the length of a pause only after its event.
    fn complete_switchover(&self, journal: &mut Journal, run: RunId) {
        if matches!(journal.condition(run), Some(RunChange::Sent { .. }))
            && let Some(ms) = self.migrations.downtime_ms(run)
        {
            journal.set_pause(run, ms);
        }
    }
}

/// Runs while this node is a member.
pub(crate) async fn run(member: &Arc<Member>, observer: &Arc<Observer>) {
    let drivers = observer.hypervisors.all().map(|driver| follow_driver(member, observer, driver.as_ref()));
    tokio::join!(join_all(drivers), follow_lease(observer));
}

async fn follow_driver(member: &Arc<Member>, observer: &Arc<Observer>, driver: &dyn Hypervisor) {
    let mut answers = JoinSet::new();
    loop {
        let mut events = driver.events();
        catch_up(observer).await;
        loop {
            match events.recv().await {
                Ok(event) => on_event(member, observer, event, &mut answers),
                Err(RecvError::Lagged(_)) => break,
                Err(RecvError::Closed) => return,
            }
            while answers.try_join_next().is_some() {}
        }
    }
}

/// Takes the runs' conditions from the hypervisors, after a time without their events.
async fn catch_up(observer: &Observer) {
    let mut states = BTreeMap::new();
    for driver in observer.hypervisors.all() {
        states.extend(driver.list().await.iter().filter_map(|it| Some((run_number(&it.run)?, it.state))));
    }
    observer.update(|journal| {
        journal.runs().into_iter().filter(|(run, _)| !states.contains_key(run)).for_each(|(run, _)| journal.end(run));
        for (run, state) in states {
            let what = match (state, journal.condition(run)) {
                // The hypervisor does not know of the guard's pause.
                (_, Some(RunChange::LeaseLost)) => continue,
                (LiveState::Running, _) => RunChange::Running,
                (LiveState::Paused | LiveState::Asleep, _) => RunChange::Paused,
                (LiveState::IoError, _) => RunChange::IoError,
                (LiveState::PostMigrate, _) => RunChange::Sent { paused_ms: None },
                (
                    LiveState::Migrating
                    | LiveState::Incoming
                    | LiveState::Shutdown
                    | LiveState::Crashed
                    | LiveState::Unmanaged,
                    _,
                ) => continue,
            };
            journal.add(run, what, boottime());
        }
    });
}

fn on_event(member: &Arc<Member>, observer: &Arc<Observer>, event: Event, answers: &mut JoinSet<()>) {
    let now = boottime();
    let Some(run) = run_number(&event.run) else { return };
    observer.update(|journal| {
        observer.complete_switchover(journal, run);
        let before = journal.condition(run);
        match event.kind {
            EventKind::Resumed => {
                journal.add(run, RunChange::Running, now);
                if before.is_none() {
                    answers.spawn(answer::observe(Arc::clone(member), Arc::clone(observer), event.instance, run));
                }
            }
            EventKind::Paused => journal.add(run, RunChange::Paused, now),
            EventKind::IoError { .. } => journal.add(run, RunChange::IoError, now),
            EventKind::MigratedOut if before.is_none_or(|it| it == RunChange::Running) => {
                journal.add(run, RunChange::Sent { paused_ms: None }, now);
            }
            EventKind::Stopped(reason) => {
                if before.is_some() && !observer.guests.was_told_to_stop(run) && !member.shutdown.refuses_guests() {
                    let is_off = reason == StopReason::GuestShutdown;
                    journal.add(run, if is_off { RunChange::PoweredOff } else { RunChange::Exited }, now);
                }
                journal.end(run);
            }
            _ => {}
        }
    });
}

/// The guard pauses the protected guests for as long as the lease has expired, which no hypervisor reports.
async fn follow_lease(observer: &Observer) {
    let mut lease = observer.lease.guard().lease();
    let mut was_expired = true;
    loop {
        let (until, now) = (*lease.borrow_and_update(), boottime());
        let is_expired = !until.is_zero() && until <= now;
        let is_any_paused = (is_expired || was_expired)
            && observer.update(|journal| {
                let mut is_any_paused = false;
                for (run, condition) in journal.runs() {
                    let is_paused =
                        is_expired && observer.lease.guard().protection(run).is_some_and(|it| it.needs_lease());
                    match condition {
                        RunChange::Running | RunChange::CheckFailed if is_paused => {
                            journal.add(run, RunChange::LeaseLost, until)
                        }
                        RunChange::LeaseLost if !is_paused => journal.add(run, RunChange::Running, now),
                        _ => {}
                    }
                    is_any_paused |= is_paused;
                }
                is_any_paused
            });
        was_expired = is_expired;
        let next_check = async {
            match until.checked_sub(now) {
                Some(left) => tokio::time::sleep(left).await,
                // Disarming resumes them without a renewal.
                None if is_any_paused => {}
                None => std::future::pending().await,
            }
            tokio::time::sleep(LEASE_POLL_INTERVAL).await;
        };
        // A daemon that was not scheduled for a while first reads renewals that have expired since.
        let renewed =
            async { lease.wait_for(|next| *next != until && (until.is_zero() || boottime() < *next)).await.is_ok() };
        tokio::select! {
            true = renewed, if until <= now => {}
            () = next_check => {}
        }
    }
}
