//! The schedules of backups.

use axum::http::StatusCode;
use model::backup::DEFAULT_VERIFY_DAYS;
use protocol::backups::BackupReport;
use protocol::operation::Operation::Request;
use protocol::wire::RequestId;
use protocol::wire::requests::SetSchedule;
use serde_json::{Value, json};

use super::backups::{ON_BACKUPS, TARGET};
use crate::client::{Client, Error};
use crate::forms::current::is_unchanged;
use crate::forms::definition::Kind::{Duration, Hidden, Repeated, Text};
use crate::forms::definition::{ARGUMENT, Action, Current, Field, bound, field};
use crate::forms::draft::{Draft, Invalid};
use crate::forms::parameter::parameter;
use crate::values::Values;

const ALTERNATES: Field = bound!("alternates", "Further targets, used in turn", Repeated, SetSchedule.alternates)
    .optional("Separated by commas")
    .advanced();
const EVERY: Field = bound!("every", "Interval", Duration, SetSchedule.interval_s);
const AT: Field = bound!("at", "Next backups at", SetSchedule.at).hint("Such as 02:00, Sun 02:00 or 2026-11-01 02:00.");
const LOCAL_ZONE: Field = field("local_zone", "", Hidden).current("local_zone").optional("");
const ZONE: Field = bound!("zone", "Time zone", SetSchedule.time_zone)
    .hint("With a zone such as Europe/Lisbon, the schedule follows daylight saving time.")
    .optional("The server's, with fixed intervals");
const LAST: Field =
    bound!("last", "Newest backups to keep", SetSchedule.keep.last).option("--keep-last").optional("None");
const DAILY: Field = bound!("daily", "Days to keep", SetSchedule.keep.daily).option("--keep-daily");
const WEEKLY: Field = bound!("weekly", "Weeks to keep", SetSchedule.keep.weekly).option("--keep-weekly");
const MONTHLY: Field = bound!("monthly", "Months to keep", SetSchedule.keep.monthly).option("--keep-monthly");
const VERIFY: Field = bound!("verify", "Days in which all backups are verified", SetSchedule.verify_days)
    .optional("One month")
    .advanced();
const BOOT_TESTS: Field = bound!("boot_tests", "Interval of boot tests", Duration, SetSchedule.boot_test_interval_s)
    .hint("Such as 1w. A test boots the newest backup without a network, and discards the changes.")
    .optional("Never");
const BOOT_TIMEOUT: Field =
    bound!("boot_timeout", "Seconds that a guest may take to boot", SetSchedule.boot_test_timeout_s)
        .optional("Five minutes")
        .advanced();
const TAGS: Field =
    bound!("tags", "Instances with these tags", Repeated, SetSchedule.tags).optional("Separated by commas");
const INSTANCES: Field = bound!("instances", "Further instances", Repeated, SetSchedule.instances)
    .option(ARGUMENT)
    .hint("Without tags and instances, all instances are backed up.")
    .optional("Separated by commas");

pub(super) const ALL: &[Action] = &[
    Action {
        id: "schedule-set",
        label: "Add schedule",
        effect: "Backs instances up regularly, and deletes the backups that it need not keep. Times are in {local_zone}, unless you name a zone.",
        operation: Request(RequestId::SetSchedule),
        route: "POST /2/backups/schedules/{schedule}",
        arguments: "--no-replace {schedule} {options}",
        fields: &[
            field("schedule", "Name", Text).default("nightly").new_name(),
            TARGET,
            ALTERNATES,
            EVERY.default("1d"),
            AT.default("02:00"),
            ZONE,
            LOCAL_ZONE,
            LAST,
            DAILY.default("7"),
            WEEKLY.default("4"),
            MONTHLY.default("6"),
            TAGS,
            INSTANCES,
            BOOT_TESTS,
            BOOT_TIMEOUT,
            VERIFY,
        ],
        current: Current::Load(|_, _| Box::pin(async { Ok(json!({ "local_zone": local_zone() })) })),
        ..ON_BACKUPS
    },
    Action {
        id: "schedule-edit",
        label: "Edit",
        effect: "Changes the schedule {name}. After its next backups, it deletes those that it need no longer keep. Times are in {local_zone}, unless you name a zone.",
        operation: Request(RequestId::SetSchedule),
        arguments: "{name} {options}",
        fields: &[
            TARGET.current("target"),
            ALTERNATES.current("alternates"),
            EVERY.current("every"),
            AT.current("at"),
            ZONE.current("zone"),
            LOCAL_ZONE,
            LAST.current("last"),
            DAILY.current("daily"),
            WEEKLY.current("weekly"),
            MONTHLY.current("monthly"),
            TAGS.current("tags"),
            INSTANCES.current("instances"),
            BOOT_TESTS.current("boot_tests"),
            BOOT_TIMEOUT.current("boot_timeout"),
            VERIFY.current("verify"),
        ],
        current: Current::Load(|api, values| Box::pin(current(api, values.get("name")))),
        rereads: true,
        finish: edit,
        ..ON_BACKUPS
    },
    Action {
        id: "schedule-remove",
        label: "Remove",
        effect: "Ends the schedule {name}. Its backups are kept.",
        is_dangerous: true,
        operation: Request(RequestId::RemoveSchedule),
        ..ON_BACKUPS
    },
];

/// Returns the current values of a schedule, which is no resource of queries.
async fn current(api: &Client, name: &str) -> Result<Value, Error> {
    let report: BackupReport = api.get("/2/backups").await?;
    let schedule = report.schedules.into_iter().find(|schedule| schedule.name == name);
    let schedule =
        schedule.ok_or_else(|| Error::new(StatusCode::NOT_FOUND, format!("There is no schedule '{name}'")))?;
    let keep = schedule.keep;
    let now = backup_schedule::now_in(schedule.time_zone.as_deref()).or_else(|_| backup_schedule::now_in(None)).ok();
    let at =
        now.and_then(|now| backup_schedule::start_text(schedule.next, schedule.interval_s, now.time_zone().clone()));
    Ok(json!({
        "target": schedule.target, "tags": schedule.tags, "instances": schedule.instances,
        "alternates": schedule.alternates,
        "every": protocol::op::duration_text(schedule.interval_s),
        "at": at, "zone": schedule.time_zone, "local_zone": local_zone(),
        "last": keep.last, "daily": keep.daily, "weekly": keep.weekly, "monthly": keep.monthly,
        "boot_tests": schedule.boot_test_interval_s.map(protocol::op::duration_text),
        "boot_timeout": schedule.boot_test_timeout_s.filter(|seconds| *seconds != protocol::op::DEFAULT_BOOT_TIMEOUT),
        "verify": schedule.verify_days.filter(|days| *days != DEFAULT_VERIFY_DAYS),
    }))
}

/// Returns the zone in which this node's API reads a time.
fn local_zone() -> String {
    jiff::ZonedDateTime::now().strftime("%Q").to_string()
}

fn edit(values: &Values, draft: &mut Draft) -> Result<(), Invalid> {
    // A new start drops the backups that are due.
    if [AT, EVERY, ZONE].iter().all(|field| is_unchanged(values, field.name)) {
        draft.omit(&AT);
    }
    let selection = [TAGS.name, INSTANCES.name];
    let is_emptied = selection.iter().all(|name| values.get(name).trim().is_empty())
        && !selection.iter().all(|name| is_unchanged(values, name));
    if is_emptied {
        draft.set(parameter!(SetSchedule.all), json!(true));
        draft.flag("--all");
    }
    Ok(())
}
