//! Backup targets and schedules.

use std::collections::BTreeSet;

use model::backup::{Access, Location, Retention, Schedule};
use model::{State, Timestamp};
use protocol::backups::{
    AddBackupTarget, ModifyBackupTarget, RemoveBackupTarget, RemoveSchedule, SetSchedule, SetTargetLocation,
};
use protocol::config::{Effect, Fault};
use serde_json::{Value, json};

use super::{DEFAULTS, Given, Kind, Objects, Restoring};
use crate::edit::{Edit, fault, typed};
use crate::keys::Key;
use crate::restore::records;
use crate::values::{is_unset, items, merged, only, tidy, without};

pub(super) const TARGETS: Kind = Kind {
    name: "backup_targets",
    noun: "backup target",
    define_keys: || {
        vec![
            Key::of::<Location>("location", "Where the repository is."),
            Key::of::<String>("key", "The key of the repository, a secret."),
            Key::of::<Access>("access", "What the cluster may do there."),
            Key::of::<u64>("min_age_s", "Seconds before a backup can be deleted."),
            Key::of::<u32>("bandwidth_mbit", "The limit in Mbit/s; 0 for none."),
        ]
    },
    root_only: "location",
    secrets: "key location/s3/access_key location/s3/secret_key location/s3/session_token location/sftp/login/* \
              location/share/password",
    export: export_targets,
    operations: change_target,
    remove: Some(|edit| {
        edit.request(RemoveBackupTarget { name: edit.name.into() });
        Ok(())
    }),
    ..DEFAULTS
};

fn export_targets(state: &State) -> Objects {
    let export = |(name, target): (&String, &model::backup::Target)| {
        let settings = json!({
            "location": target.repository.location,
            "key": target.repository.key,
            "access": target.repository.access,
            "min_age_s": state.backup_protection(name).map_or(0, |protection| protection.min_age_s),
            "bandwidth_mbit": target.repository.bandwidth_mbit.map_or(0, u32::from),
        });
        (name.clone(), settings)
    };
    state.backups.targets.iter().map(export).collect()
}

fn change_target(edit: &mut Edit<'_>) -> Result<(), Fault> {
    let name = json!({"name": edit.name});
    if edit.is_new() {
        let unless = |key: &str, default: Value| edit.new.get(key).filter(|value| **value != default);
        let repository = json!({"bandwidth_mbit": unless("bandwidth_mbit", json!(0))});
        let request = json!({
            "repository": merged(&only(&edit.new, "location key"), &repository),
            "access": unless("access", json!(Access::Full)),
            "min_age_s": unless("min_age_s", json!(0)),
            "no_replace": true,
        });
        edit.request(typed::<AddBackupTarget>("", &merged(&tidy(request), &name))?);
        return Ok(());
    }
    if edit.changes("location") {
        edit.request(typed::<SetTargetLocation>("location", &merged(&only(&edit.new, "location"), &name))?);
    }
    let access = |settings: &Value| typed::<Access>("access", &settings["access"]);
    let may_delete = access(&edit.new)?.is_full() && !access(&edit.old)?.is_full();
    if may_delete || edit.new["min_age_s"].as_u64() < edit.old["min_age_s"].as_u64() {
        edit.effects.insert(Effect::ShortenRetention);
        edit.needs_root = true;
    }
    let settings = without(&edit.changed, "location key");
    if !is_unset(&settings) {
        edit.request(typed::<ModifyBackupTarget>("", &merged(&settings, &name))?);
    }
    Ok(())
}

pub(super) const SCHEDULES: Kind = Kind {
    name: "backup_schedules",
    noun: "backup schedule",
    define_keys: || {
        vec![
            Key::of::<String>("target", "Its backup target."),
            Key::of::<BTreeSet<String>>("alternates", "Further targets, for disks that are used in turn."),
            Key::of::<BTreeSet<String>>(
                "instances",
                "The instances that it covers. Without these and tags, it covers all.",
            ),
            Key::of::<BTreeSet<String>>("tags", "It covers the instances with one of these tags."),
            Key::of::<u64>("interval_s", "Seconds between backups."),
            Key::of::<String>("at", "The time of a backup, as '02:00' or 'Sun 02:00', in 'time_zone' or else in UTC."),
            Key::of::<String>("time_zone", "The zone whose clock it follows, such as Europe/Lisbon."),
            Key::of::<Retention>("keep", "Which backups are kept. If all are 0, all are."),
            Key::of::<u64>("boot_test_interval_s", "Seconds between tests that boot each instance's newest backup."),
            Key::of::<u32>("boot_test_timeout_s", "Seconds that a guest may take in such a test."),
            Key::of::<u32>("verify_days", "Within how many days all data is compared with the disks."),
        ]
    },
    optional: "time_zone verify_days boot_test_interval_s",
    mentions: &[("target", "backup_targets"), ("alternates/*", "backup_targets"), ("instances/*", "instances")],
    export: |state| {
        state.backups.schedules.iter().map(|(name, schedule)| (name.clone(), export_schedule(schedule))).collect()
    },
    normalise: normalise_schedule,
    operations: change_schedule,
    remove: Some(|edit| {
        edit.request(RemoveSchedule { name: edit.name.into() });
        Ok(())
    }),
    restoring: Restoring::Record(records::schedule),
    ..DEFAULTS
};

fn export_schedule(schedule: &Schedule) -> Value {
    let offset_s = schedule.time_zone.as_ref().map_or(0, |zone| zone.offset_s);
    let local_s = schedule.start.seconds() + i64::from(offset_s);
    json!({
        "target": schedule.target,
        "alternates": schedule.alternates,
        "instances": schedule.instances,
        "tags": schedule.tags,
        "interval_s": schedule.interval_s,
        "at": period(schedule.interval_s).map(|period_s| time_text(local_s, period_s)),
        "time_zone": schedule.time_zone.as_ref().map(|zone| &zone.name),
        "keep": schedule.keep,
        "verify_days": schedule.verify_days,
        "boot_test_interval_s": schedule.boot_test.map(|tests| tests.interval_s),
        "boot_test_timeout_s": schedule.boot_test.map(|tests| tests.timeout_s),
    })
}

const DAY_S: i64 = 86_400;
const WEEK_S: i64 = 7 * DAY_S;
/// From 1 January 1970 on.
const WEEKDAYS: [&str; 7] = ["Thu", "Fri", "Sat", "Sun", "Mon", "Tue", "Wed"];

/// Returns after how many seconds the clock shows the time of a backup again. The stored start is a date, and moves
/// whenever the schedule is set, so a file has only its position in this period.
fn period(interval_s: u64) -> Option<i64> {
    let interval_s = i64::try_from(interval_s).ok().filter(|seconds| *seconds >= 60 && seconds % 60 == 0)?;
    let whole = [WEEK_S, DAY_S].into_iter().find(|period_s| interval_s % period_s == 0);
    whole.or((DAY_S % interval_s == 0).then_some(interval_s))
}

fn time_text(local_s: i64, period_s: i64) -> String {
    let seconds = local_s.rem_euclid(period_s);
    let time = format!("{:02}:{:02}", seconds % DAY_S / 3600, seconds % 3600 / 60);
    if period_s == WEEK_S { format!("{} {time}", WEEKDAYS[(seconds / DAY_S) as usize]) } else { time }
}

/// Returns the position of `at` in the schedule's period, and that period.
fn position(schedule: &Value) -> Option<(i64, i64)> {
    let (text, period_s) = (schedule["at"].as_str()?, period(schedule["interval_s"].as_u64()?)?);
    let (day, time) = match text.split_once(' ') {
        Some((day, time)) if period_s == WEEK_S => {
            (WEEKDAYS.iter().position(|name| name.eq_ignore_ascii_case(day))?, time)
        }
        None if period_s != WEEK_S => (0, text),
        _ => return None,
    };
    let number = |text: &str, limit: u8| text.parse::<u8>().ok().filter(|number| *number < limit).map(i64::from);
    let (hours, minutes) = time.split_once(':')?;
    Some((day as i64 * DAY_S + number(hours, 24)? * 3600 + number(minutes, 60)? * 60, period_s))
}

fn normalise_schedule(Given { given, .. }: &Given<'_>, new: &mut Value) -> Result<(), Fault> {
    if new["boot_test_interval_s"].is_null() {
        if given.get("boot_test_timeout_s").is_some() {
            return Err(fault("boot_test_timeout_s", "It needs 'boot_test_interval_s'"));
        }
        new["boot_test_timeout_s"] = Value::Null;
    }
    if given.get("at").is_some() {
        let text = "Write '02:00' if 'interval_s' is whole days or divides a day, and 'Sun 02:00' if it is whole weeks";
        let (seconds, period_s) = position(new).ok_or_else(|| fault("at", text))?;
        new["at"] = time_text(seconds, period_s).into();
    }
    Ok(())
}

/// Returns the next time at which the schedule's clock shows `at`, in seconds since 1970.
fn next_start(schedule: &Value, now: Timestamp) -> Result<Option<i64>, Fault> {
    let offset_at = |time: Timestamp| match schedule["time_zone"].as_str() {
        Some(name) => backup_schedule::zone(name, schedule["interval_s"].as_u64().unwrap_or(0), time)
            .map(|zone| i64::from(zone.offset_s))
            .map_err(|why| fault("time_zone", why)),
        None => Ok(0),
    };
    let offset_s = offset_at(now)?;
    let Some((seconds, period_s)) = position(schedule) else { return Ok(None) };
    let wait_s = (seconds - offset_s - now.seconds()).rem_euclid(period_s);
    // Summer time may begin or end before then.
    Ok(Some(now.seconds() + wait_s + offset_s - offset_at(now.plus_seconds(wait_s.unsigned_abs()))?))
}

fn change_schedule(edit: &mut Edit<'_>) -> Result<(), Fault> {
    let moves = ["at", "interval_s", "time_zone"].iter().any(|key| edit.changes(key));
    let covers_all = items(&edit.new["instances"]).is_empty() && items(&edit.new["tags"]).is_empty();
    let more = json!({
        "name": edit.name,
        "start": if moves { next_start(&edit.new, edit.now)? } else { None },
        "no_replace": edit.is_new(),
        "all": covers_all && !edit.is_new(),
    });
    let request: SetSchedule = typed("", &merged(&without(&edit.new, "at"), &more))?;
    if !model::backup::INTERVAL_RANGE.contains(&request.interval_s) {
        let (least, most) = model::backup::INTERVAL_RANGE.into_inner();
        return Err(fault("interval_s", format!("It has to be from {least} to {most}")));
    }
    if edit.state.backups.schedules.get(&edit.name.to_owned()).is_some_and(|old| keeps_less(old, &request)) {
        edit.effects.insert(Effect::ShortenRetention);
    }
    edit.request(request);
    Ok(())
}

fn keeps_less(old: &Schedule, new: &SetSchedule) -> bool {
    let counts = |keep: Retention| [keep.last, keep.daily, keep.weekly, keep.monthly];
    // More frequent backups push the last ones out sooner.
    let span_s = |keep: Retention, interval_s: u64| u64::from(keep.last).saturating_mul(interval_s);
    !new.keep.keeps_all()
        && (old.keep.keeps_all()
            || counts(new.keep).into_iter().zip(counts(old.keep)).any(|(new, old)| new < old)
            || span_s(new.keep, new.interval_s) < span_s(old.keep, old.interval_s))
}
