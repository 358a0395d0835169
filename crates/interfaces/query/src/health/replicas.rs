//! Mirrored instances that lack a copy, or the connection to one.

use std::collections::BTreeSet;

use model::health::Severity::{Critical, Warning};
use model::{AdminState, DiskId, Instance, Level, Mirror, MirrorReplica, NodeId, Provision, State};
use protocol::format::{Units, date_time_utc, size};
use protocol::health::{Code, Copies, HeldBackReplica, NodeState, Probes};

use super::{Finding, Findings, node_state, recorded};
use crate::explain::node_names;

const REPAIR: &str = "Repair the storage. If it was only full or slow, the replica recovers by itself.";

/// Returns a mirrored instance's copies according to the replicated state and its recorded problems.
pub fn copies(state: &State, instance: &Instance) -> Option<Copies> {
    let is_present = |node| state.nodes.get(&node).is_some_and(|node| is_up(node_state(state, node)));
    let copies = count(instance, |_, replica| replica.member.is_some() && is_present(replica.node))?;
    // The failed replica of a stopped instance is still in the in-sync set.
    let most = if recorded(state, Code::SingleCopy, &instance.name).is_some() { 1 } else { copies.wanted };
    let is_missing = recorded(state, Code::DiskMissing, &instance.name).is_some();
    Some(Copies { in_sync: copies.in_sync.min(most).min(copies.wanted.saturating_sub(is_missing.into())), ..copies })
}

/// Returns the copies that would outlast a restart. A replica whose file was deleted works only while that is open, and
/// has the problem `disk_missing`.
pub(super) fn lasting_copies(found: &Findings<'_>, instance: &Instance) -> Option<Copies> {
    let copies = observed_copies(found, instance)?;
    if !found.has(Code::DiskMissing, &instance.name) {
        return Some(copies);
    }
    let missing = |node| found.survey.facts(node)?.probes.missing_disks.as_ref();
    let is_missing = |disk, node| missing(node).is_some_and(|disks| disks.contains_key(&disk));
    let lasting = count(instance, |disk, it| is_usable(found, disk, it) && !is_missing(disk, it.node))?;
    // The problem may have been kept, without the facts that name the replica.
    Some(Copies { in_sync: lasting.in_sync.min(copies.wanted.saturating_sub(1)), ..copies })
}

pub(super) fn observed_copies(found: &Findings<'_>, instance: &Instance) -> Option<Copies> {
    count(instance, |disk, replica| is_usable(found, disk, replica))
}

fn count(instance: &Instance, is_usable: impl Fn(DiskId, &MirrorReplica) -> bool) -> Option<Copies> {
    let of_disk = |disk: &model::Disk| {
        let replicas = &disk.mirror.as_ref()?.replicas;
        Some(Copies { in_sync: replicas.values().filter(|it| is_usable(disk.id, it)).count(), wanted: replicas.len() })
    };
    instance.disks.iter().filter_map(of_disk).min()
}

pub(super) fn is_up(state: NodeState) -> bool {
    matches!(state, NodeState::Up | NodeState::Maintenance)
}

pub(super) fn is_usable(found: &Findings<'_>, disk: DiskId, replica: &MirrorReplica) -> bool {
    replica.member.is_some() && is_up(found.node_state(replica.node)) && failure(found, disk, replica.node).is_none()
}

/// Returns an instance whose disks are in use, and one of which has no working replica but that on `node`.
pub(super) fn served_only_by<'a>(found: &Findings<'a>, node: NodeId) -> Option<&'a Instance> {
    let depends = |disk: &model::Disk| {
        let replicas = disk.mirror.iter().flat_map(|mirror| mirror.replicas.values());
        replicas.filter(|replica| is_usable(found, disk.id, replica)).map(|replica| replica.node).eq([node])
    };
    found.instances().find(|instance| instance.owner.is_some() && instance.disks.iter().any(depends))
}

fn failure<'a>(found: &Findings<'a>, disk: DiskId, node: NodeId) -> Option<&'a String> {
    found.survey.facts(node)?.storage.failed.get(&disk)
}

pub(super) fn check(found: &mut Findings<'_>) {
    for instance in found.instances().filter(|it| it.provision == Provision::Ready) {
        super::damage::check(found, instance);
        check_connections(found, instance);
        add_findings(found, instance);
        let Some(copies) = observed_copies(found, instance).filter(|it| it.in_sync < it.wanted) else { continue };
        let mirrors = instance.disks.iter().filter_map(|disk| Some((disk.id, disk.mirror.as_ref()?)));
        let replicas = mirrors.flat_map(|(disk, mirror)| mirror.replicas.values().map(move |it| (disk, it)));
        let missing: Vec<_> = replicas.filter(|(disk, replica)| !is_usable(found, *disk, replica)).collect();
        let mut nodes: BTreeSet<NodeId> = missing.iter().map(|(_, replica)| replica.node).collect();
        // If no copy is left, one that is only out of sync must not be called failed: it may be all that there is.
        let has_failed = |node: &NodeId| missing.iter().any(|(disk, _)| failure(found, *disk, *node).is_some());
        let mut older = BTreeSet::new();
        if copies.in_sync == 0 && found.state.level >= Level::INSPECTIONS && nodes.iter().any(has_failed) {
            (nodes, older) = nodes.into_iter().partition(has_failed);
        }
        let (each, nodes) = (if nodes.len() > 1 { "each of " } else { "" }, node_names(found.state, nodes));
        let (name, progress) = (&instance.name, resync_progress(found, instance));
        let failed = missing.iter().find_map(|(disk, it)| Some((it.node, failure(found, *disk, it.node)?)));
        // If a replica that has data is missing too, and none is left, that is the problem.
        let deferred =
            if copies.in_sync > 0 { super::deferred::explain(found.state, instance, found.now) } else { None };
        let is_mending = deferred.as_ref().map_or(progress.is_some(), |deferred| deferred.is_imminent);
        let (cause, advice) = if let Some((node, why)) = failed {
            let advice = if copies.in_sync == 0 {
                advice_without_copy(found.state, instance, &older)
            } else {
                let which = if node == instance.primary { "-p" } else { "-a" };
                format!("{REPAIR} Otherwise, run 'cardume instance replace-disks {which} {name}'.")
            };
            (format!("has failed ({why})"), advice)
        } else if found.state.awaits_reunion(instance) {
            let advice = "Each disk is intact on some node. Keep all of them up: they resynchronise each other, and the \
                          instance can then start.";
            ("is out of sync".into(), advice.into())
        } else if let Some(advice) = super::rewind::advice(found.state, instance) {
            let went_back = |it: &MirrorReplica| instance.rewound_nodes().any(|node| node == it.node);
            let all = missing.iter().all(|(_, it)| went_back(it));
            (if all { "went back in time" } else { "is out of sync" }.into(), advice)
        } else if let Some(deferred) = deferred {
            (deferred.cause, deferred.advice)
        } else if missing.iter().any(|(_, it)| !is_up(found.node_state(it.node))) {
            let advice = "It is resynchronised when its node is back. If that is lost for good, make a new replica \
                          with 'cardume instance replace-disks'.";
            let needs_operator = instance.owner.is_none()
                && instance.want != AdminState::Up
                && missing.iter().any(|(_, it)| it.member.is_none())
                && super::repairs::resync_source(found.state, instance).is_none();
            let advice = if needs_operator {
                format!("Wait until its node is back. {}", advice_while_stopped(instance))
            } else {
                advice.into()
            };
            ("is unavailable".into(), advice)
        } else if let Some(held) = held_back(found, instance) {
            let reason = if held.was_slow { "was too slow" } else { "was lost repeatedly" };
            let until = date_time_utc(found.now.plus_seconds(held.left_s));
            let advice = "Check that node's storage and network. The resync then starts by itself.";
            (format!("{reason}, and is held back until {until}"), advice.into())
        } else if let Some(source) = super::repairs::resync_source(found.state, instance) {
            let mut advice =
                "A job resynchronises it while all its nodes are in service and the watcher is not paused; \
                              see 'cardume job list'."
                    .to_owned();
            if source != instance.primary {
                advice += &format!(
                    " The instance is first moved to {}; if that fails, 'cardume instance failover {name}' says why.",
                    found.state.node_name(source)
                );
            }
            ("is out of sync".into(), advice)
        } else if instance.owner.is_none() && instance.want != AdminState::Up {
            ("is out of sync".into(), advice_while_stopped(instance))
        } else if progress.is_some() {
            ("is out of sync".into(), "Wait for the resync.".into())
        } else {
            ("is out of sync".to_owned(), advice_without_resync(instance))
        };
        if copies.in_sync < 2 {
            let is_planned =
                |it: &MirrorReplica| matches!(found.node_state(it.node), NodeState::ShutDown | NodeState::Maintenance);
            // A resync does not lower the severity: the risk lasts until it is complete.
            let was_critical = recorded(found.state, Code::SingleCopy, name).is_some_and(|it| it.severity == Critical);
            let is_expected = !was_critical && (is_mending || missing.iter().all(|(_, it)| is_planned(it)));
            let left = if copies.in_sync == 1 { "only one copy" } else { "no usable copy" };
            let text = format!("{name} has {left}: its replica on {each}{nodes} {cause}.");
            found.add(Code::SingleCopy, name, if is_expected { Warning } else { Critical }, text, &advice);
        }
        if let Some(progress) = progress {
            let text = format!("{name} is being resynchronised to {nodes}: {progress}.");
            found.add(Code::Resync, name, Warning, text, "Keep its nodes running until that is complete.");
        } else if copies.in_sync >= 2 {
            let text = format!(
                "{name} has {} of {} copies: its replica on {each}{nodes} {cause}.",
                copies.in_sync, copies.wanted
            );
            found.add(Code::Resync, name, Warning, text, advice);
        } else if found.survey.facts(instance.primary).is_none() && is_up(found.node_state(instance.primary)) {
            found.keep(Code::Resync, name);
        }
    }
}

/// An idle guest's replica stays in the in-sync set without a connection, so its copy still counts.
fn check_connections(found: &mut Findings<'_>, instance: &Instance) {
    let (state, survey, name) = (found.state, found.survey, &instance.name);
    let Some(facts) = survey.facts(instance.primary) else {
        if instance.owner.is_some() {
            found.keep(Code::ReplicaDisconnected, name);
        }
        return;
    };
    let lost = facts.storage.disconnected.iter().find(|lost| {
        let mirror = instance.disks.iter().find(|disk| disk.id == lost.disk).and_then(|disk| disk.mirror.as_ref());
        let mut replicas = mirror.into_iter().flat_map(|mirror| mirror.replicas.values());
        replicas.any(|replica| state.node_name(replica.node) == lost.node && is_usable(found, lost.disk, replica))
    });
    if let Some(lost) = lost {
        let text = format!("{name} is not connected to its replica on {} ({}).", lost.node, lost.why);
        let advice = format!("Its next write leaves that replica out of sync. See 'cardume disk status {name}'.");
        found.add(Code::ReplicaDisconnected, name, Warning, text, advice);
    }
}

/// Gives `verify` a finding for each replica that is not usable, or not known to be.
fn add_findings(found: &mut Findings<'_>, instance: &Instance) {
    let (state, survey) = (found.state, found.survey);
    let is_in_use = instance.owner.is_some_and(|owner| is_up(found.node_state(owner.node)));
    let probe_failure = |node| survey.facts(node)?.probes.failing.get(Probes::REPLICAS);
    for (index, disk) in instance.disks.iter().enumerate() {
        for replica in disk.mirror.iter().flat_map(|mirror| mirror.replicas.values()) {
            let (fault, warning) = if replica.deferred {
                ("is not created yet; see 'cardume status'".to_owned(), false)
            } else if !is_up(found.node_state(replica.node)) {
                // Its node has a finding, and only a primary needs its peers.
                if !is_in_use {
                    continue;
                }
                ("is not connected to its primary".to_owned(), false)
            } else if let Some(why) = probe_failure(replica.node) {
                (format!("can't be examined: {why}"), false)
            } else if let Some(why) = failure(found, disk.id, replica.node) {
                (format!("can't be used: {why}"), false)
            } else if replica.member.is_none() {
                // As in Ganeti, a running resync is only a warning.
                let mut sources = std::iter::once(&instance.primary).chain(&instance.secondaries);
                let is_source =
                    |id: &NodeId| survey.facts(*id).is_some_and(|facts| facts.storage.resyncs.contains_key(&disk.id));
                ("is degraded; it is out of sync".to_owned(), sources.any(is_source))
            } else {
                continue;
            };
            let text = format!("disk/{index} on {} {fault}", state.node_name(replica.node));
            found
                .for_verify
                .push(Finding { warning, ..Finding::error("EINSTANCEFAULTYDISK", "instance", &instance.name, text) });
        }
    }
}

/// The state shows only that a replica may have diverged. Whether it has is known to the replicas.
pub(super) fn advice_without_resync(instance: &Instance) -> String {
    let name = &instance.name;
    let may_have_diverged = instance.mirrors().any(|mirror| {
        let mut missing = mirror.replicas.values().filter(|replica| replica.member.is_none() && replica.left.v > 0);
        missing.any(|replica| mirror.forces.iter().any(|force| replica.left <= force.at))
    });
    let advice = format!("'cardume disk status {name}' shows the state of each replica.");
    if !may_have_diverged {
        return advice;
    }
    format!(
        "{advice} If it stays StandAlone, the replica has diverged in a forced failover. Copy any data that you need from \
         it; 'cardume instance replace-disks -s {name}' then discards and recreates it."
    )
}

fn held_back(found: &Findings<'_>, instance: &Instance) -> Option<HeldBackReplica> {
    let delays = found.survey.facts(instance.primary)?.probes.delays.as_ref()?;
    let held = instance.disks.iter().filter_map(|disk| delays.get(&disk.id)).flat_map(|disk| &disk.held_back);
    held.copied().max_by_key(|held| held.left_s)
}

/// Advises on a disk that has no working member. `others` are the nodes whose replicas are absent or out of sync.
pub(crate) fn advice_without_copy(state: &State, instance: &Instance, others: &BTreeSet<NodeId>) -> String {
    let name = &instance.name;
    let is_in_sync = |node: &&NodeId| instance.mirrors().all(|mirror| mirror.is_member_on(**node));
    if let Some(absent) = others.iter().find(is_in_sync) {
        return format!("Bring {} back: its replica is in sync.", state.node_name(*absent));
    }
    // The version up to which a node has every disk. It has none if a replica was never complete.
    let complete_until = |node: NodeId| {
        let until = |mirror: &Mirror| {
            let (_, replica) = mirror.replica_on(node)?;
            Some(if replica.member.is_some() { mirror.ver } else { replica.left }).filter(|version| version.v > 0)
        };
        instance.mirrors().map(until).min().flatten()
    };
    let restore = format!("{REPAIR} If the data is lost, run 'cardume backup restore {name}'.");
    let newest = others.iter().filter_map(|node| Some((complete_until(*node)?, *node))).max();
    let Some((_, newest)) = newest.filter(|_| state.level >= Level::FAILED_MEMBERS) else { return restore };
    let node = state.node_name(newest);
    format!(
        "{restore} Or continue with the older data on {node}: 'cardume instance failover --ignore-consistency -n {node} \
         {name}' loses all that was written since that replica fell out of sync, which 'cardume why {name}' shows."
    )
}

/// Only a primary resynchronises, and a stopped instance has none.
fn advice_while_stopped(instance: &Instance) -> String {
    let name = &instance.name;
    let can_serve = instance.mirrors().all(|mirror| mirror.is_member_on(instance.primary));
    let first = if can_serve { String::new() } else { format!("'cardume instance failover {name}', then ") };
    format!(
        "It is not resynchronised automatically. Run {first}'cardume instance activate-disks --wait-for-sync {name}', \
         then 'cardume instance deactivate-disks {name}'."
    )
}

fn resync_progress(found: &Findings<'_>, instance: &Instance) -> Option<String> {
    let sources =
        std::iter::once(&instance.primary).chain(&instance.secondaries).filter_map(|id| found.survey.facts(*id));
    let resyncs =
        sources.flat_map(|facts| instance.disks.iter().filter_map(|disk| facts.storage.resyncs.get(&disk.id)));
    let (done, total) = resyncs.map(|it| (it.done as f64, it.total as f64)).reduce(|a, b| (a.0 + b.0, a.1 + b.1))?;
    Some(format!(
        "{:.0} % of {}",
        (100.0 * done / total.max(1.0)).floor(),
        size(total / f64::from(1 << 20), Units::Human)
    ))
}
