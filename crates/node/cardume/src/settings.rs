//! Reads the `CARDUME_*` variables of `/etc/default/cardume` as people write them.

use clap::error::{ContextKind, ContextValue};
use clap::{Arg, Command};

const FILE: &str = "/etc/default/cardume";
/// The commands that people run. The others get the file's variables from systemd.
const INTERACTIVE: [&str; 3] = ["doctor", "setup", "rapi-user"];

/// Makes each command ignore the blanks around its variables' values, and take an empty variable for an unset one.
/// Interactive commands take their defaults from the file.
pub fn applied(command: Command) -> Command {
    with_file(command, &read_file())
}

/// Returns a variable of the environment, or else of the file.
pub fn variable(name: &str) -> Option<String> {
    let set = std::env::var(name).ok().map(|value| value.trim().to_owned());
    set.filter(|value| !value.is_empty()).or_else(|| in_file(&read_file(), name))
}

/// The file need not exist, and may be readable only by root.
fn read_file() -> String {
    String::from_utf8_lossy(&std::fs::read(FILE).unwrap_or_default()).into_owned()
}

/// As for systemd, the last assignment counts.
fn in_file(file: &str, name: &str) -> Option<String> {
    let (_, value) = file.lines().filter_map(|line| line.split_once('=')).rfind(|(key, _)| key.trim() == name)?;
    let value = value.trim();
    let unquoted = ['"', '\''].into_iter().find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote));
    Some(unquoted.unwrap_or(value).trim().to_owned()).filter(|value| !value.is_empty())
}

fn with_file(command: Command, file: &str) -> Command {
    command.mut_subcommands(|subcommand| {
        let file = if INTERACTIVE.contains(&subcommand.get_name()) { file } else { "" };
        let with_default = |arg: Arg| match arg.get_env().and_then(|name| in_file(file, name.to_str()?)) {
            Some(default) => arg.default_value(default),
            None => arg,
        };
        subcommand.mut_args(with_default).mut_args(|arg| match value(&arg) {
            Some(value) if value.trim().is_empty() => arg.env(None::<&str>),
            Some(value) if value.trim() != value => arg.env(None::<&str>).default_value(value.trim().to_owned()),
            _ => arg,
        })
    })
}

/// Returns the variable whose value caused an error. clap names the option, which the user has not typed.
pub fn at_fault(command: &Command, error: &clap::Error) -> Option<String> {
    let (Some(ContextValue::String(option)), Some(ContextValue::String(invalid))) =
        (error.get(ContextKind::InvalidArg), error.get(ContextKind::InvalidValue))
    else {
        return None;
    };
    let long = option.split(' ').next()?.strip_prefix("--")?;
    let mut options = command.get_subcommands().flat_map(Command::get_arguments);
    let name = options.find_map(|it| it.get_env().filter(|_| it.get_long() == Some(long))?.to_str())?;
    (variable(name).as_ref() == Some(invalid)).then(|| name.to_owned())
}

fn value(arg: &Arg) -> Option<String> {
    std::env::var(arg.get_env()?).ok()
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use clap::CommandFactory as _;

    #[test]
    fn interactive_commands_use_the_state_directory_of_the_file() {
        let file =
            "CARDUME_STATE_DIR=/old\n CARDUME_STATE_DIR = \"/srv/a b\"\r\n#CARDUME_STATE_DIR=/no\nCARDUME_LISTEN=\n";
        for (line, expected) in [
            ("cardume doctor", "/srv/a b"),
            ("cardume setup", "/srv/a b"),
            ("cardume doctor --state-dir /typed", "/typed"),
            ("cardume daemon", "/var/lib/cardume"),
        ] {
            let matches =
                super::with_file(crate::Cardume::command(), file).try_get_matches_from(line.split(' ')).unwrap();
            let found = matches.subcommand().unwrap().1.get_one::<PathBuf>("state_dir");
            assert_eq!(found, Some(&PathBuf::from(expected)), "{line}");
        }
    }
}
