//! `cardume bench backup`: compares backups and restores of a mirrored disk with restic's of the same image.
//! [`latency`] and [`large`] have its other rows.

mod large;
mod latency;
mod start_now;

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use clap::{Args, ValueEnum};
use seeded::Rng;
use serde::Serialize;
use serde_json::{Value, json};

use super::CommonArgs;
use super::builds::BaselineArgs;
use super::disk::{Export, SYNC_TIMEOUT};
use super::spread::min_median_max;
use super::table::{at_least, columns};
use crate::guests::is_program;
use crate::layout::Files;
use crate::output::{print_line, write_json};
use crate::parts::{command_lines, namespace};
use crate::wait::eventually;
use crate::{Api, Exec, Lab, Output, is_in_sync};

/// The shared directory, as the nodes see it. It is on the same file system as their disks.
const SHARED_DIR: &str = "/srv/ganeti/shared-file-storage";
const RESTIC: &str = "restic --quiet --repo restic --password-file key --cache-dir cache";
pub(super) const COMMAND_TIMEOUT: Duration = Duration::from_secs(3600);
const MEMORY_POLL_INTERVAL: Duration = Duration::from_millis(100);
const MIB: u64 = 1 << 20;
/// Changes begin at multiples of this many bytes.
const BLOCK: u64 = 4096;

#[derive(Debug, Args)]
pub(super) struct BackupArgs {
    /// What to measure
    #[arg(long, value_enum, value_delimiter = ',', default_value = "mirrored,latency")]
    rows: Vec<Rows>,
    /// Number of runs of each measurement
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
    /// Size of the mirrored disk
    #[arg(long, value_name = "MIB", default_value_t = 2048, value_parser = clap::value_parser!(u64).range(16..=1 << 20))]
    size_mib: u64,
    /// Amount of data on it; the rest is a hole [default: all]
    #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u64).range(16..))]
    data_mib: Option<u64>,
    /// The most writes a second that the guest makes in the row 'latency'
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = clap::value_parser!(u32).range(100..=1_000_000))]
    write_rate: u32,
    #[command(flatten)]
    baseline: BaselineArgs,
    #[command(flatten)]
    common: CommonArgs,
}

impl BackupArgs {
    fn data_mib(&self) -> u64 {
        self.data_mib.unwrap_or(self.size_mib)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
enum Rows {
    /// Backups and restores of a mirrored disk
    Mirrored,
    /// A guest's write latency during a full backup, and that backup's speed; the only row with --baseline
    Latency,
    /// The history of 10,000 backups on S3, at 30 ms a request
    History,
    /// A restore from S3, at 30 ms a request
    DistantRestore,
    /// A sparse disk that grows to 2 TiB; one run
    SparseDisk,
    /// A restore with --start-now of this much data and of a tenth of it, beside an ordinary one
    StartNow,
}

/// One program's samples of a measurement, in run order.
#[derive(Default, Serialize)]
struct Samples {
    seconds: Vec<f64>,
    /// The peak resident memory of restic, or of Cardume's worker.
    memory_mb: Vec<f64>,
}

#[derive(Serialize)]
struct Row {
    name: &'static str,
    /// The ratio that is aimed at.
    target: Option<f64>,
    cardume: Samples,
    restic: Samples,
}

const ROWS: [(&str, Option<f64>); 6] = [
    ("full backup", Some(1.0)),
    ("1 % changed, in runs of 4 MiB", Some(10.0)),
    ("the same, after a takeover", Some(10.0)),
    ("1 % changed, in scattered 64 KiB", None),
    ("restore to a file", Some(1.0)),
    ("restore to two replicas", None),
];

pub(super) fn run(args: &BackupArgs) -> anyhow::Result<ExitCode> {
    ensure!(args.data_mib() <= args.size_mib, "--data-mib must not exceed --size-mib");
    for (program, package) in [("restic", "restic"), ("fio", "fio"), ("qemu-nbd", "qemu-utils")] {
        ensure!(is_program(program), "{program} is missing; install Debian's package {package}");
    }
    let (mut report, mut large) = (json!({"runs": args.runs}), Vec::new());
    // In the order of their declaration, since the first replaces the report.
    for rows in super::native::chosen(&args.rows) {
        match rows {
            Rows::Mirrored => report = mirrored(args)?,
            Rows::Latency => latency::compare(args, &mut report)?,
            Rows::History => large.extend(large::history(args)?),
            Rows::DistantRestore => large.extend(large::distant_restore(args)?),
            Rows::SparseDisk => large.extend(large::sparse_disk(args)?),
            Rows::StartNow => report["start_now"] = start_now::compare(args)?,
        }
    }
    if !large.is_empty() {
        print_line(&large::table(&large));
        report["large"] = json!(large);
    }
    write_json(args.common.json.as_deref(), report)?;
    Ok(ExitCode::SUCCESS)
}

/// Prints its results, and returns them as JSON.
fn mirrored(args: &BackupArgs) -> anyhow::Result<Value> {
    let data_mib = args.data_mib();
    let lab = Lab::up(args.common.config())?;
    lab.form(&["--enabled-hypervisors=fake", "--master-netdev=br0"])?;
    let shared = Files(args.common.dir.clone()).shared();
    let mut bench =
        Bench { lab: &lab, shared, nodes: ["node01", "node02"], size_mib: args.size_mib, data_mib, rng: Rng::new(1) };
    let version = bench.prepare()?;

    let mut rows =
        ROWS.map(|(name, target)| Row { name, target, cardume: Samples::default(), restic: Samples::default() });
    for _ in 0..args.runs {
        bench.measure(&mut rows)?;
    }
    lab.down()?;

    print_line(&format!(
        "A mirrored disk of {} MiB with {data_mib} MiB of data that compresses to about half; medians of {} run(s).\n\
         Times are of whole commands, and end with the data flushed. restic reads the image from the page cache, and\n\
         restores one copy. All nodes and the repositories share this machine's disk and CPUs.\n{}\n",
        args.size_mib,
        args.runs,
        version.trim()
    ));
    print_line(&table(&rows));
    Ok(json!({
        "runs": args.runs, "size_mib": args.size_mib, "data_mib": data_mib, "restic": version.trim(), "rows": rows,
    }))
}

struct Bench<'a> {
    lab: &'a Lab,
    /// The shared directory, as the host sees it.
    shared: PathBuf,
    /// The instance's primary and secondary node.
    nodes: [&'static str; 2],
    size_mib: u64,
    data_mib: u64,
    rng: Rng,
}

impl Bench<'_> {
    /// Runs a command line in the shared directory of the primary node.
    fn run(&self, line: &str) -> anyhow::Result<String> {
        let command = self.lab.node(self.nodes[0])?.command(["sh", "-c", &format!("cd {SHARED_DIR} && {line}")]);
        Ok(command.timeout(COMMAND_TIMEOUT).checked()?.stdout)
    }

    /// Creates the instance and the image, and returns restic's version.
    fn prepare(&mut self) -> anyhow::Result<String> {
        let add = "cardume instance add -t drbd --no-install -o none -n node01:node02 --no-name-check --no-ip-check";
        self.run(&format!("{add} --no-nics --disk 0:size={}m vm1 && cardume instance startup vm1", self.size_mib))?;
        fs::write(self.shared.join("key"), format!("{:016x}{:016x}", self.rng.next_u64(), self.rng.next_u64()))?;
        File::create(self.shared.join("image.raw"))?.set_len(self.size_mib * MIB)?;
        self.write((0..self.data_mib).map(|mib| mib * MIB).collect(), MIB)?;
        self.run("restic version")
    }

    fn measure(&mut self, [full, runs, takeover, scattered, to_file, to_mirror]: &mut [Row; 6]) -> anyhow::Result<()> {
        self.run(&format!("rm -rf restic cache && {RESTIC} init"))?;
        new_target(self.lab, self.nodes[0])?;
        self.back_up(full)?;
        self.change(4 * MIB)?;
        self.back_up(runs)?;

        self.change(4 * MIB)?;
        self.lab.kill(self.nodes[0])?;
        self.nodes.reverse();
        eventually("the instance is taken over", SYNC_TIMEOUT, || {
            let line = self.run("cardume instance list --no-headers -o pnode,status vm1")?;
            ensure!(line.split_whitespace().eq([self.nodes[0], "running"]), "{line}");
            self.export().map(drop)
        })?;
        self.back_up(takeover)?;
        self.lab.start(self.nodes[1])?;
        self.lab.wait_for_daemon(self.nodes[1])?;
        self.wait_for_sync()?;
        self.lab.wait_for_arming(self.nodes[0])?;

        self.change(64 << 10)?;
        self.back_up(scattered)?;
        self.restore(to_file, &format!("-t file -n {}", self.nodes[0]))?;
        self.restore(to_mirror, &format!("-n {}", self.nodes.join(":")))
    }

    fn wait_for_sync(&self) -> anyhow::Result<()> {
        let api = Api::of(&self.lab.node(self.nodes[0])?)?;
        eventually("the replicas are in sync", SYNC_TIMEOUT, || {
            ensure!(api.disks(&["vm1"])?.iter().all(is_in_sync), "a replica is out of sync");
            Ok(())
        })
    }

    /// Returns the export through which the guest would write.
    fn export(&self) -> anyhow::Result<Export> {
        let socket = crate::nbd::NBD_SOCKET.to_owned();
        let exports = self.run(&format!("qemu-nbd --list --socket={socket}"))?;
        let mut names = exports.lines().filter(|line| line.contains("export:")).filter_map(|it| it.split('\'').nth(1));
        let name = names.find(|name| !name.starts_with("snapshot")).context("the disk is not exported")?;
        Ok(Export { name: name.to_owned(), socket })
    }

    /// Rewrites 1 % of the data, in ranges that do not overlap.
    fn change(&mut self, range: u64) -> anyhow::Result<()> {
        let total = self.data_mib * MIB / 100 / BLOCK * BLOCK;
        let (range, count) = (range.min(total), (total / range).max(1));
        let stride = self.data_mib * MIB / count / BLOCK;
        let offset = |index| (index * stride + self.rng.next_u64() % (stride - range / BLOCK)) * BLOCK;
        let offsets = (0..count).map(offset).collect();
        self.write(offsets, range)
    }

    /// Writes the same new data to the image and to the disk.
    fn write(&mut self, offsets: Vec<u64>, len: u64) -> anyhow::Result<()> {
        let image = File::options().write(true).open(self.shared.join("image.raw"))?;
        let changes = File::create(self.shared.join("changes.raw"))?;
        changes.set_len(self.size_mib * MIB)?;
        let mut data = vec![0; len as usize];
        for offset in offsets {
            fill(&mut self.rng, &mut data);
            [&image, &changes].into_iter().try_for_each(|file| file.write_all_at(&data, offset))?;
        }
        let copy = "qemu-img convert -f raw -O raw -t writeback -n --target-is-zero changes.raw";
        self.run(&format!("{copy} '{}' && rm changes.raw", self.export()?.uri())).map(drop)
    }

    fn back_up(&self, row: &mut Row) -> anyhow::Result<()> {
        self.run("sync -f . && cat image.raw >/dev/null")?;
        self.time(&mut row.restic, &format!("{RESTIC} backup --host vm1 image.raw"))?;
        self.time(&mut row.cardume, "cardume backup run --target bench vm1")
    }

    fn restore(&self, row: &mut Row, placement: &str) -> anyhow::Result<()> {
        self.time(&mut row.restic, &format!("{RESTIC} restore latest --target restored && sync restored/image.raw"))?;
        self.run("rm -r restored && sync -f .")?;
        self.time(&mut row.cardume, &format!("cardume backup restore --target bench --as copy {placement} vm1"))?;
        let disk = self.run("cardume instance activate-disks copy")?;
        self.run(&format!(
            "qemu-img compare -f raw -F raw image.raw {}",
            disk.trim().rsplit(':').next().unwrap_or_default()
        ))?;
        self.run("cardume instance deactivate-disks copy && cardume instance remove -f copy && sync -f .").map(drop)
    }

    fn time(&self, samples: &mut Samples, line: &str) -> anyhow::Result<()> {
        measure(self.lab, &self.nodes, samples, || self.run(line)).map(drop)
    }
}

/// Makes an empty repository the target `bench`.
pub(super) fn new_target(lab: &Lab, node: &str) -> anyhow::Result<()> {
    let script = format!(
        "cd {SHARED_DIR}
        [ -e key ] || cat /proc/sys/kernel/random/uuid >key
        if [ -e cardume ]; then cardume backup target remove --force bench; rm -r cardume; fi
        cardume backup target add --key-file key bench {SHARED_DIR}/cardume
        sync -f ."
    );
    lab.node(node)?.command(["sh", "-ec", &script]).timeout(COMMAND_TIMEOUT).checked()?;
    Ok(())
}

/// Returns the command that backs an instance up to the only target.
pub(super) fn backup_command(lab: &Lab, instance: &str) -> anyhow::Result<Exec> {
    Ok(lab.node("node01")?.command(["cardume", "backup", "run", "--json", instance]).timeout(COMMAND_TIMEOUT))
}

/// Returns how much a [`backup_command`] has read, if it has succeeded.
pub(super) fn bytes_read(output: &Output) -> anyhow::Result<u64> {
    let results: Value = serde_json::from_str(&output.stdout).unwrap_or_default();
    let bytes = results[0]["result"]["bytes_read"].as_u64();
    bytes.with_context(|| format!("the backup has failed: {}{}", output.stdout, output.stderr))
}

/// Makes data that compresses to about half.
fn fill(rng: &mut Rng, data: &mut [u8]) {
    for word in data.as_chunks_mut().0 {
        // Four random bits in each byte, and no zeroes, which qemu-img would skip.
        *word = (rng.next_u64() & 0x0f0f_0f0f_0f0f_0f0f | 0x4040_4040_4040_4040).to_le_bytes();
    }
}

/// Runs a command, and samples its time and the memory that it takes on some nodes.
fn measure<T>(lab: &Lab, nodes: &[&str], samples: &mut Samples, command: impl FnOnce() -> T) -> T {
    let nodes: Vec<_> = nodes.iter().filter_map(|it| namespace(lab.node(it).ok()?.pid().ok()?).ok()).collect();
    let (done, is_done) = std::sync::mpsc::channel::<()>();
    std::thread::scope(|scope| {
        let watcher = scope.spawn(move || {
            let mut peak = 0;
            while is_done.recv_timeout(MEMORY_POLL_INTERVAL) == Err(std::sync::mpsc::RecvTimeoutError::Timeout) {
                peak = peak.max(peak_memory_kib(&nodes));
            }
            peak
        });
        let start = Instant::now();
        let outcome = command();
        samples.seconds.push(start.elapsed().as_secs_f64());
        drop(done);
        samples.memory_mb.push(watcher.join().unwrap_or_default() as f64 * 1024.0 / 1e6);
        outcome
    })
}

/// Returns the largest peak of resident memory among the processes of restic and Cardume's workers on some nodes.
fn peak_memory_kib(nodes: &[PathBuf]) -> u64 {
    let peak = |(pid, line): (i32, Vec<String>)| {
        line.iter().take(2).find(|word| ["restic", "backup-worker"].contains(&word.as_str()))?;
        namespace(pid).ok().filter(|it| nodes.contains(it))?;
        let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?.split_whitespace().next()?.parse().ok()
    };
    command_lines().unwrap_or_default().into_iter().filter_map(peak).max().unwrap_or(0)
}

fn table(rows: &[Row]) -> String {
    let heading = ["", "Cardume, s", "restic, s", "Ratio", "Target", "Worker, peak MB", "restic, peak MB"];
    let mut lines = vec![heading.map(str::to_owned)];
    for Row { name, target, cardume, restic } in rows {
        let [ours, theirs] = [cardume, restic].map(|samples| min_median_max(&samples.seconds).1);
        let [our_mb, their_mb] = [cardume, restic].map(|it| format!("{:.0}", min_median_max(&it.memory_mb).2));
        let verdict = target.map(|limit| at_least(theirs / ours, limit));
        let [ratio, ours, theirs] = [theirs / ours, ours, theirs].map(|it| format!("{it:.2}"));
        lines.push([(*name).to_owned(), ours, theirs, ratio, verdict.unwrap_or_default(), our_mb, their_mb]);
    }
    columns(&lines, 1..=6)
}
