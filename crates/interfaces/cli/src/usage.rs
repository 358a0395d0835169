//! Command-line conventions: help, command lists and usage errors.
//!
//! Exit codes are Ganeti's: 1 for an unknown command or a wrong number of arguments, 2 for an invalid option.

use std::ffi::OsString;
use std::fmt::Write as _;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgMatches, Command, CommandFactory, FromArgMatches};

use crate::error::Error;
use crate::naming::ganeti_title;
use crate::screen::wrap;
use crate::{hints, unsupported_commands, unsupported_options};

/// The `display_order` of arguments that are read as a list only so that [`exactly`] can refuse a wrong number, as
/// Ganeti does. Their usage then lacks the dots. clap has no other use for the order of a positional argument.
pub(crate) const ONCE: usize = 1;
/// Undoes [`ONCE`] for one of the commands that share their arguments.
pub(crate) const REPEATED: usize = 0;

/// Removes the dots after the arguments of `command` that are given [`ONCE`].
fn without_dots(command: &Command, text: String) -> String {
    let once = command.get_positionals().filter(|arg| arg.get_display_order() == ONCE);
    let names = once.filter_map(|arg| arg.get_value_names()?.last());
    names.fold(text, |text, name| text.replace(&format!("[{name}]..."), &format!("[{name}]")))
}

/// Returns a tool's clap definition under the given name.
pub(crate) fn definition<T: CommandFactory>(tool: &str) -> Command {
    T::command().name(tool.to_owned()).bin_name(tool).disable_help_subcommand(true)
}

/// Inserts the default options from `GNT_INSTANCE_LIST`, `GNT_NODE_LIST` or `GNT_GROUP_LIST` before the arguments of
/// `list`. Fails on an unterminated quote.
pub(crate) fn with_env_defaults(
    tool: &str,
    mut args: Vec<OsString>,
    variable: impl Fn(&str) -> Option<String>,
) -> Result<Vec<OsString>, Error> {
    let name = format!("{}_LIST", tool.to_uppercase().replace('-', "_"));
    let lists =
        ["gnt-instance", "gnt-node", "gnt-group"].contains(&tool) && args.first().is_some_and(|it| it == "list");
    if let Some(text) = variable(&name).filter(|_| lists) {
        let words = shlex::split(&text);
        let words = words.ok_or_else(|| usage(format!("{tool}: error: a quote in {name} does not end"), false, 2))?;
        args.splice(1..1, words.into_iter().map(OsString::from));
    }
    Ok(args)
}

/// Matches a command line; `args` follows the tool's name as it was typed. Requested help is an [`Error::Usage`] too.
pub(crate) fn parse(mut command: Command, tool: &str, args: Vec<OsString>) -> Result<ArgMatches, Error> {
    let has_commands = command.has_subcommands();
    let first = args.first().and_then(|arg| arg.to_str());
    if has_commands {
        match first {
            None => return Err(usage(commands(&mut command, tool), true, 1)),
            Some("-h" | "--help") => return Err(usage(commands(&mut command, tool), true, 0)),
            Some("--version") => return Err(version(tool)),
            Some(word) => {
                if let Some(why) = unsupported_commands::explanation(&ganeti_title(tool), word) {
                    return Err(usage(format!("Error: Command {word} does not exist in Cardume: {why}"), false, 1));
                }
            }
        }
    }
    let mut lacking = Vec::new();
    if let Some(typed) = first.and_then(|name| command.find_subcommand_mut(name)) {
        lacking = unsupported_options::lacking(&ganeti_title(tool), typed);
        // The last of a repeated option counts, as in Ganeti. So it also overrides a default from the environment.
        *typed = std::mem::take(typed).args(&lacking).args_override_self(true);
    }
    let mut args = args;
    let matches = match_abbreviated(&mut command, tool, &mut args).map_err(|error| match error.kind() {
        ErrorKind::DisplayHelp => {
            usage(without_dots(hints::selected(&command, &args), error.render().to_string()), true, 0)
        }
        ErrorKind::InvalidSubcommand if has_commands => {
            let word = word(&error, ContextKind::InvalidSubcommand);
            let meant = hints::nearest_command(hints::selected(&command, &args), &word);
            let before = args.iter().map(|arg| arg.to_string_lossy()).take_while(|arg| *arg != word);
            let parent = before.fold(tool.to_owned(), |line, word| format!("{line} {word}"));
            Error::UnknownCommand { word, meant, parent }
        }
        ErrorKind::MissingSubcommand if has_commands => usage(commands(&mut command, tool), true, 1),
        _ => usage(option_error(&mut command, tool, &args, &error), false, 2),
    })?;
    if let Some(why) =
        matches.subcommand().and_then(|(name, typed)| unsupported_options::refusal(&lacking, name, typed))
    {
        return Err(usage(format!("{tool}: error: {why}"), false, 2));
    }
    if matches.subcommand().is_some_and(|(name, typed)| {
        name == "modify" && unsupported_options::changes_nothing(&lacking, hints::selected(&command, &args), typed)
    }) {
        return Err(usage("Nothing to change: Cardume always behaves like that\n".into(), true, 0));
    }
    Ok(matches)
}

/// Converts what [`parse`] has matched.
pub(crate) fn read<T: FromArgMatches>(matches: &ArgMatches) -> Result<T, Error> {
    T::from_arg_matches(matches).map_err(unreadable)
}

pub(crate) fn unreadable(error: clap::Error) -> Error {
    usage(error.render().to_string(), false, 2)
}

/// Matches a command line, and completes the abbreviated options in `args`. Only a word that would otherwise be an
/// error is taken for an abbreviation.
fn match_abbreviated(command: &mut Command, tool: &str, args: &mut [OsString]) -> Result<ArgMatches, clap::Error> {
    loop {
        let line = std::iter::once(OsString::from(tool)).chain(args.iter().cloned());
        let error = match command.try_get_matches_from_mut(line) {
            Err(error) if error.kind() == ErrorKind::UnknownArgument => error,
            result => return result,
        };
        let typed = word(&error, ContextKind::InvalidArg);
        let [long] = &completions(hints::selected(command, args), tool, &typed)[..] else { return Err(error) };
        let completed = args.iter().enumerate().find_map(|(index, arg)| {
            let value = arg.to_str()?.strip_prefix(&typed).filter(|rest| rest.is_empty() || rest.starts_with('='))?;
            Some((index, format!("{long}{value}")))
        });
        let Some((index, completed)) = completed else { return Err(error) };
        args[index] = completed.into();
    }
}

/// Returns the options that `typed` abbreviates. Ganeti's take precedence, so that a new option breaks no script.
fn completions(command: &Command, tool: &str, typed: &str) -> Vec<String> {
    let Some(start) = typed.strip_prefix("--").filter(|start| !start.is_empty()) else { return Vec::new() };
    let aliases = command.get_arguments().filter_map(Arg::get_all_aliases).flatten();
    let longs = command.get_arguments().filter_map(Arg::get_long).chain(aliases);
    let mut longs: Vec<&str> = longs.filter(|long| long.starts_with(start) && *long != start).collect();
    let is_ganetis = |long: &&str| unsupported_options::is_ganetis(&ganeti_title(tool), command.get_name(), long);
    if longs.iter().any(is_ganetis) {
        longs.retain(is_ganetis);
    }
    longs.sort_unstable();
    longs.into_iter().map(|long| format!("--{long}")).collect()
}

/// Returns a detail of an error, such as the option at fault.
fn word(error: &clap::Error, kind: ContextKind) -> String {
    match error.get(kind) {
        Some(ContextValue::String(word)) => word.clone(),
        Some(ContextValue::Strings(words)) => words.join(", "),
        _ => String::new(),
    }
}

fn usage(text: String, stdout: bool, code: u8) -> Error {
    Error::Usage { text, stdout, code }
}

/// Returns the answer to `--version`. Scripts split it into words, so it does not depend on the name that was typed.
fn version(tool: &str) -> Error {
    usage(format!("{} (cardume) {}\n", ganeti_title(tool), env!("CARGO_PKG_VERSION")), true, 0)
}

/// Returns the error for a tool that has no supported commands.
pub(crate) fn unsupported_tool(tool: &str, args: &[OsString]) -> Error {
    let word = args.first().and_then(|word| word.to_str()).unwrap_or_default();
    match unsupported_commands::explanation(&ganeti_title(tool), word) {
        Some(why) => usage(format!("Error: Command {word} does not exist in Cardume: {why}"), false, 1),
        None if word == "--version" => version(tool),
        None => {
            let words = unsupported_commands::UNSUPPORTED.iter().filter(|(of, ..)| *of == ganeti_title(tool));
            let lines: Vec<String> = words.map(|(_, word, why)| format!(" {word} - {why}")).collect();
            let text = format!("No command of {tool} exists in Cardume:\n{}", lines.join("\n"));
            usage(text, false, u8::from(!["-h", "--help"].contains(&word)))
        }
    }
}

/// The list of a tool's commands, in Ganeti's form.
fn commands(command: &mut Command, tool: &str) -> String {
    let mut list: Vec<(String, String)> = command
        .get_subcommands()
        .map(|command| {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            (command.get_name().to_owned(), about)
        })
        .collect();
    list.sort();
    let width = list.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    let mut text = format!(
        "Usage: {tool} {{command}} [options...] [argument...]\n\
         {tool} <command> --help to see details, or man {}\n\nCommands:\n",
        tool.replace(' ', "-")
    );
    for (name, about) in list {
        let about = wrap(&about, 76 - width).replace('\n', &format!("\n{}", " ".repeat(width + 4)));
        // Writing to a string cannot fail.
        let _ = writeln!(text, " {name:width$} - {about}");
    }
    text.push('\n');
    text
}

/// Formats an option error below the usage line of its command.
fn option_error(command: &mut Command, tool: &str, args: &[OsString], error: &clap::Error) -> String {
    command.build();
    let named = hints::selected(command, args);
    let line = without_dots(named, named.clone().render_usage().to_string());
    let mut text = format!("Usage\n=====\n  {}\n\n", line.trim_start_matches("Usage:").trim());
    let word = |kind| word(error, kind);
    let typed = typed(args, &word(ContextKind::InvalidArg));
    let what = match error.kind() {
        ErrorKind::UnknownArgument => {
            let near = hints::as_parameter(named, &typed)
                .or_else(|| hints::as_list(named, &typed))
                .unwrap_or_else(|| word(ContextKind::SuggestedArg));
            match &completions(named, tool, &typed)[..] {
                several @ [_, _, ..] => format!("ambiguous option: {typed} ({}?)", several.join(", ")),
                _ if near.is_empty() => format!("no such option: {typed}"),
                _ => format!("no such option: {typed} (did you mean {near}?)"),
            }
        }
        ErrorKind::InvalidValue if word(ContextKind::InvalidValue).is_empty() => {
            format!("option {typed} requires 1 argument")
        }
        ErrorKind::InvalidValue => {
            let value = word(ContextKind::InvalidValue);
            let choices = match error.get(ContextKind::ValidValue) {
                Some(ContextValue::Strings(choices)) => choices.iter().map(|choice| format!("'{choice}'")).collect(),
                _ => Vec::new(),
            };
            format!("option {typed}: invalid choice: '{value}' (choose from {})", choices.join(", "))
        }
        ErrorKind::ValueValidation => {
            let reason = std::error::Error::source(error).map(ToString::to_string).unwrap_or_default();
            format!("option {typed}: invalid value: '{}': {reason}", word(ContextKind::InvalidValue))
        }
        ErrorKind::MissingRequiredArgument => {
            format!("the following required arguments were not provided: {}", word(ContextKind::InvalidArg))
        }
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand if named.has_subcommands() => {
            let names: Vec<&str> = named.get_subcommands().map(Command::get_name).collect();
            format!("a command is missing (choose from {})", names.join(", "))
        }
        ErrorKind::ArgumentConflict => {
            format!("option {typed} can't be given together with {}", word(ContextKind::PriorArg))
        }
        _ => {
            let rendered = error.render().to_string();
            let line = rendered.lines().next().unwrap_or_default();
            line.trim_start_matches("error: ").to_owned()
        }
    };
    let name = tool.split(' ').next().unwrap_or(tool);
    let _ = write!(text, "{name}: error: {what}");
    text
}

/// The option as it was typed: clap names `--disk-template <TEMPLATE>` also where `-t` was typed.
fn typed(args: &[OsString], argument: &str) -> String {
    let long = argument.split([' ', '=', '<']).next().unwrap_or(argument).trim();
    let was_typed = |option: &str| {
        args.iter().filter_map(|arg| arg.to_str()).any(|arg| arg == option || arg.starts_with(&format!("{option}=")))
    };
    if was_typed(long) || !long.starts_with("--") {
        return long.to_owned();
    }
    SHORT_FORMS
        .iter()
        .filter(|(_, name)| *name == &long[2..])
        .map(|(letter, _)| format!("-{letter}"))
        .find(|short| args.iter().filter_map(|arg| arg.to_str()).any(|arg| arg.starts_with(short.as_str())))
        .unwrap_or_else(|| long.to_owned())
}

/// Short forms of the options that are checked when they are read.
const SHORT_FORMS: &[(char, &str)] = &[
    ('B', "backend-parameters"),
    ('C', "candidate-pool-size"),
    ('C', "master-candidate"),
    ('D', "drained"),
    ('H', "hypervisor-parameters"),
    ('N', "nic-parameters"),
    ('O', "offline"),
    ('O', "os-parameters"),
    ('r', "repeat"),
    ('s', "os-size"),
    ('s', "secondary-ip"),
    ('t', "disk-template"),
    ('t', "type"),
];

/// The arguments of a command, if there are `N` of them. Otherwise fails with Ganeti's message.
pub(crate) fn exactly<const N: usize>(command: &str, args: Vec<String>) -> Result<[String; N], Error> {
    <[String; N]>::try_from(args)
        .map_err(|given| Error::Arguments { text: format!("Error: Command {command} expects {N} argument(s)"), given })
}

/// The arguments of a command that takes at least one. Otherwise fails with Ganeti's message.
pub(crate) fn some(command: &str, args: Vec<String>) -> Result<Vec<String>, Error> {
    if args.is_empty() {
        let text = format!("Error: Command {command} expects at least 1 argument(s)");
        return Err(Error::Arguments { text, given: args });
    }
    Ok(args)
}

/// Makes sure that a command that takes no arguments has none. Otherwise fails with Ganeti's message.
pub(crate) fn none(command: &str, args: &[String]) -> Result<(), Error> {
    if args.is_empty() {
        return Ok(());
    }
    Err(usage(format!("Error: Command {command} expects no arguments"), false, 1))
}
