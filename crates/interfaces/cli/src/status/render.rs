//! Renders a health report as text.

use std::collections::BTreeSet;

use jiff::tz::TimeZone;
use model::ft::FtState;
use model::health::{Problem, Severity};
use protocol::format::date_time;
use protocol::health::{
    FtHealth, GuestState, HealthReport, InstanceHealth, NodeHealth, NodeState, Protection, ServiceHealth, Verdict,
};

use crate::screen::wrap;
use crate::screen::{Paint, Style, columns};

/// Rows of a table, and problems of one kind, that are shown without `--all`.
const MAX_ROWS: usize = 12;
const MAX_ALIKE: usize = 3;
/// Width of a problem's text.
const TEXT_WIDTH: usize = 96;

pub(super) fn verdict_line(verdict: Verdict, summary: &str, paint: Paint) -> String {
    let style = match verdict {
        Verdict::Ok => Style::Good,
        Verdict::Warning | Verdict::Unknown => Style::Warning,
        Verdict::Critical => Style::Bad,
    };
    format!("{}: {summary}", paint.highlight(style, &verdict.as_str().to_uppercase()))
}

pub(super) fn render(report: &HealthReport, all: bool, paint: Paint, zone: &TimeZone) -> String {
    let (rows, alike) = if all { (usize::MAX, usize::MAX) } else { (MAX_ROWS, MAX_ALIKE) };
    let mut lines = vec![verdict_line(report.verdict, &report.summary, paint)];
    if report.master.as_ref() != Some(&report.reported_by) {
        lines
            .push(format!("No master has answered. This is what {} knows; it may be out of date.", report.reported_by));
    }
    let nodes = report.nodes.iter().map(node_row).collect();
    lines.extend(table(["Node", "Role", "State", "Instances", "Version"], nodes, rows, paint));
    let instances = report.instances.iter().map(instance_row).collect();
    lines.extend(table(["Instance", "Node", "State", "Copies", "Protection"], instances, rows, paint));
    let tolerant = report.instances.iter().filter_map(ft_row).collect();
    lines.extend(table(["Instance", "Fault tolerance", "Backup node", "Last takeover"], tolerant, rows, paint));
    let services = report.services.iter().map(service_row).collect();
    lines.extend(table(["Service", "Address", "Protocol", "Node", "Backends up"], services, rows, paint));
    if let Some(mib) = report.room_mib {
        // Rounded down, so that what is shown fits.
        let memory = if mib < 10 << 10 { format!("{mib} MiB") } else { format!("{} GiB", mib >> 10) };
        lines.extend([String::new(), format!("Memory for a further instance, besides that for takeovers: {memory}.")]);
    }
    if let Some(interval_s) = report.balance_interval_s {
        lines.extend([String::new(), crate::balance::schedule(interval_s)]);
    }
    if !report.problems.is_empty() {
        lines.extend([String::new(), paint.highlight(Style::Heading, "Problems")]);
    }
    let grouped = |problems: &[&Problem]| {
        let groups = problems.chunk_by(|one, other| is_alike(one, other));
        Vec::from_iter(groups.flat_map(|group| render_group(group, alike, paint, zone)))
    };
    let (effects, roots): (Vec<_>, Vec<_>) =
        report.problems.iter().partition(|problem| report.causes.contains_key(&problem.id()));
    for group in roots.chunk_by(|one, other| is_alike(one, other)) {
        let ids = BTreeSet::from_iter(group.iter().map(|root| root.id()));
        let own = Vec::from_iter(effects.iter().copied().filter(|effect| ids.contains(&report.causes[&effect.id()])));
        lines.extend(grouped(group));
        lines.extend(grouped(&own).iter().map(|line| format!("    {line}")));
    }
    lines.extend(notes(report, all, paint, zone));
    lines.join("\n") + "\n"
}

fn notes(report: &HealthReport, all: bool, paint: Paint, zone: &TimeZone) -> Vec<String> {
    if report.notes.is_empty() {
        return Vec::new();
    }
    let at = report.inspected_at.unwrap_or(report.at);
    if !all {
        return vec![String::new(), format!("There are {} note(s); --all shows them.", report.notes.len())];
    }
    let heading = paint.highlight(Style::Heading, &format!("Notes, as of {}", date_time(at, zone)));
    let texts =
        report.notes.iter().map(|note| wrap(&format!("{} {}: {}", note.code, note.name, note.text), TEXT_WIDTH));
    [String::new(), heading].into_iter().chain(texts).collect()
}

/// The cells of a row, and its style if it needs attention.
type Row<const N: usize = 5> = ([String; N], Option<Style>);

fn node_row(node: &NodeHealth) -> Row {
    let style = match node.state {
        NodeState::Up => None,
        NodeState::Maintenance | NodeState::ShutDown | NodeState::Offline => Some(Style::Warning),
        NodeState::Unreachable | NodeState::Dead => Some(Style::Bad),
    };
    let instances = if node.role == "witness" { "-".into() } else { node.instances.to_string() };
    let version = node.version.clone().unwrap_or_else(|| "?".into());
    let state = if node.emptying { "emptying" } else { node.state.as_str() };
    ([node.name.clone(), node.role.clone(), state.into(), instances, version], style)
}

fn instance_row(instance: &InstanceHealth) -> Row {
    let InstanceHealth { name, node, state, copies, protection, .. } = instance;
    let style = match (state, protection) {
        (GuestState::Down | GuestState::Paused | GuestState::IoError, _) => Some(Style::Bad),
        (GuestState::Unknown, _) | (_, Protection::Degraded) => Some(Style::Warning),
        _ => None,
    };
    let copies = copies.map_or_else(|| "-".into(), |it| format!("{} of {}", it.in_sync, it.wanted));
    let state = if instance.standby && *state == GuestState::Stopped { "standby" } else { state.as_str() };
    ([name.clone(), node.clone(), state.into(), copies, protection.as_str().into()], style)
}

fn ft_row(instance: &InstanceHealth) -> Option<Row<4>> {
    let FtHealth { state, backup, takeover, takeover_reason } = instance.ft.as_ref()?;
    let outcome = takeover.map_or("-", |outcome| outcome.as_str());
    // The reason may quote a message of QEMU.
    let reason = takeover_reason.as_ref().map(|why| why.replace(char::is_control, " "));
    let takeover = reason.map_or_else(|| outcome.into(), |why| format!("{outcome}: {why}"));
    let cells = [instance.name.clone(), state.as_str().into(), backup.as_deref().unwrap_or("-").into(), takeover];
    Some((cells, (*state == FtState::Unprotected).then_some(Style::Warning)))
}

fn service_row(service: &ServiceHealth) -> Row {
    let ServiceHealth { name, address, protocol, node, backends, up, unchecked } = service;
    let in_use = up.unwrap_or(*unchecked);
    let style = if *up == Some(0) { Some(Style::Bad) } else { (in_use != *backends).then_some(Style::Warning) };
    let up = match up {
        Some(up) => format!("{up} of {backends}"),
        None if *unchecked > 0 => "unknown (no check)".to_owned(),
        None => format!("? of {backends}"),
    };
    ([name.clone(), address.to_string(), protocol.clone(), node.clone().unwrap_or_else(|| "-".into()), up], style)
}

/// Renders at most `limit` rows. If there are more, the worst come first.
fn table<const N: usize>(heading: [&str; N], mut rows: Vec<Row<N>>, limit: usize, paint: Paint) -> Vec<String> {
    if rows.is_empty() {
        return Vec::new();
    }
    let hidden = rows.len().saturating_sub(limit);
    if hidden > 0 {
        rows.sort_by_key(|(_, style)| (style.is_none(), !matches!(style, Some(Style::Bad))));
    }
    let (cells, styles): (Vec<_>, Vec<_>) = rows.into_iter().take(limit).unzip();
    let styled = columns(heading, cells).into_iter().zip([Some(Style::Heading)].into_iter().chain(styles));
    let lines = styled.map(|(line, style)| style.map_or_else(|| line.clone(), |style| paint.highlight(style, &line)));
    std::iter::once(String::new()).chain(lines).chain(more(hidden)).collect()
}

fn more(hidden: usize) -> Option<String> {
    (hidden > 0).then(|| format!("... and {hidden} more; --all shows them."))
}

fn is_alike(one: &Problem, other: &Problem) -> bool {
    (&one.code, one.severity) == (&other.code, other.severity)
}

/// Renders problems of one code and severity. Advice that they share is given once.
fn render_group(group: &[&Problem], limit: usize, paint: Paint, zone: &TimeZone) -> Vec<String> {
    let Some(oldest) = group.iter().min_by_key(|it| it.since) else { return Vec::new() };
    let style = if oldest.severity == Severity::Critical { Style::Bad } else { Style::Warning };
    let severity = paint.highlight(style, &oldest.severity.as_str().to_uppercase());
    let mut lines = vec![format!("{severity} {}, since {}", oldest.code, date_time(oldest.since, zone))];
    let shown = &group[..group.len().min(limit)];
    for alike in shown.chunk_by(|one, other| one.advice == other.advice) {
        for text in alike.iter().map(|it| &it.text).chain([&alike[0].advice]) {
            lines.extend(wrap(text, TEXT_WIDTH).lines().map(|line| format!("  {line}")));
        }
    }
    lines.extend(more(group.len() - shown.len()).map(|line| format!("  {line}")));
    lines
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn instances_with_ft_have_a_table_of_their_own() {
        let instances = [
            ("db", json!({"state": "protected", "backup": "b", "takeover": "resumed"})),
            ("mq", json!({"state": "unprotected", "takeover": "booted", "takeover_reason": "no\ncheckpoint"})),
            ("web", json!(null)),
        ]
        .map(|(name, ft)| json!({"name": name, "node": "a", "state": "running", "protection": "automatic", "ft": ft}));
        let report = json!({
            "verdict": "ok", "summary": "", "cluster": "c", "master": "a", "reported_by": "a", "at": 0,
            "nodes": [], "instances": instances, "problems": [],
        });
        let text = render(&serde_json::from_value(report).unwrap(), false, Paint::Plain, &TimeZone::UTC);
        let expected = "
Instance  Fault tolerance  Backup node  Last takeover
db        protected        b            resumed
mq        unprotected      -            booted: no checkpoint
";
        assert!(text.ends_with(expected), "{text}");
    }

    #[test]
    fn a_large_cluster_fits_on_a_screen_with_its_worst_instances_first() {
        let instance = |n| {
            let state = if n == 700 { "down" } else { "running" };
            json!({"name": format!("vm{n}"), "node": "a", "state": state, "protection": "degraded"})
        };
        let problem = |n| {
            json!({"code": "single_copy", "severity": "critical", "kind": "instance", "name": format!("vm{n}"),
                "since": 0, "text": format!("vm{n} has one copy."), "advice": "Wait."})
        };
        let report = json!({
            "verdict": "critical", "summary": "It is bad.", "cluster": "c", "master": "a", "reported_by": "a", "at": 0,
            "nodes": [], "instances": Vec::from_iter((0..1000).map(instance)),
            "problems": Vec::from_iter((0..1000).map(problem)),
        });
        let report: HealthReport = serde_json::from_value(report).unwrap();
        let text = render(&report, false, Paint::Plain, &TimeZone::UTC);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!((lines.len(), lines[0]), (24, "CRITICAL: It is bad."), "{text}");
        assert_eq!(lines[3], "vm700     a     down     -       degraded");
        assert!(text.ends_with("  vm2 has one copy.\n  Wait.\n  ... and 997 more; --all shows them.\n"), "{text}");
        assert_eq!(render(&report, true, Paint::Plain, &TimeZone::UTC).matches("vm").count(), 2000);
    }
}
