//! `cardume instance uptime`: the availability of instances, and their outages.

mod csv;

use clap::Args;
use jiff::tz::TimeZone;
use protocol::availability::{OutageReport, Uptime};
use protocol::format::date_time;
use protocol::wire::requests;

use crate::error::Error;
use crate::instances::Instances;
use crate::screen::columns;
use crate::session::Session;

pub(super) const HELP: &str = "\
An instance is up while its vCPUs run. Availability is the time up, as a share of that time and the unplanned
downtime; stops, failovers, migrations and planned shutdowns of nodes do not lower it.

--outages lists each outage, with the pause of each migration and the times of each takeover. '>' marks a lower
bound: the cluster does not know when that outage began.

EXAMPLES
  cardume instance uptime
  cardume instance uptime --outages vm1
  cardume instance uptime --since 30d --csv >availability.csv";

#[derive(Args)]
pub(crate) struct UptimeArgs {
    #[command(flatten)]
    instances: Instances,
    /// Start of the period: a duration such as 12h or 30d, or a local time such as 2026-11-01 or '2026-11-01 08:00'
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// List the single outages
    #[arg(long)]
    outages: bool,
    /// Print comma-separated values
    #[arg(long, conflicts_with = "json")]
    csv: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl UptimeArgs {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let zone = session.zone();
        let since = self
            .since
            .map(|text| crate::options::past_time("--since", &text, jiff::Timestamp::now(), &zone))
            .transpose()?;
        let request = requests::Uptime { names: self.instances.given(session).await?, since, outages: self.outages };
        let report: Vec<Uptime> = session.client.ask(request).await?;
        match (self.csv, self.outages) {
            _ if self.json => session.json(&report),
            (true, false) => session.print(&csv::summary(&report)),
            (true, true) => session.print(&csv::outages(&report)),
            (false, _) if report.is_empty() => session.say("There are no instances."),
            (false, false) => session.say(summary(&report, &zone)),
            (false, true) if each_outage(&report).next().is_none() => session.say("No outages are recorded."),
            (false, true) => session.say(outages(&report, &zone)),
        }?;
        Ok(0)
    }
}

fn each_outage(report: &[Uptime]) -> impl Iterator<Item = (&str, &OutageReport)> {
    report.iter().flat_map(|it| it.outages.iter().flatten().map(|outage| (it.name.as_str(), outage)))
}

fn status(uptime: &Uptime) -> &'static str {
    match (uptime.since, uptime.down) {
        (None, _) => "never started",
        (_, None) => "up",
        (_, Some(_)) => "down",
    }
}

/// Rounds down, so that only an instance without downtime shows 100.
fn percent(value: f64) -> String {
    format!("{:.4}", (value * 1e4).floor() / 1e4)
}

fn duration(ms: u64, at_least: bool) -> String {
    let (mark, s) = (if at_least { ">" } else { "" }, ms / 1000);
    match s {
        0 => format!("{mark}{ms}ms"),
        1..60 => format!("{mark}{s}.{:02}s", ms % 1000 / 10),
        60..3600 => format!("{mark}{}m{:02}s", s / 60, s % 60),
        3600..86_400 => format!("{mark}{}h{:02}m", s / 3600, s % 3600 / 60),
        _ => format!("{mark}{}d{:02}h", s / 86_400, s % 86_400 / 3600),
    }
}

fn summary(report: &[Uptime], zone: &TimeZone) -> String {
    let row = |it: &Uptime| {
        let at_least = |planned| it.causes.iter().any(|(cause, sum)| cause.is_planned() == planned && sum.at_least);
        let total = |ms: u64, at_least: bool| if ms == 0 && !at_least { "-".into() } else { duration(ms, at_least) };
        let causes = it.causes.iter();
        let causes =
            causes.map(|(cause, sum)| format!("{} {} ({})", cause.as_str(), duration(sum.ms, sum.at_least), sum.count));
        let bound = if at_least(false) { "<" } else { "" };
        [
            it.name.clone(),
            status(it).into(),
            it.since.map_or("-".into(), |at| date_time(at, zone)),
            it.availability.map_or("-".into(), |value| format!("{bound}{}%", percent(value))),
            total(it.up_ms, false),
            total(it.unplanned_ms, at_least(false)),
            total(it.planned_ms, at_least(true)),
            causes.collect::<Vec<_>>().join(", "),
        ]
    };
    let head = ["Instance", "Now", "Counted since", "Availability", "Up", "Unplanned", "Planned", "Downtime by cause"];
    columns(head, report.iter().map(row)).join("\n")
}

fn outages(report: &[Uptime], zone: &TimeZone) -> String {
    let row = |(name, it): (&str, &OutageReport)| {
        let time = |ms: Option<u64>| ms.map_or("unknown".into(), |ms| duration(ms, it.at_least));
        let takeover = it.takeover.map(|it| format!("ran: {}, answered: {}", time(it.ran_ms), time(it.answered_ms)));
        [
            name.into(),
            date_time(it.start, zone),
            duration(it.ms, it.at_least) + if it.end.is_none() { " so far" } else { "" },
            it.cause.as_str().into(),
            it.to.as_ref().map_or_else(|| it.node.clone(), |to| format!("{} -> {to}", it.node)),
            takeover.unwrap_or_default(),
        ]
    };
    columns(["Instance", "Start", "Duration", "Cause", "Node", "Takeover"], each_outage(report).map(row)).join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_period_begins_a_duration_ago_or_at_a_time() {
        let (now, zone) = (jiff::Timestamp::from_second(864_000).unwrap(), TimeZone::fixed(jiff::tz::offset(2)));
        let hour = |text| crate::options::past_time("--since", text, now, &zone).ok().map(|at| at.seconds() / 3600);
        let valid = ["2d", "9999999999w", "1970-01-02", "1970-01-02 08:00", "1970-01-02T08:00Z"];
        assert_eq!(valid.map(hour), [192, 0, 22, 30, 32].map(Some));
        assert_eq!(["", "2026", "-1d", "yesterday", "2026-13-01"].map(hour), [None; 5]);
    }
}
