//! The parts that pages share.

use maud::{Markup, html};
use model::Timestamp;
use model::ft::FtState;
use model::health::{ObjectKind, Problem, Severity};
use protocol::health::{Copies, GuestState, InstanceHealth, NodeHealth, NodeState, Protection};
use serde_json::Value;

use crate::i18n::{language, t, tf};
use crate::values::encode;

/// The colour of a state. Each also has a shape or a word, for those who do not see colours.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tone {
    Good,
    Busy,
    Warning,
    Bad,
    Off,
}

impl Tone {
    pub fn class(self) -> &'static str {
        match self {
            Tone::Good => "good",
            Tone::Busy => "busy",
            Tone::Warning => "warning",
            Tone::Bad => "bad",
            Tone::Off => "off",
        }
    }
}

#[derive(Clone, Copy)]
pub enum Icon {
    Alert,
    Archive,
    Check,
    Cross,
    Disk,
    Image,
    Instance,
    Job,
    Master,
    Network,
    Node,
    Overview,
    Pause,
    Play,
    Settings,
    Shield,
    Stop,
    Sync,
    User,
    Users,
    Warning,
    Witness,
}

pub fn icon(icon: Icon) -> Markup {
    let path = match icon {
        Icon::Alert => "M6 16v-5a6 6 0 0 1 12 0v5l2 2H4zM10 21h4",
        Icon::Archive => "M3 4h18v5H3zM5 9v11h14V9M10 13h4",
        Icon::Check => "M5 12.5l4.5 4.5L19 7.5",
        Icon::Cross => "M6 6l12 12M18 6L6 18",
        Icon::Disk => "M5 6c0-4 14-4 14 0s-14 4-14 0v12c0 4 14 4 14 0V6M5 12c0 4 14 4 14 0",
        Icon::Image => "M3 12a9 9 0 1 0 18 0 9 9 0 1 0-18 0M10 12a2 2 0 1 0 4 0 2 2 0 1 0-4 0",
        Icon::Instance => "M3 5h18v11H3zM8 20h8M12 16v4",
        Icon::Job => "M4 6l1.5 1.5L8 5M4 12l1.5 1.5L8 11M12 6h8M12 12h8M12 18h8M5 18h2",
        Icon::Master => "M4 18L3 7l5 4 4-6 4 6 5-4-1 11z",
        Icon::Network => "M9 3h6v5H9zM3 16h6v5H3zM15 16h6v5h-6zM12 8v4M6 16v-4h12v4",
        Icon::Node => "M4 4h16v7H4zM4 13h16v7H4zM8 7.5h.1M8 16.5h.1",
        Icon::Overview => "M3 12h4l3-7 4 14 3-7h4",
        Icon::Pause => "M8 5v14M16 5v14",
        Icon::Play => "M8 5l11 7-11 7z",
        Icon::Settings => "M4 7h16M4 17h16M9 4v6M15 14v6",
        Icon::Shield => "M12 3l8 3v6c0 4-3 7.5-8 9-5-1.5-8-5-8-9V6z",
        Icon::Stop => "M7 7h10v10H7z",
        Icon::Sync => "M20 11A8 8 0 0 0 6 7L4 9M4 4v5h5M4 13a8 8 0 0 0 14 4l2-2M20 20v-5h-5",
        Icon::User => "M8 8a4 4 0 1 0 8 0 4 4 0 1 0-8 0M4 21c1-8 15-8 16 0",
        Icon::Users => {
            "M5 8a3.5 3.5 0 1 0 7 0 3.5 3.5 0 1 0-7 0M2 20c1-7 12-7 13 0M16 5c4 1 4 6 0 6.5M18 15c2 1 3.5 2 4 5"
        }
        Icon::Warning => "M12 6v8M12 18h.1",
        Icon::Witness => "M2 12c5-9 15-9 20 0-5 9-15 9-20 0M9.5 12a2.5 2.5 0 1 0 5 0 2.5 2.5 0 1 0-5 0",
    };
    html! { svg.icon viewBox="0 0 24 24" aria-hidden="true" { path d=(path) {} } }
}

pub fn badge((tone, label): (Tone, &str)) -> Markup {
    html! { span.badge.(tone.class()) { (label) } }
}

pub fn guest_state(instance: &InstanceHealth) -> (Tone, &'static str) {
    match instance.state {
        GuestState::Running if instance.standby => (Tone::Busy, t("Testing")),
        GuestState::Stopped if instance.standby => (Tone::Off, t("Standby copy")),
        GuestState::Running => (Tone::Good, t("Running")),
        GuestState::Paused => (Tone::Warning, t("Paused")),
        GuestState::IoError => (Tone::Bad, t("I/O error")),
        GuestState::Stopped => (Tone::Off, t("Stopped")),
        GuestState::Changing => (Tone::Busy, t("Changing")),
        GuestState::Down => (Tone::Bad, t("Down")),
        GuestState::Unknown => (Tone::Bad, t("Unreachable")),
    }
}

pub fn node_state(node: &NodeHealth) -> (Tone, &'static str) {
    match node.state {
        NodeState::Maintenance if node.stalled => (Tone::Bad, t("Not emptied")),
        NodeState::Maintenance if node.may_power_off => (Tone::Warning, t("May be powered off")),
        NodeState::Maintenance if node.emptying => (Tone::Busy, t("Emptying")),
        NodeState::Up => (Tone::Good, t("Up")),
        NodeState::Maintenance => (Tone::Warning, t("Maintenance")),
        NodeState::ShutDown => (Tone::Off, t("Powered off")),
        NodeState::Offline => (Tone::Off, t("Offline")),
        NodeState::Unreachable => (Tone::Bad, t("Unreachable")),
        NodeState::Dead => (Tone::Bad, t("Failed")),
    }
}

pub fn protection(protection: Protection) -> (Tone, &'static str) {
    match protection {
        Protection::Automatic => (Tone::Good, t("Automatic failover")),
        Protection::Manual => (Tone::Warning, t("Manual failover")),
        Protection::Degraded => (Tone::Bad, t("One copy left")),
        Protection::None => (Tone::Off, t("Not mirrored")),
    }
}

/// The state of an instance that has `ft=on`.
pub fn ft_state(state: FtState) -> (Tone, &'static str) {
    match state {
        FtState::Protected => (Tone::Good, t("Fault tolerant")),
        FtState::Syncing => (Tone::Busy, t("Copying memory")),
        FtState::Unprotected => (Tone::Warning, t("Memory unprotected")),
        FtState::Off => (Tone::Off, t("From its next start")),
    }
}

pub fn copies(copies: Option<Copies>) -> String {
    copies.map(|it| tf("{} of {} copies in sync", &[&it.in_sync, &it.wanted])).unwrap_or_default()
}

/// Links to the page of an object. `section` is `instances`, `nodes` or `jobs`.
pub fn link(section: &str, name: &str) -> Markup {
    html! { a href={ "/ui/" (section) "/" (encode(name)) } { (name) } }
}

/// The heading of a page, with its buttons.
pub fn heading(title: &str, beside: Markup, buttons: Markup) -> Markup {
    html! { .heading { .title { h1 { (title) } (beside) } .buttons { (buttons) } } }
}

pub fn card(title: &str, buttons: Markup, body: Markup) -> Markup {
    html! { section.card { .heading { h2 { (title) } .buttons { (buttons) } } (body) } }
}

/// A button that opens a list of further buttons; nothing if the user may use none of them.
pub fn menu(buttons: Markup) -> Markup {
    html! { @if !buttons.0.is_empty() { details.menu { summary.button { (t("More")) } div { (buttons) } } } }
}

/// A table, or the text `if_empty`. A column without a heading holds buttons. On a phone, each row becomes a block.
pub fn table<const N: usize>(
    headings: [&str; N],
    rows: impl IntoIterator<Item = [Markup; N]>,
    if_empty: &str,
) -> Markup {
    let rows: Vec<[Markup; N]> = rows.into_iter().collect();
    // The browser takes a second to lay out a thousand rows of buttons. With columns of fixed widths, it skips most.
    let class = (rows.len() > 100 && headings.last() == Some(&"")).then_some("long");
    html! {
        @if rows.is_empty() { p.empty { (if_empty) } } @else {
            table class=[class] {
                thead { tr { @for heading in headings {
                    th scope="col" { @if heading.is_empty() { span.unseen { (t("Actions")) } } @else { (heading) } }
                } } }
                tbody { @for row in rows { tr { @for (cell, heading) in row.iter().zip(headings) {
                    td.actions[heading.is_empty()] data-label=(heading) { @if !cell.0.is_empty() { div { (cell) } } }
                } } } }
            }
        }
    }
}

/// A cell of plain text.
pub fn plain(text: impl AsRef<str>) -> Markup {
    html! { (text.as_ref()) }
}

/// A cell with a value of the API.
pub fn cell(value: &Value) -> Markup {
    plain(crate::client::text(value))
}

/// Names and values. Those without a value are left out.
pub fn facts<const N: usize>(facts: [(&str, Markup); N]) -> Markup {
    html! { dl.facts { @for (name, value) in facts { @if !value.0.is_empty() { dt { (name) } dd { (value) } } } } }
}

pub fn tags(tags: &[String]) -> Markup {
    html! { @for tag in tags { span.tag { (tag) } " " } }
}

pub fn command(line: &str) -> Markup {
    html! { pre.command lang="en" { (line) } }
}

/// A time in UTC, which the script rewrites in the browser's time zone.
pub fn time(at: Timestamp) -> Markup {
    let at = jiff::Timestamp::from_second((at.0 / 1_000_000) as i64).unwrap_or_default();
    html! { time datetime=(at) { (at.strftime("%Y-%m-%d %H:%M:%S UTC")) } }
}

/// Like [`time`], for a field of a query: seconds since 1970, or `null`.
pub fn time_of(seconds: &Value) -> Markup {
    seconds.as_f64().map(|seconds| time(Timestamp((seconds * 1e6) as u64))).unwrap_or_default()
}

/// Formats a number in the reader's language, without trailing zeros.
pub fn number(value: f64, decimals: usize) -> String {
    let text = format!("{value:.decimals$}");
    let text = if decimals > 0 { text.trim_end_matches('0').trim_end_matches('.') } else { &text };
    text.replace('.', if language() == "pt" { "," } else { "." })
}

pub fn bytes(mut amount: f64) -> String {
    let mut units = ["B", "KiB", "MiB", "GiB", "TiB"].as_slice();
    while amount >= 1024.0 && units.len() > 1 {
        (amount, units) = (amount / 1024.0, &units[1..]);
    }
    format!("{}\u{a0}{}", number(amount, usize::from(amount < 100.0)), units[0])
}

/// Formats a size in MiB from the API. `null` is empty.
pub fn size(mib: &Value) -> String {
    mib.as_f64().map(|mib| bytes(mib * 1_048_576.0)).unwrap_or_default()
}

pub fn duration(seconds: f64) -> String {
    let units = [(86_400.0, "d"), (3600.0, "h"), (60.0, "min")];
    let (length, unit) = units.into_iter().find(|(length, _)| seconds >= *length).unwrap_or((1.0, "s"));
    format!("{}\u{a0}{unit}", number(seconds / length, 1))
}

/// A bar of the used part of a node's memory or storage, from the total and the free MiB.
pub fn meter(label: &str, total: &Value, free: &Value) -> Markup {
    let amounts = total.as_f64().zip(free.as_f64()).map(|(total, free)| (total, (total - free).max(0.0)));
    let (total_mib, used) = amounts.unwrap_or((1.0, 0.0));
    html! {
        .meter.full[used > 0.9 * total_mib] {
            span { (label) }
            span.amount { @if amounts.is_some() { (size(&used.into())) " / " (size(total)) } @else { "–" } }
            progress max=(total_mib) value=(used) aria-label=(label) {}
        }
    }
}

pub fn problems<'a>(problems: impl IntoIterator<Item = &'a Problem>) -> Markup {
    html! {
        @for problem in problems {
            @let is_critical = problem.severity == Severity::Critical;
            details.problem.(if is_critical { "bad" } else { "warning" })
                id={ "problem-" (encode(&problem.id().to_string())) } {
                summary {
                    (icon(if is_critical { Icon::Cross } else { Icon::Warning })) span lang="en" { (problem.text) }
                    (time(problem.since))
                }
                p {
                    span lang="en" { (problem.advice) } " "
                    @match problem.kind {
                        ObjectKind::Instance => (link("instances", &problem.name)),
                        ObjectKind::Node => (link("nodes", &problem.name)),
                        ObjectKind::Cluster => {}
                    }
                }
            }
        }
    }
}

/// Events, in the order given: each with its time, its type in the event log and its text.
fn timeline<'a>(events: impl IntoIterator<Item = (Timestamp, String, &'a str)>) -> Markup {
    let tone = |kind: &str| {
        let has = |words: &[&str]| words.iter().any(|word| kind.contains(word));
        match () {
            () if has(&["dead", "crashed", "not_"]) => Tone::Bad,
            () if has(&["taken_over", "moved", "master", "office"]) => Tone::Busy,
            () if has(&["outdated", "forced", "began", "booted"]) => Tone::Warning,
            () if has(&["started", "ft_resumed", "in_sync", "joined", "problem_ended"]) => Tone::Good,
            () => Tone::Off,
        }
    };
    let items =
        html! { @for (at, kind, text) in events { li.(tone(&kind).class()) { (time(at)) p lang="en" { (text) } } } };
    html! { @if items.0.is_empty() { p.empty { (t("Nothing has happened yet.")) } } @else { ol.timeline { (items) } } }
}

/// The state of an instance or a node, and its history, newest first.
pub fn history(why: &protocol::wire::Why) -> Markup {
    let kind = |what: Value| what.as_object().and_then(|it| it.keys().next().cloned()).unwrap_or_default();
    let events = why.events.iter().rev().take(30);
    html! {
        p.muted lang="en" { (why.now.join(" ")) }
        @if !why.events.is_empty() {
            (timeline(events.map(|it| (it.at, kind(serde_json::json!(it.record.what)), it.text.as_str()))))
        }
    }
}
