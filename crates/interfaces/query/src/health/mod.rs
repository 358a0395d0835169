//! The model of health: turns the replicated state and the nodes' facts into problems, and a verdict.
//!
//! [`report`] runs every check. `cardume status` and `verify` show its result; the master passes it through a
//! [`Tracker`] into the state, from where alerts, metrics and lists read it.
//!
//! A check that lacks its facts keeps the recorded problem: a full disk does not recover because its node has died.

mod alerts;
mod backups;
mod bridges;
pub(crate) mod causes;
mod ceph;
pub mod certificate;
mod clock;
mod configuration;
mod damage;
mod deferred;
mod directories;
mod drill;
mod drives;
mod failover;
mod file_systems;
mod fills;
pub(crate) mod flapping;
mod ft;
mod guests;
mod inspection;
mod links;
mod memory;
mod neighbours;
mod networks;
mod nodes;
mod pools;
mod projects;
mod repairs;
pub(crate) mod replicas;
pub(crate) mod rewind;
mod rules;
mod snapshots;
mod standby;
mod starts;
mod storage;
#[cfg(test)]
mod tests;
mod tracker;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::health::{ObjectKind, Problem, ProblemId, Severity};
use model::{Instance, NodeId, State, Timestamp};
use protocol::agent::Problem as Finding;
use protocol::format::{date_time_utc, natural_cmp};
use protocol::health::{
    Code, GuestState, HealthReport, InstanceHealth, NodeFacts, NodeHealth, NodeState, Note, Probes, Verdict,
};

pub use self::clock::ClockWatch;
pub use self::failover::{protection, room_mib};
pub use self::inspection::Inspection;
pub use self::links::{LinkWatch, Passed, PortWatch, used_private_networks};
pub use self::nodes::node_state;
pub use self::repairs::{due_renewal, due_repair};
pub use self::replicas::copies;
pub use self::tracker::Tracker;
use crate::explain::Observations;

/// Maximum length of a problem's text, in characters. Parts of it come from other nodes.
const MAX_TEXT_CHARS: usize = 600;

/// A node's answer to the query for its facts.
#[derive(Clone, Debug)]
pub enum Answer {
    Facts {
        /// What it has reported.
        facts: Box<NodeFacts>,
        /// When the query was sent and when the answer arrived, by the observer's clock.
        between: (Timestamp, Timestamp),
    },
}

/// What one node has observed of the cluster.
#[derive(Default)]
pub struct Survey {
    /// The observer.
    pub by: NodeId,
    /// Its clock.
    pub now: Timestamp,
    /// Seconds by which that clock has recently jumped; negative if backwards.
    pub clock_jump_s: Option<i64>,
    /// The master, if the observer believes that there is one.
    pub master: Option<NodeId>,
    pub voters: BTreeSet<NodeId>,
    /// The answers. A node without an entry did not answer.
    pub answers: BTreeMap<NodeId, Answer>,
    /// Leases and capacities, which only the master knows.
    pub observed: Option<Observations>,
    /// Names of the instances that a job may be starting, stopping or moving.
    pub changing: BTreeSet<String>,
    /// The nodes whose states differ while no majority agrees on one, which only the master knows.
    pub undecided: BTreeSet<NodeId>,
    /// Why the last question to a directory has failed, which only the master knows.
    pub directories: Option<BTreeMap<String, String>>,
    /// The last inspection, which only the master has.
    pub inspection: Option<Arc<Inspection>>,
}

impl Survey {
    fn facts(&self, node: NodeId) -> Option<&NodeFacts> {
        let Answer::Facts { facts, .. } = self.answers.get(&node)?;
        Some(facts)
    }

    /// A node whose daemon is restarting does not answer, but its guard renews the lease.
    fn reaches(&self, node: NodeId) -> bool {
        let renews = |observed: &Observations| observed.has_lease(node) && !observed.unheard.contains(&node);
        self.answers.contains_key(&node) || self.observed.as_ref().is_some_and(renews)
    }
}

/// The input of the checks, and the problems that they have found.
struct Findings<'a> {
    state: &'a State,
    survey: &'a Survey,
    /// The observer's clock.
    now: Timestamp,
    problems: BTreeMap<ProblemId, Problem>,
    /// See [`HealthReport::findings`].
    for_verify: Vec<Finding>,
}

impl<'a> Findings<'a> {
    /// Adds a problem of the object `name`, whose kind follows from the code.
    fn add(&mut self, code: Code, name: &str, severity: Severity, text: impl AsRef<str>, advice: impl Into<String>) {
        let problem = Problem {
            code: code.as_str().into(),
            severity,
            kind: code.kind(),
            name: name.into(),
            since: recorded(self.state, code, name).map_or(self.now, |it| it.since),
            text: one_line(text.as_ref()),
            advice: advice.into(),
        };
        self.problems.insert(problem.id(), problem);
    }

    /// Keeps a problem as it is recorded, because it cannot be checked now.
    fn keep(&mut self, code: Code, name: &str) {
        self.problems.extend(recorded(self.state, code, name).map(|it| (it.id(), it.clone())));
    }

    fn has(&self, code: Code, name: &str) -> bool {
        self.problems.contains_key(&ProblemId::new(code.as_str(), name))
    }

    /// Returns one probe's result for each node that has one, and keeps the problem `code` of the others.
    fn probed<T>(&mut self, code: Code, probe: fn(&'a Probes) -> Option<&'a T>) -> Vec<(NodeId, &'a str, &'a T)> {
        let (state, survey, mut results) = (self.state, self.survey, Vec::new());
        for (id, node) in &state.nodes {
            match survey.facts(*id).and_then(|facts| probe(&facts.probes)) {
                Some(result) => results.push((*id, node.name.as_str(), result)),
                None => self.keep(code, &node.name),
            }
        }
        results
    }

    fn cluster_name(&self) -> &'a str {
        cluster_name(self.state)
    }

    fn node_state(&self, node: NodeId) -> NodeState {
        self.state.nodes.get(&node).map_or(NodeState::Offline, |it| nodes::state_of(it, self.survey.reaches(node)))
    }

    /// The users' instances.
    fn instances(&self) -> impl Iterator<Item = &'a Instance> + use<'a> {
        let state = self.state;
        state.instances.values().filter(move |instance| !state.is_canary(instance.id))
    }
}

fn one_line(text: &str) -> String {
    text.chars().map(|it| if it.is_control() { ' ' } else { it }).take(MAX_TEXT_CHARS).collect()
}

pub(crate) fn recorded<'a>(state: &'a State, code: Code, name: &str) -> Option<&'a Problem> {
    state.problems.get(&ProblemId::new(code.as_str(), name))
}

fn cluster_name(state: &State) -> &str {
    state.cluster.as_ref().map_or("", |cluster| &cluster.name)
}

/// Assesses the cluster's health.
pub fn report(state: &State, survey: &Survey) -> HealthReport {
    let mut found = Findings { state, survey, now: survey.now, problems: BTreeMap::new(), for_verify: Vec::new() };
    rewind::check(&mut found);
    nodes::check(&mut found);
    links::check(&mut found);
    drives::check(&mut found);
    storage::check(&mut found);
    starts::check(&mut found);
    configuration::check(&mut found);
    pools::check(&mut found);
    ceph::check(&mut found);
    bridges::check(&mut found);
    neighbours::check(&mut found);
    guests::check(&mut found);
    file_systems::check(&mut found);
    replicas::check(&mut found);
    snapshots::check(&mut found);
    fills::check(&mut found);
    let services = networks::check(&mut found);
    let manual = failover::check(&mut found);
    memory::check(&mut found);
    ft::check(&mut found);
    rules::check(&mut found);
    projects::check(&mut found);
    clock::check(&mut found);
    drill::check(&mut found);
    backups::check(&mut found);
    standby::check(&mut found);
    directories::check(&mut found);
    alerts::check(&mut found);
    certificate::check(&mut found);
    inspection::check(&mut found);
    flapping::check(&mut found);

    let master = survey.master.filter(|_| !found.has(Code::NoQuorum, found.cluster_name()));
    let (nodes, instances) = (node_rows(&found, master), instance_rows(&found, &manual));
    let mut problems: Vec<Problem> = found.problems.into_values().collect();
    let rank = |it: &Problem| (Reverse(it.severity), Code::ALL.iter().position(|code| code.as_str() == it.code));
    problems.sort_by(|one, other| rank(one).cmp(&rank(other)).then_with(|| natural_cmp(&one.name, &other.name)));
    let (verdict, mut summary) = verdict(&problems, &nodes, &instances, master == Some(survey.by));
    // It ends by itself, and so is no problem. But nobody who reads OK may rely on restarts meanwhile.
    if let Some(until) = state.watcher_pause.filter(|_| state.is_watcher_paused(survey.now)) {
        summary += &format!(" Crashed guests are not restarted until {}.", date_time_utc(until));
    }
    let causes = causes::of(state, &problems);
    let mut notes = survey.inspection.as_ref().map(|inspection| inspection.notes.clone()).unwrap_or_default();
    let unchecked = found.for_verify.iter().filter(|finding| finding.code == Finding::UNCHECKED_CODE);
    notes.extend(unchecked.map(|Finding { code, name, text, .. }| Note {
        code: code.clone(),
        kind: ObjectKind::Cluster,
        name: name.clone(),
        text: one_line(text),
    }));
    HealthReport {
        verdict,
        summary,
        cluster: cluster_name(state).into(),
        master: master.map(|id| state.node_name(id)),
        reported_by: state.node_name(survey.by),
        at: survey.now,
        nodes,
        instances,
        services,
        balance_interval_s: state.placement.balance_interval_s,
        room_mib: survey.observed.as_ref().and_then(|observed| room_mib(state, &observed.hosts)),
        problems,
        causes,
        notes,
        inspected_at: survey.inspection.as_ref().map(|inspection| inspection.at),
        findings: found.for_verify,
    }
}

fn node_rows(found: &Findings<'_>, master: Option<NodeId>) -> Vec<NodeHealth> {
    let row = |(id, node): (&NodeId, &model::Node)| NodeHealth {
        name: node.name.clone(),
        role: match node.is_witness() {
            true => "witness".into(),
            false if master == Some(*id) => "master".into(),
            false => "server".into(),
        },
        state: found.node_state(*id),
        emptying: nodes::is_emptying(found, *id),
        stalled: nodes::why_stalled(found, *id).is_some(),
        may_power_off: nodes::may_power_off(found, *id),
        voter: found.survey.voters.contains(id),
        instances: found.instances().filter(|it| it.primary == *id).count(),
        version: found.survey.facts(*id).map(|facts| facts.version.escape_debug().take(32).collect()),
    };
    let mut rows: Vec<NodeHealth> = found.state.nodes.iter().map(row).collect();
    rows.sort_by(|one, other| natural_cmp(&one.name, &other.name));
    rows
}

/// `manual` holds the nodes whose failure needs an operator.
fn instance_rows(found: &Findings<'_>, manual: &BTreeSet<NodeId>) -> Vec<InstanceHealth> {
    let row = |instance: &Instance| {
        let copies = replicas::lasting_copies(found, instance);
        let is_blocked = manual.contains(&instance.primary) || found.has(Code::NoTakeoverTarget, &instance.name);
        InstanceHealth {
            name: instance.name.clone(),
            node: found.state.node_name(instance.primary),
            secondaries: instance.secondaries.iter().map(|node| found.state.node_name(*node)).collect(),
            state: guests::state_of(found, instance),
            copies,
            protection: failover::protection_of(found.state, instance, copies, is_blocked),
            ft: crate::ft::committed(found.state, instance),
            standby: found.state.sites.is_copy(instance.id),
        }
    };
    let mut rows: Vec<InstanceHealth> = found.instances().map(row).collect();
    rows.sort_by(|one, other| natural_cmp(&one.name, &other.name));
    rows
}

fn verdict(
    problems: &[Problem],
    nodes: &[NodeHealth],
    instances: &[InstanceHealth],
    is_by_master: bool,
) -> (Verdict, String) {
    if let [worst, others @ ..] = problems {
        let more = match others.len() {
            0 => String::new(),
            1 => " There is 1 more problem.".into(),
            count => format!(" There are {count} more problems."),
        };
        let verdict = if worst.severity == Severity::Critical { Verdict::Critical } else { Verdict::Warning };
        return (verdict, format!("{}{more}", worst.text));
    }
    if let Some(node) = nodes.iter().find(|node| node.version.is_none() || node.role == "master" && !is_by_master) {
        return (Verdict::Unknown, format!("No problem is known, but {} did not answer in time.", node.name));
    }
    let running = instances.iter().filter(|it| it.state == GuestState::Running).count();
    (
        Verdict::Ok,
        format!("No problems. Nodes up: {}. Instances running: {running} of {}.", nodes.len(), instances.len()),
    )
}
