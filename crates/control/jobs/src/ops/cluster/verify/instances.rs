//! Verification of instances: their policy, their groups, and where they run.

use std::collections::{BTreeMap, BTreeSet};

use model::policy::Violation;
use model::{NodeId, RunId, State};
use protocol::agent::Facts;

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
            Some(Ok(facts)) if wanted && !facts.instances.iter().any(|live| Some(live.run) == instance.run) => {
                report.complete_survey(view::guest_down(&instance.name, &node)).await?;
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
