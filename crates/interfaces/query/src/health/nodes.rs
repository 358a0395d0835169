//! Problems of nodes, and of the quorum and versions that they make up.

use std::time::Duration;

use ha_rules::Times;
use model::health::Severity::{Critical, Warning};
use model::{Instance, Level, Node, NodeId, OpStatus, State, Timestamp};
use protocol::Failure;
use protocol::format::{Units, size};
use protocol::health::{Code, Inodes, NodeFacts, NodeState};
use protocol::op::OpId;

use super::{Answer, Finding, Findings, Survey, recorded};
use crate::explain::node_names;

/// Used space of a file system at which it is a warning, and at which it is critical.
const FILLING_PERCENT: u64 = 90;
const FULL_PERCENT: u64 = 97;
/// How far the used space must fall below these before the problem changes, so that it does not flap.
const HYSTERESIS_PERCENT: u64 = 2;
/// Latency of fsync that is too slow for any lease.
const SLOW_FSYNC_THRESHOLD: Duration = Duration::from_millis(250);
/// Clock difference that shows a node without time synchronisation. Leases do not depend on the wall clock.
const CLOCK_SKEW_THRESHOLD: Duration = Duration::from_secs(5);
/// Clock difference above which `verify` fails, as in Ganeti.
const VERIFY_SKEW_THRESHOLD: Duration = Duration::from_secs(150);
/// Days before a certificate's expiry at which it is a warning, and at which it is critical.
const CERTIFICATE_WARNING_DAYS: i64 = 30;
const CERTIFICATE_CRITICAL_DAYS: i64 = 7;

/// Returns a node's state according to the replicated state and its recorded problems.
pub fn node_state(state: &State, node: &Node) -> NodeState {
    state_of(
        node,
        [absence_code(node), Code::NodeRewound].iter().all(|code| recorded(state, *code, &node.name).is_none()),
    )
}

pub(super) fn state_of(node: &Node, is_reachable: bool) -> NodeState {
    match node {
        Node { offline: true, .. } => NodeState::Offline,
        Node { left: true, .. } => NodeState::ShutDown,
        Node { dead: true, .. } => NodeState::Dead,
        _ if !is_reachable => NodeState::Unreachable,
        _ if node.why_unavailable().is_some() => NodeState::Maintenance,
        _ => NodeState::Up,
    }
}

/// Whether a node that is to go out of service still has guests, or a master role that another node could take.
pub(super) fn is_emptying(found: &Findings<'_>, id: NodeId) -> bool {
    let has_successor = || {
        found.state.nodes.iter().any(|(other, node)| node.may_be_master() && found.node_state(*other) == NodeState::Up)
    };
    found.node_state(id) == NodeState::Maintenance
        && (guests_of(found, id).next().is_some() || found.survey.master == Some(id) && has_successor())
}

fn guests_of<'a>(found: &Findings<'a>, id: NodeId) -> impl Iterator<Item = &'a Instance> + use<'a> {
    let state = found.state;
    let is_here =
        move |instance: &&Instance| instance.owner.is_some_and(|owner| owner.node == id && !state.has_ended(owner));
    found.instances().filter(is_here)
}

fn is_up_in_maintenance(found: &Findings<'_>, id: NodeId) -> bool {
    found.node_state(id) == NodeState::Maintenance && found.state.nodes[&id].maintenance.is_some()
}

/// Returns a clause about a guest that stays on a node in maintenance until an operator acts.
pub(super) fn why_stalled(found: &Findings<'_>, id: NodeId) -> Option<String> {
    if !is_up_in_maintenance(found, id) {
        return None;
    }
    guests_of(found, id).find_map(|Instance { name, .. }| {
        let ops = found.state.jobs.values().flat_map(|job| job.ops.iter().map(move |op| (job, op)));
        let own = Vec::from_iter(ops.filter(|(_, op)| op.input["instance_name"] == **name));
        if own.iter().any(|(job, _)| !job.status.is_final()) {
            return None;
        }
        Some(match own.iter().rfind(|(_, op)| OpId::InstanceEvacuate.matches(&op.input)) {
            Some((job, op)) if op.status == OpStatus::Error => {
                let why = Failure::from_result(&op.result).text;
                format!("{name} is still on it, because job {} failed: {}", job.id, why.trim_end_matches('.'))
            }
            _ => format!("{name} is still on it, and no job is moving it"),
        })
    })
}

pub(super) fn may_power_off(found: &Findings<'_>, id: NodeId) -> bool {
    is_up_in_maintenance(found, id) && !is_emptying(found, id) && why_needed(found, id).is_none()
}

/// Returns a clause, if the cluster can't do without a node that has no guests.
fn why_needed(found: &Findings<'_>, id: NodeId) -> Option<String> {
    if let Some(instance) = super::replicas::served_only_by(found, id) {
        return Some(format!("it has the only working replica of {}", instance.name));
    }
    // Another node in maintenance may lose its power at any time.
    let Survey { voters, master, .. } = found.survey;
    let left = voters.iter().filter(|voter| **voter != id && found.node_state(**voter) == NodeState::Up).count();
    let keeps_master = master.is_some_and(|master| master != id) && left > voters.len() / 2;
    (!keeps_master).then(|| "the cluster could be left without a master".into())
}

fn absence_code(node: &Node) -> Code {
    if node.is_witness() { Code::WitnessAway } else { Code::NodeDown }
}

pub(super) fn check(found: &mut Findings<'_>) {
    let (state, survey) = (found.state, found.survey);
    quorum(found);
    upgrade(found);
    for (_, name, failing) in found.probed(Code::ProbeFailing, |probes| Some(&probes.failing)) {
        if !failing.is_empty() {
            let all = Vec::from_iter(failing.iter().map(|(what, why)| format!("{what} ({why})"))).join(", ");
            let text = format!("{name} cannot check {all}, so their state is unknown.");
            found.add(Code::ProbeFailing, name, Warning, text, "See 'journalctl -u cardume' on that node.");
        }
    }
    for (_, name, failure) in found.probed(Code::AuditFailing, |probes| Some(&probes.audit_failure)) {
        if let Some(failure) = failure {
            let advice = "Free space in /var/lib/cardume there, or repair its disk or its syslog daemon. The other \
                          servers keep the records meanwhile.";
            found.add(Code::AuditFailing, name, Warning, format!("{name} cannot {failure}."), advice);
        }
    }
    for (_, name, crashes) in found.probed(Code::DaemonCrashing, |probes| Some(&probes.daemon_crashes)) {
        if let Some(crashes) = crashes {
            let text = format!(
                "The daemon of {name} has crashed {crashes} times in a row, so jobs and restarts there may fail."
            );
            let advice = "Its guests keep running. 'journalctl -u cardume' on that node shows the cause.";
            found.add(Code::DaemonCrashing, name, Warning, text, advice);
        }
    }
    for (id, node) in &state.nodes {
        presence(found, *id, node);
        let name = &node.name;
        match survey.answers.get(id) {
            Some(Answer::Facts { facts, between }) => {
                space(found, name, facts);
                fsync(found, *id, name, facts);
                clock(found, name, facts.time, *between);
                certificate(found, name, facts);
                divergence(found, *id, name, facts);
            }
            None => {
                for code in [
                    Code::DiskFilling,
                    Code::SlowFsync,
                    Code::ClockSkew,
                    Code::CertificateExpiring,
                    Code::StateDiverged,
                ] {
                    found.keep(code, name);
                }
            }
        }
    }
}

fn quorum(found: &mut Findings<'_>) {
    let (state, survey) = (found.state, found.survey);
    let missing: Vec<NodeId> = survey.voters.iter().copied().filter(|id| !survey.reaches(*id)).collect();
    let (all, observer) = (survey.voters.len(), state.node_name(survey.by));
    let text = if all - missing.len() <= all / 2 {
        format!("{observer} has no majority: it cannot reach {}.", node_names(state, missing))
    } else if survey.master.is_none_or(|master| !survey.reaches(master)) {
        format!("{observer} reaches a majority of the voters, but no master.")
    } else {
        return;
    };
    let advice = "Without a master nothing can be changed, and nodes that are not exempt pause their guests. Start the \
                  missing nodes, or repair their network.";
    found.add(Code::NoQuorum, found.cluster_name(), Critical, text, advice);
}

fn presence(found: &mut Findings<'_>, id: NodeId, node: &Node) {
    let name = &node.name;
    let (text, advice) = match found.node_state(id) {
        NodeState::Up => return,
        _ if found.has(Code::NodeRewound, name) => return,
        NodeState::Dead | NodeState::Unreachable if node.is_witness() => {
            let advice = "Start it, or repair its network. Until then the cluster is one vote short.";
            return found.add(
                Code::WitnessAway,
                name,
                Warning,
                format!("The witness '{name}' does not answer."),
                advice,
            );
        }
        NodeState::Dead | NodeState::Unreachable => {
            let text = format!("{name} {}.", if node.dead { "was declared dead" } else { "does not answer" });
            let has_wrong_mtu = super::links::has_wrong_mtu(found, found.survey.by, id);
            let part =
                if has_wrong_mtu { "the MTU of its links, which drop large packets" } else { "its power and network" };
            let advice = format!("Check {part}; it rejoins by itself. 'cardume why {name}' shows what happened.");
            return found.add(Code::NodeDown, name, Critical, text, advice);
        }
        NodeState::Offline => {
            ("is marked offline", format!("When it is repaired, run 'cardume node modify --offline=no {name}'."))
        }
        NodeState::ShutDown | NodeState::Maintenance => {
            if let Some(why) = why_stalled(found, id) {
                let advice =
                    format!("Do not power it off. Remove the cause, then repeat 'cardume node maintenance on {name}'.");
                let text = format!("{name} is in maintenance, but {why}.");
                return found.add(Code::NodeMaintenance, name, Warning, text, advice);
            }
            let power = match why_needed(found, id) {
                _ if node.left => String::new(),
                _ if is_emptying(found, id) => "Do not power it off while it is shown as emptying. ".into(),
                Some(why) => format!("Do not power it off now: {why}. "),
                None => "It may be powered off now. ".into(),
            };
            let advice = match node.maintenance {
                Some(_) => format!("{power}When it is ready, run 'cardume node maintenance off {name}'."),
                None => "Boot it when the work on it is done; it rejoins by itself.".into(),
            };
            (node.why_unavailable().unwrap_or_default(), advice)
        }
    };
    found.add(Code::NodeMaintenance, name, Warning, format!("{name} {text}."), advice);
}

fn space(found: &mut Findings<'_>, name: &str, facts: &NodeFacts) {
    let Some(fullest) = &facts.storage.fullest else { return found.keep(Code::DiskFilling, name) };
    let inodes = facts.storage.inodes.as_ref().filter(|inodes| inodes.used_percent() > fullest.used_percent());
    let used = inodes.map_or(fullest.used_percent(), Inodes::used_percent);
    let before = recorded(found.state, Code::DiskFilling, name).map(|it| it.severity);
    let reaches = |(severity, percent): &(_, u64)| {
        used >= if before >= Some(*severity) { percent - HYSTERESIS_PERCENT } else { *percent }
    };
    let Some((severity, _)) = [(Critical, FULL_PERCENT), (Warning, FILLING_PERCENT)].into_iter().find(reaches) else {
        return;
    };
    if let Some(Inodes { path, free, .. }) = inodes {
        let text = format!("The file system of {path} on {name} has used {used} % of its inodes, with {free} free.");
        let advice =
            "Delete files there; 'du --inodes -x' shows where they are. Without inodes, no file can be created.";
        found.add(Code::DiskFilling, name, severity, text, advice);
    } else {
        let free = size(fullest.free_mib as f64, Units::Human);
        let text = format!("The file system of {} on {name} is {used} % full, with {free} free.", fullest.path);
        let advice = "Free or add space. Disks in files grow as guests write, and a guest whose write fails is paused.";
        found.add(Code::DiskFilling, name, severity, text, advice);
    }
}

fn fsync(found: &mut Findings<'_>, id: NodeId, name: &str, facts: &NodeFacts) {
    let Some(took) = facts.storage.fsync_us.map(Duration::from_micros) else {
        return found.keep(Code::SlowFsync, name);
    };
    // An open problem ends only well below the threshold.
    let judged = if recorded(found.state, Code::SlowFsync, name).is_some() { took.saturating_mul(2) } else { took };
    let votes = found.survey.voters.len() > 1 && found.survey.voters.contains(&id);
    let outlasts_lease = || Times::fitting_lease(judged, Duration::ZERO) > Times::of(found.state).lease;
    if judged >= SLOW_FSYNC_THRESHOLD || votes && outlasts_lease() {
        let text = format!("An fsync in the state directory of {name} takes {} ms.", took.as_millis());
        let advice = "Check that disk and its load: a slow election pauses healthy guests. 'cardume cluster verify' \
                      names a lease that is long enough.";
        found.add(Code::SlowFsync, name, Warning, text, advice);
    }
}

fn clock(found: &mut Findings<'_>, name: &str, time: Timestamp, (sent, received): (Timestamp, Timestamp)) {
    let (ahead, behind) = (time.0.saturating_sub(received.0), sent.0.saturating_sub(time.0));
    let skew = Duration::from_micros(ahead.max(behind));
    if skew > VERIFY_SKEW_THRESHOLD {
        let text = format!("Node time diverges by at least {:.1}s from master node time", skew.as_secs_f64());
        found.for_verify.push(Finding::error("ENODETIME", "node", name, text));
    }
    let is_open = recorded(found.state, Code::ClockSkew, name).is_some();
    if skew >= if is_open { CLOCK_SKEW_THRESHOLD / 2 } else { CLOCK_SKEW_THRESHOLD } {
        let direction = if ahead > behind { "ahead of" } else { "behind" };
        let observer = found.state.node_name(found.survey.by);
        let text = format!("The clock of {name} is {:.0} s {direction} that of {observer}.", skew.as_secs_f64());
        found.add(Code::ClockSkew, name, Warning, text, "Synchronise both clocks by NTP; see 'timedatectl status'.");
    }
}

fn certificate(found: &mut Findings<'_>, name: &str, facts: &NodeFacts) {
    let Some(expiry) = facts.certificate_expiry else { return };
    let days = expiry.saturating_sub(found.now.seconds()).div_euclid(86_400);
    if days < CERTIFICATE_WARNING_DAYS {
        let when = if days < 0 { "has expired".to_owned() } else { format!("expires in {days} day(s)") };
        let severity = if days < CERTIFICATE_CRITICAL_DAYS { Critical } else { Warning };
        let which = if found.state.level < Level::INSPECTIONS {
            format!("A certificate of {name}")
        } else if facts.probes.is_api_certificate_first {
            format!("The certificate of the remote API on {name}, or its authority's,")
        } else {
            format!("The node certificate of {name}, or the cluster CA's,")
        };
        let advice = "Replace it with 'cardume cluster renew-crypto'; see the runbook 'Certificate expiring'.";
        found.add(Code::CertificateExpiring, name, severity, format!("{which} {when}."), advice);
    }
}

fn divergence(found: &mut Findings<'_>, id: NodeId, name: &str, facts: &NodeFacts) {
    let text = match &facts.probes.state_fault {
        Some(fault) => format!("{name} reports: {fault}."),
        None if found.survey.undecided.contains(&id) => {
            format!("The cluster state on {name} differs from another node's, and no majority agrees on one.")
        }
        None => return,
    };
    found.add(
        Code::StateDiverged,
        name,
        Critical,
        text,
        "See 'cardume cluster upgrade status', and 'State divergence' in the manual.",
    );
}

fn upgrade(found: &mut Findings<'_>) {
    let (state, survey) = (found.state, found.survey);
    let supported: Vec<Level> = state.nodes.keys().filter_map(|id| Some(survey.facts(*id)?.supported)).collect();
    if let Some(target) = supported.iter().max().filter(|target| **target > state.level) {
        let text = format!("The upgrade from feature level {} to {target} is not finished.", state.level);
        let advice = "'cardume cluster upgrade status' shows what is left to do.";
        found.add(Code::UpgradeUnfinished, found.cluster_name(), Warning, text, advice);
    } else if supported.len() < state.nodes.len() {
        found.keep(Code::UpgradeUnfinished, found.cluster_name());
    }
}
