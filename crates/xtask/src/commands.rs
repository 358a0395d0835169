//! The command lines that pages and completions are made for: the program's own definitions.

use clap::Command;

/// The names of Ganeti's tools, by which the program is called through links.
pub fn links() -> impl Iterator<Item = &'static str> {
    cli::tools().map(|(_, name)| name).filter(|name| name.starts_with("gnt-"))
}

/// The words after `cardume` that are another name of one of Ganeti's tools, and the tool.
pub fn synonyms() -> impl Iterator<Item = (&'static str, &'static str)> {
    cli::tools().filter(|(_, name)| name.starts_with("gnt-"))
}

/// `cardume`, with the commands that it leaves to `cardume-lab`.
fn cardume() -> Command {
    cardume_lab::definition().get_subcommands().fold(cardume::definition(), |cardume, command| {
        cardume.mut_subcommand(command.get_name(), |named| command.clone().display_order(named.get_display_order()))
    })
}

/// All programs, each with all of its commands: `cardume` first.
pub fn programs() -> Vec<Command> {
    let tools = links().filter_map(cli::definition);
    let all = std::iter::once(cardume()).chain(tools);
    all.map(|program| program.version(env!("CARGO_PKG_VERSION")).disable_help_subcommand(true)).collect()
}
