//! Backups: the report on targets and schedules, and the decision which scheduled jobs to queue.

pub mod boot_tests;
mod maintenance;
mod recovery_sheet;
mod schedule;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use model::backup::{DEFAULT_VERIFY_DAYS, Maintenance, Schedule, Target};
use model::{Instance, State, Timestamp};
use protocol::backups::{BackupReport, InstanceBackups, ScheduleInfo, TargetInfo, vanished};
use protocol::format::{Units, natural_cmp, size};

pub use self::recovery_sheet::recovery_sheet;
pub use self::schedule::next_job;

/// Returns the targets, the schedules and the last results.
pub fn report(state: &State, now: Timestamp) -> BackupReport {
    let target = |(name, it): (&String, &Target)| TargetInfo {
        name: name.clone(),
        location: it.repository.location.to_string(),
        connected: it.repository.removable_disk().map(|_| !it.health.is_absent),
        bandwidth_mbit: it.repository.bandwidth_mbit,
        ctime: it.ctime,
        key_checked: Some(it.health.is_key_checked),
        problem: problem_of(state, name, it).map(|(text, _)| text).or_else(|| lack_of_space(it)),
        protection: state.backup_protection(name).ok(),
    };
    let schedule = |(name, it): (&String, &Schedule)| ScheduleInfo {
        name: name.clone(),
        target: it.target.clone(),
        alternates: it.alternates.clone(),
        instances: it.instances.clone(),
        tags: it.tags.clone(),
        interval_s: it.interval_s,
        keep: it.keep,
        verify_days: Some(it.verify_days.unwrap_or(DEFAULT_VERIFY_DAYS)),
        boot_test_interval_s: it.boot_test.map(|tests| tests.interval_s),
        boot_test_timeout_s: it.boot_test.map(|tests| tests.timeout_s),
        time_zone: it.time_zone.as_ref().map(|zone| zone.name.clone()),
        next: schedule::first_from(state, name, it, now, now),
    };
    let mut instances: Vec<_> = state.instances.values().flat_map(|it| of_instance(state, it, now)).collect();
    instances.sort_by(|one, other| natural_cmp(&one.instance, &other.instance));
    let backups = &state.backups;
    BackupReport {
        targets: backups.targets.iter().map(target).collect(),
        schedules: backups.schedules.iter().map(schedule).collect(),
        instances,
        subscriptions: state.sites.subscriptions.clone(),
    }
}

/// Returns whether a target is a removable disk that can't be used now.
pub(crate) fn is_absent(state: &State, target: &String) -> bool {
    state.backups.targets.get(target).is_some_and(|target| target.health.is_absent)
}

/// Returns a clause, if a target that backups go to is filling.
pub(crate) fn lack_of_space(target: &Target) -> Option<String> {
    let space = target.health.low_space.filter(|_| !target.is_read_only() && !target.health.is_absent)?;
    let free = size((space.free >> 20) as f64, Units::Human);
    Some(format!("{} % of the space is used, and {free} is left", space.used_percent()))
}

/// Returns the worst that is known of a target, and what to do about it. Neither has a full stop.
pub(crate) fn problem_of(state: &State, name: &str, target: &Target) -> Option<(String, String)> {
    if let model::backup::Location::Node(directory) = &target.repository.location
        && state.node_by_name(&directory.node).is_none()
    {
        return Some((
            format!("nothing can be read or written, because its node {} was removed", directory.node),
            format!(
                "Move it to another server and repeat 'cardume backup target add' with that --node, or run \
                     'cardume backup target remove {name}'"
            ),
        ));
    }
    if let Some(problem) = vanished(name, &target.health) {
        return Some(problem);
    }
    let [verify, prune] = ["verify", "prune"].map(|verb| format!("'cardume backup {verb} --target {name}'"));
    let prune = if target.allows_deletion() { prune } else { format!("{prune} (with full access)") };
    match target.failures.first_key_value() {
        Some((Maintenance::Verify, failed)) => Some((
            format!("the verification (job {}) failed: {}", failed.job, failed.text),
            format!(
                "Check the storage, make new backups, then run {prune} and {verify}. Remove the backups that stay \
                 damaged with 'cardume backup forget', and repeat both"
            ),
        )),
        Some((Maintenance::Prune, failed)) => Some((
            format!("the prune (job {}) failed: {}", failed.job, failed.text),
            format!("Remove the cause, then run {prune}"),
        )),
        None if target.health.has_damaged_packs => {
            Some(("files of the repository are damaged".into(), format!("Check the storage, then run {prune}")))
        }
        None => None,
    }
}

/// Returns an instance's results on each target that it has been backed up to, or is to be.
pub fn of_instance(state: &State, instance: &Instance, now: Timestamp) -> Vec<InstanceBackups> {
    let row = |target: &String| {
        let outcome = state.backups.outcome(instance.id, target).cloned().unwrap_or_default();
        let (last_success, failure) = (outcome.success, outcome.failure);
        let conditions = state.backups.targets.get(target).map(|target| &target.health.conditions);
        let condition = last_success.as_ref().and_then(|last| conditions?.get(&last.backup).copied());
        let (instance, target) = (instance.name.clone(), target.clone());
        InstanceBackups { instance, target, last_success, condition, failure, due: None, overdue: false }
    };
    let recorded = state.backups.records.get(&instance.id).into_iter().flat_map(|record| record.targets.keys());
    let mut rows: BTreeMap<&String, InstanceBackups> = recorded.map(|target| (target, row(target))).collect();
    for series in schedule::series_of(state, instance, now) {
        let target = series.next_target();
        let row = rows.entry(target).or_insert_with(|| row(target));
        row.due = row.due.into_iter().chain([series.due()]).min();
        row.overdue |= series.is_overdue();
    }
    rows.into_values().collect()
}
