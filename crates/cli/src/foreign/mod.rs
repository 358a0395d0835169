//! Options of Ganeti that are not ours. None is passed over in silence that would have changed something: each asks for what is so
//! anyway and is taken, so that scripts go on working, or is refused with the reason.

mod answers;
#[cfg(test)]
mod frozen;

use clap::{Arg, ArgAction, ArgMatches, Command};

pub(crate) use answers::{ANSWERS, Answer};

/// Ganeti 3.0's subcommands, one a line: tool, name, options. `=` follows one that takes a value.
pub(crate) const GANETI: &str = include_str!("ganeti.txt");
/// What every one of them takes.
const EVERYWHERE: [&str; 2] = ["-d/--debug", "--reason="];

/// Ganeti's options for a subcommand that `ours` lacks, hidden from its help. Each has its long name as its id.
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

/// The first of [`ANSWERS`] that is about an option of a subcommand.
pub(crate) fn answer(subcommand: &str, option: &str) -> Option<&'static Answer> {
    let names = |word: &str| word == option || word.split_once(':') == Some((subcommand, option));
    ANSWERS.iter().find(|answer| answer.options.split_whitespace().any(names))
}

/// Why a command line can't be obeyed, if it has one of these options that is not taken.
pub(crate) fn refusal(options: &[Arg], subcommand: &str, typed: &ArgMatches) -> Option<String> {
    let names = options.iter().map(|option| option.get_id().as_str());
    let mut given = names.filter(|name| typed.value_source(name) == Some(clap::parser::ValueSource::CommandLine));
    given.find_map(|name| {
        let answer = answer(subcommand, name).filter(|answer| !answer.is_taken)?;
        Some(format!("option --{name} does not exist in Cardume: {}", answer.why))
    })
}
