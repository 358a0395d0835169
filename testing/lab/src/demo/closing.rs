//! The demo's closing comparison: what the thesis measured, did by hand or omitted, next to the results of this run.

use std::fmt::Write as _;

use serde::Serialize;

use super::report::{Figures, Report, figure};

/// One operation that the thesis performed or proposed.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(super) struct Row<'a> {
    pub what: &'static str,
    /// The thesis' result, with a reference.
    pub thesis: &'static str,
    /// The demo step that performs the operation.
    pub step: &'static str,
    /// The figures of that step, or `None` if it failed.
    pub here: Option<&'a Figures>,
}

/// The operation, the thesis' result and the demo step.
const COMPARISONS: [(&str, &str, &str); 11] = [
    ("Live migration of one instance", "about 38 s, about 4 pings lost (figure 17, section 6)", "migrate"),
    (
        "Planned failover of a whole node",
        "about four minutes, the instances down meanwhile (section 5.4)",
        "node-failover",
    ),
    ("Planned master failover", "by hand: gnt-cluster masterfailover (figure 21)", "master-failover"),
    ("Node shutdown and restart", "by hand (figure 22)", "node-restart"),
    (
        "Failure of the node that is the master and runs the instances",
        "no automatic failover (section 6): everything is down until an operator intervenes (figures 23 and 24)",
        "automatic-failover",
    ),
    (
        "Return of the failed node",
        "it still acts as master; by hand: masterfailover, redist-conf (figure 28)",
        "rejoin",
    ),
    ("Network partition of a node with an instance", "not tested (section 6)", "partition"),
    ("Network partition of the master", "not tested (section 6)", "partition-master"),
    ("Loss of the replication network only", "not tested (section 6)", "replication-cut"),
    (
        "Failure of the master in two nodes without a witness",
        "by hand: masterfailover --no-voting, then gnt-node failover --ignore-consistency (figures 25 to 27)",
        "no-voting",
    ),
    ("Failure of a node, without a reboot of its guest", "proposed as future work, with Remus", "fault-tolerance"),
];

/// The display order of figures. Any others follow alphabetically.
const FIGURE_ORDER: [&str; 15] = [
    "ms",
    "total_ms",
    "stopped_ms",
    "declared_ms",
    "promoted_ms",
    "qemu_started_ms",
    "first_ping_ms",
    "first_answer_ms",
    "recovered_ms",
    "failover_ms",
    "healed_ms",
    "joined_ms",
    "in_sync_ms",
    "acked",
    "lost",
];

/// Returns the rows for the steps that the demo has reached.
pub(super) fn rows(report: &Report) -> Vec<Row<'_>> {
    let row = |(what, thesis, step)| Row { what, thesis, step, here: report.figures_of(step) };
    COMPARISONS.into_iter().filter(|(_, _, step)| report.has(step)).map(row).collect()
}

fn here(row: &Row<'_>) -> String {
    let Some(figures) = row.here else { return "failed".to_owned() };
    let place = |name: &str| FIGURE_ORDER.iter().position(|other| *other == name).unwrap_or(FIGURE_ORDER.len());
    let mut figures: Vec<(&str, f64)> = figures.iter().map(|(name, value)| (*name, *value)).collect();
    figures.sort_by_key(|(name, _)| place(name));
    let figures: Vec<String> = figures.into_iter().map(|(name, value)| figure(name, value)).collect();
    if figures.is_empty() { "done".to_owned() } else { figures.join(", ") }
}

/// Formats the comparison for a terminal of any width.
pub(super) fn text(report: &Report) -> String {
    let mut text = "The thesis compared with this run\n".to_owned();
    for row in rows(report) {
        let _ = write!(text, "\n  {}\n    thesis: {}\n    here:   {}\n", row.what, row.thesis, here(&row));
    }
    text
}

/// Formats the comparison for the Markdown report.
pub(super) fn markdown(report: &Report) -> String {
    let mut text = "## Comparison with the thesis\n\n| | in the thesis | here | step |\n|---|---|---|---|\n".to_owned();
    for row in rows(report) {
        let _ = writeln!(text, "| {} | {} | {} | {} |", row.what, row.thesis, here(&row), row.step);
    }
    text
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_thesis_is_compared_with_the_measurements() {
        let mut report = Report::new();
        let figures = Figures::from([
            ("acked", 412.0),
            ("declared_ms", 1510.0),
            ("first_answer_ms", 5230.0),
            ("first_ping_ms", 5010.0),
            ("lost", 0.0),
            ("promoted_ms", 1570.0),
            ("qemu_started_ms", 1820.0),
        ]);
        report.step("automatic-failover", true, Duration::from_secs(8), figures);
        report.step("rejoin", false, Duration::from_secs(60), Figures::new());
        let output = text(&report);
        let wanted = "here:   declared 1.51 s, promoted 1.57 s, qemu started 1.82 s, first ping 5.01 s, first answer 5.23 s, \
                      acked 412, lost 0";
        assert!(output.contains(wanted) && output.contains("no automatic failover"), "{output}");
        assert!(output.contains("masterfailover, redist-conf") && output.contains("here:   failed"), "{output}");
        assert!(!output.contains("38 s"), "a step that did not run must not be listed: {output}");
        assert_eq!(markdown(&report).lines().count(), 4 + 2);
    }
}
