//! `cardume bench balance`: our search and Ganeti's `hbal` on the same generated clusters. It needs no lab.
//!
//! `hbal` scores both results. Times are CPU times, so other work on the machine matters little.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::process::{Command, ExitCode};

use anyhow::{Context as _, ensure};
use clap::Args;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike as _;
use placement::balance::MIN_GAIN;
use placement::layout::{Guest, Layout, Position, Server};
use placement::search::Search;
use seeded::Rng;
use serde::Serialize;
use serde_json::json;

use super::CommonArgs;
use super::table::{at_least, columns, verdict};
use crate::output::{print_line, write_json};

/// All nodes have the same number of CPUs, because `hbal` does not divide a node's load by it.
const CPUS: i64 = 64;
/// Ganeti's default policy.
const VCPU_RATIO: i64 = 4;
const SPINDLE_RATIO: i64 = 32;
/// The number of moves in the large cluster.
const FIRST_MOVES: usize = 20;

#[derive(Debug, Args)]
pub(super) struct BalanceArgs {
    /// Number of clusters with 20 nodes
    #[arg(long, value_name = "N", default_value_t = 5)]
    runs: u64,
    /// CPU seconds after which hbal is stopped in the cluster with 100 nodes; 0 skips that cluster
    #[arg(long, value_name = "N", default_value_t = 120)]
    seconds: u32,
    /// The program hbal, which scripts/htools.sh unpacks
    #[arg(long, value_name = "FILE", default_value = "/var/cache/cardume/htools/hbal")]
    hbal: PathBuf,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Serialize)]
struct Outcome {
    program: &'static str,
    moves: usize,
    /// `None` if `hbal` was stopped before it printed anything.
    score: Option<f64>,
    cpu_s: f64,
}

struct Cluster<'a> {
    args: &'a BalanceArgs,
    servers: Vec<Server>,
    layout: Layout,
}

fn cpu_seconds(who: UsageWho) -> anyhow::Result<f64> {
    let usage = getrusage(who)?;
    Ok((usage.user_time() + usage.system_time()).num_microseconds() as f64 / 1e6)
}

impl<'a> Cluster<'a> {
    /// Puts mirrored instances on random nodes of three sizes. A tenth of the nodes is empty, as if just added.
    fn generate(args: &'a BalanceArgs, nodes: u64, instances: u64, seed: u64) -> Self {
        let mut rng = Rng::scrambled(seed);
        let server = |_| {
            let slots = (instances / nodes * rng.range(3, 6)) as i64;
            Server {
                group: 0,
                is_open: true,
                memory_mib: slots * 4096,
                max_memory_mib: slots * 4096,
                cpus: CPUS,
                max_vcpus: CPUS * VCPU_RATIO,
                max_spindles: 8 * SPINDLE_RATIO,
                disk_mib: vec![slots * 102_400],
            }
        };
        let servers: Vec<Server> = (0..nodes).map(server).collect();
        let used = nodes - nodes / 10;
        let guest = |_| {
            let (memory_mib, vcpus) = (1024 << rng.range(0, 4), 1 << rng.range(0, 3));
            let (load, disk_mib) = (vcpus * rng.range(10, 600) as i64, vec![1024 * rng.range(10, 100) as i64]);
            let size = Guest { memory_mib, reserve_mib: memory_mib, vcpus, load, disk_mib, ..Guest::default() };
            let primary = rng.range(0, used);
            let secondary = (primary + rng.range(1, used)) % used;
            (Guest { spindles: 1, is_movable: true, ..size }, Position::new(primary as usize, Some(secondary as usize)))
        };
        Self { args, layout: Layout::new(servers.clone(), &[], (0..instances).map(guest).collect()), servers }
    }

    /// Writes a layout in the text format of htools, and its instances' loads.
    fn write(&self, layout: &Layout) -> anyhow::Result<[PathBuf; 2]> {
        let (mut text, mut loads) = (String::from("default|g|preferred||\n\n"), String::new());
        for (node, Server { memory_mib, disk_mib, max_spindles, .. }) in self.servers.iter().enumerate() {
            let disk_mib = disk_mib[0];
            let here = || layout.guests().iter().filter(|(_, at)| at.nodes().any(|it| it == node));
            let running: i64 = here().filter(|(_, at)| at.primary == node).map(|(it, _)| it.memory_mib).sum();
            let stored: i64 = here().map(|(it, _)| it.disk_mib[0]).sum();
            let (free, space, spindles) = (memory_mib - running, disk_mib - stored, max_spindles / SPINDLE_RATIO);
            writeln!(
                text,
                "n{node}|{memory_mib}|0|{free}|{disk_mib}|{space}|{CPUS}|N|g|{spindles}||N|{spindles}|0|1.0"
            )?;
        }
        text.push('\n');
        for (index, (Guest { memory_mib, disk_mib, vcpus, load, .. }, at)) in layout.guests().iter().enumerate() {
            let disk_mib = disk_mib[0];
            let nodes: Vec<String> = at.nodes().map(|node| format!("n{node}")).collect();
            writeln!(text, "i{index}|{memory_mib}|{disk_mib}|{vcpus}|running|Y|{}|drbd||1|-|N", nodes.join("|"))?;
            writeln!(loads, "i{index} {:.9} 0 0 0", *load as f64 / 1000.0 / CPUS as f64)?;
        }
        let paths = ["hbal-cluster.txt", "hbal-loads.txt"].map(|name| self.args.common.dir.join(name));
        std::fs::create_dir_all(&self.args.common.dir)?;
        std::fs::write(&paths[0], text + "\n\n")?;
        std::fs::write(&paths[1], loads)?;
        Ok(paths)
    }

    /// Runs `hbal`. If it is stopped after `cpu_s`, the outcome has the moves that it had printed.
    fn hbal(&self, layout: &Layout, max_moves: Option<usize>, cpu_s: Option<u32>) -> anyhow::Result<Outcome> {
        let paths = self.write(layout)?;
        let mut command = Command::new("prlimit");
        command.arg("--core=0").args(cpu_s.map(|it| format!("--cpu={it}"))).arg(&self.args.hbal);
        command
            .arg("-t")
            .arg(&paths[0])
            .arg("-U")
            .arg(&paths[1])
            .args(max_moves.map(|it| format!("--max-length={it}")));
        let before = cpu_seconds(UsageWho::RUSAGE_CHILDREN)?;
        let output = command.output().context("cannot run prlimit")?;
        let used = cpu_seconds(UsageWho::RUSAGE_CHILDREN)? - before;
        paths.iter().try_for_each(std::fs::remove_file)?;
        let was_stopped = cpu_s.is_some() && output.status.code().is_none();
        ensure!(output.status.success() || was_stopped, "hbal failed: {}", String::from_utf8_lossy(&output.stderr));
        let text = String::from_utf8_lossy(&output.stdout);
        // A move reads "1. i7 n1:n3 => n3:n2 2.07418839 a=f r:n2".
        let scores: Vec<&str> =
            text.lines().filter_map(|it| it.split_once("=>")?.1.split_whitespace().nth(1)).collect();
        let score = scores.last().copied().or_else(|| text.lines().find_map(|it| it.strip_prefix("Initial score: ")));
        let score = score.map(str::parse).transpose()?;
        ensure!(score.is_some() || was_stopped, "hbal printed no score: {text}");
        Ok(Outcome {
            program: if was_stopped { "hbal, stopped" } else { "hbal" },
            moves: scores.len(),
            score,
            cpu_s: used,
        })
    }

    fn ours(&self, program: &'static str, max_moves: usize, min_gain: f64) -> anyhow::Result<Outcome> {
        let before = cpu_seconds(UsageWho::RUSAGE_SELF)?;
        let mut layout = Layout::new(self.servers.clone(), &[], self.layout.guests().to_vec());
        let steps = Search { max_moves, disk_moves: true, min_gain, allows: &|_, _| true }.run(&mut layout);
        let cpu_s = cpu_seconds(UsageWho::RUSAGE_SELF)? - before;
        let moves = steps.iter().map(|step| step.moves.len()).sum();
        Ok(Outcome { program, moves, cpu_s, ..self.hbal(&layout, Some(0), None)? })
    }

    /// Prints the outcomes below the initial score, and returns all as JSON. The target is that of the last one.
    fn report(&self, mut outcomes: Vec<Outcome>, target: String) -> anyhow::Result<serde_json::Value> {
        outcomes.insert(0, Outcome { program: "hbal, only reading", ..self.hbal(&self.layout, Some(0), None)? });
        let (nodes, instances) = (self.servers.len(), self.layout.guests().len());
        let mut rows = vec![
            [&format!("{nodes} nodes, {instances} instances"), "Moves", "Score", "CPU", "Target"].map(str::to_owned),
        ];
        for Outcome { program, moves, score, cpu_s } in &outcomes {
            let score = score.map_or("-".to_owned(), |it| format!("{it:.5}"));
            rows.push([program.to_string(), moves.to_string(), score, format!("{cpu_s:.2} s"), String::new()]);
        }
        rows[outcomes.len()][4] = target;
        print_line(&columns(&rows, 1..=3));
        Ok(json!({"nodes": nodes, "instances": instances, "outcomes": outcomes}))
    }
}

pub(super) fn run(args: &BalanceArgs) -> anyhow::Result<ExitCode> {
    ensure!(args.hbal.exists(), "{} does not exist; run scripts/htools.sh, or give --hbal", args.hbal.display());
    print_line("All scores are hbal's; lower is better.\n");
    let mut clusters = Vec::new();
    for seed in 0..args.runs {
        let cluster = Cluster::generate(args, 20, 200, seed);
        let peer = cluster.hbal(&cluster.layout, None, None)?;
        let as_many = cluster.ours("Cardume, as many moves", peer.moves, MIN_GAIN)?;
        let ours = cluster.ours("Cardume", usize::MAX, MIN_GAIN)?;
        let is_met = ours.score.zip(peer.score).is_some_and(|(ours, peer)| ours <= peer);
        clusters.push(cluster.report(vec![peer, as_many, ours], format!("a score no worse: {}", verdict(is_met)))?);
    }
    if args.seconds > 0 {
        let cluster = Cluster::generate(args, 100, 5000, 0);
        let peer = cluster.hbal(&cluster.layout, Some(FIRST_MOVES), Some(args.seconds))?;
        let ours = cluster.ours("Cardume", FIRST_MOVES, MIN_GAIN)?;
        let (bound, ratio) = (if peer.moves < ours.moves { "more than " } else { "" }, peer.cpu_s / ours.cpu_s);
        clusters.push(cluster.report(vec![peer, ours], format!("speed-up {}", at_least(ratio, 10.0)))?);
        print_line(&format!("For the first {FIRST_MOVES} moves, hbal needs {bound}{ratio:.0} times the CPU time."));
    }
    write_json(args.common.json.as_deref(), json!({ "clusters": clusters }))?;
    Ok(ExitCode::SUCCESS)
}
