//! The command line and output of `cardume lab lifecycle`.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use clap::Args;
use clap::builder::PossibleValuesParser;
use serde_json::json;

use super::kinds::KINDS;
use super::model::Model;
use super::{Lifecycle, Operation, Report, draw, draw_with_ceph, draw_with_ft, draw_with_kvm};
use crate::Config;
use crate::demo::tear_down_on_interrupt;
use crate::output::{print_line, write_json};

/// Options of `cardume lab lifecycle`.
#[derive(Debug, Args)]
pub struct LifecycleArgs {
    /// Number of operations
    #[arg(long, value_name = "N", default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    operations: u32,
    /// Seed that determines the operations [default: random]
    #[arg(long, value_name = "S")]
    seed: Option<u64>,
    /// Do not draw these kinds of operations
    #[arg(long, value_name = "KINDS", value_delimiter = ',')]
    #[arg(value_parser = PossibleValuesParser::new(KINDS.iter().map(|kind| kind.name)))]
    without: Vec<String>,
    /// Run the instances in QEMU, check their identifiers, and import foreign machines. A replay needs this too
    #[arg(long, conflicts_with_all = ["ft", "ceph"])]
    kvm: bool,
    /// Run the instances in QEMU, with fault tolerance. The replay of such a run needs this too
    #[arg(long)]
    ft: bool,
    /// Start a Ceph, and also draw the template rbd. The replay of such a run needs this too
    #[arg(long, conflicts_with = "ft")]
    ceph: bool,
    /// Run the failing sequence of a report that --json has written
    #[arg(long, value_name = "FILE", conflicts_with_all = ["operations", "seed", "without"])]
    replay: Option<PathBuf>,
    /// After a failure, shorten the sequence with at most N replays
    #[arg(long, value_name = "N", default_value_t = 30)]
    shrink: usize,
    /// Also write the report to a file, as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Directory in which logs are saved after a failure
    #[arg(long, value_name = "DIR", default_value = "target/lifecycle")]
    logs: PathBuf,
    /// Leave the lab running after a failure, and do not shorten the sequence
    #[arg(long, conflicts_with = "shrink")]
    keep: bool,
}

/// Runs the command on a lab with the given configuration. The exit code is 0 if the clusters agreed with the model.
pub(crate) fn run(config: Config, args: &LifecycleArgs) -> anyhow::Result<ExitCode> {
    let (seed, source, operations) = match &args.replay {
        Some(path) => {
            let operations = failing_sequence(path).with_context(|| format!("can't replay {}", path.display()))?;
            (None, format!("from {}", path.display()), operations)
        }
        None => {
            let seed = args.seed.unwrap_or_else(|| u64::from(rand::random::<u32>()));
            let draw = if args.ft {
                draw_with_ft
            } else if args.kvm {
                draw_with_kvm
            } else if args.ceph {
                draw_with_ceph
            } else {
                draw
            };
            (Some(seed), format!("with --seed {seed}"), draw(seed, args.operations as usize, &args.without))
        }
    };
    let config = Config { ceph_osds: u8::from(args.ceph), ..config };
    let dir = config.dir.clone();
    tear_down_on_interrupt(vec![dir.clone()])?;
    print_line(&format!("Two clusters in {}; {} operations {source}.", dir.display(), operations.len()));
    let lifecycle = Lifecycle {
        config,
        kvm: args.kvm,
        ft: args.ft,
        replays: args.shrink,
        logs: args.logs.clone(),
        keep: args.keep,
        copy_config: true,
    };
    let report = lifecycle.run(&operations, &mut print_line)?;
    print_line(&format!(
        "\n{} of {} operations {source} passed in {:.0} s; {} MiB were compared.",
        report.passed.values().sum::<usize>(),
        operations.len(),
        report.lasted_s,
        report.compared_bytes >> 20
    ));
    for (node, memory) in &report.memory {
        print_line(&format!("The daemon of {node} has {memory}."));
    }
    if let Some(failure) = &report.failure {
        print_line(&format!("{failure}\nThe logs of the first failure are in {}.", args.logs.display()));
        if args.keep {
            print_line(&format!("The lab is still running; stop it with 'cardume lab --dir {} down'.", dir.display()));
        }
    }
    let mut document = json!(report);
    document["seed"] = json!(seed);
    write_json(args.json.as_deref(), document)?;
    Ok(if report.failure.is_none() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn failing_sequence(path: &Path) -> anyhow::Result<Vec<Operation>> {
    let report: Report = serde_json::from_slice(&std::fs::read(path)?)?;
    Ok(Model::defined(report.failure.context("that run had no failure")?.operations))
}
