//! Ganeti options that Cardume does not implement. None is silently ignored if it would change something: an option
//! that requests the existing behaviour is accepted, so that scripts keep working, and any other is refused with the
//! reason.

mod answers;
#[cfg(test)]
mod frozen;

use clap::{Arg, ArgAction, ArgMatches, Command};

pub(crate) use answers::{ANSWERS, OptionRule};

/// Ganeti 3.0's subcommands, one per line: tool, name, options. An option that takes a value ends in `=`.
pub(crate) const GANETI: &str = include_str!("ganeti.txt");
/// Options that every Ganeti subcommand takes.
const EVERYWHERE: [&str; 2] = ["-d/--debug", "--reason="];

/// Returns Ganeti's options for a subcommand that `ours` lacks, as hidden arguments whose IDs are their long names.
pub(crate) fn lacking(tool: &str, ours: &Command) -> Vec<Arg> {
    let mut lines = GANETI.lines().map(|line| line.split(' '));
    let theirs = lines.find(|words| words.clone().take(2).eq([tool, ours.get_name()]));
    let has = |long| {
        ours.get_arguments()
            .any(|it| it.get_long() == Some(long) || it.get_all_aliases().is_some_and(|it| it.contains(&long)))
    };
    let option = |written: &'static str| {
        let (short, long) = written.trim_end_matches('=').split_once("--").filter(|(_, long)| !has(*long))?;
        let action = if written.ends_with('=') { ArgAction::Append } else { ArgAction::Count };
        let opposite = format!("no-{long}");
        let opposite = ours.get_arguments().filter(|it| it.get_long() == Some(&opposite)).map(Arg::get_id);
        Some(
            Arg::new(long)
                .long(long)
                .conflicts_with_all(opposite)
                .short(short.chars().nth(1))
                .action(action)
                .hide(true),
        )
    };
    theirs.into_iter().flat_map(|words| words.skip(2).chain(EVERYWHERE)).filter_map(option).collect()
}

/// Returns the first entry of [`ANSWERS`] that covers an option of a subcommand.
pub(crate) fn answer(subcommand: &str, option: &str) -> Option<&'static OptionRule> {
    let names = |word: &str| word == option || word.split_once(':') == Some((subcommand, option));
    ANSWERS.iter().find(|answer| answer.options.split_whitespace().any(names))
}

/// Returns the error for the first refused option on a command line, if any.
pub(crate) fn refusal(options: &[Arg], subcommand: &str, typed: &ArgMatches) -> Option<String> {
    let names = options.iter().map(|option| option.get_id().as_str());
    let mut given = names.filter(|name| typed.value_source(name) == Some(clap::parser::ValueSource::CommandLine));
    given.find_map(|name| {
        let answer = answer(subcommand, name).filter(|answer| !answer.is_accepted)?;
        Some(format!("option --{name} does not exist in Cardume: {}", answer.why))
    })
}
