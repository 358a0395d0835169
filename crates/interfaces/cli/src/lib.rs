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
mod audit;
mod backup;
mod balance;
mod certificate;
pub mod client;
mod cluster;
#[cfg(test)]
mod compatibility;
mod config;
mod confirm;
mod console;
mod debug;
mod devices;
mod directory;
mod disk;
mod drill;
mod drive;
mod error;
mod events;
mod filter;
mod firewall;
mod follow;
#[cfg(test)]
mod fuzz;
mod generated;
mod group;
mod ha;
mod hints;
mod image;
mod image_source;
mod instance;
mod instances;
mod interrupt;
mod job;
mod join;
mod listing;
mod naming;
mod network;
mod node;
mod options;
mod os;
mod parameters;
mod password;
mod policy;
mod pool;
mod project;
mod recovery;
mod report;
mod rule;
mod screen;
mod scripting;
mod secrets;
mod service;
mod session;
mod snapshot;
mod ssh;
mod status;
mod tags;
mod terminal;
mod token;
mod tools;
mod unsupported_commands;
mod unsupported_options;
mod usage;
mod user;
mod user_group;
mod why;

pub use confirm::{Answers, Terminal};
pub use error::Error;
pub use naming::Naming;
pub use password::{read_owner_password, read_password};
pub use scripting::Report;
pub use session::Session;
pub use tools::Topic;
use tools::{TOOLS, Tool};
pub use user::hash_password;

/// Resolves a tool name: `instance` and `gnt-instance` both yield `gnt-instance`.
pub fn tool(word: &str) -> Option<&'static str> {
    Tool::find(word).map(Tool::name)
}

/// Returns each tool's subcommand name and standalone name. The `gnt-` names are installed as links to the binary.
pub fn tools() -> impl Iterator<Item = (&'static str, &'static str)> {
    TOOLS.iter().map(|tool| (tool.word, tool.name()))
}

/// Returns each tool's topic, subcommand name and one-line description.
pub fn summaries() -> impl Iterator<Item = (Topic, &'static str, &'static str)> {
    TOOLS.iter().map(|tool| (tool.topic, tool.word, tool.about))
}

/// The definition of a tool's command line, for manual pages and completions. `None` if there is no tool of that name.
pub fn definition(name: &str) -> Option<clap::Command> {
    let tool = Tool::find(name)?;
    Some((tool.definition)(&Naming::of(name).title(tool.word)).about(tool.about))
}

/// Runs a command on the standard streams. `typed` is the tool's name as the user wrote it, and `args` follows that.
pub fn run(typed: &str, args: Vec<OsString>) -> ExitCode {
    let mut session = Session::standard();
    ExitCode::from(
        match usage::with_env_defaults(tool(typed).unwrap_or(typed), args, |name| std::env::var(name).ok()) {
            Ok(args) => run_in(&mut session, typed, args),
            Err(error) => session.fail(&error),
        },
    )
}

/// Like [`run`], in the caller's session. Returns the exit code.
pub fn run_in(session: &mut Session, typed: &str, args: Vec<OsString>) -> u8 {
    let Some(tool) = Tool::find(typed) else {
        return session.fail(&Error::message(format!("There is no tool '{typed}'")));
    };
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(cause) => return session.fail(&Error::Runtime(cause)),
    };
    let title = Naming::of(typed).title(tool.word);
    // An error may quote an argument, which must not be taken for advice and respelled.
    let quotes_a_command = args.iter().any(|arg| arg.to_string_lossy().contains("cardume "));
    session.naming = if quotes_a_command { Naming::Cardume } else { Naming::of(typed) };
    let result = runtime.block_on((tool.run)(session, &title, args.clone()));
    // A thread that waits for standard input must not keep the command from ending.
    runtime.shutdown_background();
    match result.and_then(|code| session.flush().map(|()| code)) {
        Ok(code) => code,
        Err(Error::Arguments { text, given }) => {
            let hint = hints::arguments(hints::selected(&(tool.definition)(&title), &args), &given);
            let text = hint.into_iter().fold(text, |text, hint| format!("{text}\n{hint}"));
            session.fail(&Error::Arguments { text, given })
        }
        Err(Error::UnknownCommand { word, parent, .. }) if Tool::find(&word).is_some() => {
            session.fail(&Error::UnknownCommand { meant: Some(format!("cardume {word}")), word, parent })
        }
        Err(error) => session.fail(&error),
    }
}
