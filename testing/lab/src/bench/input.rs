//! `cardume bench input`: how the daemon's CPU time and peak memory grow with the size of a request.
//!
//! Both have a part that does not depend on the size: for memory it is negative, since the allocator first reuses what it has
//! freed before. A ratio of two measurements therefore says little. The table shows the cost of each unit that was added since
//! the previous size instead. It is constant where growth is linear, and triples from row to row where growth is quadratic.

use std::fs;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use protocol::Opcode;
use protocol::wire::{Request, Submit};
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::CommonArgs;
use super::control::{no_op_opcode, wait_for_success};
use super::scale::{create_opcode, restart, run_batch};
use super::table::columns;
use crate::output::{print_line, write_json};
use crate::{Api, Config, Lab, Node, Output, Part};

/// A request is repeated until the daemon has used this much CPU time, because the kernel counts in 10 ms ticks.
const MIN_CPU_DURATION: Duration = Duration::from_millis(500);

/// Peak memory is the median of this many runs, each in a new daemon.
const MEMORY_RUNS: usize = 3;
/// A smaller difference between two peaks is within the noise of thread stacks, arenas and the kernel's RSS counters.
const MEMORY_RESOLUTION_KIB: u64 = 512;

/// A kind of input.
struct Kind {
    name: &'static str,
    /// A tenth, a third and all of about the most that the limits allow.
    sizes: [usize; 3],
    /// Instances in the cluster; `None` if that is the size. Does not decrease within [`KINDS`].
    instances: Option<u32>,
    /// Sends a request of the given size the given number of times, and waits for completion.
    send: fn(&Node, usize, usize) -> anyhow::Result<()>,
}

const KINDS: [Kind; 7] = [
    Kind {
        name: "parameters of a refused opcode",
        sizes: [12, 40, 120],
        instances: Some(100),
        send: refused_parameters,
    },
    Kind { name: "terms of a filter", sizes: [900, 3000, 9000], instances: Some(100), send: filter_terms },
    Kind { name: "opcodes of a job", sizes: [30, 100, 300], instances: Some(100), send: job_opcodes },
    Kind { name: "tags added and removed", sizes: [400, 1300, 4000], instances: Some(100), send: tags },
    Kind { name: "ranges of user ids", sizes: [1000, 3300, 10_000], instances: Some(100), send: uid_ranges },
    Kind { name: "fields of a query", sizes: [25, 80, 250], instances: Some(500), send: query_fields },
    Kind { name: "instances in a listing", sizes: [500, 1600, 5000], instances: None, send: listing },
];

#[derive(Serialize)]
struct Row {
    input: &'static str,
    size: usize,
    cpu_ms: f64,
    peak_kib: u64,
    /// The peak of each run, in ascending order.
    peaks_kib: Vec<u64>,
}

pub(super) fn run(args: &CommonArgs) -> anyhow::Result<ExitCode> {
    let lab = Lab::up(Config { nodes: 1, witness: false, ..args.config() })?;
    lab.form(&["--enabled-hypervisors=fake", "--master-netdev=br0", "--node-parameters=memory_percent=0"])?;
    let node = lab.node("node01")?;
    lab.run_checked("node01", "mkdir -p /var/lib/cardume/rapi; echo 'bench pw read' >/var/lib/cardume/rapi/users")?;
    let (mut rows, mut instances) = (Vec::new(), 0);
    for kind in &KINDS {
        for size in kind.sizes {
            let wanted = kind.instances.unwrap_or(size as u32);
            let creations =
                (instances + 1..=wanted).map(|number| create_opcode(number, 1)).collect::<Result<Vec<_>, _>>()?;
            creations.chunks(20).try_for_each(|batch| run_batch(&node, batch).map(drop))?;
            instances = wanted;
            let row = measure(&node, kind, size).with_context(|| format!("{size} {}", kind.name))?;
            print_line(&format!("{size} {}: {:.1} ms, +{} KiB", kind.name, row.cpu_ms, row.peak_kib));
            rows.push(row);
        }
    }
    lab.down()?;
    print_line(&format!("\n{}", table(&rows)));
    write_json(args.json.as_deref(), json!({"rows": rows}))?;
    Ok(ExitCode::SUCCESS)
}

fn measure(node: &Node, kind: &Kind, size: usize) -> anyhow::Result<Row> {
    let mut peaks_kib = (0..MEMORY_RUNS).map(|_| peak_growth_kib(node, kind, size)).collect::<Result<Vec<_>, _>>()?;
    peaks_kib.sort_unstable();
    let pid = node.daemon_pid()?.context("there is no daemon")?;
    let (cpu_before, mut sent) = (node.usage_of(&Part::Daemon)?.cpu, 1);
    (kind.send)(node, size, sent)?;
    loop {
        let cpu = node.usage_of(&Part::Daemon)?.cpu - cpu_before;
        if cpu >= MIN_CPU_DURATION {
            ensure!(node.daemon_pid()? == Some(pid), "the daemon was replaced");
            let cpu_ms = cpu.as_secs_f64() * 1000.0 / sent as f64;
            return Ok(Row { input: kind.name, size, cpu_ms, peak_kib: peaks_kib[MEMORY_RUNS / 2], peaks_kib });
        }
        (kind.send)(node, size, sent)?;
        sent *= 2;
    }
}

/// How much one request raises the peak RSS of a new daemon, without the pages of its program.
fn peak_growth_kib(node: &Node, kind: &Kind, size: usize) -> anyhow::Result<u64> {
    // Restart the daemon, so that it can't reuse memory freed after larger requests.
    node.exec(["gnt-job", "autoarchive", "all"])?;
    restart(node)?;
    // Starts the threads that such a request needs.
    (kind.send)(node, 1, 1)?;
    let pid = node.daemon_pid()?.context("there is no daemon")?;
    // Reset the peak RSS to the current RSS.
    fs::write(format!("/proc/{pid}/clear_refs"), "5")?;
    let base = peak_kib(pid)?;
    (kind.send)(node, size, 1)?;
    Ok(peak_kib(pid)?.saturating_sub(base))
}

/// The peak RSS, less the resident pages of files.
fn peak_kib(pid: i32) -> anyhow::Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let kib = |name| status.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok());
    let value = kib("VmHWM:").zip(kib("RssFile:")).map(|(peak, files): (u64, u64)| peak.saturating_sub(files));
    value.context("the kernel does not report VmHWM")
}

/// Formats the rows, each with its ratio to the previous row of the same kind.
fn table(rows: &[Row]) -> String {
    let header = ["Input", "Size", "CPU time", "Per added unit", "Peak memory", "Range", "Per added unit"];
    let mut lines = vec![header.map(str::to_owned)];
    for (index, row) in rows.iter().enumerate() {
        let before = rows[..index].last().filter(|before| before.input == row.input);
        let per_unit = |before: &Row, of: fn(&Row) -> f64| (of(row) - of(before)) / (row.size - before.size) as f64;
        let memory = |before: &Row| match row.peak_kib < before.peak_kib + MEMORY_RESOLUTION_KIB {
            true => "within noise".into(),
            false => format!("{:.2} KiB", per_unit(before, |row| row.peak_kib as f64)),
        };
        lines.push([
            row.input.into(),
            row.size.to_string(),
            format!("{:.1} ms", row.cpu_ms),
            before.map_or("-".into(), |before| format!("{:.1} µs", per_unit(before, |row| row.cpu_ms * 1000.0))),
            format!("+{} KiB", row.peak_kib),
            format!("{} to {}", row.peaks_kib[0], row.peaks_kib[MEMORY_RUNS - 1]),
            before.map_or("-".into(), memory),
        ]);
    }
    columns(&lines, 1..=6)
}

/// Sends a RAPI request `times` times on one connection. Every response must have the given status.
fn remote(node: &Node, method: &str, path: &str, body: &Value, times: usize, status: &str) -> anyhow::Result<()> {
    let line = format!(
        "curl -sSk -u bench:pw -X {method} -H Content-Type:application/json -d @- -o /dev/null -w %{{http_code}} \
         https://node01:5080{path}#[1-{times}]"
    );
    let Output { stdout, stderr, .. } = node.command(line.split(' ')).input(body.to_string()).output()?;
    ensure!(stdout == status.repeat(times), "the answers are not {status}: {stdout:.30} {stderr}");
    Ok(())
}

fn jobs(node: &Node, ops: Value, times: usize) -> anyhow::Result<()> {
    let (api, ops): (_, Vec<Opcode>) = (Api::of(node)?, serde_json::from_value(ops)?);
    let request = Request::Submit(Submit { ops, ..Submit::default() });
    (0..times).try_for_each(|_| wait_for_success(&api, api.call(&request)?))
}

fn refused_parameters(node: &Node, size: usize, times: usize) -> anyhow::Result<()> {
    let parameters: Map<_, _> = (0..size).map(|index| (format!("k{index}"), json!(vec![0; 800]))).collect();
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

fn listing(node: &Node, instances: usize, times: usize) -> anyhow::Result<()> {
    // The warm-up must be small, so it lists the one node.
    let path = if instances == 1 { "/2/nodes?bulk=1" } else { "/2/instances?bulk=1" };
    remote(node, "GET", path, &Value::Null, times, "200")
}

fn job_opcodes(node: &Node, size: usize, times: usize) -> anyhow::Result<()> {
    jobs(node, json!(vec![no_op_opcode(); size]), times)
}

fn tags(node: &Node, size: usize, times: usize) -> anyhow::Result<()> {
    let tags: Vec<String> = (0..size).map(|index| format!("tag{index}")).collect();
    let ops = ["OP_TAGS_SET", "OP_TAGS_DEL"].map(|id| json!({"OP_ID": id, "kind": "cluster", "tags": tags}));
    jobs(node, ops.into(), times)
}

fn uid_ranges(node: &Node, size: usize, times: usize) -> anyhow::Result<()> {
    let ranges: Vec<[usize; 2]> = (0..size).map(|index| [100_000 + 2 * index; 2]).collect();
    jobs(node, json!([{"OP_ID": "OP_CLUSTER_SET_PARAMS", "add_uids": ranges, "remove_uids": ranges}]), times)
}
