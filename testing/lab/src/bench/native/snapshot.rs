//! `cardume bench snapshot`: how long taking a snapshot holds I/O, and what having one costs random writes.

use std::process::ExitCode;

use anyhow::{Context as _, ensure};
use clap::Args;
use nix::sys::statvfs::statvfs;
use serde_json::json;

use super::disks::{Disks, Factory, Server};
use super::fio::{self, Load, Report};
use super::{check_programs, report};
use crate::Lab;
use crate::bench::CommonArgs;
use crate::bench::spread::min_median_max;
use crate::bench::table::columns;
use crate::output::{print_line, write_json};

/// The small disk, and the part of the huge one that is written.
const SMALL_MIB: u64 = 64;
/// The huge disk is sparse. It has this size, or else all the free space: a larger one is refused.
const MAX_HUGE_MIB: u64 = 1 << 20;
const TARGET_HOLD_MS: f64 = 100.0;
const TARGET_RATIO: f64 = 0.5;

#[derive(Debug, Args)]
pub(in crate::bench) struct SnapshotArgs {
    /// Number of runs of each measurement
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
    /// Duration of each run, from 2 to 120
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(2..=120))]
    seconds: u32,
    /// Size of the disk for the write rates. On a small one, most writes find their old data saved already
    #[arg(long, value_name = "MIB", default_value_t = 2048, value_parser = clap::value_parser!(u64).range(16..=65_536))]
    disk_mib: u64,
    #[command(flatten)]
    common: CommonArgs,
}

pub(in crate::bench) fn run(args: &SnapshotArgs) -> anyhow::Result<ExitCode> {
    check_programs(&[])?;
    let lab = Lab::up(args.common.config())?;
    let free_mib = || {
        let space = statvfs(&args.common.dir).context("cannot measure the free space")?;
        anyhow::Ok((space.blocks_available() * space.fragment_size()) >> 20)
    };
    // Each node has the disk and its old data.
    let needed = 4 * args.disk_mib + 2048;
    ensure!(free_mib()? >= needed, "the disks need {needed} MiB; use another --dir or a smaller --disk-mib");
    lab.form(&["--enabled-hypervisors=fake", "--master-netdev=br0"])?;
    lab.run_checked("node01", "cardume cluster modify -D drbd:sparse=yes")?;
    let (bench, mut factory) = (Bench { lab: &lab, args }, Factory::new(&lab));
    print_line(&format!(
        "Medians of {} run(s) of {} s, on two replicas that share this machine.\n",
        args.runs, args.seconds
    ));

    let mut lines = vec![["Disk, MiB", "Longest write, ms", "Across a snapshot", "Most", "Target"].map(str::to_owned)];
    let mut holds = Vec::new();
    for size_mib in [SMALL_MIB, MAX_HUGE_MIB.min(free_mib()? - 1024)] {
        let mut disks = factory.empty(Server::Cardume, 1, size_mib)?;
        disks.size_mib = SMALL_MIB;
        disks.fill(Load::WriteLarge.options())?;
        let (plain, held) = bench.alternate(|snapshot| bench.longest_write_ms(&disks, snapshot))?;
        let (usual, (_, median, most)) = (min_median_max(&plain).1, min_median_max(&held));
        let verdict = format!("{TARGET_HOLD_MS}: {}", verdict(most < TARGET_HOLD_MS));
        lines.push([
            size_mib.to_string(),
            format!("{usual:.1}"),
            format!("{median:.1}"),
            format!("{most:.1}"),
            verdict,
        ]);
        holds.push(json!({"disk_mib": size_mib, "without_ms": plain, "with_ms": held}));
    }
    print_line(&columns(&lines, 0..=3));

    let disks = factory.filled(Server::Cardume, 1, args.disk_mib)?;
    let mut lines = vec![["Load", "Requests/s", "With a new snapshot", "Ratio", "Target"].map(str::to_owned)];
    let mut rates = Vec::new();
    for load in [Load::Write, Load::WriteDeep, Load::WriteFlush] {
        let (plain, copying) = bench.alternate(|snapshot| bench.rate(&disks, load, snapshot))?;
        let [without, with] = [&plain, &copying].map(|samples| min_median_max(samples).1);
        let ratio = with / without;
        let verdict = format!("{TARGET_RATIO}: {}", verdict(ratio >= TARGET_RATIO));
        lines.push([
            report::describe(&load),
            format!("{without:.0}"),
            format!("{with:.0}"),
            format!("{ratio:.2}"),
            verdict,
        ]);
        rates.push(json!({"load": load, "without": plain, "with": copying, "ratio": ratio}));
    }
    print_line(&columns(&lines, 1..=3));
    lab.down()?;
    write_json(args.common.json.as_deref(), json!({"seconds": args.seconds, "holds": holds, "rates": rates}))?;
    Ok(ExitCode::SUCCESS)
}

fn verdict(is_met: bool) -> &'static str {
    if is_met { "met" } else { "missed" }
}

struct Bench<'a> {
    lab: &'a Lab,
    args: &'a SnapshotArgs,
}

impl Bench<'_> {
    /// Measures without and with a snapshot in turn.
    fn alternate(&self, measure: impl Fn(bool) -> anyhow::Result<f64>) -> anyhow::Result<(Vec<f64>, Vec<f64>)> {
        (0..self.args.runs).map(|_| Ok((measure(false)?, measure(true)?))).collect()
    }

    fn fio(&self, disks: &Disks<'_>, load: Load) -> String {
        let options = format!("{} --time_based --runtime={} --norandommap", load.options(), self.args.seconds);
        fio::command(&options, disks.size_mib, &disks.devices())
    }

    /// Returns the longest latency of a writer, across the creation of a snapshot or without one.
    fn longest_write_ms(&self, disks: &Disks<'_>, snapshot: bool) -> anyhow::Result<f64> {
        let create = if snapshot { create(disks) } else { "true".into() };
        // `kill -0` fails if the writer has ended too early to see the snapshot.
        let line = format!("{} & sleep 1; {create} && kill -0 $! && wait $!", self.fio(disks, Load::Write));
        Ok(self.run(disks, &line, snapshot)?.max_us / 1000.0)
    }

    fn rate(&self, disks: &Disks<'_>, load: Load, snapshot: bool) -> anyhow::Result<f64> {
        let create = if snapshot { create(disks) } else { "true".into() };
        Ok(self.run(disks, &format!("{create} && {}", self.fio(disks, load)), snapshot)?.per_second)
    }

    /// Runs fio, and removes the snapshot, which both replicas must have kept.
    fn run(&self, disks: &Disks<'_>, line: &str, snapshot: bool) -> anyhow::Result<Report> {
        let report = Report::parse(&self.lab.run_checked("node01", line)?)?;
        disks.flush()?;
        disks.versions()?;
        if snapshot {
            let name = &disks.instance;
            let nodes =
                self.lab.run_checked("node01", &format!("cardume snapshot list --no-headers -o nodes {name}"))?;
            ensure!(nodes.trim() == "node01,node02", "a replica has lost the snapshot, so the figure is too good");
            self.lab.run_checked("node01", &format!("cardume snapshot remove -f {name} bench"))?;
        }
        Ok(report)
    }
}

fn create(disks: &Disks<'_>) -> String {
    format!("cardume snapshot create {} bench >/dev/null", disks.instance)
}
