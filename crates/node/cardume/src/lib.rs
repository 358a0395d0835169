//! The `cardume` program: every command, and a node's three processes. It is a library so that manual pages and
//! completions can be generated from its [`definition`] by a separate tool.
//!
//! Invoked under the name of a Ganeti tool (through a symlink such as `gnt-instance`), it acts as that tool;
//! `cardume instance …` is equivalent.

mod daemon;
mod disks;
mod doctor;
#[cfg(test)]
mod frozen;
mod guard;
mod help;
mod lab;
mod log;
mod memory;
mod rapi_user;
mod settings;
mod setup;
mod shutdown;

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};

/// A high-availability virtualisation cluster.
///
/// Cardume keeps virtual machines running on as few as two ordinary servers and a small witness. Ganeti's commands are
/// available under their own names (gnt-cluster, gnt-node, gnt-instance, gnt-group and so on) and as subcommands:
/// 'cardume instance list' is 'gnt-instance list'.
#[derive(Parser)]
#[command(name = "cardume", version, arg_required_else_help = true, after_help = EXAMPLES)]
struct Cardume {
    #[command(subcommand)]
    command: Command,
}

const EXAMPLES: &str = "Examples:
  cardume setup                                 configure this machine, and create a cluster or add nodes to it
  cardume help instance add                     how to create a virtual machine
  cardume status                                show the cluster's health
  cardume disk status --watch                   follow the state of mirrored disks
  cardume why vm1                               explain what happened to a virtual machine
  cardume ha plan                               show where instances go if a node dies now
  cardume lab up                                start a test cluster on this machine";

#[derive(Subcommand)]
enum Command {
    /// Run the daemon of this node.
    Daemon(daemon::DaemonArgs),
    /// Run the guard of this node: it supervises the daemon, and pauses guests when the node's lease expires.
    Guard(guard::GuardArgs),
    /// The process that serves the mirrored disks. The guard starts it.
    #[command(hide = true)]
    DiskProcess(daemon::DaemonArgs),
    /// Evacuate this node because its machine is shutting down. The init system runs this before it stops the guard.
    PrepareShutdown(shutdown::ShutdownArgs),
    /// Configure this machine's network, and create or join a cluster.
    ///
    /// It asks a few questions, each of which is also an option, checks the machine, and shows its plan before it
    /// changes anything. A network change reverts by itself unless it is confirmed. Run it again to continue after an
    /// interruption, or to add machines.
    Setup(Box<setup::SetupArgs>),
    /// The services that apply and revert a network change of 'setup'.
    #[command(hide = true, subcommand, name = host_setup::change::SUBCOMMAND)]
    NetworkChange(host_setup::change::Task),
    /// Check this machine before it creates or joins a cluster: KVM, tools, bridge, names, ports, clock and fsync latency.
    ///
    /// It needs no daemon and changes nothing. Each warning or error is followed by its remedy. The exit code is 1 if
    /// there is an error, otherwise 0.
    Doctor(doctor::DoctorArgs),
    /// Run a test cluster on this machine, in network namespaces, and inject faults into it.
    Lab,
    /// Benchmark commands, migration, disks and failover on a temporary lab.
    Bench,
    /// Search for defects with deterministic simulations. Each seed is one run.
    Sim,
    /// Create, change or remove a user in this node's users file. 'cardume user' does this for the whole cluster.
    RapiUser(rapi_user::RapiUserArgs),
    /// The fence-peer handler, through which kernel DRBD asks whether a disk's peer is outdated.
    #[command(hide = true)]
    DrbdFence {
        /// The daemon's socket.
        socket: PathBuf,
        /// The disk.
        disk: String,
    },
    /// The process beside QEMU that stores a guest's UEFI variables and TPM state.
    #[command(hide = true, name = hypervisor::HELPER_COMMAND)]
    FirmwareHelper {
        /// Its descriptors and disks, as JSON.
        config: String,
    },
    /// The process that reads or writes a backup repository for the daemon.
    #[command(hide = true, name = backup::SUBCOMMAND)]
    BackupWorker,
    /// The process that reads the files in a backup for the daemon.
    #[command(hide = true, name = guest_files::reader::SUBCOMMAND)]
    FileReader,
    /// The process that shows the files of another hypervisor's host to the daemon.
    #[command(hide = true, name = import_host::worker::SUBCOMMAND)]
    ImportHostWorker,
    /// One of the tools that [`cli`] parses.
    #[command(external_subcommand)]
    Tool(Vec<OsString>),
}

/// Returns the definition of all commands, including those of [`cli`] and the subcommands for Ganeti's tools, for
/// manual pages and completions. At run time [`cli`] parses those itself. `lab`, `bench` and `sim` are only named:
/// `cardume-lab` defines them.
pub fn definition() -> clap::Command {
    let mut command = Cardume::command().disable_help_subcommand(true);
    for (word, _) in cli::tools() {
        let Some(definition) = cli::definition(word) else { continue };
        command = command.subcommand(definition.name(word));
    }
    command
}

/// Runs the program.
pub fn main() -> ExitCode {
    let args: Vec<OsString> = std::env::args_os().collect();
    let name = args.first().and_then(|name| Path::new(name).file_name()).and_then(OsStr::to_str);
    if let Some(tool) = name.filter(|name| name.starts_with("gnt-")) {
        return cli::run(tool, args.iter().skip(1).cloned().collect());
    }
    if lab::handles(&args) {
        return report(lab::exec(&args));
    }
    if let Some((tool, args)) = help::of_tool(&args) {
        return cli::run(tool, args);
    }
    match parse(&args) {
        Command::Daemon(args) => report(daemon::run(args)),
        Command::Guard(args) => report(guard::run(args)),
        Command::DiskProcess(args) => report(disks::run(args)),
        Command::PrepareShutdown(args) => report(shutdown::run(args)),
        Command::Setup(args) => report(setup::run(&args)),
        Command::NetworkChange(task) => report(task.run().map(|()| ExitCode::SUCCESS).map_err(Into::into)),
        Command::Doctor(args) => report(doctor::run(args)),
        Command::Lab | Command::Bench | Command::Sim => report(lab::exec(&args)),
        Command::RapiUser(args) => report(rapi_user::run(args)),
        Command::DrbdFence { socket, disk } => ExitCode::from(drbd::ask(&socket, &disk)),
        Command::FirmwareHelper { config } => {
            report(hypervisor::run_helper(&config).map(|()| ExitCode::SUCCESS).map_err(Into::into))
        }
        Command::BackupWorker => backup::worker::main(),
        Command::ImportHostWorker => import_host::worker::main(),
        Command::FileReader => guest_files::reader::main(),
        Command::Tool(words) => {
            let tool = words.first().and_then(|word| word.to_str()).filter(|word| cli::tool(word).is_some());
            match tool {
                Some(tool) => cli::run(tool, words[1..].to_vec()),
                None => {
                    let word = words.first().map(|word| word.to_string_lossy().into_owned()).unwrap_or_default();
                    let all = definition();
                    let names = all.get_subcommands().filter(|it| !it.is_hide_set()).map(clap::Command::get_name);
                    let hint = base::spelling::suggestion(&word, names);
                    let hint = if hint.is_empty() { "; see 'cardume --help'" } else { &hint };
                    let text = format!("there is no command '{word}'{hint}");
                    Cardume::command().error(clap::error::ErrorKind::InvalidSubcommand, text).exit()
                }
            }
        }
    }
}

/// Parses the command line and the settings in the environment, or exits with a usage error.
fn parse(args: &[OsString]) -> Command {
    let matches = settings::applied(help::with_overview(Cardume::command())).try_get_matches_from(args);
    match matches.and_then(|matches| Cardume::from_arg_matches(&matches)) {
        Ok(parsed) => parsed.command,
        Err(error) => {
            if let Some(variable) = settings::at_fault(&Cardume::command(), &error) {
                eprintln!("cardume: the variable {variable} is invalid; it is usually set in /etc/default/cardume");
            }
            error.exit()
        }
    }
}

/// Prints an error with its causes.
fn report(outcome: anyhow::Result<ExitCode>) -> ExitCode {
    outcome.unwrap_or_else(|error| {
        eprintln!("cardume: {error:#}");
        ExitCode::FAILURE
    })
}
