//! The lab, the benchmarks and the simulator, as a separate program so that a node runs none of this code.
//!
//! `cardume lab|bench|sim …` executes it with the same command line, so its help and errors name `cardume`. It is a
//! library so that manual pages and completions can be generated from its [`definition`].

mod sim;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};

/// Cardume's lab, benchmarks and simulator.
///
/// 'cardume lab', 'cardume bench' and 'cardume sim' run this program.
#[derive(Parser)]
#[command(name = "cardume-lab", version, arg_required_else_help = true)]
struct CardumeLab {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run a test cluster on this machine, in network namespaces, and inject faults into it.
    Lab(lab::cli::LabArgs),
    /// Benchmark commands, migration, disks and failover on a temporary lab.
    Bench(lab::bench::BenchArgs),
    /// Search for defects with deterministic simulations. Each seed is one run.
    Sim(sim::SimArgs),
}

/// Returns the command-line definition, for manual pages and completions.
pub fn definition() -> clap::Command {
    CardumeLab::command()
}

/// Runs the program.
pub fn main() -> ExitCode {
    let args: Vec<OsString> = std::env::args_os().collect();
    // This must come first, because a node's init must be single-threaded.
    if let Some(code) = lab::entry(&args) {
        return code;
    }
    let outcome = match CardumeLab::parse_from(args).command {
        Command::Lab(args) => lab::cli::run(args),
        Command::Bench(args) => lab::bench::run(args),
        Command::Sim(args) => sim::run(args),
    };
    outcome.unwrap_or_else(|error| {
        eprintln!("cardume: {error:#}");
        ExitCode::FAILURE
    })
}
