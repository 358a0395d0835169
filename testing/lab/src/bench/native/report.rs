//! The results, their targets and their table.

use std::time::Duration;

use clap::ValueEnum;
use serde::Serialize;

use super::Row;
use super::disks::Server;
use super::fio::{Load, Report};
use crate::bench::builds::BASELINE;
use crate::bench::spread::min_median_max;
use crate::bench::table::{columns, number, verdict};

/// The baseline of [`Row::Large`].
pub(super) const SMALL_DISK: &str = "small disk";
/// The baseline of [`Row::Resync`].
pub(super) const WRITES: &str = "writes";
/// The baseline of [`Row::Move`].
pub(super) const RESYNC: &str = "resync";

/// The result of one run.
#[derive(Debug, Clone, Copy, Serialize)]
pub(super) struct Sample {
    pub per_second: f64,
    pub p99_us: Option<f64>,
    /// The server's CPU time per request, on both nodes.
    pub cpu_us: f64,
}

impl Sample {
    pub fn of(report: &Report, cpu: Duration) -> Sample {
        let cpu_us = cpu.as_secs_f64() * 1e6 / report.requests;
        Sample { per_second: report.per_second, p99_us: Some(report.p99_us), cpu_us }
    }
}

/// The runs of one subject.
#[derive(Debug, Serialize)]
struct Series {
    name: &'static str,
    median: Sample,
    samples: Vec<Sample>,
    /// For a baseline: the median rate of the first series, divided by this one's. [`Row::Unpolled`] has CPU times.
    ratio: Option<f64>,
    /// The ratio that just meets the target, if there is one.
    target: Option<f64>,
}

/// One load on Cardume, followed by its baselines.
#[derive(Debug, Serialize)]
pub(super) struct Comparison {
    row: Row,
    load: Load,
    series: Vec<Series>,
}

impl Comparison {
    pub fn new(row: Row, load: Load, subjects: impl IntoIterator<Item = (&'static str, Vec<Sample>)>) -> Comparison {
        let mut series = Vec::<Series>::new();
        for (name, samples) in subjects {
            let median = median(&samples);
            let ratio = series.first().map(|ours| match row {
                Row::Unpolled => ours.median.cpu_us / median.cpu_us,
                _ => ours.median.per_second / median.per_second,
            });
            let target = target(row, load).filter(|(baseline, _)| *baseline == name).map(|(_, ratio)| ratio);
            series.push(Series { name, median, samples, ratio, target });
        }
        Comparison { row, load, series }
    }
}

/// Returns a baseline, and the ratio to it that just meets the target.
fn target(row: Row, load: Load) -> Option<(&'static str, f64)> {
    match (row, load) {
        (Row::Small, Load::Write) => Some((Server::QemuNbd.name(), 0.6)),
        (Row::Small, Load::WriteDeep) => Some((Server::QemuNbd.name(), 1.5)),
        (Row::Small, Load::Read) => Some((Server::QemuNbd.name(), 1.1)),
        (Row::Small, Load::ReadDeep) => Some((Server::QemuNbd.name(), 2.8)),
        (Row::Small, Load::WriteFlush) => Some((Server::Quorum.name(), 1.6)),
        (Row::Small, Load::WriteLarge) => Some((Server::Quorum.name(), 1.0)),
        (Row::Unpolled, Load::Write) => Some((BASELINE, 0.7)),
        (Row::Ceph, Load::WriteLarge | Load::ReadLarge) => Some((Server::Ceph.name(), 3.0)),
        (Row::Ceph, _) => Some((Server::Ceph.name(), 6.0)),
        (Row::Large, _) => Some((SMALL_DISK, 0.8)),
        (Row::Resync, _) => Some((WRITES, 0.7)),
        (Row::Move, _) => Some((RESYNC, 0.7)),
        (Row::Small, Load::ReadLarge) | (Row::Unpolled | Row::Qemu | Row::Four | Row::Guest | Row::Depth, _) => None,
    }
}

pub(super) fn median(samples: &[Sample]) -> Sample {
    let of = |values: Vec<f64>| min_median_max(&values).1;
    Sample {
        per_second: of(samples.iter().map(|it| it.per_second).collect()),
        p99_us: samples.iter().map(|it| it.p99_us).collect::<Option<_>>().map(of),
        cpu_us: of(samples.iter().map(|it| it.cpu_us).collect()),
    }
}

/// Returns the description of a value in `--help`.
pub(in crate::bench) fn describe(value: &impl ValueEnum) -> String {
    value.to_possible_value().and_then(|it| it.get_help().map(ToString::to_string)).unwrap_or_default()
}

/// Formats comparisons of the same subjects, one in each line.
pub(super) fn table(comparisons: &[Comparison]) -> String {
    let mut heading = vec!["Load"];
    for Series { name, ratio, .. } in comparisons.iter().take(1).flat_map(|comparison| &comparison.series) {
        heading.push(*name);
        match ratio {
            None => heading.extend(["Range", "p99, ms"]),
            Some(_) => heading.push("Ratio"),
        }
    }
    let numbers = 1..=heading.len() - 1;
    heading.push("Target");
    let mut lines: Vec<Vec<String>> = vec![heading.into_iter().map(str::to_owned).collect()];
    for Comparison { row, load, series } in comparisons {
        let (mut line, mut judged) = (vec![describe(load)], String::new());
        for Series { name, median, samples, ratio, target } in series {
            line.push(format!("{:.0} ({:.0})", median.per_second, median.cpu_us));
            if let Some(ratio) = ratio {
                line.push(format!("{ratio:.2}"));
                let meets = |target| if *row == Row::Unpolled { *ratio <= target } else { *ratio >= target };
                judged.extend(target.map(|target| format!("{target:.1} of {name}: {}", verdict(meets(target)))));
            } else {
                let rates: Vec<f64> = samples.iter().map(|sample| sample.per_second).collect();
                let (least, _, most) = min_median_max(&rates);
                line.push(format!("{least:.0} to {most:.0}"));
                line.push(median.p99_us.map_or("-".to_owned(), |micros| number(micros / 1000.0)));
            }
        }
        line.push(judged);
        lines.push(line);
    }
    columns(&lines, numbers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn medians_are_compared_with_the_baseline_of_the_target() {
        let runs = |rates: [f64; 3]| rates.map(|per_second| Sample { per_second, p99_us: None, cpu_us: 9.0 }).to_vec();
        let rates = [("Cardume", [900.0, 50.0, 60.0]), ("qemu-nbd", [100.0; 3]), ("quorum", [80.0; 3])];
        let compare = |load| Comparison::new(Row::Small, load, rates.map(|(name, rates)| (name, runs(rates))));
        let table = table(&[Load::Write, Load::WriteFlush].map(compare));
        let lines: Vec<String> =
            table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        assert_eq!(lines[0], "Load Cardume Range p99, ms qemu-nbd Ratio quorum Ratio Target");
        assert!(lines[1].ends_with("60 (9) 50 to 900 - 100 (9) 0.60 80 (9) 0.75 0.6 of qemu-nbd: met"), "{table}");
        assert!(lines[2].ends_with("0.75 1.6 of quorum: MISSED"), "{table}");
    }
}
