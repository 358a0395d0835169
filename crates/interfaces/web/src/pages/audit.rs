//! The audit trail.

use maud::{Markup, html};
use protocol::audit::{AuditPage, Outcome, Record};

use crate::client::Error;
use crate::forms::button;
use crate::i18n::{t, tf};
use crate::layout::Page;
use crate::session::Session;
use crate::values::{Values, encode};
use crate::widgets::{Tone, badge, card, heading, link, table, time};

const FILTERS: [&str; 4] = ["user", "object", "kind", "since"];

fn query_string(values: &Values, names: &[&str]) -> String {
    let given = names.iter().map(|name| (name, values.get(name).trim())).filter(|(_, value)| !value.is_empty());
    Vec::from_iter(given.map(|(name, value)| format!("{name}={}", encode(value)))).join("&")
}

pub async fn show(session: Session, values: Values) -> Result<Page, Error> {
    let query = query_string(&values, &[&FILTERS[..], &["before"]].concat());
    let page: AuditPage = session.api.get(&format!("/2/audit?{query}")).await?;
    let option =
        |name, value: &str, label: &str| html! { option value=(value) selected[values.get(name) == value] { (label) } };
    let headings = [t("Time"), t("User"), t("Action"), t("Outcome"), t("Job")];
    let body = html! {
        (heading(t("Audit trail"), html! {}, button(&session, "audit-settings", &[])))
        form.filter role="search" {
            input type="search" name="user" value=(values.get("user")) placeholder=(t("User")) aria-label=(t("User"));
            input type="search" name="object" value=(values.get("object")) placeholder=(t("Instance or other object"))
                aria-label=(t("Instance or other object"));
            select name="kind" aria-label=(t("Kind of record")) {
                (option("kind", "", t("All records")))
                (option("kind", "job", t("Jobs")))
                (option("kind", "request", t("Other changes")))
                (option("kind", "user", t("Users")))
                (option("kind", "sign_in", t("Sign-ins")))
                (option("kind", "access", t("Consoles and files")))
                (option("kind", "cluster", t("Cluster")))
            }
            select name="since" aria-label=(t("Time")) {
                (option("since", "", t("At any time")))
                @for days in [1, 7, 30] { (option("since", &format!("{days}d"), &tf("Last {} day(s)", &[&days]))) }
            }
            button { (t("Search")) }
        }
        @if !page.gaps.is_empty() || !page.warnings.is_empty() {
            (card(t("Records may be missing"), html! {}, html! { ul {
                @for warning in &page.warnings { li lang="en" { (warning) } }
                @for gap in &page.gaps {
                    li { (time(gap.at)) " – " (time(gap.ended.unwrap_or(gap.at))) ": " span lang="en" { (gap.action) } }
                }
            } }))
        }
        .card.trail { (table(headings, page.records.iter().map(row), t("No record matches."))) }
        @if let Some(next) = page.next {
            p { a.button href={ "/ui/audit?" (query_string(&values, &FILTERS)) "&before=" (next) } { (t("Older records")) } }
        } @else if let Some(begins) = page.begins {
            p.muted { (tf("Records are kept for {} days. The oldest is from", &[&page.retention_days])) " " (time(begins)) }
        }
    };
    Ok(Page::new(t("Audit trail"), body))
}

fn row(record: &Record) -> [Markup; 5] {
    let outcome = match record.outcome {
        Outcome::Pending => (Tone::Busy, t("Not ended")),
        Outcome::Unknown => (Tone::Warning, t("Unknown")),
        Outcome::Success => (Tone::Good, t("Done")),
        Outcome::Refused => (Tone::Warning, t("Refused")),
        Outcome::Failed => (Tone::Bad, t("Failed")),
        Outcome::Canceled => (Tone::Off, t("Cancelled")),
    };
    let origin = record.origin.clone().unwrap_or_default();
    let from = origin.address.map(|address| address.to_string()).or(origin.node);
    [
        time(record.at),
        html! {
            (record.user)
            @if let Some(token) = &origin.token { br; span.muted { (t("API token")) " " (token) } }
            @if let Some(from) = from { br; span.muted { (from) } }
        },
        html! {
            span.record lang="en" {
                (record.action)
                @for detail in record.error.iter().chain(&record.parameters) { br; span.muted { (detail) } }
            }
            @if let Some(reason) = &record.reason { br; span.record.muted { (t("Reason")) ": " (reason) } }
        },
        badge(outcome),
        record.job.map(|job| link("jobs", &job.to_string())).unwrap_or_default(),
    ]
}

#[cfg(test)]
mod tests {
    use model::Timestamp;
    use protocol::audit::Kind;

    use super::*;

    #[test]
    fn the_words_of_a_refused_request_stay_text() {
        let record = Record::new(Timestamp(1), 1, Kind::Request, "<u>", "<b>");
        let cells = String::from_iter(row(&record.end(Timestamp(2), Outcome::Refused, Some("<i>"))).map(|cell| cell.0));
        assert!(["&lt;u&gt;", "&lt;b&gt;", "&lt;i&gt;"].iter().all(|text| cells.contains(text)), "{cells}");
    }
}
