//! Turns the request that sets a backup schedule into the stored schedule.

use std::collections::BTreeSet;

use model::backup::{BackupChange, BootSchedule, Schedule};
use model::names::{NameError, Names};
use model::{State, Timestamp};
use protocol::backups::SetSchedule;
use protocol::op::DEFAULT_BOOT_TIMEOUT;
use protocol::{Failure, FailureExt};

use super::wrong_input;
use crate::names;

pub(crate) fn change(state: &State, request: SetSchedule, now: Timestamp) -> Result<BackupChange, Failure> {
    let SetSchedule { mut name, mut target, interval_s, keep, no_replace, verify_days, all, .. } = request;
    let targets = names::backup_targets(state);
    let mut alternates = find_all(&targets, &request.alternates)?;
    targets.resolve(&mut target)?;
    alternates.remove(&target);
    names::schedules(state).resolve(&mut name)?;
    let old = state.backups.schedules.get(&name);
    // A schedule may go on naming an instance that was removed.
    let listed = old.into_iter().flat_map(|old| &old.instances).map(String::as_str);
    let instances = find_all(&state.instance_names().with(listed), &request.instances).at("instances")?;
    let tags = BTreeSet::from_iter(request.tags);
    tags.iter().try_for_each(|tag| model::tags::check(tag)).map_err(wrong_input)?;
    let given = request.start.map(|seconds| Timestamp(seconds.saturating_mul(1_000_000)));
    if given.is_some_and(|start| start.0.saturating_sub(now.0) / 1_000_000 > *model::backup::INTERVAL_RANGE.end()) {
        return Err(wrong_input("The schedule has to start within 366 days; 'start' is in seconds since 1970"));
    }
    let start = given.or(old.map(|old| old.start)).unwrap_or(now);
    if request.boot_test_timeout_s.is_some() && request.boot_test_interval_s.is_none() {
        return Err(wrong_input("A timeout for boot tests needs their interval too").at("boot_test_timeout_s"));
    }
    let timeout_s = request.boot_test_timeout_s.unwrap_or(DEFAULT_BOOT_TIMEOUT);
    let boot_test = request.boot_test_interval_s.map(|interval_s| BootSchedule { interval_s, timeout_s });
    let mut schedule = Box::new(Schedule {
        target,
        alternates,
        instances,
        tags,
        interval_s,
        start,
        keep,
        verify_days,
        boot_test,
        time_zone: None,
    });
    if let Some(name) = request.time_zone {
        let first = given.unwrap_or_else(|| backup_schedule::first_from(&schedule, now));
        let zone = backup_schedule::zone(&name, interval_s, first).map_err(|why| wrong_input(why).at("time_zone"))?;
        // The old start may be from another season, and has its local time only at the old offset.
        let kept = old.and_then(|old| old.time_zone.clone()).filter(|old| old.name == zone.name && given.is_none());
        schedule.time_zone = kept.or(Some(zone));
    }
    if all && !schedule.covers_all() {
        return Err(wrong_input("A schedule for all instances names no instances or tags").at("all"));
    }
    // A script whose list of instances came out empty must not widen its schedule.
    if schedule.covers_all() && old.is_some_and(|old| !old.covers_all()) && !no_replace && !all {
        return Err(wrong_input("Name the schedule's instances or tags, or cover all with --all"));
    }
    // No backup is due for a time before the schedule was set.
    if given.is_some() {
        schedule.start = backup_schedule::start_from(&schedule, now);
    }
    Ok(if no_replace {
        BackupChange::AddSchedule { name, schedule }
    } else {
        BackupChange::SetSchedule { name, schedule }
    })
}

fn find_all(known: &Names<'_>, typed: &[String]) -> Result<BTreeSet<String>, NameError> {
    typed.iter().map(|name| known.find(name).map(str::to_owned)).collect()
}
