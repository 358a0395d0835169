//! `cardume bench failover`: the recovery time that clients see after a node failure, a partition or a crash.

mod results;
mod scenario;

use std::fs;
use std::process::ExitCode;

use anyhow::{Context as _, ensure};
use clap::ValueEnum;
use serde_json::json;

use super::FailoverArgs;
use super::builds::{self, Build};
use crate::Guests;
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
    let (guests, mut config) = (Guests::find().map_err(anyhow::Error::msg)?, args.common.config());
    config.daemon.extend(guests.daemon_options());
    let runs = args.runs;
    print_line(&format!(
        "Measuring with two nodes, a witness and a 128 MB guest with a mirrored disk, {runs} runs per row."
    ));
    let init = ["--enabled-hypervisors=kvm", "--master-netdev=br0", "-H", &guests.parameters()];
    let builds = args.baseline.clusters(config, &init)?;

    let mut measured = builds.iter().map(Measured::start).collect::<anyhow::Result<Vec<_>>>()?;
    // Show the partial results even after a failure.
    let outcome = rows
        .iter()
        .try_for_each(|row| measure(&mut measured, *row, runs).with_context(|| format!("'{}'", row.description())));
    let all: Vec<_> = measured.into_iter().map(|build| build.rows).collect();
    print_line(&format!("\n{}", results::table(&all[0])));
    if let Some(baseline) = all.get(1) {
        print_line(&results::comparison(&all[0], baseline));
    }
    if let Some(dir) = &args.logs {
        fs::create_dir_all(dir).with_context(|| format!("can't create {}", dir.display()))?;
        save_logs(&builds[0].lab, dir, "");
    }
    let row = |(row, results): &(Row, Results)| {
        let figures = results.spreads().collect::<std::collections::BTreeMap<_, _>>();
        json!({"row": name(*row), "about": row.description(), "target": row.target(), "figures": figures})
    };
    let [ours, baseline] = [0, 1].map(|build| all.get(build).map(|rows| Vec::from_iter(rows.iter().map(row))));
    let report = json!({"runs": runs, "complete": outcome.is_ok(), "rows": ours, "baseline": baseline, "peers": PEERS});
    write_json(args.common.json.as_deref(), report)?;
    outcome?;
    builds::down(builds)?;
    Ok(ExitCode::SUCCESS)
}

/// A build with its results so far.
struct Measured<'a> {
    name: &'static str,
    scenario: Scenario<'a>,
    rows: Vec<(Row, Results)>,
}

impl<'a> Measured<'a> {
    fn start(build: &'a Build) -> anyhow::Result<Self> {
        Ok(Self { name: build.name, scenario: Scenario::start(&build.lab)?, rows: Vec::new() })
    }
}

/// The builds take turns, so that a change in the machine's speed affects them alike.
fn measure(builds: &mut [Measured<'_>], row: Row, runs: u32) -> anyhow::Result<()> {
    let index = builds[0].rows.len();
    builds.iter_mut().for_each(|build| build.rows.push((row, Results::default())));
    for run in 1..=runs {
        for build in &mut *builds {
            let figures =
                build.scenario.run(row, run).with_context(|| format!("run {run} of {runs}, {}", build.name))?;
            let mark = if build.name == builds::BASELINE { " (baseline)" } else { "" };
            print_line(&format!("{:<7} {run:>3}/{runs}: {}{mark}", name(row), results::brief(&figures)));
            build.rows[index].1.add(figures);
        }
    }
    Ok(())
}

/// Returns the row's name in `--rows`.
fn name(row: Row) -> String {
    row.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
}
