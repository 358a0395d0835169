//! The availability report as comma-separated values. Times are in UTC, durations in whole milliseconds, and an unknown
//! value is empty.

use jiff::tz::TimeZone;
use model::Timestamp;
use model::availability::Cause;
use protocol::availability::Uptime;
use protocol::format::date_time;

use super::{each_outage, percent, status};

/// The causes that have columns. Scripts rely on these, so a later cause counts only in the sums.
const CAUSE_COLUMNS: [Cause; 9] = {
    use Cause::*;
    [Stop, Failover, Migration, NodeShutdown, NodeFailure, Crash, LeaseLost, IoError, Paused]
};

pub(super) fn summary(report: &[Uptime]) -> String {
    let causes = CAUSE_COLUMNS.map(|cause| format!("{0}_count,{0}_ms", cause.as_str())).join(",");
    let mut out =
        format!("instance,now,since_utc,until_utc,availability,up_ms,unplanned_ms,planned_ms,at_least,{causes}\n");
    for it in report {
        let causes = CAUSE_COLUMNS.map(|cause| it.causes.get(&cause).copied().unwrap_or_default());
        out += &line(&[
            text(&it.name),
            status(it).into(),
            optional(it.since.map(time)),
            time(it.until),
            optional(it.availability.map(percent)),
            it.up_ms.to_string(),
            it.unplanned_ms.to_string(),
            it.planned_ms.to_string(),
            it.causes.values().any(|sum| sum.at_least).to_string(),
            causes.map(|sum| format!("{},{}", sum.count, sum.ms)).join(","),
        ]);
    }
    out
}

pub(super) fn outages(report: &[Uptime]) -> String {
    let mut out =
        String::from("instance,start_utc,end_utc,ms,at_least,cause,planned,node,to,takeover,ran_ms,answered_ms\n");
    for (name, it) in each_outage(report) {
        out += &line(&[
            text(name),
            time(it.start),
            optional(it.end.map(time)),
            it.ms.to_string(),
            it.at_least.to_string(),
            it.cause.as_str().into(),
            it.planned.to_string(),
            text(&it.node),
            optional(it.to.as_deref().map(text)),
            it.takeover.is_some().to_string(),
            optional(it.takeover.and_then(|it| it.ran_ms)),
            optional(it.takeover.and_then(|it| it.answered_ms)),
        ]);
    }
    out
}

fn line(cells: &[String]) -> String {
    cells.join(",") + "\n"
}

fn optional(value: Option<impl ToString>) -> String {
    value.map(|value| value.to_string()).unwrap_or_default()
}

fn time(at: Timestamp) -> String {
    date_time(at, &TimeZone::UTC)
}

/// Quotes a name. A spreadsheet takes even a quoted cell for a formula or a number, unless it begins with a letter or an
/// apostrophe.
fn text(name: &str) -> String {
    let apostrophe = if name.starts_with(char::is_alphabetic) { "" } else { "'" };
    format!("\"{apostrophe}{}\"", name.replace('"', "\"\""))
}
