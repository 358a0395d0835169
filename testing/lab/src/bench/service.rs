//! `cardume bench service`: the throughput of one TCP connection through a virtual service, beside a direct connection to
//! the same backend. The backends are not on the gateway node, so the service adds a hop and translates both addresses.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::ensure;
use clap::Args;
use serde_json::json;

use super::CommonArgs;
use super::measure::Measure;
use super::table::{at_least, columns};
use crate::output::{print_line, write_json};

const TRANSFER_DURATION: Duration = Duration::from_secs(1);
const BOOT_TIMEOUT: Duration = Duration::from_secs(120);

/// Each backend's description, its own address, and that of its service.
const BACKENDS: [(&str, &str, &str); 2] =
    [("a guest", "10.0.0.10:9", "10.0.0.80:1"), ("a process on a node", "10.0.0.11:9", "10.0.0.80:2")];

#[derive(Debug, Args)]
pub(super) struct ServiceArgs {
    /// Number of pairs of transfers to each backend
    #[arg(long, value_name = "N", default_value_t = 11, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
    #[command(flatten)]
    common: CommonArgs,
}

pub(super) fn run(args: &ServiceArgs) -> anyhow::Result<ExitCode> {
    print_line("Starting a cluster and a guest.");
    let (lab, parameters) = super::lab_with_guests(args.common.config())?;
    lab.form(&["--enabled-hypervisors=kvm,fake", "--master-netdev=br0", "--lease=10000", "-H", &parameters])?;
    let (node, shell) = (lab.node("node02")?, |line: &str| lab.run_checked("node02", line));
    shell("cardume instance add -n node02 -t file -s 128m -o busybox+default -B memory=128 --net 0:ip=10.0.0.10 vm1")?;
    crate::probe::in_console(&node, "vm1", "nc -ll -p 9 -e dd of=/dev/null bs=1M status=none &", "&", BOOT_TIMEOUT)?;
    shell("cardume instance add -n node02 -t diskless -H fake -o noop --net 0:ip=10.0.0.11 vm2")?;
    shell("ip address add 10.0.0.11/32 dev br0")?;
    let sink = node.command("busybox nc -ll -p 9 -e dd of=/dev/null bs=1M status=none".split(' ')).spawn()?;

    let client = lab.client()?.network()?;
    let mut rows = vec![["Backend", "Direct", "Service", "Ratio", "Least", "Most", "Target"].map(str::to_owned)];
    let mut results = Vec::new();
    for ((backend, direct, service), n) in BACKENDS.into_iter().zip(1..) {
        print_line(&format!("Sending to {backend}."));
        shell(&format!(
            "cardume service add --address {service} --instance vm{n} --backend-port 9 --check auto sink{n}"
        ))?;
        crate::wait::eventually("a healthy backend", BOOT_TIMEOUT, || {
            ensure!(shell(&format!("cardume service list -o up sink{n}"))?.contains("vm"), "it is down");
            Ok(())
        })?;
        let pairs = client.run(|| {
            (0..args.runs).map(|_| Ok((transfer(direct)?, transfer(service)?))).collect::<io::Result<Vec<_>>>()
        })??;
        let direct = Measure::of("direct", "Mbit/s", Vec::from_iter(pairs.iter().map(|it| it.0)), None);
        let service = Measure::of("service", "Mbit/s", Vec::from_iter(pairs.iter().map(|it| it.1)), None);
        let ratio = Measure::of("ratio", "", Vec::from_iter(pairs.iter().map(|it| it.1 / it.0)), None);
        let [median, least, most] = [ratio.median, ratio.least, ratio.most].map(|it| format!("{it:.2}"));
        let speed = |it: &Measure| format!("{:.0} Mbit/s", it.median);
        rows.push([backend.into(), speed(&direct), speed(&service), median, least, most, at_least(ratio.median, 0.9)]);
        results.push(json!({"backend": backend, "measures": [direct, service, ratio]}));
    }
    drop(sink);
    lab.down()?;
    print_line(&format!("{}Medians of {} pairs.", columns(&rows, 1..=5), args.runs));
    write_json(args.common.json.as_deref(), json!({"backends": results}))?;
    Ok(ExitCode::SUCCESS)
}

/// Sends for [`TRANSFER_DURATION`], waits until the receiver has read everything, and returns the Mbit/s.
fn transfer(to: &str) -> io::Result<f64> {
    let (mut stream, block) = (TcpStream::connect(to)?, vec![0; 128 << 10]);
    stream.set_read_timeout(Some(BOOT_TIMEOUT))?;
    let (start, mut sent) = (Instant::now(), 0);
    while start.elapsed() < TRANSFER_DURATION {
        sent += stream.write(&block)?;
    }
    stream.shutdown(Shutdown::Write)?;
    stream.read_to_end(&mut Vec::new())?;
    Ok(sent as f64 * 8e-6 / start.elapsed().as_secs_f64())
}
