//! `cardume bench import`: compares `instance add --image` with `qemu-img convert` to a local file.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Context as _, ensure};
use serde::Serialize;
use serde_json::json;

use super::ImportArgs;
use super::spread::min_median_max;
use super::table::{at_least, columns};
use crate::Lab;
use crate::layout::Files;
use crate::output::{print_line, write_json};

/// The shared directory, as the nodes see it. It is on the same file system as their disks.
const SHARED_DIR: &str = "/srv/ganeti/shared-file-storage";
/// The image alternates between this many MiB of data and of holes.
const STRIPE_MIB: u64 = 16;
/// Writes the image to an existing file with direct I/O, and flushes it.
const DIRECT_COPY: &str = "qemu-img convert -f qcow2 -O raw -t none -n -W -m 16 --target-is-zero image.qcow2";

/// One measurement, with its samples in run order.
#[derive(Serialize)]
struct Row {
    name: &'static str,
    seconds: Vec<f64>,
}

pub(super) fn run(args: &ImportArgs) -> anyhow::Result<ExitCode> {
    let lab = Lab::up(args.common.config())?;
    lab.form(&["--enabled-hypervisors=fake", "--master-netdev=br0"])?;
    let run = |line: &str| lab.run_checked("node01", &format!("cd {SHARED_DIR} && {line}"));
    let timed = |line: &str| {
        let start = Instant::now();
        run(line).map(|_| start.elapsed().as_secs_f64())
    };
    // The kernel may have evicted the image since the last measurement.
    let prepare = || run("sync -f . && cat image.qcow2 >/dev/null");
    let raw = Files(args.common.dir.clone()).shared().join("image.raw");
    write_disk(&raw, args.data_mib).context("cannot write the image")?;
    run("qemu-img convert -f raw -O qcow2 image.raw image.qcow2")?;
    fs::remove_file(raw)?;

    let names = [
        "qemu-img convert",
        "qemu-img convert, fsync",
        "instance add -t file",
        "instance add -t drbd",
        "two local copies, flushed",
    ];
    let mut rows = names.map(|name| Row { name, seconds: Vec::new() });
    for _ in 0..args.runs {
        prepare()?;
        let converted = timed("qemu-img convert -f qcow2 -O raw image.qcow2 output.raw")?;
        rows[0].seconds.push(converted);
        rows[1].seconds.push(converted + timed("sync output.raw")?);
        run("rm output.raw")?;
        for (row, options) in rows[2..].iter_mut().zip(["-t file -n node01", "-t drbd -n node01:node02"]) {
            prepare()?;
            let add = format!("cardume instance add {options} --image {SHARED_DIR}/image.qcow2");
            row.seconds.push(timed(&format!("{add} --no-cloud-init --no-start vm1"))?);
            let disk = run("cardume instance activate-disks vm1")?;
            let path = disk.trim().rsplit(':').next().unwrap_or_default();
            let compared = run(&format!("qemu-img compare -f qcow2 -F raw image.qcow2 {path}"))?;
            ensure!(compared.contains("Images are identical"), "the disk differs from the image: {compared}");
            run("cardume instance deactivate-disks vm1 && cardume instance remove -f vm1")?;
        }
        run(&format!("truncate -s {}M 1.raw 2.raw", 2 * args.data_mib))?;
        prepare()?;
        rows[4].seconds.push(timed(&format!("{{ {DIRECT_COPY} 1.raw & {DIRECT_COPY} 2.raw && wait $!; }}"))?);
        run("rm 1.raw 2.raw")?;
    }
    lab.down()?;
    print_line(&format!(
        "A qcow2 with {} MiB of data, in the page cache. 'instance add' is the whole command, and ends with the data \
         flushed. Both replicas of the mirrored disk share this machine's disk and CPUs; the last row is what \
         qemu-img needs to write them both, without a network.",
        args.data_mib
    ));
    print_line(&table(&rows, args.data_mib));
    write_json(args.common.json.as_deref(), json!({"runs": args.runs, "data_mib": args.data_mib, "rows": rows}))?;
    Ok(ExitCode::SUCCESS)
}

/// Writes a raw disk that is half data and half holes.
fn write_disk(path: &Path, data_mib: u64) -> std::io::Result<()> {
    let (file, mut rng) = (File::create(path)?, seeded::Rng::new(1));
    let mut data = rng.bytes(1 << 20);
    for mib in 0..data_mib {
        data[..8].copy_from_slice(&rng.next_u64().to_le_bytes());
        file.write_all_at(&data, (mib + mib / STRIPE_MIB * STRIPE_MIB) << 20)?;
    }
    file.set_len((2 * data_mib) << 20)
}

/// The first two rows are the baselines, and the next two are Cardume's.
fn table(rows: &[Row; 5], data_mib: u64) -> String {
    let median = |row: &Row| min_median_max(&row.seconds).1;
    let heading = ["Import", "Median, s", "Least", "Most", "MiB/s", "Ratio", "Ratio with fsync", "Target"];
    let mut lines = vec![heading.map(str::to_owned)];
    for (index, row) in rows.iter().enumerate() {
        let (least, seconds, most) = min_median_max(&row.seconds);
        let [without, with] = [&rows[0], &rows[1]].map(|baseline| median(baseline) / seconds);
        let target = if matches!(index, 2 | 3) { format!("ratio {}", at_least(without, 0.7)) } else { String::new() };
        let [seconds_text, least, most, without, with] =
            [seconds, least, most, without, with].map(|it| format!("{it:.2}"));
        let rate = format!("{:.0}", data_mib as f64 / seconds);
        lines.push([row.name.to_owned(), seconds_text, least, most, rate, without, with, target]);
    }
    columns(&lines, 1..=6)
}
