//! Verification of instances and their mirrored disks.

use std::collections::{BTreeMap, BTreeSet};

use model::policy::Violation;
use model::{Instance, NodeId, Provision, RunId, State};
use protocol::agent::{Facts, Problem};
use protocol::disks::ReplicaReport;

use super::report::Report;
use super::view;
use crate::CallError;
use crate::context::Halt;
use crate::ops::common::policy;

pub(super) async fn instance_status(
    report: &mut Report<'_>,
    state: &State,
    members: &[NodeId],
    facts: &BTreeMap<NodeId, Result<Facts, CallError>>,
) -> Result<(), Halt> {
    for instance in state.instances.values().filter(|it| members.contains(&it.primary) && !state.is_canary(it.id)) {
        if report.options.verbose {
            report.stage(format!("Verifying instance {}", instance.name)).await?;
        }
        let violations = policy::violations(state, instance);
        if !violations.is_empty() {
            let text = Violation::describe(&violations);
            report.warning("EINSTANCEPOLICY", "instance", &instance.name, text).await?;
        }
        if instance.secondaries.iter().any(|node| !members.contains(node)) {
            let text = "instance has primary and secondary nodes in different groups".into();
            report.warning("EINSTANCESPLITGROUPS", "instance", &instance.name, text).await?;
        }
        let node = state.node_name(instance.primary);
        let wanted = instance.want == model::AdminState::Up;
        match facts.get(&instance.primary) {
            Some(Err(CallError::Unreachable(_))) if wanted => {
                let text = format!("is marked as running and lives on node {node}, which does not answer");
                report.error("EINSTANCEBADNODE", "instance", &instance.name, text).await?;
            }
            Some(Ok(facts)) => {
                let runs = facts.instances.iter().find(|live| Some(live.run) == instance.run);
                if wanted && runs.is_none() {
                    report.complete_survey(view::guest_down(&instance.name, &node)).await?;
                }
                if runs.is_some_and(|live| live.has_io_error()) {
                    let text = format!(
                        "is paused after an I/O error: its storage on node {node} is full or failing. It resumes by itself when \
                         that is repaired"
                    );
                    report.error("EINSTANCEFAULTYDISK", "instance", &instance.name, text).await?;
                }
            }
            _ => {}
        }
    }
    // Also accept the latest state: jobs and takeovers may have run while the nodes were queried.
    let now = report.world.state();
    let expected: BTreeSet<(NodeId, RunId)> = [state, &now].into_iter().flat_map(expected_runs).collect();
    for (id, facts) in facts {
        let node = state.node_name(*id);
        for live in facts.iter().flat_map(|facts| &facts.instances).filter(|it| !expected.contains(&(*id, it.run))) {
            if now.instance_by_name(&live.instance).is_some() {
                let text = format!("instance should not run on node {node}");
                report.error("EINSTANCEWRONGNODE", "instance", &live.instance, text).await?;
            } else {
                let text = format!("node is running unknown instance {}", live.instance);
                report.error("ENODEORPHANINSTANCE", "node", &node, text).await?;
            }
        }
    }
    Ok(())
}

/// Returns the legitimate runs and their nodes: each instance's own, and those prepared for a migration or a takeover.
fn expected_runs(state: &State) -> impl Iterator<Item = (NodeId, RunId)> {
    state.instances.values().flat_map(|it| {
        let (coming, ready) = (it.migration.map(|it| (it.to.node, it.run)), it.standby.map(|it| (it.to.node, it.run)));
        let standby = state.ft.standby(it.id).map(|session| (session.backup.node, session.id));
        it.run.map(|run| (it.primary, run)).into_iter().chain(coming).chain(ready).chain(standby)
    })
}

/// Verifies the replicas of mirrored disks.
pub(super) async fn mirror_status(
    report: &mut Report<'_>,
    state: &State,
    members: &[NodeId],
    reports: &BTreeMap<NodeId, Result<Vec<ReplicaReport>, CallError>>,
) -> Result<(), Halt> {
    let here = |instance: &&Instance| {
        instance.disk_template.is_mirrored()
            && instance.provision == Provision::Ready
            && members.contains(&instance.primary)
            && !state.is_canary(instance.id)
    };
    for instance in state.instances.values().filter(here) {
        for (index, disk) in instance.disks.iter().enumerate() {
            for (rid, replica) in disk.mirror.iter().flat_map(|mirror| &mirror.replicas) {
                if replica.deferred {
                    let node = state.node_name(replica.node);
                    let text = format!("disk/{index} on {node} is not created yet; see 'cardume status'");
                    report.error("EINSTANCEFAULTYDISK", "instance", &instance.name, text).await?;
                    continue;
                }
                let Some(answer) = reports.get(&replica.node) else { continue };
                let found = match answer {
                    Ok(reports) => reports.iter().find(|it| it.disk == disk.id && it.replica == *rid),
                    // An unreachable node has its own finding.
                    Err(CallError::Unreachable(_)) => continue,
                    Err(CallError::Deposed) => return Err(Halt::Interrupted),
                    Err(CallError::Failed(_)) => None,
                };
                let node = state.node_name(replica.node);
                for (text, warning) in replica_problems(index, &node, replica.member.is_some(), found) {
                    let error = Problem::error("EINSTANCEFAULTYDISK", "instance", &instance.name, text);
                    report.problem(&Problem { warning, ..error }).await?;
                }
            }
        }
    }
    Ok(())
}

/// Returns a replica's findings, each with whether it is only a warning.
fn replica_problems(index: usize, node: &str, in_sync: bool, report: Option<&ReplicaReport>) -> Vec<(String, bool)> {
    let Some(report) = report else {
        let text = format!("couldn't retrieve status for disk/{index} on {node}: no such replica is open there");
        return vec![(text, false)];
    };
    if let Some(why) = &report.failed {
        return vec![(format!("disk/{index} on {node} can't be used: {why}"), false)];
    }
    let mut problems = Vec::new();
    if !in_sync {
        // As in Ganeti, a running resync is only a warning.
        let resyncing =
            report.peers.iter().any(|peer| peer.connection == "SyncTarget" || peer.connection == "SyncSource");
        let text = format!("disk/{index} on {node} is degraded; local disk state is '{}'", report.state.to_lowercase());
        problems.push((text, resyncing));
    }
    // Only a primary needs its peers.
    let served = report.peers.iter().filter(|_| report.role == "Primary");
    for peer in served.filter(|peer| !["Connected", "SyncSource", "SyncTarget"].contains(&peer.connection.as_str())) {
        let why = peer.refused.as_ref().map_or_else(String::new, |why| format!(": {why}"));
        let text = format!("disk/{index} on {node} is not connected to {} ({}{why})", peer.node, peer.connection);
        problems.push((text, false));
    }
    problems
}
