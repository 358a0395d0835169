//! The audit trail.

use maud::{Markup, html};
use protocol::audit::{AuditPage, Outcome, Record};
use protocol::op::OpId;
use protocol::operation::Operation;

use crate::client::Error;
use crate::forms::button;
use crate::forms::definition::{Field, Kind};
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
    let (origin, parameters) = (record.origin.clone().unwrap_or_default(), parameters(record));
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
                (action(record))
                @if let Some(error) = &record.error { br; span.muted { (error) } }
            }
            @if !parameters.is_empty() { br; span.record.muted { (parameters.join(" · ")) } }
            @if let Some(reason) = &record.reason { br; span.record.muted { (t("Reason")) ": " (reason) } }
        },
        badge(outcome),
        record.job.map(|job| link("jobs", &job.to_string())).unwrap_or_default(),
    ]
}

fn opcode(summary: &str) -> Option<OpId> {
    OpId::parse(&format!("OP_{}", summary.split('(').next()?))
}

/// Spells the opcodes as the list of jobs does. A job that was not accepted can have several.
fn action(record: &Record) -> String {
    let spell = |part: &str| if opcode(part).is_some() { super::jobs::in_words(part) } else { part.to_owned() };
    Vec::from_iter(record.action.split(", ").map(spell)).join(", ")
}

/// Returns each parameter with its label, except the name that the action has already.
fn parameters(record: &Record) -> Vec<String> {
    let (mut is_quoted, mut is_escaped) = (false, false);
    // A value with a space is a string of JSON.
    let words = record.parameters.as_deref().unwrap_or_default().split(|character: char| {
        is_quoted ^= character == '"' && !is_escaped;
        is_escaped = character == '\\' && !is_escaped;
        character == ' ' && !is_quoted
    });
    let opcode = opcode(&record.action);
    let labelled = |word: &str| match word.split_once('=') {
        None => Some(word.to_owned()).filter(|word| !word.is_empty()),
        Some((name, value)) if name.ends_with("name") && record.action.ends_with(&format!("({value})")) => None,
        Some((name, "true")) => Some(format!("{}: {}", label(opcode, name), t("yes"))),
        Some((name, "false")) => Some(format!("{}: {}", label(opcode, name), t("no"))),
        Some((name, value)) => Some(format!("{}: {value}", label(opcode, name))),
    };
    words.filter_map(labelled).collect()
}

/// Returns what the forms of an opcode call a parameter, or else its name in words.
fn label(opcode: Option<OpId>, name: &str) -> String {
    let forms = crate::actions::all().filter(|form| matches!(form.operation, Operation::Job(id) if Some(id) == opcode));
    let is_bound = |field: &&Field| field.parameter.path().replace("/0", "").replace('/', ".") == name;
    let field = forms.flat_map(|form| form.fields).find(is_bound);
    let words = name.trim_start_matches("beparams.").trim_start_matches("hvparams.").split(['.', '_']);
    let spell = |word: &str| if ["ip", "mac", "os"].contains(&word) { word.to_uppercase() } else { word.to_owned() };
    let words = Vec::from_iter(words.map(spell)).join(" ");
    let words = String::from_iter(words.chars().take(1).flat_map(char::to_uppercase).chain(words.chars().skip(1)));
    match field.map(|field| (field.kind, field.label)) {
        // These fields have other units than their parameters.
        Some((Kind::Size, _)) => format!("{words} (MiB)"),
        Some((Kind::Duration, _) | (_, "")) | None => words,
        Some((_, label)) => t(label).to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use model::Timestamp;
    use protocol::audit::Kind;

    use super::*;

    #[test]
    fn an_opcode_and_its_parameters_are_shown_in_words() {
        let words = r#"instance_name=vm1 ip_check=true new_name=vm2 notes="a \" b=c""#;
        let record = Record::new(Timestamp(1), 1, Kind::Job, "root", "INSTANCE_RENAME(vm1)");
        let record = Record { parameters: Some(words.into()), ..record };
        assert_eq!(action(&record), "instance rename vm1");
        assert_eq!(parameters(&record), ["IP check: yes", "New name: vm2", r#"Notes: "a \" b=c""#]);
    }

    #[test]
    fn the_words_of_a_refused_request_stay_text() {
        let record = Record::new(Timestamp(1), 1, Kind::Request, "<u>", "<b>");
        let cells = String::from_iter(row(&record.end(Timestamp(2), Outcome::Refused, Some("<i>"))).map(|cell| cell.0));
        assert!(["&lt;u&gt;", "&lt;b&gt;", "&lt;i&gt;"].iter().all(|text| cells.contains(text)), "{cells}");
    }
}
