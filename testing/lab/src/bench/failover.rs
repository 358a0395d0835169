//! `cardume bench failover`: the recovery time that clients see after a node failure, a partition or a crash.

mod results;
mod scenario;

use std::fs;
use std::process::ExitCode;

use anyhow::{Context as _, ensure};
use clap::ValueEnum;
use serde_json::json;

use super::FailoverArgs;
use crate::demo::save_logs;
use crate::output::{print_line, write_json};
use results::{PEERS, Results, Target};
use scenario::Scenario;

/// The fault that a row of the table measures.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Row {
    /// The guest's node, which is not the master, is killed
    Node,
    /// The guest's node, which is also the master, is killed
    Master,
    /// The guest's node, which is not the master, loses both links
    Cut,
    /// The guest's QEMU is killed
    Qemu,
    /// The daemon of the guest's node is killed
    Daemon,
    /// The disk process of the guest's node is killed
    Disks,
    /// A node with ten guests is killed
    Ten,
}

impl Row {
    fn description(self) -> &'static str {
        match self {
            Row::Node => "kill of the guest's node, not the master",
            Row::Master => "kill of the guest's node, the master",
            Row::Cut => "cut of the guest's node",
            Row::Qemu => "kill of the guest's QEMU",
            Row::Daemon => "kill of the daemon under the guest",
            Row::Disks => "kill of the disk process under the guest",
            Row::Ten => "kill of a node with ten guests, not the master",
        }
    }

    /// Returns the specified bound and the figure that it applies to.
    fn target(self) -> Target {
        let (figure, median, max) = match self {
            Row::Node | Row::Master | Row::Cut => ("qemu_started_ms", 3000.0, 5000.0),
            Row::Qemu => ("qemu_started_ms", 1000.0, 1000.0),
            Row::Daemon => ("gap_ms", 1000.0, 1000.0),
            Row::Disks => ("gap_ms", 200.0, 1000.0),
            Row::Ten => ("first_to_last_ms", 2000.0, 2000.0),
        };
        Target { figure, median, max }
    }
}

pub(super) fn run(args: &FailoverArgs) -> anyhow::Result<ExitCode> {
    ensure!(args.runs > 0, "--runs must be at least 1");
    let rows = if args.rows.is_empty() { Row::value_variants() } else { &args.rows };
    let (lab, parameters) = super::lab_with_guests(args.common.config())?;
    let runs = args.runs;
    print_line(&format!(
        "Measuring with two nodes, a witness and a 128 MB guest with a mirrored disk, {runs} runs per row."
    ));
    lab.form(&["--enabled-hypervisors=kvm", "--master-netdev=br0", "-H", &parameters])?;

    let mut scenario = Scenario::start(&lab)?;
    let mut all: Vec<(Row, Results)> = Vec::new();
    // Show the partial results even after a failure.
    let outcome = rows.iter().try_for_each(|row| {
        let mut results = Results::default();
        let outcome = measure(&mut scenario, *row, runs, &mut results);
        all.push((*row, results));
        outcome.with_context(|| format!("'{}'", row.description()))
    });
    print_line(&format!("\n{}", results::table(&all)));
    if let Some(dir) = &args.logs {
        fs::create_dir_all(dir).with_context(|| format!("can't create {}", dir.display()))?;
        save_logs(&lab, dir, "");
    }
    let rows = all.iter().map(|(row, results)| {
        let figures = results.spreads().collect::<std::collections::BTreeMap<_, _>>();
        json!({"row": name(*row), "about": row.description(), "target": row.target(), "figures": figures})
    });
    let report = json!({"runs": runs, "complete": outcome.is_ok(), "rows": rows.collect::<Vec<_>>(), "peers": PEERS});
    write_json(args.common.json.as_deref(), report)?;
    outcome?;
    lab.down()?;
    Ok(ExitCode::SUCCESS)
}

fn measure(scenario: &mut Scenario<'_>, row: Row, runs: u32, results: &mut Results) -> anyhow::Result<()> {
    for run in 1..=runs {
        let figures = scenario.run(row, run).with_context(|| format!("run {run} of {runs}"))?;
        print_line(&format!("{:<7} {run:>3}/{runs}: {}", name(row), results::brief(&figures)));
        results.add(figures);
    }
    Ok(())
}

/// Returns the row's name in `--rows`.
fn name(row: Row) -> String {
    row.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
}
