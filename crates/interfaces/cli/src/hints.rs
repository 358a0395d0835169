//! What to add to a usage error, so that the next attempt succeeds.

use std::ffi::OsString;

use base::spelling;
use clap::Command;
use model::params::{BACKEND, HYPERVISORS};

/// Returns the command that the first words of `args` select.
pub(crate) fn selected<'a>(tool: &'a Command, args: &[OsString]) -> &'a Command {
    let mut command = tool;
    for word in args {
        let Some(subcommand) = command.find_subcommand(word) else { break };
        command = subcommand;
    }
    command
}

/// Verbs that mean the same. The first of a row that exists is suggested for any other.
const SYNONYMS: &[&[&str]] = &[
    &["add", "create", "set", "new", "make"],
    &["remove", "delete", "revoke", "destroy", "rm", "del", "drop"],
    &["modify", "set", "replace", "edit", "change", "update", "resize"],
    &["list", "ls"],
    &["info", "status", "show", "get", "describe", "inspect"],
    &["reboot", "restart", "reset"],
    &["shutdown", "poweroff", "halt"],
    &["rollback", "revert"],
    &["clone", "copy"],
];

/// Returns the command of `parent` that an unknown word probably stands for.
pub(crate) fn nearest_command(parent: &Command, word: &str) -> Option<String> {
    let names = || parent.get_subcommands().filter(|it| !it.is_hide_set()).map(Command::get_name);
    let mut synonyms = SYNONYMS.iter().filter(|row| row.contains(&word)).flat_map(|row| row.iter().copied());
    synonyms
        .find(|verb| parent.find_subcommand(verb).is_some())
        .or_else(|| spelling::nearest(word, names()))
        .or_else(|| names().find(|name| name.starts_with(word)))
        .map(str::to_owned)
}

/// Returns how to set the parameter that an unknown option is named after: `-B memory=VALUE` for `--memory`.
pub(crate) fn as_parameter(command: &Command, option: &str) -> Option<String> {
    let name = option.strip_prefix("--")?.replace('-', "_");
    let name = match name.as_str() {
        "mem" | "ram" => "memory",
        "cores" | "cpus" => "vcpus",
        name => name,
    };
    let long = match name {
        _ if name == "memory" || BACKEND.iter().any(|def| def.name == name) => "backend-parameters",
        _ if HYPERVISORS.iter().flat_map(|(_, defs)| *defs).any(|def| def.name == name) => "hypervisor-parameters",
        _ => return None,
    };
    let option = command.get_arguments().find(|it| it.get_long() == Some(long))?;
    let takes_name = option.get_value_names().is_some_and(|names| names.iter().any(|it| it.contains(':')));
    Some(format!("-{} {}{name}=VALUE", option.get_short()?, if takes_name { "HYPERVISOR:" } else { "" }))
}

/// Returns the option that sets the list to which an unknown one would add. An `add` has no other.
pub(crate) fn as_list(command: &Command, option: &str) -> Option<String> {
    let list = if option == "--attach" { "instances" } else { option.strip_prefix("--add-")? };
    command.get_arguments().any(|it| it.get_long() == Some(list)).then(|| format!("--{list}"))
}

/// Names and describes the arguments that `command` expects, for a command line that has `given`.
pub(crate) fn arguments(command: &Command, given: &[String]) -> Option<String> {
    let argument = command.get_positionals().find(|it| !it.is_hide_set())?;
    let names = argument.get_value_names()?.iter().map(|name| name.as_str()).collect::<Vec<_>>().join(" ");
    let help = argument.get_help().map(|help| format!("\n  {names}: {help}")).unwrap_or_default();
    Some(match given {
        [] => format!("Missing {names}{help}"),
        _ => format!("Expected {names}, but got '{}'{help}", given.join("' '")),
    })
}
