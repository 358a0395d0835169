//! How soon a restore with `--start-now` serves its guest, and how fast it copies compared with an ordinary one.

use std::time::Instant;

use anyhow::ensure;
use serde::Serialize;
use serde_json::{Value, json};

use super::{BackupArgs, COMMAND_TIMEOUT, SHARED_DIR};
use crate::bench::spread::min_median_max;
use crate::bench::table::{columns, verdict};
use crate::output::print_line;
use crate::restoring::{first_disk, wait_until_restored};
use crate::{Lab, Node};

const RESTORE: &str = "cardume backup restore -t drbd -n node01:node02 --ignore-ipolicy";

/// The seconds of each run, from the beginning of the command.
#[derive(Default, Serialize)]
struct Samples {
    data_mib: u64,
    /// Until the guest runs and its disk has answered a read.
    first_answer: Vec<f64>,
    filled: Vec<f64>,
    ordinary: Vec<f64>,
}

fn median(samples: &[f64]) -> f64 {
    min_median_max(samples).1
}

fn shell(node: &Node, script: &str) -> anyhow::Result<String> {
    Ok(node.command(["sh", "-ec", script]).timeout(COMMAND_TIMEOUT).checked()?.stdout)
}

/// Prints its results, and returns them as JSON.
pub(super) fn compare(args: &BackupArgs) -> anyhow::Result<Value> {
    let lab = Lab::up(args.common.config())?;
    lab.form(&["--enabled-hypervisors=fake", "--master-netdev=br0"])?;
    let node = lab.node("node01")?;
    shell(&node, &format!("cardume backup target add --generate-key --key-file /run/key nas {SHARED_DIR}/nas"))?;
    let small = measure(&node, "small", args.data_mib() / 10, args.runs)?;
    let large = measure(&node, "large", args.data_mib(), args.runs)?;
    lab.down()?;

    let heading = ["Data, MiB", "First answer, s", "Filled, s", "Ordinary restore, s", "Rate, of the ordinary one"];
    let mut lines = vec![heading.map(str::to_owned)];
    let rate = |samples: &Samples| median(&samples.ordinary) / median(&samples.filled);
    for samples in [&small, &large] {
        let [first, filled, ordinary] =
            [&samples.first_answer, &samples.filled, &samples.ordinary].map(|it| format!("{:.2}", median(it)));
        lines.push([samples.data_mib.to_string(), first, filled, ordinary, format!("{:.2}", rate(samples))]);
    }
    let growth = median(&large.first_answer) / median(&small.first_answer);
    print_line(&columns(&lines, 0..=4));
    print_line(&format!(
        "\nWith ten times the data, the first answer takes {growth:.2} times as long; under 1.2: {}. The larger disk is \
         filled at 0.8 of the ordinary rate or more: {}.",
        verdict(growth < 1.2),
        verdict(rate(&large) >= 0.8)
    ));
    Ok(json!([small, large]))
}

fn measure(node: &Node, name: &str, data_mib: u64, runs: u32) -> anyhow::Result<Samples> {
    let run = |script: String| shell(node, &script);
    let remove = || run(format!("cardume instance remove -f {name}; sync -f {SHARED_DIR}"));
    let add = "cardume instance add -t file --no-install -o none -n node01 --no-name-check --no-ip-check --no-nics";
    run(format!("{add} --no-start --ignore-ipolicy --disk 0:size={data_mib}m {name}"))?;
    let file = format!("$(ls -d /srv/ganeti/file-storage/{name}/*)");
    let digest = run(format!("head -c {data_mib}M /dev/urandom | tee {file} | sha256sum"))?;
    run(format!("cardume backup run {name}"))?;
    remove()?;

    let mut samples = Samples { data_mib, ..Samples::default() };
    for _ in 0..runs {
        let began = Instant::now();
        run(format!("{RESTORE} --start {name}"))?;
        samples.ordinary.push(began.elapsed().as_secs_f64());
        remove()?;

        let began = Instant::now();
        run(format!("{RESTORE} --start-now {name}"))?;
        // The background copy gets there last.
        run(format!("qemu-io -r -f raw -c 'read {}M 4k' {}", data_mib - 1, first_disk(name)))?;
        samples.first_answer.push(began.elapsed().as_secs_f64());
        wait_until_restored(node, name, 1, COMMAND_TIMEOUT)?;
        samples.filled.push(began.elapsed().as_secs_f64());
        run(format!("cardume instance shutdown {name}"))?;
        let restored = run(format!("sha256sum <$(cardume instance activate-disks {name} | cut -d: -f3)"))?;
        ensure!(restored == digest, "the restored disk differs from the one that was backed up");
        remove()?;
    }
    Ok(samples)
}
