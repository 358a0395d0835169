//! The table of everything that a user can do. A page offers an action with `forms::button`.

mod account;
mod alerts;
mod availability;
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
mod import;
mod instance_storage;
mod instances;
pub mod machine;
mod mirror;
mod node_settings;
mod owner;
mod placement;
mod projects;
mod repository;
mod schedules;
mod services;
mod settings;
mod site;
mod snapshots;
mod standby;
mod storage;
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
        storage::ALL,
        drives::ALL,
        node_settings::ALL,
        groups::ALL,
        tags::ALL,
        settings::ALL,
        availability::ALL,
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
