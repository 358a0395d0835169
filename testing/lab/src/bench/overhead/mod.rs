//! `cardume bench overhead`: the same loads on a node, in a guest with a local disk, and in one with a mirrored disk.
//!
//! The guests are instances with the default devices. The three subjects take turns in each run, so that a change in the
//! machine's speed affects all alike.

mod chart;
mod loads;
mod report;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, ensure};
use clap::Args;
use serde_json::{Value, json};

use self::loads::{DISK_MIB, Load, PROGRAMS};
use self::report::{Report, Row, SUBJECTS};
use super::CommonArgs;
use super::disk::SYNC_TIMEOUT;
use super::native::{FILES_DIR, chosen, describe, fio, versions_in_sync};
use super::shell_guest::{Shell, make_root};
use crate::Lab;
use crate::guests::is_program;
use crate::layout::other_host;
use crate::output::{print_line, write_json};
use crate::wait::eventually;

const LOCAL: &str = "vm1";
const MIRRORED: &str = "vm2";

#[derive(Debug, Args)]
pub(super) struct OverheadArgs {
    /// Run only these loads (comma-separated)
    #[arg(long, value_enum, value_delimiter = ',')]
    loads: Vec<Load>,
    /// Duration of each run, at most 100
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
    seconds: u32,
    /// Number of runs of each measurement
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
    /// Also draw the ratios as a bar chart, in SVG
    #[arg(long, value_name = "FILE")]
    chart: Option<PathBuf>,
    #[command(flatten)]
    common: CommonArgs,
}

/// Where a load runs.
enum Subject<'a> {
    Node(&'a Lab),
    Guest(Shell),
}

impl Subject<'_> {
    /// Runs the command for this subject's disk, and returns its output.
    fn run(&mut self, command: impl Fn(&str) -> String) -> anyhow::Result<String> {
        match self {
            Subject::Node(lab) => Ok(lab.run_checked("node01", &command(&format!("{FILES_DIR}/node.raw")))?),
            Subject::Guest(shell) => shell.run(&command("/dev/vdb")),
        }
    }
}

pub(super) fn run(args: &OverheadArgs) -> anyhow::Result<ExitCode> {
    for program in PROGRAMS {
        ensure!(is_program(program), "{program} is missing; install Debian's package {program}");
    }
    for path in args.chart.iter().chain(&args.common.json) {
        ensure!(path.with_file_name(".").is_dir(), "can't write {}: its directory does not exist", path.display());
    }
    let (lab, boot) = super::lab_with_guests(args.common.config())?;
    print_line("Starting two guests.");
    // The loads compete with the daemons for the CPUs, which must not cause a takeover.
    lab.form(&["--enabled-hypervisors=kvm", "--master-netdev=br0", "--lease=10000"])?;
    let rows = measure(&lab, args, &boot)?;
    let accelerator = accelerator(&lab)?;
    lab.down()?;

    let report = Report { emulated: accelerator != "kvm", accelerator, runs: args.runs, seconds: args.seconds, rows };
    print_line(&format!("\n{}\n{}", report.table(), report.notes().join("\n")));
    write_json(args.common.json.as_deref(), json!(report))?;
    if let Some(path) = &args.chart {
        std::fs::write(path, chart::draw(&report)).with_context(|| format!("can't write {}", path.display()))?;
    }
    Ok(ExitCode::SUCCESS)
}

fn measure(lab: &Lab, args: &OverheadArgs, boot: &str) -> anyhow::Result<Vec<Row>> {
    let _receiver = lab.client()?.command(["iperf3", "--server", "--logfile", "/dev/null"]).spawn()?;
    make_root(lab, FILES_DIR, &PROGRAMS)?;
    for (name, storage) in [(LOCAL, "-t file -n node01"), (MIRRORED, "-t drbd -n node01:node02")] {
        let disks = format!("--disk 0:image={FILES_DIR}/root.raw --disk 1:size={DISK_MIB}m");
        // The guest uses no DHCP, so there is no address to wait for.
        let machine = format!("-B memory=1g,vcpus=1 -H '{boot}' --no-cloud-init --wait 0");
        lab.run_checked("node01", &format!("cardume instance add {storage} {disks} {machine} {name}"))?;
    }
    let mut subjects = [Subject::Node(lab), connect(lab, LOCAL)?, connect(lab, MIRRORED)?];
    for subject in &mut subjects {
        fio::Report::parse(&subject.run(loads::fill)?)?;
    }
    let versions = eventually("replicas in sync", SYNC_TIMEOUT, || versions_in_sync(lab, MIRRORED))?;

    let (loads, mut rows) = (chosen(&args.loads), Vec::new());
    for load in loads.iter().copied() {
        print_line(&format!("[{}/{}] {}", rows.len() + 1, loads.len(), describe(&load)));
        let mut samples: [Vec<f64>; 3] = Default::default();
        for _ in 0..args.runs {
            for ((subject, samples), name) in subjects.iter_mut().zip(&mut samples).zip(SUBJECTS) {
                let rate = subject.run(|disk| load.command(disk, args.seconds)).and_then(|output| load.rate(&output));
                samples.push(rate.context(name)?);
            }
        }
        ensure!(
            versions_in_sync(lab, MIRRORED).is_ok_and(|now| now == versions),
            "a replica fell out of sync under the load, so the figure is not a mirror's; try again on an idle machine"
        );
        rows.push(Row::new(load, samples));
    }
    Ok(rows)
}

/// Waits for a guest's boot, and configures its network.
fn connect<'a>(lab: &Lab, name: &str) -> anyhow::Result<Subject<'a>> {
    let mut shell = Shell::wait_for(lab.node("node01")?.command(["cardume", "instance", "console", name]).pty()?)?;
    let address = other_host(name).context("the guest has no address")?;
    shell.run("busybox mount -t tmpfs tmpfs /tmp")?;
    shell.run(&format!("busybox ifconfig eth0 {address} netmask 255.255.255.0 up"))?;
    Ok(Subject::Guest(shell))
}

/// Returns the QEMU accelerator of node01's guests.
fn accelerator(lab: &Lab) -> anyhow::Result<&'static str> {
    let info: Value = serde_json::from_str(&lab.run_checked("node01", "cardume node info --json node01")?)?;
    let text = info[0]["accelerator"].as_str().context("node01 does not report its accelerator")?;
    Ok(if text.starts_with("kvm") { "kvm" } else { "tcg" })
}
