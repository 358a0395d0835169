//! The part of `cardume bench control` with many instances, of the hypervisor `fake` as Ganeti's were.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use opcodes::Opcode;
use serde_json::json;

use super::ControlArgs;
use super::control::{nothing, say, submit, succeeds, timed};
use super::table::{Measure, Peer};
use crate::{Api, Config, Lab, Node};

/// Jobs that are queued at once, and the instances with which Ganeti was measured.
const BATCH: usize = 100;
/// The nodes with which it was measured.
pub(super) const NODES: u8 = 4;
/// More nodes on one machine need long leases, and overflow its one table of neighbours when `verify` has each call each.
const FEW: u8 = 16;
/// Clients that ask at the same time.
const CLIENTS: usize = 8;
/// How often each command is typed.
const TIMES: usize = 10;

/// Commands, with Ganeti's milliseconds.
const COMMANDS: [(&str, Option<f64>); 6] = [
    ("gnt-instance list", Some(502.0)),
    ("gnt-instance list -o name", Some(190.0)),
    ("gnt-instance info guest1", None),
    ("gnt-node list", Some(464.0)),
    ("gnt-debug delay 0", Some(940.0)),
    ("gnt-cluster verify", Some(6410.0)),
];

pub(super) fn measure(args: &ControlArgs) -> anyhow::Result<Vec<Measure>> {
    let nodes = args.nodes.unwrap_or(NODES);
    say(&format!("Measuring with {nodes} nodes and {} instances of the hypervisor 'fake'.", args.instances));
    let lab = Lab::up(Config { dir: args.dir.clone(), nodes, witness: false, ..Config::default() })?;
    let lease = format!("--lease={}", if nodes > FEW { 30_000 } else { model::LEASE_MS });
    lab.form(&[&lease, "--enabled-hypervisors=fake", "--master-netdev=br0"])?;
    let node = lab.node("node01")?;
    let ms = |name, samples, peer: Option<f64>| {
        Measure::of(name, "ms", samples, peer.map(|value| Peer { value, remark: "with up to 100 instances" }))
    };
    let typed = |line| (0..TIMES).map(|_| timed(&node, line)).collect::<anyhow::Result<Vec<_>>>();

    let creations = (1..=args.instances).map(|number| creation(number, nodes)).collect::<Result<Vec<_>, _>>()?;
    let created = creations.chunks(BATCH).map(|batch| each_of(&node, batch)).collect::<anyhow::Result<_>>()?;
    let mut measures = vec![
        ms("instances made 100 at a time, each", created, Some(1927.0)),
        ms("no-op jobs 100 at a time, each", vec![each_of(&node, &vec![nothing(); BATCH])?], Some(632.0)),
    ];
    for (line, peer) in COMMANDS.into_iter().filter(|(line, _)| nodes <= FEW || !line.ends_with("verify")) {
        measures.push(ms(line, typed(line)?, peer));
    }
    let add = "gnt-instance add -t diskless -o none --no-name-check --no-ip-check -B memory=1 -n node02 one";
    let added =
        (0..TIMES).map(|_| timed(&node, add).and_then(|took| timed(&node, "gnt-instance remove -f one").map(|_| took)));
    measures.push(ms("gnt-instance add", added.collect::<Result<_, _>>()?, Some(1800.0)));
    let user = node.exec(["sh", "-c", "echo 'correct horse' | cardume rapi-user bench --role read"])?;
    ensure!(user.status.success(), "no user of the remote API: {}", user.stderr);
    let bulk = || {
        let options = "curl -fsSk -o /dev/null -w %{time_total} https://node01:5080/2/instances?bulk=1 -u".split(' ');
        let said = node.exec(options.chain(["bench:correct horse"]))?;
        let seconds = said.stdout.parse::<f64>().ok().filter(|_| said.status.success());
        anyhow::Ok(seconds.with_context(|| format!("curl says: {}", said.stderr))? * 1000.0)
    };
    measures.push(ms(
        "GET /2/instances?bulk=1, one curl",
        (0..TIMES).map(|_| bulk()).collect::<Result<_, _>>()?,
        Some(204.0),
    ));
    let (count, curl) =
        (CLIENTS * 5, "curl -fsSk -u 'bench:correct horse' -H 'Connection: close' -Z --parallel-immediate");
    let many = format!(
        "{curl} --parallel-max {CLIENTS} 'https://node01:5080/2/instances?bulk=1&reason=[1-{count}]' >/dev/null"
    );
    let many = node.exec(["sh", "-c", &many])?;
    ensure!(many.status.success(), "curl says: {}", many.stderr);
    measures.push(ms(
        "the same by eight clients, each",
        vec![many.elapsed.as_secs_f64() * 1000.0 / count as f64],
        Some(204.0),
    ));
    measures.push(Measure::of(
        "memory of daemon and guard (RSS), master",
        "MiB",
        vec![(node.usage()?.rss >> 20) as f64],
        None,
    ));
    measures.push(ms("the master's daemon killed, until a job is done", vec![restart(&node)?], None));
    lab.kill(&format!("node{nodes:02}"))?;
    measures.push(ms("gnt-instance list, from a node's death on", typed("gnt-instance list")?, Some(5200.0)));
    if nodes <= FEW {
        let verify = node.exec(["gnt-cluster", "verify"])?;
        ensure!(verify.stdout.contains("Hooks Results"), "verify did not come to its end: {}", verify.stderr);
        measures.push(ms("gnt-cluster verify after that", vec![verify.elapsed.as_secs_f64() * 1000.0], Some(66_700.0)));
    }
    lab.down()?;
    Ok(measures)
}

fn creation(number: u32, nodes: u8) -> serde_json::Result<Opcode> {
    let node = format!("node{:02}", number % u32::from(nodes) + 1);
    serde_json::from_value(json!({
        "OP_ID": "OP_INSTANCE_CREATE", "instance_name": format!("guest{number}"), "pnode": node,
        "disk_template": "diskless", "os_type": "none", "name_check": false, "ip_check": false,
        "disks": [], "nics": [], "beparams": {"memory": 1},
    }))
}

/// Queues a job for each and waits for all; milliseconds a job.
fn each_of(node: &Node, ops: &[Opcode]) -> anyhow::Result<f64> {
    let client = |ops: &[Opcode]| {
        let api = Api::of(node)?;
        let jobs = ops.iter().map(|op| submit(&api, op.clone())).collect::<anyhow::Result<Vec<_>>>()?;
        jobs.into_iter().try_for_each(|job| succeeds(&api, job))
    };
    let begun = Instant::now();
    thread::scope(|scope| {
        let clients: Vec<_> = ops.chunks(ops.len().div_ceil(CLIENTS)).map(|ops| scope.spawn(|| client(ops))).collect();
        clients
            .into_iter()
            .try_for_each(|client| client.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })?;
    Ok(begun.elapsed().as_secs_f64() * 1000.0 / ops.len() as f64)
}

/// Milliseconds from the death of a node's daemon until a job that is typed there has ended.
fn restart(node: &Node) -> anyhow::Result<f64> {
    let begun = Instant::now();
    node.kill_daemon()?;
    while let Err(error) = timed(node, "gnt-debug delay 0") {
        ensure!(begun.elapsed() < Duration::from_secs(120), error);
        thread::sleep(Duration::from_millis(20));
    }
    Ok(begun.elapsed().as_secs_f64() * 1000.0)
}
