//! The table of everything that a user can do. A page offers an action with `forms::button`.

mod account;
mod alerts;
mod backups;
mod certificate;
mod cloud_init;
mod cluster;
#[cfg(test)]
mod completeness;
mod create;
mod devices;
mod directories;
mod drives;
mod firewall;
pub mod granted;
mod groups;
mod ha;
mod import;
mod instance_storage;
mod instances;
pub mod machine;
mod mirror;
mod node_settings;
mod owner;
mod placement;
mod pools;
mod projects;
mod repository;
mod schedules;
mod services;
mod settings;
mod site;
mod snapshots;
mod standby;
mod tags;
pub mod targets;
mod user_groups;
mod users;

use std::collections::BTreeMap;
use std::sync::LazyLock;

use crate::forms::definition::Action;

pub fn all() -> impl Iterator<Item = &'static Action> {
    [
        create::ALL,
        import::ALL,
        machine::ALL,
        devices::ALL,
        cloud_init::ALL,
        instance_storage::ALL,
        instances::ALL,
        mirror::ALL,
        snapshots::ALL,
        projects::ALL,
        backups::ALL,
        targets::ALL,
        alerts::ALL,
        owner::ALL,
        account::ALL,
        schedules::ALL,
        repository::ALL,
        standby::ALL,
        site::ALL,
        pools::ALL,
        drives::ALL,
        node_settings::ALL,
        groups::ALL,
        tags::ALL,
        settings::ALL,
        ha::ALL,
        services::ALL,
        firewall::ALL,
        cluster::ALL,
        certificate::ALL,
        placement::ALL,
        users::ALL,
        user_groups::ALL,
        directories::ALL,
    ]
    .into_iter()
    .flatten()
}

pub fn find(id: &str) -> Option<&'static Action> {
    // A page with a thousand rows looks up several buttons for each.
    static BY_ID: LazyLock<BTreeMap<&str, &Action>> =
        LazyLock::new(|| all().map(|action| (action.id, action)).collect());
    BY_ID.get(id).copied()
}

/// Returns the texts of the table that are translated.
#[cfg(test)]
pub fn texts() -> Vec<&'static str> {
    use crate::forms::definition::Kind;

    let mut texts: Vec<&str> = all().flat_map(|action| [action.label, action.effect]).collect();
    for field in all().flat_map(|action| action.fields).chain(crate::pages::account::FIELDS) {
        texts.extend([field.label, field.hint, field.if_empty.unwrap_or_default()]);
        if let Kind::Choice(choices) = field.kind {
            texts.extend(choices.iter().map(|(_, label)| label));
        }
    }
    texts.retain(|text| !text.is_empty());
    texts
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::forms::draft::{Draft, fill};
    use crate::values::Values;

    /// `PUT` replaces. The lab tests that each `POST` refuses a name that is in use.
    #[test]
    fn no_action_that_adds_can_replace() {
        let appending =
            ["firewall-add-rule", "instance-add-disk", "instance-add-nic", "instance-add-usb", "instance-tag"];
        for action in all().filter(|action| action.label.starts_with("Add") || action.label.starts_with("Create")) {
            assert!(
                action.request(&Values::default()).0 == "POST"
                    || action.id.ends_with("-tag")
                    || appending.contains(&action.id),
                "{}",
                action.id
            );
        }
    }

    /// The compiler checks only the options that derive from a parameter type.
    #[test]
    fn each_option_that_a_form_spells_is_one_of_its_command() {
        let tools = BTreeMap::from_iter(cli::tools().filter_map(|(word, _)| Some((word, cli::definition(word)?))));
        let mut unknown = Vec::new();
        for action in all() {
            let mut words = action.words().split(' ');
            let mut command = &tools[words.next().unwrap()];
            let mut options = Vec::from_iter(command.get_arguments());
            for word in words {
                command = command.find_subcommand(word).unwrap_or_else(|| panic!("{}: no '{word}'", action.id));
                options.extend(command.get_arguments());
            }
            let mut known = Vec::new();
            for option in options {
                let longs = option.get_long().into_iter().chain(option.get_all_aliases().unwrap_or_default());
                known.extend(longs.map(|long| format!("--{long}")));
                known.extend(option.get_short().map(|short| format!("-{short}")));
            }
            let parameters = action.fields.iter().flat_map(|field| field.derived.iter().chain([&field.parameter]));
            let shown = parameters.filter(|_| action.arguments.contains("{options}"));
            for text in shown.filter_map(|parameter| parameter.spelling).chain(action.arguments.split(' ')) {
                let option = text.split([' ', '=']).next().unwrap();
                if option.starts_with('-') && !option.contains('{') && !known.iter().any(|name| name == option) {
                    unknown.push(format!("{}: {option}", action.id));
                }
            }
        }
        assert!(unknown.is_empty(), "{unknown:#?}");
    }

    #[test]
    fn each_placeholder_is_a_field_and_each_parameter_has_a_place() {
        for action in all() {
            assert!(std::ptr::eq(find(action.id).unwrap(), action), "{} is defined twice", action.id);
            let is_known =
                |key: &str| ["name", "options"].contains(&key) || action.fields.iter().any(|it| it.name == key);
            for template in [action.effect, action.route, action.query, action.arguments, action.back] {
                fill(template, |key| is_known(key).then(String::new).unwrap_or_else(|| panic!("{}: {key}", action.id)));
            }
            assert!(!action.words().is_empty(), "{} has no command", action.id);
            let mut values = Values::default();
            action.fields.iter().for_each(|field| values.set(field.name, "1"));
            assert!(Draft::new(action, &values).body.is_object(), "{}", action.id);
        }
    }
}
