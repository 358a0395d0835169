//! The results, and their table.

use serde::Serialize;

use super::loads::Load;
use crate::bench::native::describe;
use crate::bench::spread::min_median_max;
use crate::bench::table::columns;

pub(super) const SUBJECTS: [&str; 3] = ["Node", "Guest, local disk", "Guest, mirrored disk"];

#[derive(Serialize)]
pub(super) struct Report {
    pub accelerator: &'static str,
    pub emulated: bool,
    pub runs: u32,
    pub seconds: u32,
    pub rows: Vec<Row>,
}

#[derive(Serialize)]
pub(super) struct Row {
    pub load: Load,
    unit: &'static str,
    node: Rate,
    pub local: Rate,
    pub mirrored: Rate,
}

#[derive(Serialize)]
pub(super) struct Rate {
    median: f64,
    /// The median, divided by the node's.
    pub ratio: f64,
    /// In run order.
    samples: Vec<f64>,
}

impl Row {
    /// Summarises the samples of the [`SUBJECTS`].
    pub fn new(load: Load, samples: [Vec<f64>; 3]) -> Row {
        let on_node = min_median_max(&samples[0]).1;
        let [node, local, mirrored] = samples.map(|samples| {
            let median = min_median_max(&samples).1;
            Rate { median, ratio: median / on_node, samples }
        });
        Row { load, unit: load.unit(), node, local, mirrored }
    }
}

impl Report {
    pub fn table(&self) -> String {
        let [node, local, mirrored] = SUBJECTS;
        let mut lines = vec![["Load", "Unit", node, local, "Ratio", mirrored, "Ratio"].map(str::to_owned)];
        for Row { load, unit, node, local, mirrored } in &self.rows {
            let (rate, ratio) = (|it: &Rate| format!("{:.0}", it.median), |it: &Rate| format!("{:.2}", it.ratio));
            lines.push([
                describe(load),
                (*unit).into(),
                rate(node),
                rate(local),
                ratio(local),
                rate(mirrored),
                ratio(mirrored),
            ]);
        }
        columns(&lines, 2..=6)
    }

    /// Returns the lines that must accompany the figures, in the table and in the chart.
    pub fn notes(&self) -> [String; 3] {
        let warning = if self.emulated {
            " The guests are emulated, so these figures mean nothing for real servers."
        } else {
            ""
        };
        [
            format!("Accelerator: {}.{warning}", self.accelerator.to_uppercase()),
            format!(
                "Medians of {} run(s) of {} s. A ratio is the guest's rate divided by the node's.",
                self.runs, self.seconds
            ),
            "Both replicas share one machine's disk and CPUs, and no packet leaves it.".to_owned(),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::super::chart;
    use super::*;

    #[test]
    fn the_table_and_the_chart_have_the_ratios_of_the_medians() {
        let rows = vec![Row::new(Load::Cpu, [vec![900.0, 100.0, 200.0], vec![300.0], vec![50.0]])];
        let report = Report { accelerator: "tcg", emulated: true, runs: 3, seconds: 1, rows };
        let table = report.table();
        assert!(
            table.split_whitespace().collect::<Vec<_>>().ends_with(&["200", "300", "1.50", "50", "0.25"]),
            "{table}"
        );

        let svg = chart::draw(&report);
        let document = roxmltree::Document::parse(&svg).unwrap();
        let bars = document.descendants().filter(|it| it.attribute("class") == Some("bar"));
        // A guest that is faster than the node still fits.
        assert_eq!(bars.map(|it| it.attribute("width").unwrap()).collect::<Vec<_>>(), ["420.0", "70.0"]);
        assert!(svg.contains("TCG. The guests are emulated"));
        assert_eq!(Report { accelerator: "kvm", emulated: false, ..report }.notes()[0], "Accelerator: KVM.");
    }
}
