//! Decides which scheduled backup or prune to queue next.
//!
//! A schedule's times are `start + n × interval`. A backup is due from such a time until a job that was queued after
//! it has succeeded, so any number of missed times is made up for by one backup. A job is queued in one Raft entry with
//! its record, which names the previous one: no change of master loses or repeats it.

use std::collections::BTreeMap;

use model::backup::{Attempt, BackupChange, SCHEDULER, Schedule};
use model::{Command, Instance, JobId, NewJob, Provision, State, Timestamp};
use protocol::Opcode;
use protocol::op::{BackupPrune, BackupRun};

/// Ganeti's priority "low", so that administrators' jobs go first.
const PRIORITY: i8 = 10;
/// Maximum number of unfinished scheduled backups for one target.
const MAX_JOBS_PER_TARGET: usize = 2;
/// Seconds after which a failed backup is tried again, unless the next one is due earlier.
const RETRY_DELAY_S: u64 = 900;
const DAY_S: u64 = 86_400;

fn later(at: Timestamp, seconds: u64) -> Timestamp {
    Timestamp(at.0.saturating_add(seconds.saturating_mul(1_000_000)))
}

/// The backups of one instance by one schedule.
pub(super) struct Series<'a> {
    name: &'a String,
    pub schedule: &'a Schedule,
    instance: &'a Instance,
    attempt: Option<&'a Attempt>,
}

pub(super) fn series_of<'a>(state: &'a State, instance: &'a Instance) -> impl Iterator<Item = Series<'a>> {
    let schedules = state.backups.schedules.iter().filter(|(_, it)| it.covers(instance));
    schedules.map(|(name, schedule)| Series {
        name,
        schedule,
        instance,
        attempt: state.backups.attempt(instance.id, name),
    })
}

impl Series<'_> {
    fn first_after(&self, at: Timestamp) -> Timestamp {
        self.schedule.first_from(Timestamp(at.0.saturating_add(1)))
    }

    fn satisfied(&self) -> Option<Timestamp> {
        self.attempt?.satisfied
    }

    /// Returns the first time of the schedule for which there is no backup.
    pub fn due(&self) -> Timestamp {
        self.first_after(self.satisfied().unwrap_or(self.instance.ctime))
    }

    /// Returns whether a backup has been due for half of the interval, or for a day.
    pub fn is_overdue(&self, now: Timestamp) -> bool {
        // An instance without any backup may have just been given the schedule's tag.
        let since = if self.satisfied().is_some() { self.due() } else { self.due().max(self.instance.mtime) };
        now > later(since, (self.schedule.interval_s / 2).min(DAY_S))
    }

    /// Returns when the next job is to be queued. One that was cancelled is not repeated.
    fn next_attempt(&self) -> Timestamp {
        let Some(attempt) = self.attempt else { return self.due() };
        let next = self.first_after(attempt.queued);
        attempt.failed.map_or(next, |failed| next.min(later(failed, RETRY_DELAY_S)))
    }
}

/// Returns the commands that queue the job which has been due for longest. They belong in one Raft entry.
pub fn next_job(state: &State, now: Timestamp) -> Option<Vec<Command>> {
    let is_unfinished = |job: JobId| state.jobs.get(&job).is_some_and(|job| !job.status.is_final());
    let (mut running, mut due) = (BTreeMap::<&str, usize>::new(), Vec::new());
    for series in state.instances.values().flat_map(|instance| series_of(state, instance)) {
        if series.attempt.is_some_and(|attempt| is_unfinished(attempt.job)) {
            *running.entry(&series.schedule.target).or_default() += 1;
        } else if series.next_attempt() <= now && series.instance.provision == Provision::Ready {
            due.push(series);
        }
    }
    let running_on = |target: &str| running.get(target).copied().unwrap_or(0);
    // A prune needs the repository for itself. It goes first, since short intervals may leave no other gap.
    let prune = state.backups.targets.iter().find(|(name, target)| {
        let is_due = later(target.prune_queued.unwrap_or(target.ctime), DAY_S) <= now;
        is_due && running_on(name) == 0 && state.backups.schedules.values().any(|it| it.target == **name)
    });
    if let Some((name, target)) = prune {
        let record = BackupChange::PruneQueued { target: name.clone(), previous: target.prune_queued };
        return Some(queue(&Opcode::BackupPrune(BackupPrune { target: name.clone() }), record));
    }
    let startable = due.into_iter().filter(|series| running_on(&series.schedule.target) < MAX_JOBS_PER_TARGET);
    let Series { name, schedule, instance, attempt } = startable.min_by_key(Series::next_attempt)?;
    let run = BackupRun {
        instance_name: instance.name.clone(),
        target: schedule.target.clone(),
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

fn queue(op: &Opcode, record: BackupChange) -> Vec<Command> {
    let ops = vec![(serde_json::json!(op), op.summary())];
    let job = NewJob { ops, priority: PRIORITY, depends: Vec::new(), user: SCHEDULER.into() };
    vec![Command::SubmitJob(job), Command::Backups(record)]
}
