//! The scale test of `cardume bench control`: many instances on the `fake` hypervisor, as in the Ganeti measurement.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use protocol::Opcode;
use serde_json::json;

use super::ControlArgs;
use super::control::{no_op, no_op_opcode, submit, timed, wait_for_success};
use super::measure::{Measure, Peer};
use crate::output::print_line;
use crate::{Api, Config, Lab, Link, LinkFault, Node, Part};

/// The number of jobs queued at once, and of instances in the Ganeti measurement.
const BATCH: usize = 100;
/// The number of nodes in the Ganeti measurement.
pub(super) const NODES: u8 = 4;
/// Above this size, nodes on one host need long leases, and `verify` overflows the host's neighbour table.
const SMALL_CLUSTER_NODES: u8 = 16;
/// The number of voters in a large cluster.
const VOTERS: u8 = 5;
/// The number of nodes of a large cluster that are populated with instances at a time.
const CONNECTED_AT_ONCE: usize = 2;
/// How long a reconnected node may take to catch up with the Raft log.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(300);
/// How long the cluster may be without a master. A long lease makes elections slow.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(120);
const INSTANCE_LIST: &str = "/run/cardume/ssconf/ssconf_instance_list";
/// The number of concurrent clients.
const CLIENTS: usize = 8;
/// The number of samples per command.
const SAMPLES: usize = 10;

/// Pins the first key exchange of Debian's curl. With a host's P-384, it would take a third of each request.
pub(super) const CURL: &str = "curl -fsSk --curves X25519:prime256v1";

/// The measured commands, with Ganeti's time in milliseconds.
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
    print_line(&format!("Measuring with {nodes} nodes and {} instances of the hypervisor 'fake'.", args.instances));
    let lab = Lab::up(Config { nodes, witness: false, ..args.common.config() })?;
    let lease =
        format!("--lease={}", args.lease.unwrap_or(if nodes > SMALL_CLUSTER_NODES { 30_000 } else { model::LEASE_MS }));
    let init = [&lease, "--enabled-hypervisors=fake", "--master-netdev=br0", "--node-parameters=memory_percent=0"];
    let is_as_measured = nodes == NODES && args.instances as usize <= BATCH;
    let ms = |name, samples, peer: Option<f64>| {
        let peer = peer.filter(|_| is_as_measured).map(|value| Peer { value, remark: "with up to 100 instances" });
        Measure::of(name, "ms", samples, peer).faster_by(20.0)
    };

    let creations = (1..=args.instances).map(|number| create_opcode(number, nodes)).collect::<Result<Vec<_>, _>>()?;
    let mut measures = Vec::new();
    if nodes > SMALL_CLUSTER_NODES {
        build_large_cluster(&lab, &init, nodes, &creations)?;
    } else {
        lab.form(&init)?;
        let node = lab.node("node01")?;
        let created = creations.chunks(BATCH).map(|batch| run_batch(&node, batch)).collect::<anyhow::Result<_>>()?;
        measures.push(ms("instances made 100 at a time, each", created, Some(1927.0)));
    }
    // On a loaded host, a slow Raft log can move the master role at any time.
    let master = || anyhow::Ok(lab.node(&lab.wait_for_master("node01", ELECTION_TIMEOUT)?)?);
    let sample_command = |line| (0..SAMPLES).map(|_| timed(&master()?, line)).collect::<anyhow::Result<Vec<_>>>();
    let each = run_batch(&master()?, &vec![no_op_opcode(); BATCH])?;
    measures.push(ms("no-op jobs 100 at a time, each", vec![each], Some(632.0)).faster_by(100.0));
    let api = Api::of(&master()?)?;
    let jobs = (0..SAMPLES).map(|_| no_op(&api)).collect::<anyhow::Result<_>>()?;
    measures.push(ms("no-op job, submitted to success", jobs, Some(940.0)).at_most(50.0));
    // In a large cluster, the target after a node failure is in addition to this time.
    let mut usual_list_ms = 0.0;
    for (line, peer) in
        COMMANDS.into_iter().filter(|(line, _)| nodes <= SMALL_CLUSTER_NODES || !line.ends_with("verify"))
    {
        let mut measure = ms(line, sample_command(line)?, peer);
        if line == "gnt-instance list" && !is_as_measured {
            usual_list_ms = measure.median.round();
            measure = measure.at_most(200.0);
        }
        measures.push(measure);
    }
    let add = "gnt-instance add -t diskless -o none --no-name-check --no-ip-check -B memory=1 -n node02 one";
    let added = (0..SAMPLES)
        .map(|_| timed(&master()?, add).and_then(|took| timed(&master()?, "gnt-instance remove -f one").map(|_| took)));
    measures.push(ms("gnt-instance add", added.collect::<Result<_, _>>()?, Some(1800.0)));
    let node = master()?;
    let host = &node.name;
    lab.run_checked(host, "echo 'correct horse' | cardume rapi-user bench --role read")?;
    let get = |path: &str| {
        let line = format!("{CURL} -o /dev/null -w %{{time_total}} https://{host}:5080{path} -u");
        let output = node.exec(line.split(' ').chain(["bench:correct horse"]))?;
        let seconds = output.stdout.parse::<f64>().ok().filter(|_| output.status.success());
        anyhow::Ok(seconds.with_context(|| format!("curl says: {}", output.stderr))? * 1000.0)
    };
    for (name, path, peer) in [
        ("GET /version: curl and TLS alone", "/version", None),
        ("GET /2/instances?bulk=1, one curl", "/2/instances?bulk=1", Some(204.0)),
    ] {
        measures.push(ms(name, (0..SAMPLES).map(|_| get(path)).collect::<Result<_, _>>()?, peer));
    }
    let count = CLIENTS * 5;
    let many = format!(
        "{CURL} -u 'bench:correct horse' -H 'Connection: close' -Z --parallel-immediate --parallel-max {CLIENTS} \
         'https://{host}:5080/2/instances?bulk=1&reason=[1-{count}]' >/dev/null"
    );
    let each = super::ms(node.command(["sh", "-c", &many]).checked()?.elapsed) / count as f64;
    measures.push(ms("the same by eight clients, each", vec![each], Some(204.0)));
    let mib = |name, bytes: u64| Measure::of(name, "MiB", vec![(bytes >> 20) as f64], None);
    let node = master()?;
    measures.push(mib("memory of the daemon (RSS), master", node.usage_of(&Part::Daemon)?.rss));
    let memory = mib("memory of all processes, each page once, master", node.resident()?);
    // 50 MB.
    measures.push(if is_as_measured { memory.at_most(47.0) } else { memory });
    let (loaded, working) = restart(&node)?;
    measures.push(ms("the master's daemon killed, until it has the state again", vec![loaded], None));
    measures.push(ms("the same, until a master is elected and a job is done", vec![working], None).at_most(2000.0));
    // Any voter may have won that election, and the master's death would add another.
    let asked = master()?;
    lab.kill(&name(if asked.name == name(nodes) { nodes - 1 } else { nodes }))?;
    // No master is awaited here, so that the time without one is measured.
    let listings = (0..SAMPLES).map(|_| timed(&asked, "gnt-instance list")).collect::<anyhow::Result<_>>()?;
    measures.push(
        ms("gnt-instance list, from a node's death on", listings, Some(5200.0)).always_at_most(1000.0 + usual_list_ms),
    );
    if nodes <= SMALL_CLUSTER_NODES {
        let verify = asked.exec(["gnt-cluster", "verify"])?;
        ensure!(verify.stdout.contains("Hooks Results"), "verify did not finish: {}", verify.stderr);
        measures.push(ms("gnt-cluster verify after that", vec![verify.elapsed.as_secs_f64() * 1000.0], Some(66_700.0)));
    }
    lab.down()?;
    Ok(measures)
}

fn name(node: impl Into<u32>) -> String {
    format!("node{:02}", node.into())
}

/// Builds a large cluster with its instances. On a single host each Raft entry costs CPU time in every follower, so
/// most nodes are unplugged while others are populated.
fn build_large_cluster(lab: &Lab, init: &[&str], nodes: u8, creations: &[Opcode]) -> anyhow::Result<()> {
    let master = lab.node("node01")?;
    lab.form_of(&[name(1u8)], init)?;
    timed(&master, "cardume ha disarm")?;
    for node in (2..=nodes).map(name) {
        lab.wait_for_daemon(&node)?;
        lab.add_node("node01", &node, &[])?;
    }
    lab.wait_for_voters("node01", VOTERS.into())?;
    print_line(&format!("{nodes} nodes have joined."));
    let voters = Api::of(&master)?.status()?.voters;
    let others: Vec<String> = (1..=nodes).map(name).filter(|node| !voters.contains(node)).collect();
    let unplug = |some: &[String]| some.iter().try_for_each(|node| lab.cut(node, Link::Both, LinkFault::Both));
    let plug = |some: &[String], instances: usize| {
        let has_all = format!("until [ $(wc -l <{INSTANCE_LIST}) = {instances} ]; do sleep 0.2; done");
        some.iter().try_for_each(|node| lab.heal(node))?;
        some.iter().try_for_each(|node| {
            lab.node(node)?.command(["sh", "-c", &has_all]).timeout(CATCH_UP_TIMEOUT).output().map(drop)
        })
    };
    let create = |some: &[String]| {
        let is_theirs = |op: &&Opcode| matches!(op, Opcode::InstanceCreate(op) if op.pnode.as_ref().is_some_and(|node| some.contains(node)));
        let theirs: Vec<Opcode> = creations.iter().filter(is_theirs).cloned().collect();
        theirs.chunks(BATCH).try_for_each(|batch| run_batch(&master, batch).map(drop))?;
        timed(&master, "gnt-job autoarchive all").map(|_| theirs.len())
    };
    unplug(&others)?;
    let mut created_count = create(&Vec::from_iter(voters))?;
    for some in others.chunks(CONNECTED_AT_ONCE) {
        plug(some, created_count)?;
        created_count += create(some)?;
        unplug(some)?;
        print_line(&format!("{created_count} instances created."));
    }
    for some in others.chunks(SMALL_CLUSTER_NODES.into()) {
        plug(some, created_count)?;
        print_line(&format!("{} more nodes reconnected.", some.len()));
    }
    timed(&master, "cardume ha arm")?;
    // The lab's own timeout is no longer than this cluster's lease.
    crate::wait::eventually("the nodes are armed", CATCH_UP_TIMEOUT, || Ok(lab.wait_for_arming("node01")?))
}

pub(super) fn create_opcode(number: u32, nodes: u8) -> serde_json::Result<Opcode> {
    let node = name((number - 1) % u32::from(nodes) + 1);
    serde_json::from_value(json!({
        "OP_ID": "OP_INSTANCE_CREATE", "instance_name": format!("guest{number}"), "pnode": node,
        "disk_template": "diskless", "os_type": "none", "name_check": false, "ip_check": false,
        "disks": [], "nics": [], "beparams": {"memory": 1},
    }))
}

/// Submits one job per opcode, waits for all, and returns the milliseconds per job.
pub(super) fn run_batch(node: &Node, ops: &[Opcode]) -> anyhow::Result<f64> {
    let client = |ops: &[Opcode]| {
        let api = Api::of(node)?;
        let jobs = ops.iter().map(|op| submit(&api, op.clone())).collect::<anyhow::Result<Vec<_>>>()?;
        jobs.into_iter().try_for_each(|job| wait_for_success(&api, job))
    };
    let start = Instant::now();
    thread::scope(|scope| {
        let clients: Vec<_> =
            ops.chunks(ops.len().div_ceil(CLIENTS).max(1)).map(|ops| scope.spawn(|| client(ops))).collect();
        clients
            .into_iter()
            .try_for_each(|client| client.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })?;
    Ok(start.elapsed().as_secs_f64() * 1000.0 / ops.len() as f64)
}

/// Kills a node's daemon. Returns the milliseconds until its successor has loaded the state, and until a job submitted
/// there has finished. The second figure includes an election, whose duration scales with the lease.
pub(super) fn restart(node: &Node) -> anyhow::Result<(f64, f64)> {
    let start = Instant::now();
    let until = |works: &dyn Fn() -> anyhow::Result<()>| {
        while let Err(error) = works() {
            ensure!(start.elapsed() < ELECTION_TIMEOUT, error);
            thread::sleep(Duration::from_millis(20));
        }
        Ok(start.elapsed().as_secs_f64() * 1000.0)
    };
    let api = Api::of(node)?;
    node.kill_daemon()?;
    let loaded = until(&|| api.status()?.cluster.map(drop).context("the daemon knows no cluster"))?;
    Ok((loaded, until(&|| timed(node, "gnt-debug delay 0").map(drop))?))
}
