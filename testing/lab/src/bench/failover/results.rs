//! The results of the failover benchmark, with the targets and other systems' figures.

use std::fmt::Write as _;

use serde::Serialize;

use super::super::spread::Spread;
use super::super::table::{columns, verdict};
use super::{Row, name};

/// The named figures of one run, in chronological order. Names that end in `_ms` are milliseconds since the fault.
pub(super) type Figures = Vec<(&'static str, f64)>;

/// The specified bound of a row.
#[derive(Debug, Clone, Copy, Serialize)]
pub(super) struct Target {
    pub figure: &'static str,
    /// The bound on the maximum, in milliseconds.
    pub max: f64,
    /// The bound on the median, in milliseconds.
    pub median: f64,
}

/// Another system's failover time, with its source. None of these systems runs in this lab.
#[derive(Debug, Clone, Copy, Serialize)]
pub(super) struct Peer {
    pub name: &'static str,
    pub figure: &'static str,
    pub source: &'static str,
}

pub(super) const PEERS: [Peer; 4] = [
    Peer {
        name: "Proxmox VE HA",
        figure: "121 to 125 s until the guest is ordered to start, 163 to 181 s if the node was the manager's; about 2 minutes",
        source: "its own regression logs, src/test/*/log.expect of pve-ha-manager b71218f (simulated clock); its manual, ha-manager.adoc",
    },
    Peer {
        name: "OpenStack Masakari",
        figure: "at least 180 s by default",
        source: "its source, which waits that long before it does anything: conf/host.py of masakari ae98f25",
    },
    Peer {
        name: "VMware vSphere HA",
        figure: "about 25 to 33 s until the guest is ordered to start",
        source: "yellow-bricks.com, 'in a perfect world'",
    },
    Peer {
        name: "Ganeti 3.0.2",
        figure: "no automatic failover; 27 to 28 s if an operator enters the commands immediately",
        source: "measured on 2026-11-23, on another machine of 2 cores, 4 nodes in namespaces, guests on TCG",
    },
];

/// All runs of a row.
#[derive(Debug, Default)]
pub(super) struct Results {
    samples: Vec<(&'static str, Vec<f64>)>,
}

impl Results {
    pub fn add(&mut self, figures: Figures) {
        for (name, value) in figures {
            match self.samples.iter_mut().find(|(other, _)| *other == name) {
                Some((_, samples)) => samples.push(value),
                None => self.samples.push((name, vec![value])),
            }
        }
    }

    /// Returns the distribution of each figure, in chronological order.
    pub fn spreads(&self) -> impl Iterator<Item = (&'static str, Spread)> {
        self.samples.iter().filter_map(|(name, samples)| Some((*name, Spread::of(samples.clone())?)))
    }
}

/// Formats one run as a line.
pub(super) fn brief(figures: &Figures) -> String {
    let figures: Vec<String> = figures
        .iter()
        .map(|(name, value)| match name.strip_suffix("_ms") {
            Some(name) => format!("{} {value:.0} ms", words(name)),
            None => format!("{} {value}", words(name)),
        })
        .collect();
    figures.join(", ")
}

fn words(name: &str) -> String {
    name.replace('_', " ")
}

/// Formats all rows, followed by the other systems' figures.
pub(super) fn table(rows: &[(Row, Results)]) -> String {
    let mut cells = vec![["What happens", "Measured", "Median", "p95", "Max", "Runs", "Target"].map(str::to_owned)];
    for (row, results) in rows {
        let target = row.target();
        let mut about = format!("{}: {}", name(*row), row.description());
        for (figure, spread) in results.spreads() {
            let (label, unit) = match figure.strip_suffix("_ms") {
                Some(figure) => (words(figure), " ms"),
                None => (words(figure), ""),
            };
            let number = |value: f64| format!("{value:.0}{unit}");
            let judged = (figure == target.figure).then(|| {
                let word = verdict(spread.median <= target.median && spread.max <= target.max);
                format!("median {:.0}, max {:.0}: {word}", target.median, target.max)
            });
            cells.push([
                std::mem::take(&mut about),
                label,
                number(spread.median),
                number(spread.p95),
                number(spread.max),
                spread.samples.len().to_string(),
                judged.unwrap_or_default(),
            ]);
        }
    }
    let mut text = columns(&cells, 2..=5);
    text.push_str(
        "\nTime until a failed node's guest runs elsewhere in other systems (published figures, unless marked as \
         measured):\n",
    );
    for peer in PEERS {
        let _ = writeln!(text, "  {}: {}\n      {}", peer.name, peer.figure, peer.source);
    }
    text
}

/// Formats the medians of the figure by which each row is judged, beside those of the baseline.
pub(super) fn comparison(ours: &[(Row, Results)], baseline: &[(Row, Results)]) -> String {
    let mut cells = vec![["Row", "Measured", "Median", "Baseline", "Ratio"].map(str::to_owned)];
    for ((row, ours), (_, baseline)) in ours.iter().zip(baseline) {
        let figure = row.target().figure;
        let median = |results: &Results| results.spreads().find(|(name, _)| *name == figure).map(|(_, it)| it.median);
        if let Some((ours, baseline)) = median(ours).zip(median(baseline)) {
            let (ratio, label) = (format!("{:.2}", ours / baseline), words(figure.trim_end_matches("_ms")));
            cells.push([name(*row), label, format!("{ours:.0} ms"), format!("{baseline:.0} ms"), ratio]);
        }
    }
    columns(&cells, 2..=4)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_is_judged_by_what_was_promised() {
        let results = |started: [f64; 3]| {
            let mut results = Results::default();
            for value in started {
                results.add(vec![("declared_ms", value - 200.0), ("qemu_started_ms", value), ("lost", 0.0)]);
            }
            results
        };
        let text =
            table(&[(Row::Node, results([1900.0, 1800.0, 4900.0])), (Row::Master, results([1900.0, 1800.0, 5100.0]))]);
        let line = |begin: &str, what: &str| {
            let mut lines = text.lines().skip_while(|line| !line.starts_with(begin));
            lines.find(|line| line.contains(what)).unwrap_or_else(|| panic!("no {what} in\n{text}")).to_owned()
        };
        assert!(
            line("node:", "qemu started").ends_with("1900 ms  4900 ms  4900 ms     3  median 3000, max 5000: met"),
            "{text}"
        );
        assert!(line("master:", "qemu started").ends_with("max 5000: MISSED"), "{text}");
        assert!(line("node:", "lost").ends_with("0        0        0     3"), "{text}");
        assert!(text.contains("Proxmox VE HA: 121 to 125 s"), "{text}");
        let text = comparison(&[(Row::Node, results([1800.0; 3]))], &[(Row::Node, results([2000.0; 3]))]);
        assert!(text.contains("1800 ms   2000 ms   0.90"), "{text}");
    }

    #[test]
    fn a_run_is_one_line() {
        assert_eq!(brief(&vec![("first_ping_ms", 5012.4), ("lost", 0.0)]), "first ping 5012 ms, lost 0");
    }
}
