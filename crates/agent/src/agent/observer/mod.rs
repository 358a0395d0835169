//! Times when this node's guests run, for their [availability records](model::availability).
//!
//! It follows the hypervisors' events and the lease, and keeps each change in a journal until the daemon has had it
//! committed. It only listens: no start, takeover or migration waits for it.

mod answer;
mod journal;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use guard::boottime;
use hypervisor::{Event, EventKind, Hypervisor, LiveState, StopReason};
use model::availability::{Observation, RunChange};
use model::{Level, RunId};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::sync::broadcast::error::RecvError;
use tokio::task::JoinSet;

use self::journal::Journal;
use super::{Agent, run_number};
use crate::member::Member;

/// How often an expired lease is checked. The first check is this late too, because a renewal may still be unread.
const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The unreported changes. They belong to the agent, and so outlast a forced recovery.
#[derive(Default)]
pub(super) struct Observer {
    journal: Mutex<Journal>,
    changed: Notify,
}

impl Observer {
    fn update<T>(&self, change: impl FnOnce(&mut Journal) -> T) -> T {
        let result = change(&mut self.journal.lock());
        self.changed.notify_one();
        result
    }
}

impl Agent {
    /// Waits for changes to report. They are returned again until [`Self::forget_observations`].
    pub async fn observations(&self) -> Vec<Observation> {
        loop {
            let now = boottime();
            let (due, next) = {
                let mut journal = self.observer.journal.lock();
                journal.runs().into_iter().for_each(|(run, _)| self.complete_switchover(&mut journal, run));
                journal.due(now)
            };
            if !due.is_empty() {
                return due;
            }
            let wait = next.map_or(Duration::MAX, |next| next - now);
            let _ = tokio::time::timeout(wait, self.observer.changed.notified()).await;
        }
    }

    /// Drops changes that were reported.
    pub fn forget_observations(&self, reported: &[Observation]) {
        self.observer.journal.lock().remove(reported);
    }

    /// Notes whether a guest fails its health check. An outage that has already begun keeps its cause.
    pub(super) fn observe_check(&self, run: RunId, is_failing: bool) {
        let (from, to) = if is_failing {
            (RunChange::Running, RunChange::CheckFailed)
        } else {
            (RunChange::CheckFailed, RunChange::Running)
        };
        self.observer.update(|journal| {
            if journal.condition(run) == Some(from) {
                journal.add(run, to, boottime());
            }
        });
    }

    /// The hypervisor tells the length of a pause only after its event.
    fn complete_switchover(&self, journal: &mut Journal, run: RunId) {
        if matches!(journal.condition(run), Some(RunChange::Sent { .. }))
            && let Some(ms) = self.sends.downtime_ms(run)
        {
            journal.set_pause(run, ms);
        }
    }
}

/// Runs while this node is a member.
pub(super) async fn run(member: &Arc<Member>) {
    if member.log.watch_configuration().wait_for(|view| view.state.level >= Level::SIXTH).await.is_ok() {
        let drivers = member.agent.hypervisors.values().map(|driver| follow_driver(member, driver.as_ref()));
        tokio::join!(join_all(drivers), follow_lease(&member.agent));
    }
}

async fn follow_driver(member: &Arc<Member>, driver: &dyn Hypervisor) {
    let mut answers = JoinSet::new();
    loop {
        let mut events = driver.events();
        catch_up(&member.agent).await;
        loop {
            match events.recv().await {
                Ok(event) => on_event(member, event, &mut answers),
                Err(RecvError::Lagged(_)) => break,
                Err(RecvError::Closed) => return,
            }
            while answers.try_join_next().is_some() {}
        }
    }
}

/// Takes the runs' conditions from the hypervisors, after a time without their events.
async fn catch_up(agent: &Agent) {
    let mut states = BTreeMap::new();
    for driver in agent.hypervisors.values() {
        states.extend(driver.list().await.iter().filter_map(|it| Some((run_number(&it.run)?, it.state))));
    }
    agent.observer.update(|journal| {
        journal.runs().into_iter().filter(|(run, _)| !states.contains_key(run)).for_each(|(run, _)| journal.end(run));
        for (run, state) in states {
            let what = match (state, journal.condition(run)) {
                // The hypervisor does not know of the guard's pause.
                (_, Some(RunChange::LeaseLost)) => continue,
                (LiveState::Running, _) => RunChange::Running,
                (LiveState::Paused, _) => RunChange::Paused,
                (LiveState::IoError, _) => RunChange::IoError,
                (LiveState::PostMigrate, _) => RunChange::Sent { paused_ms: None },
                _ => continue,
            };
            journal.add(run, what, boottime());
        }
    });
}

fn on_event(member: &Arc<Member>, event: Event, answers: &mut JoinSet<()>) {
    let (agent, now) = (&member.agent, boottime());
    let Some(run) = run_number(&event.run) else { return };
    agent.observer.update(|journal| {
        agent.complete_switchover(journal, run);
        let before = journal.condition(run);
        match event.kind {
            EventKind::Resumed => {
                journal.add(run, RunChange::Running, now);
                if before.is_none() {
                    answers.spawn(answer::observe(Arc::clone(member), event.instance, run));
                }
            }
            EventKind::Paused => journal.add(run, RunChange::Paused, now),
            EventKind::IoError { .. } => journal.add(run, RunChange::IoError, now),
            EventKind::MigratedOut if before.is_none_or(|it| it == RunChange::Running) => {
                journal.add(run, RunChange::Sent { paused_ms: None }, now);
            }
            EventKind::Stopped(reason) => {
                if before.is_some() && !agent.stopped_runs.contains(run) && !member.shutdown.refuses_guests() {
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
async fn follow_lease(agent: &Agent) {
    let mut lease = agent.guard.lease();
    let mut was_expired = true;
    loop {
        let (until, now) = (*lease.borrow_and_update(), boottime());
        let is_expired = !until.is_zero() && until <= now;
        let is_any_paused = (is_expired || was_expired)
            && agent.observer.update(|journal| {
                let mut is_any_paused = false;
                for (run, condition) in journal.runs() {
                    let is_paused = is_expired && agent.guard.protection(run).is_some_and(|it| it.needs_lease());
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
