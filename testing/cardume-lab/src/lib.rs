//! The lab, the benchmarks and the simulator, in a program of their own: a node runs none of this code.
//!
//! `cardume lab|bench|sim …` executes it with an unchanged command line, so its help and errors name `cardume`. It is a
//! library so that manual pages and completions can be made from its [`definition`].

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
    /// A whole cluster on this machine, in network namespaces: up, status, exec, kill, cut, heal, demo, down.
    Lab(lab::cli::LabArgs),
    /// Measure: commands, jobs, change of master, what daemons cost; beside a named peer's figures.
    Bench(lab::bench::BenchArgs),
    /// Look for faults: thousands of simulated runs of the decisions that ship. One seed is one run.
    Sim(sim::SimArgs),
}

/// The definition of the command line, for manual pages and completions.
pub fn definition() -> clap::Command {
    CardumeLab::command()
}

/// The program.
pub fn main() -> ExitCode {
    let args: Vec<OsString> = std::env::args_os().collect();
    // Before anything else: inside a node the lab's init has to be alone in its process.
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
