//! The configuration in a backup, as a document of `cardume config`.

use std::sync::Arc;

use configuration::restore::adds_objects;
use model::alert::{Target, TargetId};
use model::backup::Schedule;
use model::caller::ROOT;
use model::{Level, State, Timestamp};
use protocol::config::Settings;
use serde_json::{Value, json};

use crate::ops::backup::manifest::ClusterConfig;

/// Returns the sections of which a new backup to `target` has no records.
pub fn settings(state: &State, target: &str) -> Settings {
    if state.level < Level::CONFIG_FILES {
        return Settings::new();
    }
    // The export of a thousand instances would be thrown away, in each of a thousand backups.
    let state = State { instances: Default::default(), ..state.clone() };
    let is_trusted = state.backup_target(target).is_ok_and(|target| target.trusted);
    let mut document = configuration::export(&state, if is_trusted { ROOT } else { "" });
    document.retain(|section, _| !adds_objects(section) && section != "instances");
    configuration::omit_instances(&mut document);
    document
}

/// Returns `state` with the backup's records in place of its own. `target` is this cluster's name for the repository.
pub(super) fn records(state: &State, saved: &ClusterConfig, target: &str) -> State {
    let mut then = state.clone();
    then.networks.clone_from(&saved.networks);
    for network in then.networks.values_mut() {
        let present = |(group, nicparams)| Some((state.group_by_name(saved.groups.get(&group)?)?.0, nicparams));
        network.groups = std::mem::take(&mut network.groups).into_iter().filter_map(present).collect();
    }
    then.services.clone_from(&saved.services);
    Arc::make_mut(&mut then.firewall).sets.clone_from(&saved.rule_sets);
    then.placement = Arc::new(saved.placement.clone());
    then.accounts = Arc::new(saved.accounts.clone());
    then.alerts.targets = Default::default();
    for (id, (name, alert)) in (1..).zip(&saved.alert_targets) {
        let (name, channel, destination) = (name.clone(), alert.channel.clone(), alert.destination.clone());
        let open = Default::default();
        let target = Target { name, channel, destination, ctime: Timestamp(0), cursor: 0, open, failure: None };
        then.alerts.targets.insert(TargetId(id), target);
    }
    then.backups.schedules = Default::default();
    for (name, old) in &saved.schedules {
        let main = if old.uses(&saved.target) { target.to_owned() } else { old.target.clone() };
        // Of disks that were used in turn, only some may have survived.
        let survives = |other: &&String| ![&main, &saved.target].contains(other) && state.backup_target(other).is_ok();
        let alternates = old.targets().filter(survives).cloned().collect();
        let boot_test = old.boot_test.filter(|_| state.level >= Level::BOOT_TESTS);
        then.backups.schedules.insert(name.clone(), Schedule { target: main, alternates, boot_test, ..old.clone() });
    }
    // Before feature level 10, a backup has no other settings than these.
    if let Some(cluster) = &mut then.cluster {
        cluster.hvparams.clone_from(&saved.hvparams);
        cluster.beparams.clone_from(&saved.beparams);
        cluster.nicparams.clone_from(&saved.nicparams);
        cluster.os.clone_from(&saved.os);
        cluster.tags.clone_from(&saved.tags);
    }
    let schedule = |interval_s| model::drill::Schedule { interval_s, since: Timestamp(0) };
    Arc::make_mut(&mut then.drills).schedule = saved.drill_interval_s.map(schedule);
    then
}

/// Returns all that the backup says of the cluster, given its [`records`].
pub(super) fn document(then: &State, saved: &ClusterConfig, target: &str) -> Settings {
    let mut document = configuration::export(then, ROOT);
    document.remove("instances");
    let further = saved.settings.iter().filter(|(section, _)| !adds_objects(section));
    document.extend(further.map(|(section, objects)| (section.clone(), objects.clone())));
    if let Some(Value::Object(nodes)) = document.get_mut("nodes") {
        nodes.retain(|name, _| then.node_by_name(name).is_some());
    }
    // Each instance rejoins its project when it is restored, and a template counts from then on.
    let projects = document.get_mut("projects").and_then(Value::as_object_mut);
    for project in projects.into_iter().flat_map(|all| all.values_mut()).filter_map(Value::as_object_mut) {
        project.retain(|key, _| key != "instances" && key != "templates");
    }
    // This cluster has reached the repository already, under whatever name and by whatever way.
    if let Some(Value::Object(targets)) = document.get_mut("backup_targets")
        && let Some(Value::Object(mut own)) = targets.remove(&saved.target)
    {
        own.remove("location");
        targets.insert(target.to_owned(), json!(own));
    }
    document
}
