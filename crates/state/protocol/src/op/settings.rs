//! The parameters and options for [`model::settings`].

use clap::error::ErrorKind;
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};
use model::settings::{self, Setting, Settings};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The settings to change.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SettingOptions {
    #[serde(flatten)]
    pub values: Settings,
}

impl std::ops::Deref for SettingOptions {
    type Target = Settings;

    fn deref(&self) -> &Settings {
        &self.values
    }
}

fn option(setting: &'static Setting) -> Arg {
    let parse = move |text: &str| -> Result<Value, String> {
        if (setting.default)().is_boolean() {
            return super::yes_no(text).map(Value::from);
        }
        text.parse::<u32>().map(Value::from).map_err(|error| error.to_string())
    };
    Arg::new(setting.name)
        .long(setting.name.replace('_', "-"))
        .value_name(setting.placeholder)
        .help(setting.about.trim_end_matches('.'))
        .action(clap::ArgAction::Set)
        .value_parser(parse)
}

impl Args for SettingOptions {
    fn augment_args(command: Command) -> Command {
        command.args(settings::ALL.iter().map(option))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for SettingOptions {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let given =
            |setting: &Setting| Some((setting.name.to_owned(), matches.get_one::<Value>(setting.name)?.clone()));
        serde_json::from_value(Value::Object(settings::ALL.iter().filter_map(given).collect()))
            .map_err(|error| clap::Error::raw(ErrorKind::ValueValidation, error))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use model::Level;

    use super::*;
    use crate::op::{Access, ClusterSetParams, OpId, Opcode};

    #[test]
    fn a_row_gives_a_setting_its_option_parameter_role_and_level() {
        for setting in settings::ALL {
            let (name, value) = (setting.name, (setting.default)());
            let words = ["modify".to_owned(), format!("--{}={value}", name.replace('_', "-"))];
            let matches = ClusterSetParams::augment_args(Command::new("modify")).try_get_matches_from(words).unwrap();
            let op = Opcode::ClusterSetParams(Box::new(ClusterSetParams::from_arg_matches(&matches).unwrap()));
            assert_eq!(serde_json::to_value(&op).unwrap()[name], value);

            let id = OpId::ClusterSetParams;
            assert_eq!(Opcode::read(id.as_str(), [(name.to_owned(), value)].into_iter().collect()).unwrap(), op);
            assert_eq!(id.definition().schema()["properties"][name]["type"].as_str().map(str::is_empty), Some(false));
            assert_eq!(op.parameter_requiring(Access::Root), setting.needs_root.then_some(name));
            assert_eq!(op.parameter_above_level(Level(setting.since.0 - 1)), Some((name, setting.since)));
            assert_eq!(op.parameter_above_level(setting.since), None);
        }
    }
}
