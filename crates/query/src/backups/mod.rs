//! Backups: the report on targets and schedules, and the decision which scheduled jobs to queue.

mod schedule;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use model::backup::{Maintenance, Schedule, Target};
use model::{Instance, State, Timestamp};
use protocol::backups::{BackupReport, InstanceBackups, ScheduleInfo, TargetInfo};
use protocol::format::natural_cmp;

pub use self::schedule::next_job;

/// Returns the targets, the schedules and the last results.
pub fn report(state: &State, now: Timestamp) -> BackupReport {
    let target = |(name, it): (&String, &Target)| TargetInfo {
        name: name.clone(),
        location: it.repository.location.to_string(),
        ctime: it.ctime,
        problem: problem_of(it).map(|(_, text)| text),
    };
    let schedule = |(name, it): (&String, &Schedule)| ScheduleInfo {
        name: name.clone(),
        target: it.target.clone(),
        instances: it.instances.clone(),
        tags: it.tags.clone(),
        interval_s: it.interval_s,
        keep: it.keep,
        next: it.first_from(now),
    };
    let mut instances: Vec<_> = state.instances.values().flat_map(|it| of_instance(state, it, now)).collect();
    instances.sort_by(|one, other| natural_cmp(&one.instance, &other.instance));
    let backups = &state.backups;
    BackupReport {
        targets: backups.targets.iter().map(target).collect(),
        schedules: backups.schedules.iter().map(schedule).collect(),
        instances,
    }
}

/// Returns the worst failure of a target's maintenance, with a description.
pub(crate) fn problem_of(target: &Target) -> Option<(Maintenance, String)> {
    let (work, failed) = target.failures.first_key_value()?;
    let name = if *work == Maintenance::Verify { "verification" } else { "prune" };
    Some((*work, format!("the {name} (job {}) failed: {}", failed.job, failed.text)))
}

/// Returns an instance's results on each target that it has been backed up to, or is to be.
pub fn of_instance(state: &State, instance: &Instance, now: Timestamp) -> Vec<InstanceBackups> {
    let row = |target: &String| {
        let outcome = state.backups.outcome(instance.id, target).cloned().unwrap_or_default();
        let (last_success, failure) = (outcome.success, outcome.failure);
        let (instance, target) = (instance.name.clone(), target.clone());
        InstanceBackups { instance, target, last_success, failure, due: None, overdue: false }
    };
    let recorded = state.backups.records.get(&instance.id).into_iter().flat_map(|record| record.targets.keys());
    let mut rows: BTreeMap<&String, InstanceBackups> = recorded.map(|target| (target, row(target))).collect();
    for series in schedule::series_of(state, instance) {
        let row = rows.entry(&series.schedule.target).or_insert_with(|| row(&series.schedule.target));
        row.due = row.due.into_iter().chain([series.due()]).min();
        row.overdue |= series.is_overdue(now);
    }
    rows.into_values().collect()
}
