//! `cardume bench metrics`: a scrape of a node that runs all instances, beside Prometheus's node exporter serving the same
//! series from a file.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::ensure;
use clap::Args;
use metrics::{DiskIo, Guest, Histogram, Snapshot, Traffic};
use serde_json::json;

use super::measure::{Measure, plain_table};
use super::scale::{create_opcode, run_batch};
use super::table::caption;
use super::{CommonArgs, ms};
use crate::output::{print_line, write_json};
use crate::{Config, Lab};

const EXPORTER: &str = "/var/cache/cardume/prometheus/prometheus-node-exporter";
const IDENTITY: &str = "/var/lib/cardume/identity";
/// Longer than the daemon reuses QEMU's figures, so that every scrape queries them.
const SCRAPE_INTERVAL: Duration = Duration::from_millis(1100);
const EXPORTER_START_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Args)]
pub(super) struct MetricsArgs {
    /// Number of instances
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..))]
    instances: u32,
    /// How many of them are paused QEMU processes with a disk and a NIC; the others are of the hypervisor 'fake'
    #[arg(long, value_name = "N", default_value_t = 50)]
    qemu: u32,
    /// Number of runs of each measurement
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
    #[command(flatten)]
    common: CommonArgs,
}

pub(super) fn run(args: &MetricsArgs) -> anyhow::Result<ExitCode> {
    ensure!(std::fs::exists(EXPORTER)?, "{EXPORTER} is missing; run scripts/prometheus.sh");
    let (instances, qemu) = (args.instances, args.qemu.min(args.instances));
    print_line(&format!("Creating {instances} instances on one node, {qemu} of them in QEMU."));
    let lab = populate(&args.common, instances - qemu, qemu)?;
    let shell = |line: &str| lab.run_checked("node01", line);
    shell("cardume user add monitor --role read --no-password")?;
    let token = shell("cardume token create monitor bench")?;
    let scrape = |port: u16| {
        let seconds = shell(&format!(
            "curl -fsSk --noproxy '*' --curves X25519:prime256v1 -H 'Authorization: Bearer {}' -o /tmp/scraped \
             -w %{{time_total}} https://127.0.0.1:{port}/metrics",
            token.trim()
        ))?;
        let text = shell("cat /tmp/scraped")?;
        let count = |name| text.lines().filter(|line| line.starts_with(name)).count() as u32;
        let found = (count("cardume_guest_running"), count("cardume_guest_disk_latency_seconds_count"));
        ensure!(found == (instances, 3 * qemu), "port {port} has {found:?} guests and histograms");
        Ok((seconds.parse::<f64>()? * 1000.0, count("cardume_")))
    };
    let wait_for = |port| crate::wait::eventually("a complete scrape", EXPORTER_START_TIMEOUT, || scrape(port));
    let (_, series) = wait_for(5080)?;
    shell(&format!(
        "cp /tmp/scraped /tmp/cardume.prom
        echo 'tls_server_config: {{cert_file: {IDENTITY}/node.crt, key_file: {IDENTITY}/node.key}}' >/tmp/web.yml"
    ))?;
    let options = "--web.listen-address=127.0.0.1:9100 --web.config.file=/tmp/web.yml --web.disable-exporter-metrics \
                   --collector.disable-defaults --collector.textfile --collector.textfile.directory=/tmp";
    let exporter = lab.node("node01")?.command([EXPORTER].into_iter().chain(options.split(' '))).spawn()?;
    wait_for(9100)?;
    let peer = shell(&format!("{EXPORTER} --version 2>&1 | head -n 1 | cut -d '(' -f 1"))?.trim().to_owned();

    let (mut ours, mut theirs, mut encodings) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..args.runs {
        std::thread::sleep(SCRAPE_INTERVAL);
        ours.push(scrape(5080)?.0);
        theirs.push(scrape(9100)?.0);
        encodings.push(encode_guests(instances)?);
    }
    drop(exporter);
    lab.down()?;

    let measures = [
        Measure::of("Cardume: GET /metrics, with curl and a new TLS connection", "ms", ours, None).at_most(100.0),
        Measure::of("node exporter: the same series from a file, likewise", "ms", theirs, None),
        Measure::of("Cardume: encoding alone, if all guests had a disk and a NIC", "ms", encodings, None),
    ];
    print_line(&caption(&format!("{series} series and {} runs, beside {peer}", args.runs)));
    print_line(&plain_table("Measured", &measures));
    let results = json!({"instances": instances, "qemu": qemu, "series": series, "peer": peer, "measures": measures});
    write_json(args.common.json.as_deref(), results)?;
    Ok(ExitCode::SUCCESS)
}

fn populate(common: &CommonArgs, fake: u32, qemu: u32) -> anyhow::Result<Lab> {
    let lab = Lab::up(Config { nodes: 1, witness: false, ..common.config() })?;
    lab.form(&["--enabled-hypervisors=fake,kvm", "--master-netdev=br0", "--node-parameters=memory_percent=0"])?;
    let add =
        "cardume instance add -t file -s 8m -B memory=32 -H kvm:kernel_path= --no-install --no-name-check -n node01";
    for number in 1..=qemu {
        lab.run_checked("node01", &format!("{add} qemu{number} && cardume instance startup --paused qemu{number}"))?;
    }
    let creations = (1..=fake).map(|number| create_opcode(number, 1)).collect::<Result<Vec<_>, _>>()?;
    for batch in creations.chunks(100) {
        run_batch(&lab.node("node01")?, batch)?;
    }
    Ok(lab)
}

/// Returns the milliseconds to encode all series of more guests than this machine could run.
fn encode_guests(count: u32) -> anyhow::Result<f64> {
    const LARGE: u64 = 123_456_789;
    let bounds = (0..11).map(|power| f64::from(1 << power) / 1e4).chain([f64::INFINITY]);
    let latency =
        Histogram { buckets: bounds.map(|bound| (bound, LARGE)).collect(), sum: Duration::from_micros(LARGE) };
    let guest = |number| Guest {
        name: format!("guest{number}"),
        cpu: Some(latency.sum),
        resident_bytes: Some(LARGE),
        disks: vec![(0, DiskIo { bytes: [LARGE; 2], latencies: std::array::from_fn(|_| latency.clone()) })],
        nics: vec![(0, [Traffic { bytes: LARGE, packets: LARGE, dropped: 0 }; 2])],
        ..Guest::default()
    };
    let snapshot = Snapshot { guests: (0..count).map(guest).collect(), ..Snapshot::default() };
    let start = Instant::now();
    std::hint::black_box(metrics::encode(snapshot)?);
    Ok(ms(start.elapsed()))
}
