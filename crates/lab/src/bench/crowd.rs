//! The part of `cardume bench control` with four nodes and many instances, of the hypervisor `fake` as Ganeti's were.

use std::time::Instant;

use anyhow::{Context as _, ensure};
use opcodes::Opcode;
use serde_json::json;

use super::ControlArgs;
use super::control::{nothing, say, submit, succeeds, timed};
use super::table::{Measure, Peer};
use crate::{Api, Config, Lab};

/// Jobs that are queued at once, and the instances with which Ganeti was measured.
const BATCH: usize = 100;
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
    say(&format!("Measuring with four nodes and {} instances of the hypervisor 'fake'.", args.instances));
    let lab = Lab::up(Config { dir: args.dir.clone(), nodes: 4, witness: false, ..Config::default() })?;
    lab.form(&["--enabled-hypervisors=fake", "--master-netdev=br0"])?;
    let node = lab.node("node01")?;
    let api = Api::of(&node)?;
    let ms = |name, samples, peer: Option<f64>| {
        Measure::of(name, "ms", samples, peer.map(|value| Peer { value, remark: "with up to 100 instances" }))
    };
    let typed = |line| (0..TIMES).map(|_| timed(&node, line)).collect::<anyhow::Result<Vec<_>>>();

    let creations = (1..=args.instances).map(creation).collect::<Result<Vec<_>, _>>()?;
    let created = creations.chunks(BATCH).map(|batch| each_of(&api, batch)).collect::<anyhow::Result<_>>()?;
    let mut measures = vec![
        ms("instances made 100 at a time, each", created, Some(1927.0)),
        ms("no-op jobs 100 at a time, each", vec![each_of(&api, &vec![nothing(); BATCH])?], Some(632.0)),
    ];
    for (line, peer) in COMMANDS {
        measures.push(ms(line, typed(line)?, peer));
    }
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
    measures.push(Measure::of(
        "memory of daemon and guard (RSS), master",
        "MiB",
        vec![(node.usage()?.rss >> 20) as f64],
        None,
    ));
    lab.kill("node04")?;
    measures.push(ms("gnt-instance list, from a node's death on", typed("gnt-instance list")?, None));
    lab.down()?;
    Ok(measures)
}

fn creation(number: u32) -> serde_json::Result<Opcode> {
    serde_json::from_value(json!({
        "OP_ID": "OP_INSTANCE_CREATE", "instance_name": format!("guest{number}"), "pnode": format!("node0{}", number % 4 + 1),
        "disk_template": "diskless", "os_type": "none", "no_install": true, "name_check": false, "ip_check": false,
        "disks": [], "nics": [], "beparams": {"memory": 1},
    }))
}

/// Queues a job for each and waits for all; milliseconds a job.
fn each_of(api: &Api, ops: &[Opcode]) -> anyhow::Result<f64> {
    let begun = Instant::now();
    let jobs = ops.iter().map(|op| submit(api, op.clone())).collect::<anyhow::Result<Vec<_>>>()?;
    jobs.into_iter().try_for_each(|job| succeeds(api, job))?;
    Ok(begun.elapsed().as_secs_f64() * 1000.0 / ops.len() as f64)
}
