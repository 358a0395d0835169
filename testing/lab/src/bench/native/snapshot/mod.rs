//! `cardume bench snapshot`: how long taking a snapshot holds I/O, and what having one costs first writes.

mod first_writes;
mod held_backup;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::{Args, ValueEnum};
use nix::sys::statvfs::statvfs;
use serde_json::{Value, json};

use self::first_writes::Kind;
use super::disks::{Disks, Factory, Server};
use super::fio::{self, Load, Report};
use super::{check_programs, chosen, describe};
use crate::bench::CommonArgs;
use crate::bench::builds::{self, BaselineArgs};
use crate::bench::spread::min_median_max;
use crate::bench::table::{caption, columns, verdict};
use crate::output::{print_line, write_json};

/// The small disk, and the part of the huge one that is written.
const SMALL_MIB: u64 = 64;
/// The huge disk is sparse. It has this size, or else all the free space: a larger one is refused.
const MAX_HUGE_MIB: u64 = 1 << 20;
const FREEING_DURATION: Duration = Duration::from_secs(1);
const TARGET_HOLD_MS: f64 = 100.0;
const LOADS: [Load; 3] = [Load::Write, Load::WriteDeep, Load::WriteFlush];

#[derive(Debug, Args)]
pub(in crate::bench) struct SnapshotArgs {
    /// Measure only these (comma-separated)
    #[arg(long, value_enum, value_delimiter = ',')]
    rows: Vec<Row>,
    /// The loads for first writes (comma-separated): any of the default ones
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = LOADS, hide_possible_values = true)]
    loads: Vec<Load>,
    /// Number of runs of each measurement
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
    /// Duration of each run, at most 120
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=120))]
    seconds: u32,
    /// Wait this long after taking a lasting snapshot, so that its reflinks are complete; at most 600
    #[arg(long, value_name = "SECONDS", default_value_t = 0, value_parser = clap::value_parser!(u64).range(..=600))]
    delay: u64,
    /// Size of the disk for first writes. A run ends early when no unwritten chunk is left
    #[arg(long, value_name = "MIB", default_value_t = 1024, value_parser = clap::value_parser!(u64).range(16..=65_536))]
    disk_mib: u64,
    /// How much of the disk the incremental backup has to read; at least 48 MiB are changed
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=100))]
    changed_percent: u64,
    #[command(flatten)]
    baseline: BaselineArgs,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Row {
    /// The longest write across the creation of a snapshot
    Hold,
    /// First writes under a lasting snapshot
    Lasting,
    /// First writes under eight snapshots, compared with one
    Eight,
    /// First writes under the temporary snapshot of an incremental backup
    Backup,
}

pub(in crate::bench) fn run(args: &SnapshotArgs) -> anyhow::Result<ExitCode> {
    ensure!(args.loads.iter().all(|load| LOADS.contains(load)), "--loads takes only write, write-deep and write-flush");
    let mut rows = chosen(&args.rows);
    if first_writes::changed_mib(args) > args.disk_mib {
        ensure!(!args.rows.contains(&Row::Backup), "the disk is too small for the row 'backup'; raise --disk-mib");
        rows.retain(|row| *row != Row::Backup);
    }
    check_programs(&[])?;
    let builds =
        args.baseline.clusters(args.common.config(), &["--enabled-hypervisors=fake", "--master-netdev=br0"])?;
    // Each node has the disk and its old data, which a baseline keeps for each snapshot. Each lab has a repository.
    let copies = if rows.contains(&Row::Eight) { 12 } else { 5 };
    let needed = copies * args.disk_mib * builds.len() as u64 + 2048;
    ensure!(free_mib(args)? >= needed, "the disks need {needed} MiB; use another --dir or a smaller --disk-mib");
    print_line(&format!(
        "Medians of {} run(s) of up to {} s, on two replicas that share this machine.\n\
         CPU is Cardume's time per request on both nodes.\n",
        args.runs, args.seconds
    ));
    let mut factories: Vec<_> = builds.iter().map(|build| Factory::new(&build.lab)).collect();
    let mut disks = Vec::new();
    if rows != [Row::Hold] {
        for factory in &mut factories {
            let disk = factory.running(args.disk_mib)?;
            // A snapshot copies this like any other data, but the backups between the runs store it quickly.
            disk.fill(&format!("{} --buffer_pattern=0x5a", Load::WriteLarge.options()))?;
            disks.push(disk);
        }
    }
    let mut report = json!({"runs": args.runs, "seconds": args.seconds, "disk_mib": args.disk_mib});
    for row in rows {
        print_line(&caption(&describe(&row)));
        match row {
            Row::Hold => report["holds"] = holds(args, &mut factories[0])?.into(),
            Row::Lasting => report["rates"] = first_writes::compare(args, Kind::Lasting, &builds, &disks)?.into(),
            Row::Eight => report["eight_rates"] = first_writes::compare(args, Kind::Eight, &builds, &disks)?.into(),
            Row::Backup => {
                let changed = first_writes::changed_mib(args);
                print_line(&format!("The backup has to read {changed} of {} MiB, and is stopped.", args.disk_mib));
                report["changed_mib"] = changed.into();
                report["backup_rates"] = first_writes::compare(args, Kind::Temporary, &builds, &disks)?.into();
            }
        }
    }
    builds::down(builds)?;
    write_json(args.common.json.as_deref(), report)?;
    Ok(ExitCode::SUCCESS)
}

fn free_mib(args: &SnapshotArgs) -> anyhow::Result<u64> {
    let space = statvfs(&args.common.dir).context("cannot measure the free space")?;
    Ok((space.blocks_available() * space.fragment_size()) >> 20)
}

/// Prints its results, and returns them as JSON.
fn holds(args: &SnapshotArgs, factory: &mut Factory<'_>) -> anyhow::Result<Vec<Value>> {
    let mut lines = vec![["Disk, MiB", "Longest write, ms", "Across a snapshot", "Most", "Target"].map(str::to_owned)];
    let mut holds = Vec::new();
    for size_mib in [SMALL_MIB, MAX_HUGE_MIB.min(free_mib(args)? - 1024)] {
        let mut disks = factory.empty(Server::Cardume, 1, size_mib)?;
        disks.size_mib = SMALL_MIB;
        disks.fill(Load::WriteLarge.options())?;
        let longest = |snapshot| longest_write_ms(args, &disks, snapshot);
        let (plain, held): (Vec<_>, Vec<_>) =
            (0..args.runs).map(|_| Ok((longest(false)?, longest(true)?))).collect::<anyhow::Result<_>>()?;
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
    Ok(holds)
}

/// Returns the longest latency of a writer, across the creation of a snapshot or without one.
fn longest_write_ms(args: &SnapshotArgs, disks: &Disks<'_>, snapshot: bool) -> anyhow::Result<f64> {
    // The snapshot is taken after the first second.
    let options = format!("{} --time_based --runtime={} --norandommap", Load::Write.options(), args.seconds.max(2));
    let writer = fio::command(&options, disks.size_mib, &disks.devices());
    let create = if snapshot { create(disks, 0) } else { "true".into() };
    // `kill -0` fails if the writer has ended too early to see the snapshot.
    let line = format!("{writer} & sleep 1; {create} && kill -0 $! && wait $!");
    let report = Report::parse(&disks.lab.run_checked("node01", &line)?)?;
    disks.flush()?;
    disks.versions()?;
    if snapshot {
        remove(disks, 1)?;
    }
    Ok(report.max_us / 1000.0)
}

/// Removes the snapshots, which both replicas must have kept.
fn remove(disks: &Disks<'_>, count: usize) -> anyhow::Result<()> {
    let Disks { lab, instance, .. } = disks;
    let nodes = lab.run_checked("node01", &format!("cardume snapshot list --no-headers -o nodes {instance}"))?;
    let is_kept = nodes.split_whitespace().eq(std::iter::repeat_n("node01,node02", count));
    ensure!(is_kept, "a replica has lost a snapshot, so the figure is too good");
    for number in 0..count {
        lab.run_checked("node01", &format!("cardume snapshot remove -f {instance} bench{number}"))?;
    }
    // The space is freed in the background, which the next run must not pay for.
    std::thread::sleep(FREEING_DURATION);
    lab.run_checked("node01", "sync -f /var/lib/cardume")?;
    Ok(())
}

fn create(disks: &Disks<'_>, number: usize) -> String {
    format!("cardume snapshot create {} bench{number} >/dev/null", disks.instance)
}
