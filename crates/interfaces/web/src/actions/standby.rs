//! Actions on the copies of another site's instances.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use protocol::op::{OpId, StandbyAdd, StandbyPromote, StandbyTest, StandbyUpdate};
use protocol::operation::Operation::Job;
use serde_json::{Value, json};

use super::backups::{BACKUP, INSTANCE, OF_TARGET, TARGET};
use super::pools::POOL;
use crate::client::{Client, Error};
use crate::forms::current::{is_unchanged, original};
use crate::forms::definition::Kind::{Duration, Hidden};
use crate::forms::definition::{ACTION, ARGUMENT, Action, Current, Field, bound, field};
use crate::forms::draft::{Draft, Invalid};
use crate::forms::parameter::{fixed, parameter};
use crate::values::Values;

const ON_STANDBY: Action = Action { back: "/ui/standby", ..ACTION };
const ADD: Action = Action { operation: Job(OpId::StandbyAdd), finish: map_networks, ..ON_STANDBY };

pub(super) const MAX_AGE: Field = bound!("max_age", "Warn if its data is older than", Duration, StandbyAdd.max_age_s)
    .option("--max-age")
    .default("36h");
pub(super) const NETWORKS: Field = bound!("networks", "Networks", StandbyAdd.network_map)
    .hint("THERE=HERE on each line, for the networks and bridges that have other names at this site.")
    .optional("The same names");
/// Names with commas between them. They go into one job, which starts the instances in their order.
const COPIES: Field = field("copies", "", Hidden);

pub(super) const ALL: &[Action] = &[
    Action {
        id: "standby-create",
        label: "Add standby copy",
        effect: "Restores another cluster's instance from its newest backup, keeps it stopped, and updates it from each new backup.",
        arguments: "{options} {instance}",
        fields: &[
            TARGET,
            bound!("instance", "Its name in the backups", StandbyAdd.instance_name),
            BACKUP.optional(""),
            MAX_AGE,
            bound!("with_networks", "With its networks and services", StandbyAdd.with_networks)
                .option("--with-networks"),
            NETWORKS.advanced(),
            POOL.optional("As in the backup").advanced(),
        ],
        ..ADD
    },
    Action {
        id: "standby-follow",
        label: "Follow the other site",
        effect: "Makes the stopped instance {name} a standby copy of the one at the other site. Its disks are backed up, and then overwritten.",
        is_dangerous: true,
        has_preview: true,
        fixed: &[fixed!(StandbyAdd.replace = true)],
        arguments: "-f {options} {name}",
        fields: &[INSTANCE, OF_TARGET, BACKUP.optional("")],
        ..ADD
    },
    Action {
        id: "standby-modify",
        label: "Change",
        effect: "Changes the settings of the copy {name}, and updates it. A network whose line you delete is mapped to its own name.",
        fields: &[INSTANCE, TARGET.current("target"), MAX_AGE.current("max_age_s"), NETWORKS.current("network_map")],
        current: Current::Load(|api, values| Box::pin(current(api, values.get("name")))),
        sends_changes_only: true,
        rereads: true,
        finish: |values, draft| {
            // The request always needs the target.
            if is_unchanged(values, TARGET.name) {
                draft.put_text(TARGET.parameter, values.get(TARGET.name));
            }
            map_networks(values, draft)
        },
        ..ADD
    },
    Action {
        id: "standby-update",
        label: "Update now",
        effect: "Brings the copy {name} to the newest backup.",
        operation: Job(OpId::StandbyUpdate),
        fields: &[INSTANCE, bound!("full", "Compare all its data", StandbyUpdate.full)],
        ..ON_STANDBY
    },
    Action {
        id: "standby-test",
        label: "Test",
        effect: "Boots {copies} on an isolated network, and then discards the changes.",
        operation: Job(OpId::StandbyTest),
        arguments: "{options}",
        fields: &[
            COPIES,
            bound!("keep", "Keep running for", Duration, StandbyTest.keep_s)
                .option("--keep")
                .optional("Only until booted"),
        ],
        finish: name_copies,
        ..ON_STANDBY
    },
    Action {
        id: "standby-promote",
        label: "Promote",
        effect: "Runs {copies} at this site from now on. What was written after the last backup is missing. Make sure that the other site no longer runs these instances.",
        is_dangerous: true,
        has_preview: true,
        operation: Job(OpId::StandbyPromote),
        arguments: "-f {options}",
        fields: &[
            COPIES,
            bound!("planned", "Only after a handover", StandbyPromote.planned)
                .option("--planned")
                .hint("Refuses unless nothing is lost."),
            bound!("start", "Start it when it is ready", StandbyPromote.start).option("--no-start").default("on"),
            bound!("update", "Fetch newer backups first", StandbyPromote.update)
                .option("--no-update")
                .default("on")
                .advanced(),
            NETWORKS.optional("Unchanged").advanced(),
        ],
        finish: |values, draft| map_networks(values, draft).and_then(|()| name_copies(values, draft)),
        ..ON_STANDBY
    },
    Action {
        id: "standby-handover",
        label: "Hand over",
        effect: "Shuts {name} down, makes a last backup, and keeps it as a standby copy. Then promote it at the other site.",
        is_dangerous: true,
        has_preview: true,
        operation: Job(OpId::StandbyHandover),
        arguments: "-f {options} {name}",
        fields: &[INSTANCE, OF_TARGET],
        ..ON_STANDBY
    },
];

/// The API adds to a copy's mappings, so a network whose line was deleted is mapped to its own name.
pub(super) fn map_networks(values: &Values, draft: &mut Draft) -> Result<(), Invalid> {
    let [old, new] = [original(values, NETWORKS.name).unwrap_or_default(), values.get(NETWORKS.name)].map(mappings);
    let mut changed = BTreeMap::from_iter(old.keys().map(|there| (*there, *there)));
    changed.extend(new);
    changed.retain(|there, here| old.get(there).copied() != Some(*here));
    if !changed.is_empty() {
        draft.set(NETWORKS.parameter, json!(changed));
    }
    for (there, here) in changed {
        draft.option("--map", format!("{there}={here}"));
    }
    Ok(())
}

fn mappings(text: &str) -> BTreeMap<&str, &str> {
    text.lines().filter_map(|line| line.split_once('=')).map(|(there, here)| (there.trim(), here.trim())).collect()
}

fn name_copies(values: &Values, draft: &mut Draft) -> Result<(), Invalid> {
    let names = Vec::from_iter(values.get(COPIES.name).split(',').map(str::trim));
    draft.set(parameter!(StandbyPromote.instance_names), json!(names));
    names.into_iter().for_each(|name| draft.option(ARGUMENT, name.into()));
    Ok(())
}

async fn current(api: &Client, name: &str) -> Result<Value, Error> {
    let copy = api.get::<Vec<Value>>("/2/standby").await?.into_iter().find(|copy| copy["instance"] == name);
    copy.ok_or_else(|| Error::new(StatusCode::NOT_FOUND, format!("There is no standby copy '{name}'")))
}
