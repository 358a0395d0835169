//! Projects. They list their instances, because they also name instances as templates, and so have to follow those.

use std::collections::BTreeSet;

use model::State;
use model::project::{DEFAULT_MEMBER_QUOTA, NONE, Project, own_name};
use protocol::config::{Action, Change, Effect, Fault, Settings};
use protocol::op::{OpId, parse_project_end, project_end_text};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::instances::{INSTANCES, runs};
use super::networks::{FIREWALL, NETWORKS};
use super::{DEFAULTS, Given, Kind, Restoring, instance_name, with};
use crate::edit::{Edit, fault};
use crate::keys::Key;
use crate::restore::records;
use crate::values::{contains, items, lists, members, without};

/// An instance of a project.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Assigned {
    name: String,
    /// The user whose instance it is.
    member: Option<String>,
}

const OPTIONAL: &str = "ends max_instances max_running max_vcpus max_memory max_disk max_snapshots member_instances \
                        member_running member_vcpus member_memory member_disk member_snapshots";

pub(super) const PROJECTS: Kind = Kind {
    name: "projects",
    noun: "project",
    define_keys: || {
        with(
            Key::parameters(OpId::ProjectAdd, json!({"project_name": "a"}), "project_name"),
            [Key::of::<Vec<Assigned>>("instances", "All of its instances. One that is left out stays in the cluster.")],
        )
    },
    optional: OPTIONAL,
    unordered: "members groups templates instances",
    mentions: &[
        ("templates/*", "instances"),
        ("instances/*/name", "instances"),
        ("networks/*", "networks"),
        ("groups/*", "user_groups"),
    ],
    export: |state| {
        state.accounts.projects.all.iter().map(|(name, project)| (name.clone(), export(state, name, project))).collect()
    },
    export_one: Some(|state, name| state.project(name).map(|project| export(state, name, project))),
    normalise,
    operations: change,
    remove: Some(|edit| {
        release(edit, items(&edit.old["instances"]).to_vec())?;
        // Its network and its rule set have sections of their own.
        edit.job(OpId::ProjectRemove, &json!({"project_name": edit.name}), &json!({"keep_network": true}))
    }),
    restoring: Restoring::Record(records::project),
    restoring_needs_trust: true,
    ..DEFAULTS
};

fn export(state: &State, name: &str, project: &Project) -> Value {
    let instances = state.instances_of_project(name).filter_map(|(instance, assigned)| {
        // An owner who is no longer a member could not be given the instance.
        let member = assigned.member.as_ref().filter(|user| state.accounts.owns(user, instance.id));
        Some(json!({"name": instance_name(state, instance.id)?, "member": member}))
    });
    let mut settings = json!({
        "members": project.members,
        "groups": project.groups,
        "templates": Vec::from_iter(state.templates_of(project).filter_map(|it| instance_name(state, it.id))),
        "networks": Vec::from_iter(project.networks.iter().filter_map(|id| Some(&state.networks.get(id)?.name))),
        "pools": Vec::from_iter(project.pools.iter().filter_map(|id| Some(state.pool(*id)?.name))),
        "ends": project.ends.map(project_end_text),
        "instances": Vec::from_iter(instances),
    });
    for (scope, quota) in [("max", &project.quota), ("member", &project.member_quota)] {
        for (resource, limit) in quota {
            settings[format!("{scope}_{}", resource.as_str())] = json!(limit);
        }
    }
    settings
}

fn normalise(_: &Given<'_>, new: &mut Value) -> Result<(), Fault> {
    let ends = new["ends"].as_str().map(parse_project_end).transpose().map_err(|why| fault("ends", why))?;
    new["ends"] = json!(ends.flatten().map(project_end_text));
    Ok(())
}

fn change(edit: &mut Edit<'_>) -> Result<(), Fault> {
    let project = json!({"project_name": edit.name});
    // The cluster shuts down the guests of a project that has ended.
    let ends = edit.new["ends"].as_str().and_then(|text| parse_project_end(text).ok()?);
    let is_running = |instance: &Value| instance["name"].as_str().is_some_and(|name| runs(edit.state, name));
    if ends.is_some_and(|ends| ends <= edit.now) && items(&edit.new["instances"]).iter().any(is_running) {
        edit.effects.insert(Effect::StopGuests);
    }
    if edit.is_new() {
        let mut settings = without(&edit.new, "instances");
        // An export leaves out a quota that was lifted, and its copy must be the same.
        for (resource, _) in DEFAULT_MEMBER_QUOTA {
            let limit = &mut settings[format!("member_{}", resource.as_str())];
            if limit.is_null() {
                *limit = json!("none");
            }
        }
        edit.job(OpId::ProjectAdd, &project, &settings)?;
    } else if members(&edit.changed).any(|(key, _)| key != "instances") {
        let mut settings = without(&edit.changed, "instances");
        for (key, value) in settings.as_object_mut().into_iter().flatten().filter(|(_, value)| value.is_null()) {
            *value = if lists(OPTIONAL, key) { json!("none") } else { json!([]) };
        }
        edit.job(OpId::ProjectSetParams, &project, &settings)?;
    }
    let (gained, mut lost) = edit.list_changes("instances");
    lost.retain(|old| gained.iter().all(|new| new["name"] != old["name"]));
    release(edit, lost)?;
    for instance in gained {
        let assigned = json!({"instance_name": instance["name"], "member": instance["member"]});
        edit.job(OpId::ProjectAssign, &project, &assigned)?;
    }
    Ok(())
}

fn release(edit: &mut Edit<'_>, instances: Vec<Value>) -> Result<(), Fault> {
    for instance in instances {
        edit.job(OpId::ProjectAssign, &json!({"project_name": NONE}), &json!({"instance_name": instance["name"]}))?;
    }
    Ok(())
}

/// Returns the section and name of each object that a project has brought along and still needs. A file does not have
/// to list these. `given` is the document's section, without whose projects the others go if it `is_complete`.
pub(crate) fn belongings(state: &State, given: &Value, is_complete: bool) -> BTreeSet<(&'static str, String)> {
    let staying = state.accounts.projects.all.keys().filter(|_| !is_complete);
    let mut found = BTreeSet::new();
    for name in staying.chain(members(given).map(|(name, _)| name)) {
        let own = own_name(name);
        let uses_network = match (given[name].get("networks"), state.project(name)) {
            (Some(networks), _) => contains(networks, &own),
            (None, Some(old)) => state.network_by_name(&own).is_some_and(|(id, _)| old.networks.contains(&id)),
            (None, None) => true,
        };
        found.extend(uses_network.then(|| (NETWORKS.name, own.clone())));
        found.insert((FIREWALL.name, own));
    }
    found
}

/// Adds to `networks` those that new projects bring along. Such a project is added before the first change that names
/// its network, and gets what depends on other objects in a second change.
pub(crate) fn bring_networks(changes: &mut Vec<Change>, networks: &mut BTreeSet<String>) {
    let mut index = 0;
    while let Some(change) = changes.get(index) {
        let (at, own) = (index, own_name(&change.name));
        index += 1;
        let is_new = change.kind == PROJECTS.name && change.action == Action::Add;
        if !is_new || change.after.contains_key("networks") || !networks.insert(own.clone()) {
            continue;
        }
        let names_it = |other: &Change| {
            [INSTANCES.name, PROJECTS.name].contains(&other.kind.as_str()) && contains(&json!(other.after), &own)
        };
        let Some(first) = changes[..at].iter().position(names_it) else { continue };
        let mut addition = change.clone();
        let take = |key: &str| Some((key.to_owned(), addition.after.remove(key)?));
        let after = Settings::from_iter("members groups templates instances ends".split(' ').filter_map(take));
        let emptied = after.iter().filter(|(_, value)| value.is_array()).map(|(key, _)| (key.clone(), json!([])));
        let before = Settings::from_iter(emptied);
        changes[at] = Change { action: Action::Modify, before, after, ..addition.clone() };
        changes.insert(first, addition);
        index += 1;
    }
}
