//! The command-line tools: Ganeti's `gnt-*` commands, as alternative names of one binary.
//!
//! `gnt-instance add …` and `cardume instance add …` are the same command: [`run`] takes the tool's name and its
//! arguments. Commands, tables, messages and exit codes are Ganeti's. Everything goes through the daemon's API, so any
//! other client can do whatever a command can (see [`client`]).
//!
//! Exit codes: 0 success, 1 failure, 2 usage error, 5 this node is not in a cluster, 11 no master, 12 a node could not
//! join, 13 confirmation declined, 14 unknown field.

use std::ffi::OsString;
use std::process::ExitCode;

mod alert;
mod allowed_paths;
mod backup;
mod balance;
pub mod client;
mod cluster;
#[cfg(test)]
mod compatibility;
mod confirm;
mod console;
mod debug;
mod devices;
mod disk;
mod drill;
mod error;
mod events;
mod filter;
mod follow;
#[cfg(test)]
mod fuzz;
mod group;
mod ha;
mod hints;
mod image;
mod instance;
mod interrupt;
mod job;
mod join;
mod listing;
mod network;
mod node;
mod options;
mod os;
mod parameters;
mod password;
mod policy;
mod recovery;
mod report;
mod rule;
mod screen;
mod service;
mod session;
mod snapshot;
mod status;
mod tags;
mod terminal;
mod token;
mod unsupported_commands;
mod unsupported_options;
mod usage;
mod user;
mod why;

pub use confirm::{Answers, Terminal};
pub use error::Error;
pub use password::read_password;
pub use session::Session;

/// A tool: a group of commands under one name.
struct Tool {
    /// Its subcommand name under `cardume`.
    word: &'static str,
    /// Its standalone name.
    name: &'static str,
    /// Its one-line description.
    about: &'static str,
}

const fn entry(word: &'static str, name: &'static str, about: &'static str) -> Tool {
    Tool { word, name, about }
}

/// All tools.
const TOOLS: &[Tool] = &[
    entry("status", "status", "Show the cluster's health: nodes, instances, copies and problems"),
    entry("cluster", "gnt-cluster", "Initialize, verify and configure the cluster"),
    entry("node", "gnt-node", "Add, modify, evacuate and remove nodes"),
    entry("instance", "gnt-instance", "Create, start, stop, move and modify instances (virtual machines)"),
    entry("os", "gnt-os", "List and check OS definitions"),
    entry("job", "gnt-job", "List, watch and cancel jobs"),
    entry("group", "gnt-group", "Create, modify and remove node groups"),
    entry("network", "gnt-network", "Create, modify and remove IP networks and their address pools"),
    entry("filter", "gnt-filter", "Create, replace and delete job filters"),
    entry("backup", "gnt-backup", "Back up and restore instances; export and import them"),
    entry("storage", "gnt-storage", "External storage providers (not supported; this tool has no commands)"),
    entry("debug", "gnt-debug", "Inspect jobs and locks, and test the job queue"),
    entry("disk", "disk", "Show and verify mirrored disks, and manage their replicas"),
    entry("snapshot", "snapshot", "Take, list, roll back and remove snapshots of instances"),
    entry("image", "image", "Add, list and remove the disk images and ISO images of the library"),
    entry("service", "service", "Distribute connections to one address over instances, and publish ports"),
    entry("ha", "ha", "Automatic failover: status, plan, maximum takeover time and fencing"),
    entry("rule", "rule", "Keep instances apart or together, and order their starts"),
    entry("balance", "balance", "Show or make the moves that balance the cluster"),
    entry("alert", "alert", "Have problems and takeovers reported by webhook, mail or a program"),
    entry("drill", "drill", "Rehearse a takeover with a small test instance, now or at an interval"),
    entry("user", "user", "Add, list, change and remove users of the remote API"),
    entry("token", "token", "Create, list and revoke API tokens"),
    entry("allowed-path", "allowed-path", "Directories in which the remote API may name files and programs"),
    entry("events", "events", "Show and follow what happens in the cluster"),
    entry("why", "why", "Explain what happened to an instance or a node, and why"),
    entry("report", "report", "Write an archive without secrets, for asking for help"),
    entry("join", "join", "Join this machine to a cluster"),
];

/// Resolves a tool name: `instance` and `gnt-instance` both yield `gnt-instance`.
pub fn tool(word: &str) -> Option<&'static str> {
    TOOLS.iter().find(|tool| word == tool.word || word == tool.name).map(|tool| tool.name)
}

/// Returns each tool's subcommand name and standalone name. The `gnt-` names are installed as links to the binary.
pub fn tools() -> impl Iterator<Item = (&'static str, &'static str)> {
    TOOLS.iter().map(|tool| (tool.word, tool.name))
}

/// The definition of a tool's command line, for manual pages and completions. `None` if there is no tool of that name.
pub fn definition(name: &str) -> Option<clap::Command> {
    let command = match name {
        "gnt-cluster" => usage::definition::<cluster::Command>(name),
        "gnt-node" => usage::definition::<node::Command>(name),
        "gnt-instance" => usage::definition::<instance::Command>(name),
        "gnt-os" => usage::definition::<os::Command>(name),
        "gnt-job" => usage::definition::<job::Command>(name),
        "gnt-group" => usage::definition::<group::Command>(name),
        "gnt-network" => usage::definition::<network::Command>(name),
        "gnt-filter" => usage::definition::<filter::Command>(name),
        "gnt-backup" => usage::definition::<backup::Command>(name),
        "gnt-storage" => clap::Command::new("gnt-storage"),
        "gnt-debug" => usage::definition::<debug::Command>(name),
        "disk" => usage::definition::<disk::Command>("cardume disk"),
        "snapshot" => usage::definition::<snapshot::Command>("cardume snapshot"),
        "image" => usage::definition::<image::Command>("cardume image"),
        "service" => usage::definition::<service::Command>("cardume service"),
        "ha" => usage::definition::<ha::Command>("cardume ha"),
        "rule" => usage::definition::<rule::Command>("cardume rule"),
        "balance" => usage::definition::<balance::Tool>("cardume balance"),
        "alert" => usage::definition::<alert::Command>("cardume alert"),
        "drill" => usage::definition::<drill::Command>("cardume drill"),
        "user" => usage::definition::<user::Command>("cardume user"),
        "token" => usage::definition::<token::Command>("cardume token"),
        "allowed-path" => usage::definition::<allowed_paths::Command>("cardume allowed-path"),
        "status" => usage::definition::<status::Tool>("cardume status"),
        "events" => usage::definition::<events::Tool>("cardume events"),
        "why" => usage::definition::<why::Tool>("cardume why"),
        "report" => usage::definition::<report::Tool>("cardume report"),
        "join" => usage::definition::<join::Tool>("cardume join"),
        _ => return None,
    };
    TOOLS.iter().find(|tool| tool.name == name).map(|tool| command.about(tool.about))
}

/// Runs a command on the standard streams. `args` is what follows the tool's name.
///
/// The tool is one that [`tool`] knows.
pub fn run(tool: &str, args: Vec<OsString>) -> ExitCode {
    let mut session = Session::standard();
    ExitCode::from(match usage::with_env_defaults(tool, args, |name| std::env::var(name).ok()) {
        Ok(args) => run_in(&mut session, tool, args),
        Err(error) => session.fail(&error),
    })
}

/// Joins a cluster: `cardume join --token T ADDRESS`. `args` is what follows `join`.
pub fn join(args: Vec<OsString>) -> ExitCode {
    run("join", args)
}

/// Runs a command in the caller's session and returns its exit code.
pub fn run_in(session: &mut Session, tool: &str, args: Vec<OsString>) -> u8 {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(cause) => return session.fail(&Error::Runtime(cause)),
    };
    let result = runtime.block_on(dispatch(session, tool, args.clone()));
    // A thread that waits for standard input must not keep the command from ending.
    runtime.shutdown_background();
    match result.and_then(|code| session.flush().map(|()| code)) {
        Ok(code) => code,
        Err(Error::Arguments { text, given }) => {
            let hint = definition(tool).and_then(|tool| hints::arguments(hints::selected(&tool, &args), &given));
            let text = hint.into_iter().fold(text, |text, hint| format!("{text}\n{hint}"));
            session.fail(&Error::Arguments { text, given })
        }
        Err(error) => session.fail(&error),
    }
}

async fn dispatch(session: &mut Session, tool: &str, args: Vec<OsString>) -> Result<u8, Error> {
    // Boxed, because the tools' futures differ greatly in size and only one runs.
    match tool {
        "gnt-cluster" => Box::pin(usage::parse::<cluster::Command>(tool, args)?.run(session)).await,
        "gnt-node" => Box::pin(usage::parse::<node::Command>(tool, args)?.run(session)).await,
        "gnt-instance" => Box::pin(usage::parse::<instance::Command>(tool, args)?.run(session)).await,
        "gnt-os" => Box::pin(usage::parse::<os::Command>(tool, args)?.run(session)).await,
        "gnt-job" => Box::pin(usage::parse::<job::Command>(tool, args)?.run(session)).await,
        "gnt-group" => Box::pin(usage::parse::<group::Command>(tool, args)?.run(session)).await,
        "gnt-network" => Box::pin(usage::parse::<network::Command>(tool, args)?.run(session)).await,
        "gnt-filter" => Box::pin(usage::parse::<filter::Command>(tool, args)?.run(session)).await,
        "gnt-backup" => Box::pin(usage::parse::<backup::Command>(tool, args)?.run(session)).await,
        "gnt-storage" => Err(usage::unsupported_tool(tool, &args)),
        "gnt-debug" => Box::pin(usage::parse::<debug::Command>(tool, args)?.run(session)).await,
        "disk" => Box::pin(usage::parse::<disk::Command>("cardume disk", args)?.run(session)).await,
        "snapshot" => Box::pin(usage::parse::<snapshot::Command>("cardume snapshot", args)?.run(session)).await,
        "image" => Box::pin(usage::parse::<image::Command>("cardume image", args)?.run(session)).await,
        "service" => Box::pin(usage::parse::<service::Command>("cardume service", args)?.run(session)).await,
        "ha" => Box::pin(usage::parse::<ha::Command>("cardume ha", args)?.run(session)).await,
        "rule" => Box::pin(usage::parse::<rule::Command>("cardume rule", args)?.run(session)).await,
        "balance" => Box::pin(usage::parse::<balance::Tool>("cardume balance", args)?.run(session)).await,
        "alert" => Box::pin(usage::parse::<alert::Command>("cardume alert", args)?.run(session)).await,
        "drill" => Box::pin(drill::parse(args)?.run(session)).await,
        "user" => Box::pin(usage::parse::<user::Command>("cardume user", args)?.run(session)).await,
        "token" => Box::pin(usage::parse::<token::Command>("cardume token", args)?.run(session)).await,
        "allowed-path" => {
            Box::pin(usage::parse::<allowed_paths::Command>("cardume allowed-path", args)?.run(session)).await
        }
        "status" => Box::pin(status::run(session, args)).await,
        "events" => Box::pin(usage::parse::<events::Tool>("cardume events", args)?.run(session)).await,
        "why" => Box::pin(usage::parse::<why::Tool>("cardume why", args)?.run(session)).await,
        "report" => Box::pin(usage::parse::<report::Tool>("cardume report", args)?.run(session)).await,
        "join" => Box::pin(usage::parse::<join::Tool>("cardume join", args)?.run(session)).await,
        other => Err(Error::message(format!("There is no tool '{other}'"))),
    }
}
