//! `cardume bench input`: how the daemon's CPU time and peak memory grow with the size of a request.

use std::fs;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use protocol::Opcode;
use protocol::wire::{Request, Submit};
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::InputArgs;
use super::control::{nothing, say, succeeds};
use super::crowd::{creation, each_of, restart};
use super::table::columns;
use crate::{Api, Config, Lab, Node, Part};

/// A request is repeated until the daemon has used this much: the kernel counts in hundredths of a second.
const MEASURED_CPU: Duration = Duration::from_millis(500);

/// A kind of input. Its first size is the usual one, and each further one is ten times as large.
struct Kind {
    name: &'static str,
    sizes: &'static [usize],
    /// Sends a request of some size so many times, and waits for what it causes.
    send: fn(&Node, usize, usize) -> anyhow::Result<()>,
}

const KINDS: [Kind; 7] = [
    Kind { name: "parameters of a refused opcode", sizes: &[10, 100], send: refused_parameters },
    Kind { name: "fields of a query", sizes: &[20, 200], send: query_fields },
    Kind { name: "terms of a filter", sizes: &[9, 90, 900, 9000], send: filter_terms },
    Kind { name: "opcodes of a job", sizes: &[3, 30, 300], send: job_opcodes },
    Kind { name: "tags added and removed", sizes: &[10, 100, 1000], send: tags },
    Kind { name: "ranges of user ids", sizes: &[10, 100, 1000, 10_000], send: uid_ranges },
    Kind { name: INSTANCES, sizes: &[100, 1000], send: listing },
];

/// The one kind whose size is that of the cluster. The others are measured with its first size.
const INSTANCES: &str = "instances in a listing";

#[derive(Serialize)]
struct Row {
    input: &'static str,
    size: usize,
    cpu_ms: f64,
    peak_kib: u64,
}

pub(super) fn run(args: &InputArgs) -> anyhow::Result<ExitCode> {
    let lab = Lab::up(Config { dir: args.dir.clone(), nodes: 1, witness: false, ..Config::default() })?;
    lab.form(&["--enabled-hypervisors=fake", "--master-netdev=br0", "--node-parameters=memory_percent=0"])?;
    let node = lab.node("node01")?;
    let user =
        node.exec(["sh", "-c", "mkdir -p /var/lib/cardume/rapi; echo 'bench pw read' >/var/lib/cardume/rapi/users"])?;
    ensure!(user.status.success(), "no user of the remote API: {}", user.stderr);
    let (mut rows, mut instances) = (Vec::new(), 0);
    for kind in &KINDS {
        for &size in kind.sizes {
            let wanted = if kind.name == INSTANCES { size as u32 } else { 100 };
            let creations =
                (instances + 1..=wanted).map(|number| creation(number, 1)).collect::<Result<Vec<_>, _>>()?;
            creations.chunks(20).try_for_each(|batch| each_of(&node, batch).map(drop))?;
            instances = wanted;
            let row = measure(&node, kind, size).with_context(|| format!("{size} {}", kind.name))?;
            say(&format!("{size} {}: {:.1} ms, +{} KiB", kind.name, row.cpu_ms, row.peak_kib));
            rows.push(row);
        }
    }
    lab.down()?;
    say(&format!("\n{}", table(&rows)));
    if let Some(path) = &args.json {
        let report = json!({"machine": crate::machine::describe(), "rows": rows});
        fs::write(path, format!("{report:#}\n")).with_context(|| format!("can't write {}", path.display()))?;
    }
    Ok(ExitCode::SUCCESS)
}

fn measure(node: &Node, kind: &Kind, size: usize) -> anyhow::Result<Row> {
    // A new daemon has no freed memory of larger requests to use again.
    node.exec(["gnt-job", "autoarchive", "all"])?;
    restart(node)?;
    (kind.send)(node, kind.sizes[0], 1)?;
    let pid = node.daemon_pid()?.context("there is no daemon")?;
    // Sets the peak to what the process has now.
    fs::write(format!("/proc/{pid}/clear_refs"), "5")?;
    let (base, begun) = (peak_kib(pid)?, node.usage_of(&Part::Daemon)?.cpu);
    (kind.send)(node, size, 1)?;
    let (peak_kib, mut sent) = (peak_kib(pid)?.saturating_sub(base), 1);
    loop {
        let cpu = node.usage_of(&Part::Daemon)?.cpu - begun;
        if cpu >= MEASURED_CPU {
            ensure!(node.daemon_pid()? == Some(pid), "the daemon was replaced");
            return Ok(Row { input: kind.name, size, cpu_ms: cpu.as_secs_f64() * 1000.0 / sent as f64, peak_kib });
        }
        (kind.send)(node, size, sent)?;
        sent *= 2;
    }
}

fn peak_kib(pid: i32) -> anyhow::Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let value = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next()?.parse().ok());
    value.context("the kernel tells no peak of memory")
}

/// Each row beside the one before it, if that is of the same kind.
fn table(rows: &[Row]) -> String {
    let mut lines = vec![["Input", "Size", "CPU time", "Ratio", "Peak memory", "Ratio"].map(str::to_owned)];
    for (index, row) in rows.iter().enumerate() {
        let before = rows[..index].last().filter(|before| before.input == row.input);
        let ratio = |of: fn(&Row) -> f64| {
            before
                .filter(|before| of(before) > 0.0)
                .map_or("-".into(), |before| format!("{:.1}x", of(row) / of(before)))
        };
        lines.push([
            row.input.into(),
            row.size.to_string(),
            format!("{:.1} ms", row.cpu_ms),
            ratio(|row| row.cpu_ms),
            format!("+{} KiB", row.peak_kib),
            ratio(|row| row.peak_kib as f64),
        ]);
    }
    columns(&lines, 1..=5)
}

/// Asks the remote API so many times on one connection. Each answer has to have this status.
fn remote(node: &Node, method: &str, path: &str, body: &Value, times: usize, status: &str) -> anyhow::Result<()> {
    let line = format!(
        "curl -sSk -u bench:pw -X {method} -H Content-Type:application/json -d @- -o /dev/null -w %{{http_code}} \
         https://node01:5080{path}#[1-{times}]"
    );
    let said = node.command(line.split(' ')).input(body.to_string()).output()?;
    ensure!(said.stdout == status.repeat(times), "the answers are not {status}: {:.30} {}", said.stdout, said.stderr);
    Ok(())
}

fn jobs(node: &Node, ops: Value, times: usize) -> anyhow::Result<()> {
    let (api, ops): (_, Vec<Opcode>) = (Api::of(node)?, serde_json::from_value(ops)?);
    let request = Request::Submit(Submit { ops, ..Submit::default() });
    (0..times).try_for_each(|_| succeeds(&api, api.call(&request)?))
}

fn refused_parameters(node: &Node, size: usize, times: usize) -> anyhow::Result<()> {
    let parameters: Map<_, _> = (0..size).map(|index| (format!("k{index}"), json!(vec![0; 100]))).collect();
    remote(node, "GET", "/2/nodes/node01/storage", &parameters.into(), times, "400")
}

fn query_fields(node: &Node, size: usize, times: usize) -> anyhow::Result<()> {
    let fields: Vec<String> = (0..size).map(|index| format!("disk.size/{index}")).collect();
    remote(node, "PUT", "/2/query/instance", &json!({"fields": fields}), times, "200")
}

fn filter_terms(node: &Node, size: usize, times: usize) -> anyhow::Result<()> {
    let terms = (0..size).map(|index| json!(["=", "name", format!("vm{index}")]));
    let filter: Vec<Value> = std::iter::once(json!("|")).chain(terms).collect();
    remote(node, "PUT", "/2/query/instance", &json!({"fields": ["name"], "qfilter": filter}), times, "200")
}

fn listing(node: &Node, _instances: usize, times: usize) -> anyhow::Result<()> {
    remote(node, "GET", "/2/instances?bulk=1", &Value::Null, times, "200")
}

fn job_opcodes(node: &Node, size: usize, times: usize) -> anyhow::Result<()> {
    jobs(node, json!(vec![nothing(); size]), times)
}

fn tags(node: &Node, size: usize, times: usize) -> anyhow::Result<()> {
    let tags: Vec<String> = (0..size).map(|index| format!("tag{index}")).collect();
    jobs(
        node,
        ["OP_TAGS_SET", "OP_TAGS_DEL"].map(|id| json!({"OP_ID": id, "kind": "cluster", "tags": tags})).into(),
        times,
    )
}

fn uid_ranges(node: &Node, size: usize, times: usize) -> anyhow::Result<()> {
    let ranges: Vec<[usize; 2]> = (0..size).map(|index| [100_000 + 2 * index; 2]).collect();
    jobs(node, json!([{"OP_ID": "OP_CLUSTER_SET_PARAMS", "add_uids": ranges, "remove_uids": ranges}]), times)
}
