//! `cardume sim`: runs the same simulations as the tests, with any number of seeds.

use std::io::{IsTerminal, Write};
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context;
use clap::{Args, Subcommand};
use lab::bench::table::columns;
use parking_lot::Mutex;
use sim::cluster::{MAX_NODES, Plan};
use sim::disaster::{ALL, Disaster};

use self::leases::Leases;

mod leases;

/// Arguments of `cardume sim`.
#[derive(Args)]
pub struct SimArgs {
    #[command(subcommand)]
    what: What,
}

#[derive(Subcommand)]
enum What {
    /// Simulate one mirrored disk on two or three nodes, under crashes, power failures, partitions and migrations.
    Mirror {
        /// Number of replicas [default: alternate between 2 and 3].
        #[arg(long, value_parser = clap::value_parser!(u8).range(2..=3))]
        replicas: Option<u8>,
        /// Print a trace to standard error. Meant for a single seed.
        #[arg(long)]
        trace: bool,
        #[command(flatten)]
        runs: Runs,
    },
    /// Simulate a whole cluster: leases, node failures, takeovers, jobs and mirrored disks.
    Ha {
        /// Use the real Raft implementation instead of an oracle. Slower, but finds more.
        #[arg(long)]
        consensus: bool,
        /// Number of nodes. With three or more, even seeds make one a witness [default: 2 to 9, by seed].
        #[arg(long, value_parser = clap::value_parser!(u8).range(2..=MAX_NODES as i64))]
        nodes: Option<u8>,
        /// Print a trace to standard error. Meant for a single seed.
        #[arg(long)]
        trace: bool,
        #[command(flatten)]
        runs: Runs,
    },
    /// Simulate two sites that update, test, hand over and promote a standby copy, under power failures.
    Standby {
        /// Print a trace to standard error. Meant for a single seed.
        #[arg(long)]
        trace: bool,
        #[command(flatten)]
        runs: Runs,
    },
    /// Measure guest pauses and false failovers under packet loss and CPU contention, with two nodes and a witness.
    Leases(Leases),
    /// Measure how early the failure detector prepares a takeover, and how often it does so needlessly.
    Suspicion(Leases),
    /// Replay a published outage of another system. Without a name, list them.
    Disaster {
        /// The outage to replay, or "all".
        name: Option<String>,
        /// Seed for delays, clocks and guest I/O.
        #[arg(long, default_value_t = 0)]
        seed: u64,
    },
}

/// The seeds to run, and the output format.
#[derive(Args)]
struct Runs {
    /// Number of seeds; each is one run.
    #[arg(long, default_value_t = 1000)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

/// The statistics of a run, or its violation.
type Outcome = Result<RunCounts, String>;

/// The simulated microseconds and the named counters of a run.
struct RunCounts {
    micros: u64,
    numbers: Vec<(&'static str, u64)>,
}

/// Executes a `sim` command.
pub fn run(args: SimArgs) -> anyhow::Result<ExitCode> {
    match args.what {
        What::Mirror { replicas, trace, runs } => mirrors(&runs, replicas, trace),
        What::Ha { runs, consensus, nodes, trace } => clusters(&runs, consensus, nodes, trace),
        What::Standby { runs, trace } => sites(&runs, trace),
        What::Leases(what) => leases::costs(&what),
        What::Suspicion(what) => leases::suspicion(&what),
        What::Disaster { name: None, .. } => {
            let longest = ALL.iter().map(|disaster| disaster.name.len()).max().unwrap_or_default();
            let line = |it: &Disaster| format!("{:longest$}  {}\n", it.name, it.title());
            print(&format!("{}\nTo replay one: cardume sim disaster NAME", ALL.iter().map(line).collect::<String>()))?;
            Ok(ExitCode::SUCCESS)
        }
        What::Disaster { name: Some(name), seed } => disasters(&name, seed),
    }
}

fn print(text: &str) -> anyhow::Result<()> {
    writeln!(std::io::stdout(), "{text}").context("cannot print the result")
}

fn mirrors(runs: &Runs, replicas: Option<u8>, trace: bool) -> anyhow::Result<ExitCode> {
    let mut command = "cardume sim mirror".to_owned();
    command.extend(replicas.map(|replicas| format!(" --replicas {replicas}")));
    run_seeds(runs, &command, |seed| {
        let replicas = replicas.map_or(2 + seed as usize % 2, usize::from);
        let (_, tally) = sim::disk::run(sim::disk::Plan { trace, ..sim::disk::Plan::new(seed, replicas) })
            .map_err(|violation| format!("with {replicas} replicas: {violation}"))?;
        let numbers = vec![
            ("daemons killed", tally.kills),
            ("losses of power", tally.power_cuts),
            ("promotions", tally.promotions),
            ("forced", tally.forced),
        ];
        Ok(RunCounts { micros: tally.micros, numbers })
    })
}

fn clusters(runs: &Runs, consensus: bool, nodes: Option<u8>, trace: bool) -> anyhow::Result<ExitCode> {
    let mut command = "cardume sim ha --trace".to_owned();
    command.extend(consensus.then_some(" --consensus"));
    command.extend(nodes.map(|nodes| format!(" --nodes {nodes}")));
    run_seeds(runs, &command, |seed| {
        let plan = nodes.map_or_else(|| Plan::new(seed), |nodes| Plan::of_size(seed, nodes.into()));
        let (_, tally) = sim::cluster::run(Plan { consensus, trace, ..plan })?;
        let numbers = vec![
            ("deaths", tally.deaths),
            ("takeovers", tally.takeovers),
            ("masters in office", tally.master_terms),
            ("jobs", tally.jobs),
            ("jobs succeeded", tally.successes),
            ("live migrations", tally.migrations),
        ];
        Ok(RunCounts { micros: tally.micros, numbers })
    })
}

fn sites(runs: &Runs, trace: bool) -> anyhow::Result<ExitCode> {
    run_seeds(runs, "cardume sim standby --trace", |seed| {
        let tally = sim::standby::run(seed, trace)?;
        let numbers =
            vec![("updates", tally.updates), ("rollbacks", tally.rollbacks), ("promotions", tally.promotions)];
        Ok(RunCounts { micros: tally.micros, numbers })
    })
}

/// Replays the named disaster, or all of them.
fn disasters(name: &str, seed: u64) -> anyhow::Result<ExitCode> {
    let chosen: Vec<&Disaster> = ALL.iter().filter(|it| name == "all" || it.name == name).collect();
    if chosen.is_empty() {
        let known: Vec<&str> = ALL.iter().map(|it| it.name).collect();
        anyhow::bail!("there is no disaster \"{name}\"; there are {}", known.join(", "));
    }
    let mut code = ExitCode::SUCCESS;
    for disaster in chosen {
        print(&format!("{}\n", disaster.readme))?;
        let mut printed = Ok(());
        let played = disaster.play(seed, &mut |line| {
            if printed.is_ok() {
                printed = print(&line);
            }
        });
        printed?;
        match played {
            Ok(()) => print("\nAll steps passed, and no invariant was violated.\n")?,
            Err(why) => {
                code = ExitCode::FAILURE;
                print(&format!("\nFAILED: {why}\n"))?;
            }
        }
    }
    Ok(code)
}

/// Runs all seeds on all CPUs and prints a summary.
fn run_seeds(runs: &Runs, command: &str, run: impl Fn(u64) -> Outcome + Sync) -> anyhow::Result<ExitCode> {
    let start = Instant::now();
    let next = AtomicU64::new(0);
    let done = Mutex::new((RunCounts { micros: 0, numbers: Vec::new() }, Vec::new(), 0));
    let progress = !runs.json && std::io::stderr().is_terminal();
    let workers = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..workers {
            scope.spawn(|| {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= runs.seeds {
                        return;
                    }
                    let seed = runs.from + number;
                    let outcome = run(seed);
                    let mut done = done.lock();
                    let (sum, failed, count) = &mut *done;
                    *count += 1;
                    match outcome {
                        Ok(counted) => add(sum, counted),
                        Err(violation) => failed.push((seed, violation)),
                    }
                    if progress && *count % 16 == 0 {
                        // A failure to show progress is harmless.
                        let _ = write!(std::io::stderr(), "\r{count} of {} seeds", runs.seeds);
                    }
                }
            });
        }
    });
    if progress {
        eprint!("\r\x1b[K");
    }
    let (sum, mut failed, _) = done.into_inner();
    failed.sort();
    let text = if runs.json {
        json(runs, &sum, &failed, start.elapsed())
    } else {
        plain(runs, &sum, &failed, start.elapsed())
    };
    print(&text)?;
    for (seed, _) in failed.iter().take(1).filter(|_| !runs.json) {
        println!("To reproduce: {command} --from {seed} --seeds 1");
    }
    Ok(if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn add(sum: &mut RunCounts, counted: RunCounts) {
    sum.micros += counted.micros;
    if sum.numbers.is_empty() {
        sum.numbers = counted.numbers;
        return;
    }
    for ((_, sum), (_, number)) in sum.numbers.iter_mut().zip(counted.numbers) {
        *sum += number;
    }
}

fn hours(micros: u64) -> f64 {
    Duration::from_micros(micros).as_secs_f64() / 3600.0
}

fn plain(runs: &Runs, sum: &RunCounts, failed: &[(u64, String)], took: Duration) -> String {
    let simulated = hours(sum.micros);
    let numbers: Vec<String> = sum.numbers.iter().map(|(name, number)| format!("{number} {name}")).collect();
    let seconds = took.as_secs_f64().max(0.001);
    let speed = [
        ["Seeds", "Seconds", "Cluster-hours", "Cluster-hours a minute"].map(str::to_owned),
        [
            runs.seeds.to_string(),
            format!("{seconds:.0}"),
            format!("{simulated:.1}"),
            format!("{:.1}", simulated * 60.0 / seconds),
        ],
    ];
    let mut lines = vec![columns(&speed, 0..=3), numbers.join(", ")];
    match failed.len() {
        0 => lines.push("no invariant was violated".to_owned()),
        count => lines.push(format!("{count} seeds VIOLATED AN INVARIANT:")),
    }
    lines.extend(failed.iter().map(|(seed, violation)| {
        let first = violation.lines().next().unwrap_or_default();
        format!("  seed {seed}: {first}")
    }));
    lines.join("\n")
}

fn json(runs: &Runs, sum: &RunCounts, failed: &[(u64, String)], took: Duration) -> String {
    let numbers = sum.numbers.iter().map(|(name, number)| (name.replace(' ', "_"), (*number).into()));
    serde_json::json!({
        "from": runs.from,
        "seeds": runs.seeds,
        "seconds": took.as_secs_f64(),
        "simulated_hours": hours(sum.micros),
        "hours_a_minute": hours(sum.micros) * 60.0 / took.as_secs_f64().max(0.001),
        "counts": numbers.collect::<serde_json::Map<_, _>>(),
        "failed": failed.iter().map(|(seed, why)| serde_json::json!({ "seed": seed, "violation": why })).collect::<Vec<_>>(),
    })
    .to_string()
}
