//! `cardume bench migrate --data-mib`: the throughput of a migration, compared with plain QEMU over TLS.
//!
//! Each sample boots its own guest, so that the host needs memory for only one source and one destination.

use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use serde::Serialize;
use serde_json::json;

use super::memory::{KERNEL_MIB, RandomData};
use super::{
    BARE_GUEST, CARDUME_GUEST, add_command, bare_dir, disk_file, format_spread, primary_node, run_timed, wait_for_boot,
};
use crate::bench::bare::{BareQemu, MIGRATION_TIMEOUT, MigrationTimes, SERVERS, machine_of};
use crate::bench::spread::min_median_max;
use crate::bench::table::{columns, number, verdict};
use crate::bench::{MigrateArgs, builds, cpu};
use crate::migration::qemu_downtime;
use crate::output::{print_line, write_json};
use crate::{Guests, Lab, Part};

/// The lowest rate that is wanted, relative to plain QEMU with one channel.
const TARGET: f64 = 1.0;
/// How long the source QEMU may take to free its memory.
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);

/// What performs a migration.
#[derive(Clone, Copy)]
enum Subject {
    Cardume,
    Qemu { channels: u8 },
}

/// The samples of one subject. Rates count only the random data, so that pages which are sent twice do not raise them.
#[derive(Default, Serialize)]
struct Samples {
    name: String,
    mib_per_s: Vec<f64>,
    /// Of all processes on both servers.
    cpu_s_per_gib: Vec<f64>,
    downtime_ms: Vec<f64>,
    /// What crossed the replication network.
    sent_mib: Vec<f64>,
    /// Migrations after which another node was the master, as when heartbeats are late.
    master_changes: u32,
}

pub(super) fn run(args: &MigrateArgs, data_mib: u32) -> anyhow::Result<ExitCode> {
    let data = RandomData::new(data_mib)?;
    let guests = Guests::find().map_err(anyhow::Error::msg)?;
    let mut config = args.common.config();
    config.daemon.extend(guests.daemon_options());
    // The last parameter is the kernel's command line.
    let parameters = format!("{} mem={KERNEL_MIB}M", guests.parameters());
    print_line(&format!(
        "Measuring {} migrations each of an idle guest with {data_mib} MiB of random data.",
        args.runs
    ));
    let builds =
        args.baseline.clusters(config, &["--enabled-hypervisors=kvm", "--master-netdev=br0", "-H", &parameters])?;
    let named = |name: String| Samples { name, ..Samples::default() };
    let mut turns = Vec::new();
    for build in &builds {
        run_timed(&build.lab, &add_command("drbd --no-start", "node01:node02", 10, "vm1"))?;
        run_timed(&build.lab, &format!("gnt-instance modify -B memory={} vm1", data.memory_mib()))?;
        turns.push((&build.lab, Subject::Cardume, named(build.name.to_owned())));
    }
    let lab = &builds[0].lab;
    turns.push((lab, Subject::Qemu { channels: 1 }, named("QEMU with TLS".to_owned())));
    for &channels in &args.channels {
        turns.push((lab, Subject::Qemu { channels }, named(format!("QEMU with TLS, {channels} channels"))));
    }
    // Plain QEMU has the machine of vm1, and a copy of the disk of vm2.
    run_timed(lab, &add_command("file --no-start", "node01", 11, "vm2"))?;
    let (machine, disk) = (machine_of(start_guest(lab)?)?, disk_file(lab, "vm2")?);
    stop_guest(lab)?;

    for run in 1..=args.runs {
        for (lab, subject, samples) in &mut turns {
            match *subject {
                Subject::Cardume => {
                    let source = start_guest(lab)?;
                    samples.measure(lab, &data, source, || Ok((migrate(lab, source)?, guest_pid(lab)?)))?;
                    wait_for_boot(lab, CARDUME_GUEST)?;
                    stop_guest(lab)?;
                }
                Subject::Qemu { channels } => {
                    let mut qemu = BareQemu::boot(lab, "node01", machine.clone(), &disk, bare_dir(args))?;
                    qemu.use_tls(channels)?;
                    wait_for_boot(lab, BARE_GUEST)?;
                    samples.measure(lab, &data, qemu.pid()?, || Ok((qemu.migrate()?, qemu.pid()?)))?;
                    wait_for_boot(lab, BARE_GUEST)?;
                }
            }
        }
        print_line(&format!("Run {run} of {} is complete.", args.runs));
    }
    let results: Vec<Samples> = turns.into_iter().map(|(_, _, samples)| samples).collect();
    print_line(&format!("\n{}", table(&results, &results[builds.len()])));
    write_json(args.common.json.as_deref(), json!({"runs": args.runs, "data_mib": data_mib, "results": results}))?;
    builds::down(builds)?;
    Ok(ExitCode::SUCCESS)
}

impl Samples {
    /// Fills the QEMU process `source`, and adds a sample. `migrate` also returns the destination's process.
    fn measure(
        &mut self,
        lab: &Lab,
        data: &RandomData,
        source: i32,
        migrate: impl FnOnce() -> anyhow::Result<(MigrationTimes, i32)>,
    ) -> anyhow::Result<()> {
        data.write(source)?;
        let master = || lab.run_checked("node01", "gnt-cluster getmaster");
        let (master_before, received_before) = (master()?, received_mib(lab)?);
        let (times, destination) = migrate()?;
        let (sent, mib) = (received_mib(lab)? - received_before, f64::from(data.mib()));
        ensure!(sent >= mib, "{} sent only {sent:.0} of {mib} MiB over the replication network", self.name);
        data.verify(destination)?;
        let (rate, cpu) = (mib / times.wall.as_secs_f64(), times.cpu.as_secs_f64() * 1024.0 / mib);
        print_line(&format!("  {}: {rate:.0} MiB/s, {cpu:.2} s of CPU time per GiB", self.name));
        self.mib_per_s.push(rate);
        self.cpu_s_per_gib.push(cpu);
        self.downtime_ms.push(times.downtime_ms);
        self.sent_mib.push(sent);
        self.master_changes += u32::from(master()? != master_before);
        Ok(())
    }
}

/// Boots vm1, and returns its process.
fn start_guest(lab: &Lab) -> anyhow::Result<i32> {
    run_timed(lab, "gnt-instance startup vm1")?;
    wait_for_boot(lab, CARDUME_GUEST)?;
    guest_pid(lab)
}

fn stop_guest(lab: &Lab) -> anyhow::Result<()> {
    run_timed(lab, "gnt-instance shutdown vm1").map(drop)
}

fn guest_pid(lab: &Lab) -> anyhow::Result<i32> {
    lab.node(&primary_node(lab)?)?.pid_of(&Part::named("vm1"))?.context("vm1 does not run on its primary node")
}

/// Migrates vm1, whose process is `source`.
fn migrate(lab: &Lab, source: i32) -> anyhow::Result<MigrationTimes> {
    let node = lab.node("node01")?;
    let cpu_before = cpu::time(lab, &SERVERS, |_| true)?;
    let wall = node.command(["gnt-instance", "migrate", "-f", "vm1"]).timeout(MIGRATION_TIMEOUT).checked()?.elapsed;
    // The CPU time of an exiting process is missing until its parent has reaped it.
    let deadline = Instant::now() + EXIT_TIMEOUT;
    while Path::new(&format!("/proc/{source}")).exists() {
        ensure!(Instant::now() < deadline, "the source QEMU, process {source}, remains after the migration");
        std::thread::sleep(Duration::from_millis(10));
    }
    let cpu = cpu::time(lab, &SERVERS, |_| true)?.checked_sub(cpu_before).context("the servers' CPU time fell")?;
    Ok(MigrationTimes { wall, cpu, downtime_ms: qemu_downtime(&node)?.context("the job did not record the downtime")? })
}

/// Returns what both servers have received on the replication network so far.
fn received_mib(lab: &Lab) -> anyhow::Result<f64> {
    let mut bytes = 0;
    for node in SERVERS {
        let devices = std::fs::read_to_string(format!("/proc/{}/net/dev", lab.node(node)?.pid()?))?;
        let counter =
            devices.lines().find_map(|line| line.trim_start().strip_prefix("rep:")?.split_whitespace().next());
        bytes += counter.with_context(|| format!("{node} has no replication link"))?.parse::<u64>()?;
    }
    Ok(bytes as f64 / f64::from(1 << 20))
}

/// Formats the results. A ratio is the median of the ratios to `peer` within each run.
fn table(results: &[Samples], peer: &Samples) -> String {
    let heading =
        ["Migration by", "MiB/s", "CPU, s/GiB", "Sent, MiB", "Downtime, ms", "Master changes", "Ratio", "Target"];
    let median = |values: &[f64]| min_median_max(values).1;
    let mut rows = vec![heading.map(str::to_owned)];
    for samples in results {
        let ratios: Vec<f64> = samples.mib_per_s.iter().zip(&peer.mib_per_s).map(|(rate, peer)| rate / peer).collect();
        let ratio = median(&ratios);
        rows.push([
            samples.name.clone(),
            format_spread(&samples.mib_per_s),
            number(median(&samples.cpu_s_per_gib)),
            number(median(&samples.sent_mib)),
            format_spread(&samples.downtime_ms),
            samples.master_changes.to_string(),
            number(ratio),
            if samples.name == builds::OURS {
                format!("{TARGET:.1}: {}", verdict(ratio >= TARGET))
            } else {
                String::new()
            },
        ]);
    }
    columns(&rows, 1..=6)
}
