//! Checks that the commands and options of released builds are kept (`frozen/README.md`).

use clap::{Arg, Command};
use serde_json::{Map, Value, json};

/// The lab's tests check these, from the help of the built program.
const TEST_TOOLS: [&str; 3] = ["lab", "sim", "bench"];

const WITH_TAG: &[&str] = &[
    "backup detach",
    "backup restore",
    "backup run",
    "disk move",
    "instance cdrom eject",
    "instance history",
    "instance test-boot",
    "snapshot abort-rollback",
    "snapshot create",
    "snapshot remove",
    "snapshot remove-baseline",
    "snapshot rollback",
    "standby add",
    "standby handover",
];

/// Returns the properties of an argument that a script may rely on.
fn facts(arg: &Arg) -> Vec<String> {
    let takes_value = arg.get_action().takes_values();
    let mut facts = vec![if takes_value { "value" } else { "flag" }.to_owned()];
    let shorts = arg.get_short().into_iter().chain(arg.get_all_short_aliases().unwrap_or_default());
    facts.extend(shorts.map(|short| format!("-{short}")));
    facts.extend(arg.get_env().map(|name| format!("env {}", name.display())));
    if takes_value {
        facts.extend(arg.get_default_values().iter().map(|value| format!("default {}", value.display())));
        facts.extend(arg.get_possible_values().iter().map(|value| format!("choice {}", value.get_name())));
    }
    facts
}

fn list(line: &str, command: &Command, commands: &mut Map<String, Value>) {
    let mut options = Map::new();
    for arg in command.get_arguments().filter(|arg| !arg.is_positional()) {
        let longs = arg.get_long().into_iter().chain(arg.get_all_aliases().unwrap_or_default());
        let short = arg.get_short().filter(|_| arg.get_long().is_none()).map(|short| format!("-{short}"));
        options.extend(longs.map(|long| format!("--{long}")).chain(short).map(|name| (name, json!(facts(arg)))));
    }
    for (index, arg) in command.get_positionals().enumerate() {
        options.insert(format!("argument {}", index + 1), json!(facts(arg)));
    }
    options.insert("required".into(), command.get_arguments().filter(|arg| arg.is_required_set()).count().into());
    commands.insert(line.to_owned(), options.into());
    for below in command.get_subcommands().filter(|it| line != "cardume" || !TEST_TOOLS.contains(&it.get_name())) {
        for name in std::iter::once(below.get_name()).chain(below.get_all_aliases()) {
            list(&format!("{line} {name}"), below, commands);
        }
    }
}

#[test]
fn commands_and_options_are_kept() {
    let mut commands = Map::new();
    list("cardume", &crate::definition(), &mut commands);
    commands.insert("tools".into(), cli::tools().collect());
    // `--tag` may replace the instance of these, so they require one argument less than the releases did.
    for line in WITH_TAG {
        let required = &mut commands[&format!("cardume {line}")]["required"];
        *required = (required.as_u64().unwrap() + 1).into();
    }
    frozen::assert_listing_is_kept("interface/commands.json", &commands.into());
}
