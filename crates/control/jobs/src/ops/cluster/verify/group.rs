//! Checks of a group's nodes: whether they answer, what they find in themselves, and their orphans.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use model::capabilities::StorageKind;
use model::{DiskTemplate, GroupId, NodeId, Params, Provision, State};
use placement::n_plus_one;
use protocol::agent::{Facts, Problem, StoredReplica, VerifyRequest, calls};
use protocol::op::OptionalCheck;

use super::instances::instance_status;
use super::report::{Report, VERIFY_RPC_TIMEOUT, gather};
use super::view::Section;
use super::{cross_node, fit};
use crate::CallError;
use crate::context::Halt;
use crate::ops::common::spec::{disks, spec};
use crate::ops::node::orphans;

/// Checks the nodes of a group and what runs on them. Returns the nodes that have answered.
pub(super) async fn check(report: &mut Report<'_>, group: GroupId) -> Result<Vec<NodeId>, Halt> {
    let state = report.world.state();
    let members: Vec<NodeId> = state.nodes.iter().filter(|(_, node)| node.group == group).map(|(id, _)| *id).collect();
    report.stage(format!("Gathering data ({} nodes)", members.len())).await?;
    report.stage(format!("Gathering information about nodes ({} nodes)", members.len())).await?;
    let away = |id: &NodeId| state.nodes.get(id).is_none_or(|node| node.offline || node.dead);
    let online: Vec<NodeId> = members.iter().copied().filter(|id| !away(id)).collect();
    let facts = gather(&online, |id| facts(report, &state, id)).await;
    // Don't query unreachable nodes again: each query would wait for its timeout.
    let online: Vec<NodeId> =
        online.into_iter().filter(|id| !matches!(facts.get(id), Some(Err(CallError::Unreachable(_))))).collect();
    report.stage(format!("Gathering disk information ({} nodes)", members.len())).await?;
    let problems = gather(&online, |id| verify_node(report, &state, &online, id)).await;
    let hosts = fit::hosts(report, &state, &facts).await;

    report.stage("Verifying configuration file consistency").await?;
    let index = report.world.applied_index();
    let behind = gather(&online, |id| report.ask(id, calls::CaughtUp { index }, Duration::from_secs(5))).await;
    for (id, outcome) in &behind {
        if let Err(CallError::Failed(failure)) = outcome {
            let text = format!("its copy of the configuration is behind: {}", failure.text);
            report.error("ENODEFILECHECK", "node", &state.node_name(*id), text).await?;
        }
    }
    report.stage("Verifying node status").await?;
    node_status(report, &state, &members, &facts, &problems).await?;
    storage_directories(report, &state, &online).await?;
    fit::nodes(report, &state, &facts, &hosts).await?;
    fit::instances(report, &state, &hosts, &problems).await?;
    cross_node::software(report, &state, &facts).await?;
    report.stage("Verifying instance status").await?;
    for id in &members {
        report.show(Section::Instances(*id)).await?;
    }
    instance_status(report, &state, &members, &facts).await?;
    report.stage("Verifying orphan volumes").await?;
    for problem in with_code(&problems, "ENODEORPHANLV") {
        report.problem(problem).await?;
    }
    orphaned_replicas(report, &state, &online).await?;
    if !report.options.skip_checks.contains(&OptionalCheck::SpareMemory) {
        report.stage("Verifying N+1 Memory redundancy").await?;
        for id in &members {
            report.show(Section::SpareMemory(*id)).await?;
            report.show_uncovered(Section::SpareMemory(*id)).await?;
        }
    }
    report.stage("Other Notes").await?;
    for id in &members {
        report.show_uncovered(Section::Nodes(*id)).await?;
        report.show_uncovered(Section::Instances(*id)).await?;
    }
    notes(report, &state, &members).await?;
    Ok(online)
}

async fn facts(report: &Report<'_>, state: &State, id: NodeId) -> Result<Facts, CallError> {
    Ok(*report.ask(id, calls::Facts::quick(state).with_survey(Vec::new(), true), VERIFY_RPC_TIMEOUT).await?)
}

/// Reports a directory for disks that the operating system owns, even before it has any.
async fn storage_directories(report: &mut Report<'_>, state: &State, nodes: &[NodeId]) -> Result<(), Halt> {
    let Some(cluster) = &state.cluster else { return Ok(()) };
    for (kind, dir, code) in [
        (StorageKind::Files, &cluster.file_storage_dir, "ENODEFILESTORAGEPATHUNUSABLE"),
        (StorageKind::SharedFiles, &cluster.shared_file_storage_dir, "ENODESHAREDFILESTORAGEPATHUNUSABLE"),
    ] {
        let is_enabled = cluster.disk_templates.iter().any(|template| template.is_stored_in(kind));
        if is_enabled && base::paths::is_system_directory(dir) {
            for node in nodes.iter().map(|id| &state.nodes[id]).filter(|node| node.vm_capable) {
                let text = format!("{dir} belongs to the operating system; keep disks elsewhere, such as in /srv");
                report.error(code, "node", &node.name, text).await?;
            }
        }
    }
    Ok(())
}

async fn orphaned_replicas(report: &mut Report<'_>, state: &State, nodes: &[NodeId]) -> Result<(), Halt> {
    let servers = Vec::from_iter(nodes.iter().copied().filter(|id| !state.nodes[id].is_witness()));
    let listings = gather(&servers, |id| report.ask(id, orphans::listing(state), VERIFY_RPC_TIMEOUT)).await;
    for (id, listing) in listings {
        let name = state.node_name(id);
        let text = |StoredReplica { path, size_mib, .. }| {
            format!(
                "replica {path} ({size_mib} MiB) belongs to no instance; 'cardume disk remove-orphans {name}' deletes it"
            )
        };
        let texts = match listing {
            Ok(stored) => orphans::among(&report.world.state(), stored).into_iter().map(text).collect(),
            Err(error) => vec![format!("its replicas could not be listed: {}", error_text(&error)?)],
        };
        for text in texts {
            report.warning("ENODEORPHANLV", "node", &name, text).await?;
        }
    }
    Ok(())
}

async fn verify_node(
    report: &Report<'_>,
    state: &State,
    peers: &[NodeId],
    id: NodeId,
) -> Result<Vec<Problem>, CallError> {
    let node = &state.nodes[&id];
    let mut request = VerifyRequest::default();
    if let (true, Some(cluster)) = (node.vm_capable, &state.cluster) {
        request.hypervisors.clone_from(&cluster.hypervisors);
        if cluster.disk_templates.iter().any(|template| template.is_stored_in(StorageKind::Files)) {
            request.file_storage_dir.clone_from(&cluster.file_storage_dir);
        }
        request.volumes = cluster.storage_dir(DiskTemplate::Plain);
        let here = state.instances.values().filter(|it| it.primary == id || it.secondaries.contains(&id));
        let mut bridges = BTreeSet::from([cluster.netdev.clone()]);
        let mut minors = BTreeSet::new();
        for instance in here {
            minors.extend(instance.disks.iter().filter_map(|disk| Some(disk.mirror.as_ref()?.kernel?.minor)));
            let links = instance.nics.iter().map(|nic| state.nicparams_of(instance, nic));
            let links = links.filter(|nic| nic.get("mode").is_some_and(|mode| mode.as_text() == Some("bridged")));
            bridges.extend(links.filter_map(|nic| nic.get("link").map(ToString::to_string)));
            if instance.disk_template.is_stored_in(StorageKind::SharedFiles) {
                request.shared_file_storage_dir = Some(cluster.shared_file_storage_dir.clone());
            }
            request.instances.push(spec(state, instance, &Params::new(), &Params::new()));
            // Mirrored disks are checked through the replica manager instead.
            if instance.provision == Provision::Ready && !instance.disk_template.is_mirrored() {
                request.disks.extend(disks(state, instance));
            }
        }
        request.drbd_minors =
            (!minors.is_empty() || crate::ops::common::mirrors::in_kernel(state, &[id])).then_some(minors);
        request.bridges = bridges.into_iter().collect();
    }
    if node.master_candidate {
        let programs: BTreeSet<_> =
            state.nodes.keys().filter_map(|id| crate::ops::node::power::oob_program(state, *id)).collect();
        request.oob_programs.extend(programs);
    }
    let peers = peers.iter().filter(|other| **other != id).filter_map(|other| state.nodes.get(other));
    request.peers = peers.map(|node| (node.name.clone(), node.primary_ip)).collect();
    let mut problems = report.ask(id, calls::Verify(Box::new(request)), VERIFY_RPC_TIMEOUT).await?;
    for problem in &mut problems {
        if problem.kind == "node" {
            problem.name.clone_from(&node.name);
        } else {
            problem.text = format!("on node {}, {}", node.name, problem.text);
        }
    }
    Ok(problems)
}

fn with_code<'a>(
    problems: &'a BTreeMap<NodeId, Result<Vec<Problem>, CallError>>,
    code: &'a str,
) -> impl Iterator<Item = &'a Problem> {
    problems.values().flatten().flatten().filter(move |problem| problem.code == code)
}

pub(super) fn error_text(error: &CallError) -> Result<&str, Halt> {
    match error {
        CallError::Unreachable(why) => Ok(why),
        CallError::Failed(failure) => Ok(&failure.text),
        CallError::Deposed => Err(Halt::Interrupted),
    }
}

async fn node_status(
    report: &mut Report<'_>,
    state: &State,
    members: &[NodeId],
    facts: &BTreeMap<NodeId, Result<Facts, CallError>>,
    problems: &BTreeMap<NodeId, Result<Vec<Problem>, CallError>>,
) -> Result<(), Halt> {
    for id in members {
        let name = state.node_name(*id);
        if report.options.verbose {
            let role = state.role(*id).map_or("unknown", |role| role.description());
            let text = match state.nodes[id].offline {
                true => format!("Skipping offline node {name}"),
                false => format!("Verifying node {name} ({role})"),
            };
            report.stage(text).await?;
        }
        report.show(Section::Nodes(*id)).await?;
        match facts.get(id) {
            None if state.nodes[id].left => {}
            None if state.nodes[id].dead && !state.nodes[id].offline => {
                let text = "was declared dead, and has not come back since".to_owned();
                report.error("ENODERPC", "node", &name, text).await?;
            }
            None | Some(Ok(_)) => {}
            Some(Err(error)) => {
                let text = format!("while contacting node: {}", error_text(error)?);
                report.error("ENODERPC", "node", &name, text).await?;
            }
        }
        match problems.get(id) {
            None => {}
            Some(Ok(problems)) => {
                for problem in problems.iter().filter(|problem| problem.code != "ENODEORPHANLV") {
                    report.problem(problem).await?;
                }
            }
            Some(Err(error)) => {
                let text = format!("unable to verify node: {}", error_text(error)?);
                report.error("ENODERPC", "node", &name, text).await?;
            }
        }
    }
    Ok(())
}

async fn notes(report: &Report<'_>, state: &State, members: &[NodeId]) -> Result<(), Halt> {
    let instances = || state.instances.values().filter(|instance| members.contains(&instance.primary));
    let nodes = || members.iter().map(|id| &state.nodes[id]);
    let counts = [
        (
            instances().filter(|it| it.secondaries.is_empty() && !it.disk_template.is_in_ceph()).count(),
            "non-redundant instance(s)",
        ),
        (instances().filter(|it| !n_plus_one::is_balanced(state, it)).count(), "non-auto-balanced instance(s)"),
        (nodes().filter(|it| it.offline).count(), "offline node(s)"),
        (nodes().filter(|it| it.dead && !it.left && !it.offline).count(), "dead node(s)"),
        (nodes().filter(|it| it.drained).count(), "drained node(s)"),
    ];
    for (count, what) in counts {
        if count > 0 {
            report.notice(format!("{count} {what} found.")).await?;
        }
    }
    Ok(())
}
