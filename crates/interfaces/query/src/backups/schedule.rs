//! Decides which scheduled job to queue next.
//!
//! A backup is due from each of a schedule's [`times`] until a job that was queued after
//! it has succeeded, so any number of missed times is made up for by one backup. A job is queued in one Raft entry with
//! its record, which names the previous one: no change of master loses or repeats it.
//!
//! A record from the future says nothing about when the last backup was, so one is due now (see [`model::clock`]).

use std::collections::BTreeMap;

use model::backup::{Attempt, BackupChange, Schedule};
use model::{Command, Instance, JobId, Provision, State, SystemUser, Timestamp};
use protocol::Opcode;
use protocol::op::{BackupRun, system_job};

use super::{boot_tests, is_absent, maintenance};

/// Maximum number of unfinished scheduled backups for one target.
const MAX_JOBS_PER_TARGET: usize = 2;
/// Seconds after which a failed backup is tried again, unless the next one is due earlier.
pub(super) const RETRY_DELAY_S: u64 = 900;
pub(super) const DAY_S: u64 = 86_400;

/// The backups of one instance by one schedule.
pub(super) struct Series<'a> {
    name: &'a String,
    schedule: &'a Schedule,
    instance: &'a Instance,
    attempt: Option<&'a Attempt>,
    state: &'a State,
    now: Timestamp,
}

pub(super) fn series_of<'a>(
    state: &'a State,
    instance: &'a Instance,
    now: Timestamp,
) -> impl Iterator<Item = Series<'a>> {
    let schedules =
        state.backups.schedules.iter().filter(|(_, it)| {
            it.covers(instance) && !state.is_canary(instance.id) && !state.sites.is_copy(instance.id)
        });
    schedules.map(move |(name, schedule)| Series {
        name,
        schedule,
        instance,
        attempt: state.backups.attempt(instance.id, name),
        state,
        now,
    })
}

/// Returns the first time of the schedule `name` that is not before `at`.
pub(super) fn first_from(state: &State, name: &str, schedule: &Schedule, at: Timestamp, now: Timestamp) -> Timestamp {
    // Below level 9 that time was not recorded, but no schedule is older than its target.
    let target_added = state.backups.targets.get(&schedule.target).map(|target| target.ctime);
    let start_set = state.backups.starts_set.get(name).copied().or(target_added);
    if !start_set.is_some_and(|set| set.is_future(now)) {
        return backup_schedule::first_from(schedule, at);
    }
    // Nobody has asked to wait for a start that a wrong clock chose. Only its time of day is kept.
    let start = Timestamp(schedule.start.0 % schedule.interval_s.saturating_mul(1_000_000).max(1));
    backup_schedule::first_from(&Schedule { start, ..schedule.clone() }, at)
}

impl<'a> Series<'a> {
    /// Returns the target of the next backup: of those that are present, if any, the one that was tried longest ago.
    pub fn next_target(&self) -> &'a String {
        let last_job = |target: &String| {
            let outcome = self.state.backups.outcome(self.instance.id, target)?;
            outcome.failure.as_ref().map(|failed| failed.job).or(outcome.success.as_ref().map(|success| success.job))
        };
        let next = self.schedule.targets().min_by_key(|target| (is_absent(self.state, target), last_job(target)));
        next.unwrap_or(&self.schedule.target)
    }

    fn first_after(&self, recorded: Timestamp) -> Timestamp {
        let first_from = |at| first_from(self.state, self.name, self.schedule, at, self.now);
        if recorded.is_future(self.now) { self.now } else { first_from(Timestamp(recorded.0.saturating_add(1))) }
    }

    fn satisfied(&self) -> Option<Timestamp> {
        self.attempt?.satisfied
    }

    /// Returns the first time of the schedule for which there is no backup.
    pub fn due(&self) -> Timestamp {
        self.first_after(self.satisfied().unwrap_or(self.instance.ctime))
    }

    /// Returns whether a backup has been due for half of the interval, for a day, or for an unknown time.
    pub fn is_overdue(&self) -> bool {
        if self.satisfied().unwrap_or(self.instance.ctime).is_future(self.now) {
            return true;
        }
        // An instance without any backup may have just been given the schedule's tag.
        let tagged = self.instance.mtime.unless_future(self.now).unwrap_or_default();
        let since = if self.satisfied().is_some() { self.due() } else { self.due().max(tagged) };
        self.now > since.plus_seconds((self.schedule.interval_s / 2).min(DAY_S))
    }

    /// Returns when the next job is to be queued. One that was cancelled is not repeated.
    fn next_attempt(&self) -> Timestamp {
        let next = self.attempt.map_or_else(|| self.due(), |attempt| self.first_after(attempt.queued));
        let failed = self.attempt.and_then(|attempt| attempt.failed);
        let queued = self.attempt.map_or(self.instance.ctime, |attempt| attempt.queued);
        if failed.into_iter().chain([queued]).any(|recorded| recorded.is_future(self.now)) {
            // Before all others: on a busy target, a time that advances with the clock would never be the earliest.
            return Timestamp::default();
        }
        failed.map_or(next, |failed| next.min(failed.plus_seconds(RETRY_DELAY_S)))
    }
}

/// Returns the commands that queue the job which has been due for longest. They belong in one Raft entry.
pub fn next_job(state: &State, now: Timestamp) -> Option<Vec<Command>> {
    let is_unfinished = |job: JobId| state.jobs.get(&job).is_some_and(|job| !job.status.is_final());
    let (mut running, mut due) = (BTreeMap::<&str, usize>::new(), Vec::new());
    for series in state.instances.values().flat_map(|instance| series_of(state, instance, now)) {
        if series.attempt.is_some_and(|attempt| is_unfinished(attempt.job)) {
            // The attempt does not record which of them its job uses.
            series.schedule.targets().for_each(|target| *running.entry(target).or_default() += 1);
        } else if series.next_attempt() <= now
            && series.instance.provision == Provision::Ready
            && series.instance.fill_map().is_none()
        {
            due.push(series);
        }
    }
    let running_on = |target: &str| running.get(target).copied().unwrap_or(0);
    // A prune needs the repository for itself. It goes first, since short intervals may leave no other gap.
    let is_testing = boot_tests::is_running(state);
    if let Some(commands) = maintenance::next_job(state, now, |target| running_on(target) == 0 && !is_testing) {
        return Some(commands);
    }
    let can_start = |target: &String| {
        // A bandwidth limit applies to each job.
        let is_limited =
            state.backups.targets.get(target).is_some_and(|target| target.repository.bandwidth_mbit.is_some());
        let max_jobs = if is_limited { 1 } else { MAX_JOBS_PER_TARGET };
        running_on(target) < max_jobs && !is_absent(state, target) && !maintenance::delays_backups(state, target, now)
    };
    let Some(series) =
        due.into_iter().filter(|series| can_start(series.next_target())).min_by_key(Series::next_attempt)
    else {
        // One at a time, and behind the backups.
        return if is_testing { None } else { boot_tests::next_job(state, now, can_start) };
    };
    let Series { name, instance, attempt, .. } = series;
    let run = BackupRun {
        instance_name: instance.name.clone(),
        target: series.next_target().clone(),
        freeze: true,
        full: false,
        schedule: Some(name.clone()),
    };
    let previous = attempt.map(|attempt| attempt.job);
    Some(queue(
        &Opcode::BackupRun(run),
        BackupChange::Queued { schedule: name.clone(), instance: instance.id, previous },
    ))
}

pub(super) fn queue(op: &Opcode, record: BackupChange) -> Vec<Command> {
    let job = system_job(SystemUser::Schedule, op);
    vec![Command::SubmitJob(job), Command::Backups(record)]
}
