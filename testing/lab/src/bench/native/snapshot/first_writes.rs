//! The rate of writes of which each is the first to its chunk since a snapshot was taken.
//!
//! fio's own random offsets would repeat chunks, the more so the faster the build is. So it replays a list that names
//! each chunk once. Each load has its own part of the disk, which lets one snapshot serve all loads of a run.

use std::fmt::Write as _;
use std::ops::Range;
use std::time::Duration;

use anyhow::ensure;
use seeded::Rng;
use serde_json::{Value, json};

use super::held_backup::HeldBackup;
use super::{SnapshotArgs, create, remove};
use crate::bench::backup::{COMMAND_TIMEOUT, backup_command, new_target};
use crate::bench::builds::{Build, OURS};
use crate::bench::native::disks::Disks;
use crate::bench::native::fio::{self, Load, Report};
use crate::bench::native::report::{Sample, describe, median};
use crate::bench::spread::min_median_max;
use crate::bench::table::{columns, verdict};
use crate::output::print_line;

/// The unit in which the released format of a snapshot keeps old data.
const CHUNK: u64 = 16 << 10;
const MIB: u64 = 1 << 20;
/// So that the backup can be stopped before it has read much of it.
const MIN_CHANGED_MIB: u64 = 48;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Kind {
    Lasting,
    /// Eight lasting ones, which are compared with one instead of none.
    Eight,
    /// That of an incremental backup.
    Temporary,
}

/// Measures each build's disk in turn. Prints the results, and returns them as JSON.
pub(super) fn compare(
    args: &SnapshotArgs,
    kind: Kind,
    builds: &[Build],
    disks: &[Disks<'_>],
) -> anyhow::Result<Vec<Value>> {
    if kind == Kind::Temporary {
        disks.iter().try_for_each(|disks| new_target(disks.lab, "node01"))?;
    }
    let mut runs = vec![Vec::new(); builds.len()];
    for seed in 0..u64::from(args.runs) {
        for (disks, runs) in disks.iter().zip(&mut runs) {
            let without = match kind {
                Kind::Eight => under_snapshots(args, disks, seed, 1)?,
                Kind::Lasting | Kind::Temporary => measure(args, disks, seed)?,
            };
            let with = match kind {
                Kind::Lasting => under_snapshots(args, disks, seed, 1)?,
                Kind::Eight => under_snapshots(args, disks, seed, 8)?,
                Kind::Temporary => under_backup(args, disks, seed)?,
            };
            runs.push([without, with]);
        }
    }

    let [before, after] = if kind == Kind::Eight { ["One, /s", "Eight, /s"] } else { ["Without, /s", "With, /s"] };
    let heading = ["Load", "Build", before, "CPU, µs", after, "Least", "Most", "CPU, µs", "Ratio", "Target"];
    let (mut lines, mut results) = (vec![heading.map(str::to_owned)], Vec::new());
    for (index, load) in args.loads.iter().enumerate() {
        let baseline = runs.get(1).map(|runs| median(&Vec::from_iter(runs.iter().map(|run| run[1][index]))));
        for (Build { name, .. }, runs) in builds.iter().zip(&runs) {
            let samples = [0, 1].map(|side| runs.iter().map(|run| run[side][index]).collect::<Vec<_>>());
            let [without, with] = samples.each_ref().map(|samples| median(samples));
            let rates = samples.map(|samples| samples.iter().map(|sample| sample.per_second).collect::<Vec<_>>());
            let (ratio, (least, _, most)) = (with.per_second / without.per_second, min_median_max(&rates[1]));
            let gain = baseline.map(|baseline| with.per_second / baseline.per_second);
            lines.push([
                describe(load),
                (*name).to_owned(),
                format!("{:.0}", without.per_second),
                format!("{:.0}", without.cpu_us),
                format!("{:.0}", with.per_second),
                format!("{least:.0}"),
                format!("{most:.0}"),
                format!("{:.0}", with.cpu_us),
                format!("{ratio:.2}"),
                if *name == OURS { judge(kind, *load, ratio, gain) } else { String::new() },
            ]);
            results.push(json!({
                "load": load, "build": name, "without": rates[0], "with": rates[1], "ratio": ratio,
                "cpu_us": {"without": without.cpu_us, "with": with.cpu_us},
            }));
        }
    }
    print_line(&columns(&lines, 2..=8));
    Ok(results)
}

/// `ratio` is of this build's two rates, and `gain` is over the baseline's rate under its snapshot.
fn judge(kind: Kind, load: Load, ratio: f64, gain: Option<f64>) -> String {
    let target = match (kind, load) {
        (Kind::Eight | Kind::Temporary, _) => return format!("0.8: {}", verdict(ratio >= 0.8)),
        (Kind::Lasting, Load::WriteDeep) => 1.6,
        (Kind::Lasting, _) => 1.3,
    };
    gain.map(|gain| format!("{gain:.2} of baseline, {target}: {}", verdict(gain >= target))).unwrap_or_default()
}

fn under_snapshots(args: &SnapshotArgs, disks: &Disks<'_>, seed: u64, count: usize) -> anyhow::Result<Vec<Sample>> {
    for number in 0..count {
        disks.lab.run_checked("node01", &create(disks, number))?;
    }
    std::thread::sleep(Duration::from_secs(args.delay));
    let samples = measure(args, disks, seed)?;
    remove(disks, count)?;
    Ok(samples)
}

/// Returns how much of the disk the incremental backup has to read.
pub(super) fn changed_mib(args: &SnapshotArgs) -> u64 {
    (args.disk_mib * args.changed_percent / 100).max(MIN_CHANGED_MIB)
}

fn under_backup(args: &SnapshotArgs, disks: &Disks<'_>, seed: u64) -> anyhow::Result<Vec<Sample>> {
    // The random writes so far have touched every MiB, so without this the next backup would read them all.
    backup_command(disks.lab, &disks.instance)?.checked()?;
    let changed = changed_mib(args);
    let places = (0..changed).map(|index| index * disks.size_mib / changed * MIB);
    replay(disks, "--rw=write --bs=1m --refill_buffers", requests(places, MIB, false))?;
    disks.flush()?;
    let backup = HeldBackup::start(disks, changed * MIB)?;
    let samples = measure(args, disks, seed)?;
    backup.finish()?;
    Ok(samples)
}

/// Runs each load until its time is up or it has written to all chunks of its part.
fn measure(args: &SnapshotArgs, disks: &Disks<'_>, seed: u64) -> anyhow::Result<Vec<Sample>> {
    let (versions, mut samples) = (disks.versions()?, Vec::new());
    for (load, part) in args.loads.iter().zip(parts(&args.loads, disks.size_mib)) {
        let list = requests(shuffled_offsets(part, seed), 4096, *load == Load::WriteFlush);
        let cpu_before = disks.cpu_time()?;
        let report = replay(disks, &format!("{} --runtime={}", load.options(), args.seconds), list)?;
        samples.push(Sample::of(&report, disks.cpu_time()?.saturating_sub(cpu_before)));
        disks.flush()?;
    }
    ensure!(disks.versions()? == versions, "a replica fell out of sync under the load; try again on an idle machine");
    Ok(samples)
}

/// Divides the chunks of a disk among the loads, roughly as their rates are.
fn parts(loads: &[Load], disk_mib: u64) -> Vec<Range<u64>> {
    let weight = |load: &Load| if *load == Load::WriteDeep { 4 } else { 1 };
    // `Disks::flush` writes to the first chunk.
    let mut end = 1;
    let unit = (disk_mib * MIB / CHUNK - end) / loads.iter().map(weight).sum::<u64>();
    let next = |load: &Load| {
        let start = end;
        end += unit * weight(load);
        start..end
    };
    loads.iter().map(next).collect()
}

fn shuffled_offsets(chunks: Range<u64>, seed: u64) -> Vec<u64> {
    let (mut offsets, mut rng) = (chunks.map(|chunk| chunk * CHUNK).collect::<Vec<_>>(), Rng::scrambled(seed));
    for last in 1..offsets.len() {
        offsets.swap(last, rng.below(last + 1));
    }
    offsets
}

/// Returns a list of writes in fio's format. `--fsync` has no effect on such a list.
fn requests(offsets: impl IntoIterator<Item = u64>, len: u64, flush_each: bool) -> String {
    let mut list = "fio version 2 iolog\nnbd add\nnbd open\n".to_owned();
    for offset in offsets {
        let _ = writeln!(list, "nbd write {offset} {len}{}", if flush_each { "\nnbd sync 0 0" } else { "" });
    }
    list
}

fn replay(disks: &Disks<'_>, options: &str, list: String) -> anyhow::Result<Report> {
    let fio = fio::command(&format!("{options} --read_iolog=/run/requests"), disks.size_mib, &disks.devices());
    let command = disks.lab.node("node01")?.command(["sh", "-c", &format!("cat >/run/requests && {fio}")]);
    Report::parse(&command.input(list).timeout(COMMAND_TIMEOUT).checked()?.stdout)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_chunk_is_written_twice_in_a_run() {
        let parts = parts(&[Load::Write, Load::WriteDeep, Load::WriteFlush], 16);
        let mut offsets: Vec<u64> = parts.into_iter().flat_map(|part| shuffled_offsets(part, 0)).collect();
        assert!(!offsets.is_sorted());
        offsets.sort_unstable();
        assert_eq!(offsets, (1..=1020).map(|chunk| chunk * CHUNK).collect::<Vec<_>>());
    }
}
