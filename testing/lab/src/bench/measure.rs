//! Benchmark results and their comparison with Ganeti.

use serde::Serialize;

use super::table::{at_least, at_most, columns, number};

/// The baseline, with where and when it was measured. Ganeti can't run next to Cardume in this lab.
pub(super) const PEER: &str = "Ganeti 3.0.2 (Debian 12), recorded on 2026-11-23 on another machine of 2 cores, 4 nodes in \
                               namespaces, guests on TCG; not run here";

/// A baseline figure, with a remark on how its measurement differs from ours.
#[derive(Debug, Clone, Copy, Serialize)]
pub(super) struct Peer {
    pub value: f64,
    pub remark: &'static str,
}

#[derive(Debug, Serialize)]
pub(super) struct Measure {
    pub name: &'static str,
    pub unit: &'static str,
    pub median: f64,
    pub least: f64,
    pub most: f64,
    pub samples: usize,
    pub peer: Option<Peer>,
    /// The baseline figure divided by our median.
    pub ratio: Option<f64>,
    /// With its verdict; empty if there is none.
    #[serde(skip)]
    target: String,
}

impl Measure {
    /// Summarises the samples, of which there must be at least one.
    pub fn of(name: &'static str, unit: &'static str, samples: Vec<f64>, peer: Option<Peer>) -> Measure {
        let (least, median, most) = super::spread::min_median_max(&samples);
        let ratio = peer.filter(|_| median > 0.0).map(|peer| peer.value / median);
        Measure { name, unit, median, least, most, samples: samples.len(), peer, ratio, target: String::new() }
    }

    /// Sets a target for the median.
    pub fn at_most(self, limit: f64) -> Measure {
        Measure { target: at_most(self.median, limit), ..self }
    }

    /// Sets a target for every sample.
    pub fn always_at_most(self, limit: f64) -> Measure {
        Measure { target: format!("each {}", at_most(self.most, limit)), ..self }
    }

    /// Sets a target for the ratio, if there is a baseline figure.
    pub fn faster_by(self, factor: f64) -> Measure {
        let target = self.ratio.map(|ratio| format!("ratio {}", at_least(ratio, factor)));
        Measure { target: target.unwrap_or_default(), ..self }
    }
}

pub(super) fn table(measures: &[Measure]) -> String {
    let heading = ["Measured", "Median", "Least", "Most", "Samples", "Ganeti", "Ratio", "Ganeti's figure is", "Target"];
    let row = |m: &Measure| {
        let with_unit = |value: f64| format!("{} {}", number(value), m.unit);
        [
            m.name.to_owned(),
            with_unit(m.median),
            with_unit(m.least),
            with_unit(m.most),
            m.samples.to_string(),
            m.peer.map_or("-".to_owned(), |peer| with_unit(peer.value)),
            m.ratio.map_or("-".to_owned(), |ratio| format!("{}x", number(ratio))),
            m.peer.map_or("", |peer| peer.remark).to_owned(),
            m.target.clone(),
        ]
    };
    let rows: Vec<[String; 9]> = std::iter::once(heading.map(str::to_owned)).chain(measures.iter().map(row)).collect();
    columns(&rows, 1..=6)
}

/// Formats measures that have no baseline.
pub(super) fn plain_table(subject: &str, measures: &[Measure]) -> String {
    let mut rows = vec![[subject, "Median", "Least", "Most", "Target"].map(str::to_owned)];
    for Measure { name, unit, median, least, most, target, .. } in measures {
        let [median, least, most] = [median, least, most].map(|value| format!("{} {unit}", number(*value)));
        rows.push([(*name).to_owned(), median, least, most, target.clone()]);
    }
    columns(&rows, 1..=3)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_measure_is_the_median_of_its_samples() {
        let peer = Peer { value: 60.0, remark: "" };
        let odd = Measure::of("x", "ms", vec![30.0, 10.0, 20.0], Some(peer));
        assert_eq!((odd.median, odd.least, odd.most, odd.samples, odd.ratio), (20.0, 10.0, 30.0, 3, Some(3.0)));
        assert_eq!(Measure::of("x", "ms", vec![4.0, 1.0, 2.0, 3.0], None).median, 2.5);
        assert_eq!(Measure::of("x", "%", vec![0.0], Some(peer)).ratio, None);
    }

    #[test]
    fn the_table_names_what_it_compares_with() {
        let measures = [
            Measure::of("list", "ms", vec![10.0], Some(Peer { value: 366.0, remark: "with 10 instances" })),
            Measure::of("alone", "MiB", vec![123.4], None),
        ];
        let table = table(&measures);
        let lines: Vec<&str> = table.lines().collect();
        assert!(lines[1].starts_with("list") && lines[1].ends_with("366 ms  36.6x  with 10 instances"), "{table}");
        assert!(lines[2].contains("123 MiB") && lines[2].ends_with('-'), "{table}");
    }
}
