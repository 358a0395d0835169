//! `cardume bench migrate`: planned moves. Measures live migration against plain QEMU between the same nodes, and
//! failover of one instance and of a whole node.

mod large;
mod memory;

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use serde::Serialize;
use serde_json::json;

use super::MigrateArgs;
use super::bare::{BareQemu, machine_of};
use super::spread::min_median_max;
use super::table::{at_most, columns};
use crate::bench::ms;
use crate::migration::{MigrationLoss, MigrationProbe, qemu_downtime};
use crate::output::{print_line, write_json};
use crate::probe::{Continuity, PingLoss};
use crate::{Lab, Part, other_node};

/// How long a guest may take to boot.
const BOOT_TIMEOUT: Duration = Duration::from_secs(60);

const CARDUME_GUEST: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 10);
const BARE_GUEST: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 11);

/// The samples of all migrations, by Cardume or by plain QEMU.
#[derive(Debug, Default, Serialize)]
struct Samples {
    total_ms: Vec<f64>,
    downtime_ms: Vec<f64>,
    longest_gap_ms: Vec<f64>,
    lost_pings_10ms: Vec<f64>,
    lost_pings_100ms: Vec<f64>,
}

impl Samples {
    fn add(&mut self, total_ms: f64, downtime_ms: Option<f64>, pings: &MigrationLoss) {
        self.total_ms.push(total_ms);
        self.downtime_ms.extend(downtime_ms);
        self.longest_gap_ms.push(ms(pings.fast.longest_gap));
        self.lost_pings_10ms.push(pings.fast.lost as f64);
        self.lost_pings_100ms.push(pings.slow.lost as f64);
    }
}

pub(super) fn run(args: &MigrateArgs) -> anyhow::Result<ExitCode> {
    ensure!(args.runs > 0, "--runs must be at least 1");
    if let Some(data_mib) = args.data_mib {
        return large::run(args, data_mib);
    }
    let (lab, parameters) = super::lab_with_guests(args.common.config())?;
    print_line(&format!("Measuring with two nodes and a witness, {} migrations each of a guest of 128 MB.", args.runs));
    lab.form(&["--enabled-hypervisors=kvm", "--master-netdev=br0", "-H", &parameters])?;
    let (ours, bare) = migrations(&lab, args)?;
    let failover = failovers(&lab, args.runs)?;
    lab.down()?;

    print_line(&format!("\n{}", migration_table(&ours, &bare)));
    print_line(&format!("Bare QEMU: {BARE_DESCRIPTION}.\n"));
    print_line(&failover_table(&failover));
    let report = json!({
        "runs": args.runs,
        "bare_qemu": BARE_DESCRIPTION,
        "migrate": {"cardume": ours, "bare": bare},
        "failover": failover,
    });
    write_json(args.common.json.as_deref(), report)?;
    Ok(ExitCode::SUCCESS)
}

const BARE_DESCRIPTION: &str = "the same machine type, kernel and downtime limit, with a copy of the disk in a file that \
     both nodes open, migrated over unencrypted TCP between the same nodes; the total is counted from the start of the \
     destination QEMU";

/// Runs a command on node01 that must succeed and returns its duration.
fn run_timed(lab: &Lab, line: &str) -> anyhow::Result<Duration> {
    Ok(lab.node("node01")?.command(line.split(' ')).checked()?.elapsed)
}

/// Waits until a guest has booted, so that the boot does not disturb the measurement.
fn wait_for_boot(lab: &Lab, guest: Ipv4Addr) -> anyhow::Result<()> {
    Ok(Continuity::start(&lab.client()?, guest)?.wait(5, BOOT_TIMEOUT)?)
}

fn add_command(template: &str, nodes: &str, host: u8, name: &str) -> String {
    let options = format!("-s 1g -o busybox+default -B memory=128 --net 0:ip=10.0.0.{host}");
    format!("gnt-instance add -t {template} {options} -n {nodes} {name}")
}

fn migrations(lab: &Lab, args: &MigrateArgs) -> anyhow::Result<(Samples, Samples)> {
    // Plain QEMU uses a copy of this instance's disk, which has the right address configured.
    run_timed(lab, &add_command("file --no-start", "node01", 11, "vm2"))?;
    run_timed(lab, &add_command("drbd", "node01:node02", 10, "vm1"))?;
    wait_for_boot(lab, CARDUME_GUEST)?;
    let like = lab.node("node01")?.pid_of(&Part::named("vm1"))?.context("vm1 does not run on node01")?;
    let mut bare = BareQemu::boot(lab, "node01", machine_of(like)?, &disk_file(lab, "vm2")?, bare_dir(args))?;
    wait_for_boot(lab, BARE_GUEST)?;

    let (mut ours, mut theirs) = (Samples::default(), Samples::default());
    for run in 1..=args.runs {
        let pings = MigrationProbe::start(lab, CARDUME_GUEST)?;
        let total = run_timed(lab, "gnt-instance migrate -f vm1")?;
        let pings = pings.finish()?;
        let downtime = qemu_downtime(&lab.node("node01")?)?;
        ours.add(ms(total), downtime, &pings);

        let pings_bare = MigrationProbe::start(lab, BARE_GUEST)?;
        let moved = bare.migrate()?;
        let pings_bare = pings_bare.finish()?;
        theirs.add(ms(moved.wall), Some(moved.downtime_ms), &pings_bare);
        let show = |what: &str, total: Duration, fast: &PingLoss| {
            format!("{what} {:.0} ms, gap {:.0} ms, lost {}", ms(total), ms(fast.longest_gap), fast.lost)
        };
        let (first, second) = (show("Cardume", total, &pings.fast), show("bare QEMU", moved.wall, &pings_bare.fast));
        print_line(&format!("{run:>3}: {first}; {second}"));
    }
    drop(bare);
    run_timed(lab, "gnt-instance remove -f vm2")?;
    Ok((ours, theirs))
}

/// Returns a directory for plain QEMU. It is next to the lab's directory, which is hidden inside the nodes.
fn bare_dir(args: &MigrateArgs) -> PathBuf {
    let mut name = args.common.dir.clone().into_os_string();
    name.push("-bare");
    name.into()
}

/// Returns the path, inside node01, of an instance's disk file.
fn disk_file(lab: &Lab, name: &str) -> anyhow::Result<PathBuf> {
    let found = lab.run_checked("node01", &format!("find /srv/ganeti/file-storage -type f -path '*/{name}/*'"))?;
    let file = found.lines().next().with_context(|| format!("{name} has no disk on node01"))?;
    Ok(file.into())
}

/// The samples of planned failovers.
#[derive(Debug, Default, Serialize)]
struct Failovers {
    /// `gnt-instance failover --shutdown-timeout=0`, which excludes the guest's shutdown and boot.
    besides_guest_ms: Vec<f64>,
    /// `gnt-instance failover`, including the guest's shutdown.
    orderly_ms: Vec<f64>,
    /// From that command until the guest's first response on the other node.
    answers_ms: Vec<f64>,
    /// `gnt-node failover` of a node with one instance.
    node_of_one_ms: Vec<f64>,
    /// `gnt-node failover` of a node with three instances.
    node_of_three_ms: Vec<f64>,
}

fn failovers(lab: &Lab, runs: u32) -> anyhow::Result<Failovers> {
    let mut figures = Failovers::default();
    for _ in 0..runs {
        figures.besides_guest_ms.push(ms(run_timed(lab, "gnt-instance failover -f --shutdown-timeout=0 vm1")?));
        wait_for_boot(lab, CARDUME_GUEST)?;
    }
    for _ in 0..runs {
        let start = Instant::now();
        figures.orderly_ms.push(ms(run_timed(lab, "gnt-instance failover -f vm1")?));
        wait_for_boot(lab, CARDUME_GUEST)?;
        figures.answers_ms.push(ms(start.elapsed()));
    }
    for _ in 0..runs {
        figures.node_of_one_ms.push(ms(run_timed(lab, &format!("gnt-node failover -f {}", primary_node(lab)?))?));
        wait_for_boot(lab, CARDUME_GUEST)?;
    }
    let primary = primary_node(lab)?;
    let other = other_node(&primary);
    for (host, name) in [(11, "vm2"), (12, "vm3")] {
        run_timed(lab, &add_command("drbd", &format!("{primary}:{other}"), host, name))?;
        wait_for_boot(lab, Ipv4Addr::new(10, 0, 0, host))?;
    }
    for run in 0..runs {
        let node = if run % 2 == 0 { &*primary } else { other };
        figures.node_of_three_ms.push(ms(run_timed(lab, &format!("gnt-node failover -f {node}"))?));
        for host in [10, 11, 12] {
            wait_for_boot(lab, Ipv4Addr::new(10, 0, 0, host))?;
        }
    }
    Ok(figures)
}

/// Returns the primary node of vm1.
fn primary_node(lab: &Lab) -> anyhow::Result<String> {
    let list = lab.node("node01")?.exec(["gnt-instance", "list", "--no-headers", "-o", "pnode", "vm1"])?;
    Ok(list.stdout.trim().to_owned())
}

fn format_spread(samples: &[f64]) -> String {
    if samples.is_empty() {
        return "-".to_owned();
    }
    let (min, median, max) = min_median_max(samples);
    format!("{median:.0} ({min:.0} to {max:.0})")
}

/// Formats the migration results next to those of plain QEMU.
fn migration_table(ours: &Samples, bare: &Samples) -> String {
    let mut rows = vec![["Live migration", "Cardume", "Bare QEMU", "Ratio", "Target"].map(str::to_owned)];
    let mut row = |name: &str, ours: &[f64], bare: &[f64], ratio: bool, target: &str| {
        let (ours_median, bare_median) = (min_median_max(ours).1, min_median_max(bare).1);
        let ratio =
            if ratio && bare_median > 0.0 { format!("{:.2}", ours_median / bare_median) } else { "-".to_owned() };
        rows.push([name.to_owned(), format_spread(ours), format_spread(bare), ratio, target.to_owned()]);
    };
    row("total, ms", &ours.total_ms, &bare.total_ms, true, &at_most(min_median_max(&ours.total_ms).1, 1000.0));
    row("downtime by QEMU, ms", &ours.downtime_ms, &bare.downtime_ms, true, "");
    let gap_ratio = min_median_max(&ours.longest_gap_ms).1 / min_median_max(&bare.longest_gap_ms).1;
    let gap_target = format!("ratio {}", at_most(gap_ratio, 1.2));
    row("longest gap between answers, ms", &ours.longest_gap_ms, &bare.longest_gap_ms, true, &gap_target);
    row("lost pings, one every 10 ms", &ours.lost_pings_10ms, &bare.lost_pings_10ms, false, "");
    let loss_target = at_most(min_median_max(&ours.lost_pings_100ms).2, 0.0);
    row("lost pings, one every 100 ms", &ours.lost_pings_100ms, &bare.lost_pings_100ms, false, &loss_target);
    columns(&rows, 1..=3)
}

/// Formats the failover results, which have no baseline.
fn failover_table(failovers: &Failovers) -> String {
    let three_to_one = min_median_max(&failovers.node_of_three_ms).1 / min_median_max(&failovers.node_of_one_ms).1;
    let mut rows = vec![["Planned failover", "Cardume", "Target"].map(str::to_owned)];
    let mut row = |name: &str, value: String, target: &str| rows.push([name.to_owned(), value, target.to_owned()]);
    let target = at_most(min_median_max(&failovers.besides_guest_ms).1, 500.0);
    row("one, besides the guest's shutdown and boot, ms", format_spread(&failovers.besides_guest_ms), &target);
    row("one, with the guest's shutdown, ms", format_spread(&failovers.orderly_ms), "");
    row("one, until the guest answers, ms", format_spread(&failovers.answers_ms), "");
    row("node with one, ms", format_spread(&failovers.node_of_one_ms), "");
    row("node with three, ms", format_spread(&failovers.node_of_three_ms), "");
    row("three to one", format!("{three_to_one:.2}"), &at_most(three_to_one, 1.3));
    columns(&rows, 1..=1)
}
