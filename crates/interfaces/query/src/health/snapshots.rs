//! Snapshots that were given up or lack a copy, and rollbacks that were left unfinished.

use std::collections::{BTreeMap, BTreeSet};

use model::health::Severity;
use model::snapshot::Purpose;
use model::{Instance, Level};
use protocol::health::Code;
use protocol::op::OpId;

use super::Findings;
use super::replicas::{is_up, is_usable};
use crate::explain::node_names;

pub(super) fn check(found: &mut Findings<'_>) {
    check_given_up(found);
    for instance in found.instances() {
        check_rollback(found, instance);
        check_copies(found, instance);
    }
}

/// A replica that is out of sync or has failed is a problem already, and so is the finding behind a doubt.
fn check_copies(found: &mut Findings<'_>, instance: &Instance) {
    let (state, name) = (found.state, &instance.name);
    let (mut names, mut nodes) = (BTreeSet::new(), BTreeSet::new());
    for (disk, mirror) in instance.disks.iter().filter_map(|disk| Some((disk.id, disk.mirror.as_ref()?))) {
        for (id, cut) in mirror.cuts.iter().filter(|(_, cut)| cut.doubt.is_none()) {
            let snapshot = state.snapshots.get(id).filter(|it| it.purpose == Purpose::User);
            let Some(snapshot) = snapshot.filter(|it| it.taken && it.given_up.is_none()) else { continue };
            for (rid, replica) in &mirror.replicas {
                if !cut.holders.contains(rid) && is_usable(found, disk, replica) {
                    names.insert(snapshot.name.as_str());
                    nodes.insert(replica.node);
                }
            }
        }
    }
    if names.is_empty() || state.level < Level::SNAPSHOT_LOG {
        return;
    }
    let noun = if names.len() == 1 { "snapshot" } else { "snapshots" };
    let (names, nodes) = (Vec::from_iter(names).join(", "), node_names(state, nodes));
    let text = format!("{name} has no copy of its {noun} {names} on {nodes}.");
    let advice = format!(
        "A node fetches a missing copy by itself if it has the space, and tries at least every 10 minutes. Free some \
         there, or remove snapshots; 'cardume snapshot list {name}' shows what each needs."
    );
    found.add(Code::SnapshotCopyMissing, name, Severity::Warning, text, advice);
}

fn check_rollback(found: &mut Findings<'_>, instance: &Instance) {
    let (state, name) = (found.state, &instance.name);
    let Some(snapshot) = state.rollback(instance).and_then(|id| state.snapshots.get(&id)) else { return };
    let owner = instance.owner.filter(|owner| !state.has_ended(*owner) && is_up(found.node_state(owner.node)));
    // In Ceph only a job continues it.
    let mut inputs = state.jobs_in_progress().flat_map(|job| &job.ops).map(|op| &op.input);
    let can_continue = !instance.disk_template.is_in_ceph()
        || inputs.any(|input| OpId::SnapshotRollback.matches(input) && input["instance_name"] == **name);
    if can_continue && owner.is_some_and(|owner| state.snapshot_holders(snapshot.id).contains(&owner.node)) {
        // That node is rolling it back.
        return;
    }
    let to = &snapshot.name;
    let text = format!("The rollback of {name} to snapshot {to} is unfinished: its disks may mix old and new data.");
    let (severity, advice) = match snapshot.given_up {
        None => (
            Severity::Warning,
            format!(
                "Run 'cardume snapshot rollback {name} {to}' again. If its primary node is down, fail it over first."
            ),
        ),
        Some(_) => (
            Severity::Critical,
            format!(
                "Roll back to another snapshot, restore a backup, or run 'cardume snapshot abort-rollback {name}'."
            ),
        ),
    };
    found.add(Code::RollbackUnfinished, name, severity, text, advice);
}

fn check_given_up(found: &mut Findings<'_>) {
    let state = found.state;
    let mut lost: BTreeMap<_, (Vec<&str>, &str)> = BTreeMap::new();
    for snapshot in state.snapshots.values().filter(|it| it.purpose == Purpose::User) {
        if let Some(why) = &snapshot.given_up {
            lost.entry(snapshot.instance).or_insert((Vec::new(), why)).0.push(&snapshot.name);
        }
    }
    for (id, (mut names, why)) in lost {
        let Some(instance) = state.instances.get(&id) else { continue };
        names.sort_unstable();
        let (name, noun) = (&instance.name, if names.len() == 1 { "snapshot" } else { "snapshots" });
        let text = format!("{name} has lost its {noun} {}: {why}.", names.join(", "));
        let others = if names.len() > 1 { ", and likewise for the others" } else { "" };
        let advice = format!("Remove the cause, and run 'cardume snapshot remove -f {name} {}'{others}.", names[0]);
        found.add(Code::SnapshotGivenUp, name, Severity::Warning, text, advice);
    }
}
