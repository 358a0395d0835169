//! `cardume bench control`: the latency of administrative commands and the resource usage of the daemons.

use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use model::{Job, JobId, JobStatus};
use protocol::Opcode;
use protocol::op::TestDelay;
use protocol::wire::{Request, Submit};
use serde_json::json;

use super::measure::{Measure, PEER, Peer, table};
use super::table::caption;
use super::{ControlArgs, Hypervisor};
use crate::output::{print_line, write_json};
use crate::probe::Continuity;
use crate::{Api, Lab, Node, Part};

/// The number of samples of each measurement.
const LISTS: usize = 40;
const JOBS: usize = 40;
const FAILOVERS: usize = 10;
/// How long the idle daemons are measured.
const IDLE_DURATION: Duration = Duration::from_secs(20);
/// How long guests may take to boot and be idle.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a command may take. One of `bench breadth` creates hundreds of instances.
pub(super) const COMMAND_TIMEOUT: Duration = Duration::from_secs(3600);

/// 32 MB.
const WITNESS_TARGET_MIB: f64 = 30.5;

const MIB: f64 = 1024.0 * 1024.0;

pub(super) fn run(args: &ControlArgs) -> anyhow::Result<ExitCode> {
    let real = args.hypervisor == Hypervisor::Kvm;
    let measures = if args.nodes.is_none() { measure_small_cluster(args, real)? } else { Vec::new() };
    let scale = super::scale::measure(args)?;
    let nodes = args.nodes.unwrap_or(super::scale::NODES);
    print_line(&caption(&format!("{nodes} nodes and {} instances", args.instances)));
    print_line(&format!("\n{}\nGaneti: {PEER}.\n", table(&scale)));
    let report = json!({
        "hypervisor": if real { "kvm" } else { "fake" },
        "peer": PEER,
        "measures": measures,
        "crowd": {"nodes": nodes, "instances": args.instances, "measures": scale},
    });
    write_json(args.common.json.as_deref(), report)?;
    Ok(ExitCode::SUCCESS)
}

/// Measures the thesis' cluster: two nodes, a witness and three instances.
fn measure_small_cluster(args: &ControlArgs, real: bool) -> anyhow::Result<Vec<Measure>> {
    let (lab, parameters) = if real {
        super::lab_with_guests(args.common.config())?
    } else {
        (Lab::up(args.common.config())?, String::new())
    };
    let what = if real { "three real guests" } else { "three instances of the hypervisor 'fake'" };
    print_line(&format!("Measuring with two nodes, a witness and {what}."));
    let lease = format!("--lease={}", args.lease.unwrap_or(model::LEASE_MS));
    let mut init = vec![&lease, "--enabled-hypervisors=kvm,fake", "--master-netdev=br0"];
    if real {
        init.extend(["-H", &parameters]);
    }
    lab.form(&init)?;
    create_instances(&lab, real)?;

    let mut measures = Vec::new();
    // Measure the idle usage first, before any other load.
    measures.extend(idle(&lab)?);
    measures.push(lists(&lab)?);
    measures.extend(jobs(&lab)?);
    measures.push(failovers(&lab)?);
    measures.extend(memory(&lab)?);
    lab.down()?;

    print_line(&caption(&format!("Two servers, a witness and {what}")));
    print_line(&format!("\n{}", table(&measures)));
    Ok(measures)
}

/// Runs a shell line that must succeed and returns its duration in milliseconds. A shell on the node takes the time, which
/// excludes the lab's overhead of entering the node.
pub(super) fn timed(node: &Node, line: &str) -> anyhow::Result<f64> {
    const SCRIPT: &str =
        r#"a=$EPOCHREALTIME; eval "$1" >/dev/null && b=$EPOCHREALTIME && echo $((${b/[.,]/} - ${a/[.,]/}))"#;
    let output = node.command(["bash", "-c", SCRIPT, "bash", line]).timeout(COMMAND_TIMEOUT).output()?;
    match output.stdout.trim().parse::<f64>() {
        Ok(micros) => Ok(micros / 1000.0),
        Err(_) => bail!("'{line}' on {} failed: {}", node.name, output.stderr),
    }
}

pub(super) fn create_instances(lab: &Lab, real: bool) -> anyhow::Result<()> {
    let node = lab.node("node01")?;
    for (name, host) in [("vm1", 10), ("vm2", 11), ("vm3", 12)] {
        let kind = if real {
            format!("-t file -s 1g -o busybox+default --net 0:ip=10.0.0.{host}")
        } else {
            "-t diskless -H fake -o none --no-nics".to_owned()
        };
        timed(&node, &format!("gnt-instance add {kind} -B memory=128 -n node01 {name}"))?;
    }
    for host in [10, 11, 12].into_iter().filter(|_| real) {
        // Wait for the boot to finish, so that it does not disturb the measurement.
        Continuity::responding(lab, [10, 0, 0, host].into(), 1, WAIT_TIMEOUT)?;
    }
    Ok(())
}

fn idle(lab: &Lab) -> anyhow::Result<Vec<Measure>> {
    let witness = lab.node("witness")?;
    thread::sleep(Duration::from_secs(2));
    let (start, meter) = (Instant::now(), super::idle::Meter::start(lab)?);
    let bytes = traffic(&witness)?;
    thread::sleep(IDLE_DURATION);
    let bytes = traffic(&witness)? - bytes;
    let (took, percentages) = (start.elapsed(), meter.percentages()?);
    let share = |node: usize| vec![percentages[node]];
    let peer = Some(Peer { value: 0.08, remark: "maximum per node, all daemons, without the 5-minute cron job" });
    Ok(vec![
        Measure::of("CPU when idle, master", "%", share(0), peer).at_most(1.0),
        Measure::of("CPU when idle, other node", "%", share(1), peer).at_most(1.0),
        Measure::of("CPU when idle, witness", "%", share(2), None).at_most(1.0),
        Measure::of("traffic when idle, both ways, witness", "KiB/s", vec![bytes / 1024.0 / took.as_secs_f64()], None),
    ])
}

fn lists(lab: &Lab) -> anyhow::Result<Measure> {
    let node = lab.node("node01")?;
    let samples = (0..LISTS).map(|_| timed(&node, "gnt-instance list")).collect::<anyhow::Result<_>>()?;
    let peer = Peer { value: 366.0, remark: "with 10 instances (0: 156 ms)" };
    Ok(Measure::of("gnt-instance list, 3 instances", "ms", samples, Some(peer)).at_most(30.0))
}

fn jobs(lab: &Lab) -> anyhow::Result<Vec<Measure>> {
    let node = lab.node("node01")?;
    let api = Api::of(&node)?;
    let through_api = (0..JOBS).map(|_| no_op(&api)).collect::<anyhow::Result<_>>()?;
    let through_cli = (0..JOBS).map(|_| timed(&node, "gnt-debug delay 0")).collect::<anyhow::Result<_>>()?;
    let peer = |remark| Some(Peer { value: 940.0, remark });
    Ok(vec![
        Measure::of("no-op job, submitted to success", "ms", through_api, peer("of 1 ms, through luxi")).at_most(50.0),
        Measure::of("gnt-debug delay 0", "ms", through_cli, peer("gnt-debug delay 0.001")),
    ])
}

/// Returns the milliseconds from the submission of a no-op job until its success is reported.
pub(super) fn no_op(api: &Api) -> anyhow::Result<f64> {
    let start = Instant::now();
    wait_for_success(api, submit(api, no_op_opcode())?)?;
    Ok(start.elapsed().as_secs_f64() * 1000.0)
}

pub(super) fn no_op_opcode() -> Opcode {
    Opcode::TestDelay(TestDelay { on_master: true, ..TestDelay::default() })
}

pub(super) fn submit(api: &Api, op: Opcode) -> anyhow::Result<JobId> {
    Ok(api.call(&Request::Submit(Submit { ops: vec![op], ..Submit::default() }))?)
}

/// Waits for a job to finish, and fails unless it succeeded.
pub(super) fn wait_for_success(api: &Api, id: JobId) -> anyhow::Result<()> {
    let mut status = Some(JobStatus::Queued);
    loop {
        let job: Job = api.call(&Request::Job { id, after: u64::MAX, status, wait: 20 })?;
        if job.status == JobStatus::Success {
            return Ok(());
        }
        if job.status.is_final() {
            bail!("job {id} ended as '{}': {}", job.status.as_str(), job.ops[0].result);
        }
        status = Some(job.status);
    }
}

fn failovers(lab: &Lab) -> anyhow::Result<Measure> {
    let mut samples = Vec::new();
    for name in ["node02", "node01"].into_iter().cycle().take(FAILOVERS) {
        samples.push(timed(&lab.node(name)?, "gnt-cluster master-failover")?);
        // All nodes must know the new master before the next failover.
        for node in ["node01", "node02", "witness"] {
            lab.wait_for_status(node, "the new master", WAIT_TIMEOUT, |status| status.master.as_deref() == Some(name))?;
        }
    }
    let peer = Peer { value: 16_650.0, remark: "4 live nodes" };
    Ok(Measure::of("planned gnt-cluster master-failover", "ms", samples, Some(peer)).at_most(1000.0))
}

fn memory(lab: &Lab) -> anyhow::Result<Vec<Measure>> {
    let usage = |name: &str| anyhow::Ok(lab.node(name)?.usage()?);
    let (master, other, witness) = (usage("node01")?, usage("node02")?, usage("witness")?);
    let guard = lab.node("node01")?.usage_of(&Part::Guard)?;
    let peer = |value, remark| Some(Peer { value, remark });
    let mib = |name, bytes: u64, peer| Measure::of(name, "MiB", vec![bytes as f64 / MIB], peer);
    Ok(vec![
        mib("memory of all processes (PSS), master", master.pss, peer(152.0, "of all daemons, fresh cluster")),
        mib("memory of all processes (PSS), other node", other.pss, peer(47.0, "of all daemons, fresh cluster")),
        mib("memory of all processes (PSS), witness", witness.pss, None),
        mib("memory of the guard alone (PSS), master", guard.pss, None),
        mib("memory of all processes (RSS), master", master.rss, peer(208.0, "of all daemons, fresh cluster")),
        mib("memory of all processes (RSS), other node", other.rss, peer(88.0, "of all daemons, fresh cluster")),
        mib("memory of all processes (RSS), witness", witness.rss, None),
        mib("memory of all processes, each page once, witness", lab.node("witness")?.resident()?, None)
            .at_most(WITNESS_TARGET_MIB),
        mib("disk after all that, witness", disk_usage(&lab.node("witness")?)?, None),
    ])
}

/// Returns the bytes that a node has received and sent on its links.
fn traffic(node: &Node) -> anyhow::Result<f64> {
    let counters = node.exec(["cat", "/proc/net/dev"])?.stdout;
    let links = counters
        .lines()
        .filter_map(|line| line.trim().split_once(':'))
        .filter(|(name, _)| ["eth0", "up0", "rep"].contains(name));
    // There are eight counters per direction, and the first is bytes.
    let bytes = links.flat_map(|(_, counters)| counters.split_whitespace().step_by(8));
    bytes.map(|bytes| bytes.parse::<f64>().context("can't read /proc/net/dev")).sum()
}

/// Returns the disk usage of a node's state directory, in bytes.
fn disk_usage(node: &Node) -> anyhow::Result<u64> {
    let output = node.exec(["du", "-sB1", "/var/lib/cardume"])?.stdout;
    output.split_whitespace().next().and_then(|bytes| bytes.parse().ok()).with_context(|| format!("du says: {output}"))
}
