//! `cardume bench ft`: what fault tolerance gains and costs. One guest alternates between `ft=off` and `ft=on`, so that a
//! change of the host's load affects both.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use clap::{Args, ValueEnum};
use serde::Serialize;
use serde_json::json;

use super::spread::{Spread, min_median_max};
use super::table::{at_least, at_most, columns, number, verdict};
use super::{CommonArgs, ms};
use crate::ft::{Ask, Chain, Guest, Reply, Writers};
use crate::metrics::Metrics;
use crate::output::{print_line, write_json};
use crate::probe::FirstPing;
use crate::wait::eventually;
use crate::{Api, Config, Guests, Lab, Moment, is_in_sync, other_node};

/// The timeout for each expected event.
const WAIT_TIMEOUT: Duration = Duration::from_secs(180);
const DATABASE_CLIENTS: usize = 32;

#[derive(Debug, Args)]
pub(super) struct FtArgs {
    /// Number of runs of each measurement, with ft=off and with ft=on
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
    /// Duration of each load
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u64).range(2..=3600))]
    seconds: u64,
    /// Run only these measurements (comma-separated)
    #[arg(long, value_enum, value_delimiter = ',')]
    rows: Vec<Row>,
    /// The Debian image of scripts/test-images.sh; without it, PostgreSQL is not measured
    #[arg(long, value_name = "FILE", required_if_eq("rows", "postgresql"))]
    image: Option<PathBuf>,
    /// Use the host's QEMU instead of that of scripts/qemu.sh
    #[arg(long)]
    host_qemu: bool,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, ValueEnum)]
enum Row {
    /// Reply time, pause and clock rate with one client
    Light,
    /// The speed of a guest that only computes
    Cpu,
    /// The synced writes of another guest, which has ft=off
    Neighbour,
    /// A power failure of the backup node
    Backup,
    /// A power failure of the primary node
    Primary,
    /// The commits of 32 clients
    Postgresql,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
enum Figure {
    FirstPingMs,
    ConnectionGapMs,
    PauseMs,
    ReplyMs,
    ClockRate,
    CpuRoundsPerS,
    CommitsPerS,
    BackupStallMs,
    NeighbourWriteMs,
}

impl Figure {
    /// Formats the target with its verdict, given the median and maximum with `ft=on`, and the ratio to `ft=off`.
    fn judge(self, [median, most, ratio]: [f64; 3]) -> String {
        match self {
            Figure::FirstPingMs | Figure::BackupStallMs => at_most(median, 2000.0),
            Figure::ConnectionGapMs => format!("2500, at most 4000: {}", verdict(median <= 2500.0 && most <= 4000.0)),
            Figure::PauseMs => at_most(median, 10.0),
            Figure::ReplyMs => at_most(median, 40.0),
            Figure::ClockRate => String::new(),
            Figure::CpuRoundsPerS => format!("ratio {}", at_least(ratio, 0.85)),
            Figure::CommitsPerS => format!("ratio {}", at_least(ratio, 0.5)),
            // Noise would decide a verdict.
            Figure::NeighbourWriteMs => "ratio about 1".to_owned(),
        }
    }

    fn describe(self) -> &'static str {
        match self {
            Figure::FirstPingMs => "power failure to the first ping, ms",
            Figure::ConnectionGapMs => "gap on an open TCP connection, ms",
            Figure::PauseMs => "pause for a checkpoint, ms",
            Figure::ReplyMs => "reply time under light load, ms",
            Figure::ClockRate => "rate of the guest's clock meanwhile",
            Figure::CpuRoundsPerS => "CPU-bound guest, rounds/s",
            Figure::CommitsPerS => "PostgreSQL, commits/s",
            Figure::BackupStallMs => "stall when the backup node is lost, ms",
            Figure::NeighbourWriteMs => "synced write of a guest without ft, ms",
        }
    }
}

type Figures = Vec<(Figure, f64)>;

struct Bench<'a> {
    args: &'a FtArgs,
    /// The samples with `ft=off` and with `ft=on`.
    samples: BTreeMap<Figure, [Vec<f64>; 2]>,
}

pub(super) fn run(args: &FtArgs) -> anyhow::Result<ExitCode> {
    if let Some(image) = &args.image {
        ensure!(image.is_file(), "{} is missing; run scripts/test-images.sh", image.display());
    }
    print_line("Starting a cluster and a guest.");
    let guests = Guests::find().map_err(anyhow::Error::msg)?;
    let mut config = Config { private_qemu: !args.host_qemu, ..args.common.config() };
    config.daemon.extend(guests.daemon_options());
    let lab = Lab::up(config)?;
    lab.form(&["--enabled-hypervisors=kvm", "--master-netdev=br0", "-H", &guests.parameters()])?;
    let mut bench = Bench { args, samples: BTreeMap::new() };
    let outcome = bench.measure_all(&lab);
    lab.down()?;
    // What was measured before a failure is still of use.
    bench.report()?;
    outcome.map(|()| ExitCode::SUCCESS)
}

impl Bench<'_> {
    fn measure_all(&mut self, lab: &Lab) -> anyhow::Result<()> {
        let duration = Duration::from_secs(self.args.seconds);
        let [guest, neighbour, database] = [("vm1", 10), ("vm2", 11), ("db1", 12)].map(|(name, host)| Guest {
            lab,
            name,
            address: Ipv4Addr::new(10, 0, 0, host),
        });
        guest.create()?;
        self.compare(Row::Light, &guest, |on| light_load(&guest, on, duration))?;
        self.compare(Row::Cpu, &guest, |_| cpu_load(&guest, duration))?;
        if self.wants(Row::Neighbour) {
            neighbour.create()?;
            self.compare(Row::Neighbour, &guest, |_| neighbour_writes(&guest, &neighbour, duration))?;
            remove(&neighbour)?;
        }
        self.compare(Row::Backup, &guest, |_| lose_backup_node(&guest))?;
        self.compare(Row::Primary, &guest, |on| lose_primary(&guest, on))?;
        if let Some(image) = &self.args.image
            && self.wants(Row::Postgresql)
        {
            remove(&guest)?;
            self.measure_database(&database, image, duration)?;
        }
        Ok(())
    }

    fn measure_database(&mut self, guest: &Guest<'_>, image: &Path, duration: Duration) -> anyhow::Result<()> {
        print_line("Booting Debian.");
        guest.create_from(image)?;
        let mut writers = Writers::start(guest, DATABASE_CLIENTS)?;
        self.compare(Row::Postgresql, guest, |on| {
            // Warm up first.
            writers.wait(5)?;
            let (before, start) = (writers.wait(0)?, Instant::now());
            thread::sleep(duration);
            let rate = (writers.wait(0)? - before) as f64 / start.elapsed().as_secs_f64();
            ensure!(!on || guest.field("ft_state")? == "protected", "the load has ended the protection");
            Ok(vec![(Figure::CommitsPerS, rate)])
        })?;
        writers.verify()
    }

    fn wants(&self, row: Row) -> bool {
        self.args.rows.is_empty() || self.args.rows.contains(&row)
    }

    /// Runs a measurement, which is told whether `ft` is on, with both settings in turn.
    fn compare(
        &mut self,
        row: Row,
        guest: &Guest<'_>,
        mut measure: impl FnMut(bool) -> anyhow::Result<Figures>,
    ) -> anyhow::Result<()> {
        if !self.wants(row) {
            return Ok(());
        }
        for run in 1..=self.args.runs {
            for (on, setting) in [(false, "ft=off"), (true, "ft=on")] {
                let label = format!("{row:?} {run}/{}, {setting}", self.args.runs);
                guest.set_ft(on).with_context(|| label.clone())?;
                for (figure, value) in measure(on).with_context(|| label.clone())? {
                    print_line(&format!("{label}: {}: {}", figure.describe(), number(value)));
                    self.samples.entry(figure).or_default()[usize::from(on)].push(value);
                }
            }
        }
        Ok(())
    }

    fn report(self) -> anyhow::Result<()> {
        let mut rows = vec![["Measured", "ft=off", "ft=on", "Most", "Ratio", "Target"].map(str::to_owned)];
        let mut results = Vec::new();
        for (figure, samples) in self.samples {
            let spreads = samples.map(Spread::of);
            let [off, on] = spreads.each_ref().map(|spread| spread.as_ref().map(|spread| spread.median));
            let (most, ratio) = (spreads[1].as_ref().map(|spread| spread.max), on.zip(off).map(|(on, off)| on / off));
            results.push(json!({"figure": figure, "off": spreads[0], "on": spreads[1], "ratio": ratio}));
            let target = figure.judge([on, most, ratio].map(|value| value.unwrap_or(f64::NAN)));
            let [off, on, most, ratio] = [off, on, most, ratio].map(|value| value.map_or("-".to_owned(), number));
            rows.push([figure.describe().to_owned(), off, on, most, ratio, target]);
        }
        let (runs, accelerator) = (self.args.runs, format!("{:?}", crate::accelerator::probe()).to_lowercase());
        print_line(&format!("\n{}Medians of {runs} runs; accelerator: {accelerator}.", columns(&rows, 1..=4)));
        write_json(self.args.common.json.as_deref(), json!({"accelerator": accelerator, "rows": results}))
    }
}

fn light_load(guest: &Guest<'_>, on: bool, duration: Duration) -> anyhow::Result<Figures> {
    let client = Chain::connect(guest)?.watch(Ask::Ping)?;
    let before = if on { Some(session_totals(guest)?) } else { None };
    thread::sleep(duration);
    let replies = client.wait(2, WAIT_TIMEOUT)?;
    let (first, last) = (replies[0], replies[replies.len() - 1]);
    let clock_rate = last.clock.saturating_sub(first.clock).div_duration_f64(last.at - first.at);
    let mut figures = vec![(Figure::ReplyMs, median_ms(&replies)), (Figure::ClockRate, clock_rate)];
    if let Some((checkpoints_before, paused_before)) = before {
        let (checkpoints, paused) = session_totals(guest)?;
        ensure!(checkpoints > checkpoints_before, "the session has ended during the measurement");
        figures.push((Figure::PauseMs, 1000.0 * (paused - paused_before) / (checkpoints - checkpoints_before)));
    }
    Ok(figures)
}

/// Returns the number of checkpoints of the lab's only session, and the seconds for which they have paused the guest.
fn session_totals(guest: &Guest<'_>) -> anyhow::Result<(f64, f64)> {
    eventually("the session has metrics", WAIT_TIMEOUT, || {
        let metrics = Metrics::scrape(guest.lab, &guest.primary()?)?;
        let checkpoints = metrics.value("cardume_instance_ft_checkpoints_total")?;
        Ok((checkpoints, metrics.value("cardume_instance_ft_paused_seconds_total")?))
    })
}

fn cpu_load(guest: &Guest<'_>, duration: Duration) -> anyhow::Result<Figures> {
    let mut client = Chain::connect(guest)?;
    let first = client.ask(Ask::LoadCpu)?;
    thread::sleep(duration);
    let last = client.ask(Ask::Idle)?;
    // The guest's own clock would hide the pauses.
    Ok(vec![(Figure::CpuRoundsPerS, (last.rounds - first.rounds) as f64 / (last.at - first.at).as_secs_f64())])
}

/// Times the writes of `neighbour`, which shares its disk processes with the checkpoints of `guest`.
fn neighbour_writes(guest: &Guest<'_>, neighbour: &Guest<'_>, duration: Duration) -> anyhow::Result<Figures> {
    let _load = Chain::connect(guest)?.watch(Ask::Ping)?;
    let client = Chain::connect(neighbour)?.watch(Ask::Write)?;
    thread::sleep(duration);
    Ok(vec![(Figure::NeighbourWriteMs, median_ms(&client.wait(1, WAIT_TIMEOUT)?))])
}

/// The client writes, so with `ft=off` it measures the stall of the mirror alone.
fn lose_backup_node(guest: &Guest<'_>) -> anyhow::Result<Figures> {
    let (client, backup) = (Chain::connect(guest)?.watch(Ask::Write)?, other_node(&guest.primary()?));
    client.longest_wait()?;
    guest.lab.kill_silently(backup)?;
    let stall = client.longest_wait()?;
    power_on(guest.lab, backup)?;
    Ok(vec![(Figure::BackupStallMs, ms(stall))])
}

fn lose_primary(guest: &Guest<'_>, on: bool) -> anyhow::Result<Figures> {
    let (client, primary) = (Chain::connect(guest)?.watch(Ask::Write)?, guest.primary()?);
    client.longest_wait()?;
    let fault = Moment::now();
    guest.lab.kill_silently(&primary)?;
    let ping = FirstPing::start(&guest.lab.client()?, guest.address)?.wait(WAIT_TIMEOUT)?;
    let mut figures = vec![(Figure::FirstPingMs, ms(ping - fault.at))];
    if on {
        guest.wait_for_resume(fault)?;
        figures.push((Figure::ConnectionGapMs, ms(client.longest_wait()?)));
        Chain::connect(guest)?.ask(Ask::Check)?;
    } else {
        Chain::start(guest)?;
    }
    power_on(guest.lab, &primary)?;
    Ok(figures)
}

/// Starts a node, and waits until the cluster would survive the next failure.
fn power_on(lab: &Lab, node: &str) -> anyhow::Result<()> {
    lab.start(node)?;
    let api = Api::of(&lab.node("witness")?)?;
    eventually("the disks are in sync", WAIT_TIMEOUT, || {
        let disks = api.disks(&[])?;
        ensure!(disks.iter().all(is_in_sync), "{disks:?}");
        Ok(())
    })?;
    Ok(lab.wait_for_arming("witness")?)
}

fn remove(guest: &Guest<'_>) -> anyhow::Result<()> {
    guest.lab.run_checked("node01", &format!("cardume instance remove -f --shutdown-timeout=0 {}", guest.name))?;
    Ok(())
}

fn median_ms(replies: &[Reply]) -> f64 {
    min_median_max(&Vec::from_iter(replies.iter().map(|reply| ms(reply.took)))).1
}
