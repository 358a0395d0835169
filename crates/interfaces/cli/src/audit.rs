//! `cardume audit`: prints the audit trail.

use clap::Parser;
use model::limits::AUDIT_PAGE;
use protocol::audit::{AuditTrail, Kind, Record};
use protocol::format::date_time;

use crate::error::Error;
use crate::options::past_time;
use crate::screen::columns;
use crate::session::Session;

/// The number of records without `--since` and `--last`.
const DEFAULT_COUNT: usize = 50;

const HELP: &str = "\
The newest record is first. Every server keeps the whole trail, by default for a year, and answers even without a
master. If records may be missing, a warning says which.

EXAMPLES
  cardume audit
  cardume audit --since 30d --user alice
  cardume audit --object vm1 --verbose
  cardume audit --since 2026-11-01 --kind sign_in --json";

/// Show who has changed what, and who has signed in
#[derive(Parser, Default)]
#[command(after_help = HELP)]
pub(crate) struct Tool {
    /// Start of the period: a duration such as 12h or 30d, or a local time such as 2026-11-01 or '2026-11-01 08:00'
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// End of the period, likewise
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// Only what this user did
    #[arg(long)]
    user: Option<String>,
    /// Only what names this instance, node, user or other object, even if it was renamed or removed
    #[arg(long, value_name = "NAME")]
    object: Option<String>,
    /// Only records of this kind
    #[arg(long)]
    kind: Option<Kind>,
    /// At most this many records; without --since, 50
    #[arg(short = 'n', long, value_name = "COUNT")]
    last: Option<std::num::NonZeroUsize>,
    /// Also show each record's parameters and reason
    #[arg(short, long, conflicts_with = "json")]
    verbose: bool,
    /// Print one JSON object per line
    #[arg(long)]
    json: bool,
}

impl Tool {
    /// Returns the command that shows all about one object.
    pub(crate) fn of_object(name: String) -> Self {
        Self { object: Some(name), last: Some(std::num::NonZeroUsize::MAX), ..Self::default() }
    }

    pub(crate) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let (now, zone) = (jiff::Timestamp::now(), session.zone());
        let time =
            |option, text: &Option<String>| text.as_deref().map(|it| past_time(option, it, now, &zone)).transpose();
        let (since, until) = (time("--since", &self.since)?, time("--until", &self.until)?);
        let (user, object) = (self.user.clone(), self.object.clone());
        let mut query = AuditTrail { since, until, user, object, kind: self.kind, before: None, limit: None };
        let wanted = self.last.map_or(if since.is_some() { usize::MAX } else { DEFAULT_COUNT }, usize::from);
        let (mut shown, mut warnings) = (0, Vec::new());
        let last_page = loop {
            query.limit = Some(AUDIT_PAGE.value.min(wanted - shown));
            let page = session.client.ask(query.clone()).await?;
            self.print(session, &page.records, shown == 0)?;
            shown += page.records.len();
            for gap in page.gaps.iter().filter(|_| self.kind != Some(Kind::Gap)) {
                let (from, to) = (date_time(gap.at, &zone), date_time(gap.ended.unwrap_or(gap.at), &zone));
                warnings.push(format!("Gap from {from} to {to}: {}", gap.action));
            }
            warnings.extend(page.warnings.iter().cloned());
            query.before = page.next;
            if page.next.is_none() || shown >= wanted {
                break page;
            }
        };
        if !self.json {
            if shown == 0 {
                session.say("No record matches.")?;
            }
            match (last_page.next, last_page.begins.filter(|begins| since < Some(*begins))) {
                (Some(_), _) => session.say("There may be older records; use --since or --last.")?,
                (None, Some(begins)) => session.say(format_args!(
                    "The trail begins at {}, and is kept for {} days.",
                    date_time(begins, &zone),
                    last_page.retention_days
                ))?,
                (None, None) => {}
            }
        }
        // They come last, where a long list does not hide them.
        warnings.iter().for_each(|warning| session.warn(format_args!("Warning: {}", one_line(warning))));
        Ok(0)
    }

    fn print(&self, session: &mut Session, records: &[Record], has_heading: bool) -> Result<(), Error> {
        if self.json || records.is_empty() {
            return records.iter().try_for_each(|record| session.say(serde_json::json!(record)));
        }
        let zone = session.zone();
        let row = |record: &Record| {
            let origin = record.origin.clone().unwrap_or_default();
            let token = origin.token.map(|token| format!(" (token {token})")).unwrap_or_default();
            let mut action = record.action.clone();
            action.extend(record.error.as_ref().map(|error| format!(": {error}")));
            if self.verbose {
                action.extend(record.parameters.as_ref().map(|parameters| format!(" [{parameters}]")));
                action.extend(record.reason.as_ref().map(|reason| format!(" (reason: {reason})")));
            }
            [
                date_time(record.at, &zone),
                one_line(&format!("{}{token}", record.user)),
                origin.address.map(|address| address.to_string()).or(origin.node).unwrap_or("-".into()),
                record.job.map_or("-".into(), |job| job.to_string()),
                record.outcome.as_str().into(),
                one_line(&action),
            ]
        };
        let lines = columns(["Time", "User", "From", "Job", "Outcome", "Action"], records.iter().map(row));
        session.say(lines[usize::from(!has_heading)..].join("\n"))
    }
}

/// A refused request can have any text, which must not pass for another record.
fn one_line(text: &str) -> String {
    base::text::escaped(text, &[]).into_owned()
}
