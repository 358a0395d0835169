//! What a full backup and a guest's writes cost each other.
//!
//! One fio writes before and during the backup, as a guest would, and logs each write. The log is divided by the times
//! at which the backup's command began and ended.

use std::fs::{self, File};
use std::io::Write as _;
use std::ops::Range;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, ensure};
use seeded::Rng;
use serde::Serialize;
use serde_json::{Value, json};

use super::{BackupArgs, COMMAND_TIMEOUT, MIB, backup_command, bytes_read, fill, new_target};
use crate::bench::builds::{self, Build};
use crate::bench::native::disks::{Disks, Factory};
use crate::bench::native::{FILES_DIR, Load, fio};
use crate::bench::spread::min_median_max;
use crate::bench::table::{at_least, at_most, columns, number};
use crate::output::print_line;

/// How long fio may take to start, which is not measured.
const WARM_UP_DURATION: Duration = Duration::from_secs(1);
/// How long the usual latency is measured.
const USUAL_DURATION: Duration = Duration::from_secs(2);
const MAX_LATENCY_RATIO: f64 = 2.0;
const MIN_SPEED_RATIO: f64 = 0.5;

#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
struct Writes {
    per_second: f64,
    p99_us: f64,
}

#[derive(Clone, Copy, Serialize)]
struct Backup {
    mib_per_second: f64,
    /// Of Cardume on both nodes, including its work for the guest.
    cpu_seconds: f64,
}

#[derive(Clone, Copy, Serialize)]
struct Run {
    usual: Writes,
    during_backup: Writes,
    alone: Backup,
    under_load: Backup,
}

/// Prints its results, and adds them to the report.
pub(super) fn compare(args: &BackupArgs, report: &mut Value) -> anyhow::Result<()> {
    let init = ["--enabled-hypervisors=fake", "--master-netdev=br0"];
    let builds = args.baseline.clusters(args.common.config(), &init)?;
    let disks = builds.iter().map(|build| prepare(args, build)).collect::<anyhow::Result<Vec<_>>>()?;
    let mut runs = vec![Vec::new(); builds.len()];
    for _ in 0..args.runs {
        for (disks, runs) in disks.iter().zip(&mut runs) {
            runs.push(measure(args, disks)?);
        }
    }
    print_line(&format!(
        "Full backups of {} MiB, and up to {} random writes of 4 KiB a second at depth 1; medians of {} run(s).\n\
         CPU is Cardume's time on both nodes during the backup, including its work for the guest.\n",
        args.data_mib(),
        args.write_rate,
        args.runs
    ));
    for (Build { name, .. }, runs) in builds.iter().zip(&runs) {
        print_line(&table(name, runs));
        report["latency"][*name] = json!(runs);
    }
    let (usual, during): (Vec<_>, Vec<_>) =
        runs[0].iter().map(|run| (run.usual.p99_us, run.during_backup.p99_us)).unzip();
    report["p99_us"] = json!({"usual": usual, "during_backup": during});
    builds::down(builds)
}

fn prepare<'a>(args: &BackupArgs, build: &'a Build) -> anyhow::Result<Disks<'a>> {
    let (disks, node) = (Factory::new(&build.lab).running(args.size_mib)?, build.lab.node("node01")?);
    let path = node.disks_dir().join("image.raw");
    let (mut image, mut data) = (File::create(&path)?, vec![0; MIB as usize]);
    fill(&mut Rng::new(1), &mut data);
    for mib in 0..args.data_mib() {
        // A backup compresses each MiB by itself, so a number in each is enough to prevent deduplication.
        data[..8].copy_from_slice(&mib.to_le_bytes());
        image.write_all(&data)?;
    }
    let copy = format!("qemu-img convert -f raw -O raw -t writeback -n {FILES_DIR}/image.raw");
    node.command(["sh", "-c", &format!("{copy} '{}'", disks.exports[0].uri())]).timeout(COMMAND_TIMEOUT).checked()?;
    fs::remove_file(path)?;
    Ok(disks)
}

fn measure(args: &BackupArgs, disks: &Disks<'_>) -> anyhow::Result<Run> {
    let (lab, versions) = (disks.lab, disks.versions()?);
    // With an empty repository, the backup has to read and store everything.
    new_target(lab, "node01")?;
    let (alone, _) = back_up(args, disks)?;
    new_target(lab, "node01")?;

    let options = format!(
        "{} --thread --rate_iops={} --time_based --runtime=1d --buffer_compress_percentage=50 --refill_buffers \
         --write_lat_log=/run/guest --log_unix_epoch=1",
        Load::Write.options(),
        args.write_rate
    );
    let line = format!("echo $$ >/run/guest.pid && exec {}", fio::command(&options, args.data_mib(), &disks.devices()));
    let guest = lab.node("node01")?.command(["sh", "-c", &line]).spawn()?;
    std::thread::sleep(WARM_UP_DURATION);
    let usual_start = now_ms()?;
    std::thread::sleep(USUAL_DURATION);
    let usual = usual_start..now_ms()?;
    let (under_load, during) = back_up(args, disks)?;
    // A signal to the whole process group would end the command before fio has written its report.
    lab.run_checked("node01", "kill $(cat /run/guest.pid)")?;
    let output = guest.finish(COMMAND_TIMEOUT)?;
    fio::Report::parse(&(output.stdout + &output.stderr))?;
    let log = lab.run_checked("node01", "cat /run/guest_lat.1.log && rm /run/guest_*.log")?;
    ensure!(disks.versions()? == versions, "a replica fell out of sync under the load; try again on an idle machine");
    Ok(Run { usual: writes(&log, usual)?, during_backup: writes(&log, during)?, alone, under_load })
}

/// Also returns when the backup ran.
fn back_up(args: &BackupArgs, disks: &Disks<'_>) -> anyhow::Result<(Backup, Range<u64>)> {
    let (cpu_before, start) = (disks.cpu_time()?, now_ms()?);
    let output = backup_command(disks.lab, &disks.instance)?.output()?;
    let (end, cpu) = (now_ms()?, disks.cpu_time()?.saturating_sub(cpu_before));
    let mib = bytes_read(&output)? / MIB;
    ensure!(mib >= args.data_mib(), "the backup has read only {mib} MiB, so it was not a full one");
    let mib_per_second = mib as f64 / output.elapsed.as_secs_f64();
    Ok((Backup { mib_per_second, cpu_seconds: cpu.as_secs_f64() }, start..end))
}

fn now_ms() -> anyhow::Result<u64> {
    Ok(SystemTime::UNIX_EPOCH.elapsed()?.as_millis() as u64)
}

/// Summarises the writes that ended in a period. A line of the log begins with that time in ms and the latency in ns.
fn writes(log: &str, period: Range<u64>) -> anyhow::Result<Writes> {
    let mut latencies = Vec::new();
    for line in log.lines() {
        let mut fields = line.split(", ").map_while(|field| field.parse::<u64>().ok());
        let (end, latency) = fields.next().zip(fields.next()).with_context(|| format!("fio has logged '{line}'"))?;
        if period.contains(&end) {
            latencies.push(latency);
        }
    }
    let ms = period.end.saturating_sub(period.start);
    ensure!(!latencies.is_empty(), "the guest completed no write in {ms} ms");
    latencies.sort_unstable();
    let p99_ns = latencies[(latencies.len() * 99).div_ceil(100) - 1];
    Ok(Writes { per_second: latencies.len() as f64 * 1000.0 / ms as f64, p99_us: p99_ns as f64 / 1000.0 })
}

fn table(build: &str, runs: &[Run]) -> String {
    let line = |name: &str, figures: fn(&Run) -> (f64, f64), target: fn(f64) -> String| {
        let (alone, together): (Vec<_>, Vec<_>) = runs.iter().map(figures).unzip();
        let (alone, (least, together, most)) = (min_median_max(&alone).1, min_median_max(&together));
        let ratio = together / alone;
        [name.to_owned(), number(alone), number(together), number(least), number(most), number(ratio), target(ratio)]
    };
    let lines = [
        [build, "Alone", "Together", "Least", "Most", "Ratio", "Target"].map(str::to_owned),
        line(
            "guest's p99, µs",
            |run| (run.usual.p99_us, run.during_backup.p99_us),
            |ratio| at_most(ratio, MAX_LATENCY_RATIO),
        ),
        line("guest's writes/s", |run| (run.usual.per_second, run.during_backup.per_second), |_| String::new()),
        line(
            "backup, MiB/s",
            |run| (run.alone.mib_per_second, run.under_load.mib_per_second),
            |ratio| at_least(ratio, MIN_SPEED_RATIO),
        ),
        line("CPU, s", |run| (run.alone.cpu_seconds, run.under_load.cpu_seconds), |_| String::new()),
    ];
    columns(&lines, 1..=5)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_writes_of_the_period_count() {
        let log = (1..=300).map(|ms| format!("{ms}, {ms}000, 1, 4096, 0")).collect::<Vec<_>>().join("\n");
        assert_eq!(writes(&log, 101..201).unwrap(), Writes { per_second: 1000.0, p99_us: 199.0 });
        assert!(writes(&log, 400..500).is_err());
        assert!(writes("no log", 0..1).is_err());
    }
}
