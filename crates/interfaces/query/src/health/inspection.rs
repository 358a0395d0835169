//! Turns the findings of the checks of `cardume cluster verify` into problems and notes.
//!
//! An error becomes a problem, unless a quick check already reports the same fault: that one is more current, and has
//! better advice. So a finding that nobody has listed here is shown twice at worst, and is never hidden.

use std::collections::{BTreeMap, BTreeSet};

use model::health::{ObjectKind, Severity};
use model::{State, Timestamp};
use protocol::agent::Problem as Finding;
use protocol::health::{Code, GuestState, HealthReport, Note};

use super::{Findings, one_line};

/// The overview page fetches the report every second, and each instance can have a note.
const MAX_NOTES: usize = 100;

/// An error's object and code. Its text may have changing figures.
type Key = (ObjectKind, String, String);

/// What one run of the expensive checks has found.
#[derive(Debug, Default)]
pub struct Inspection {
    pub(super) at: Timestamp,
    /// The nodes that have answered.
    examined: BTreeSet<String>,
    /// The errors that no quick check explains, with their texts.
    errors: BTreeMap<Key, Vec<String>>,
    /// Those that the previous inspection lacked. The checks hold no locks, so they may have met a job's work half done.
    unconfirmed: BTreeSet<Key>,
    pub(super) notes: Vec<Note>,
}

impl Inspection {
    /// Sorts the `findings`. `quick` is a report that was made right after them.
    pub fn new(findings: &[Finding], quick: &HealthReport, previous: Option<&Self>) -> Self {
        let answering = quick.nodes.iter().filter(|node| node.version.is_some());
        let examined = answering.map(|node| node.name.clone()).collect();
        let mut inspection = Self { at: quick.at, examined, ..Self::default() };
        for finding in findings {
            let (kind, name) = match finding.kind.as_str() {
                "node" => (ObjectKind::Node, &finding.name),
                "instance" => (ObjectKind::Instance, &finding.name),
                _ => (ObjectKind::Cluster, &quick.cluster),
            };
            let (code, twins) = (one_line(&finding.code), twins(finding, kind));
            if code == "ENODERPC" {
                inspection.examined.remove(name);
            }
            if finding.warning {
                if twins.is_empty() && inspection.notes.len() < MAX_NOTES {
                    inspection.notes.push(Note { code, kind, name: name.clone(), text: one_line(&finding.text) });
                }
            } else if !is_explained(quick, twins, kind, name) {
                inspection.errors.entry((kind, name.clone(), code)).or_default().push(finding.text.clone());
            }
        }
        let is_new = |key: &&Key| previous.is_none_or(|previous| !previous.errors.contains_key(key));
        inspection.unconfirmed = inspection.errors.keys().filter(is_new).cloned().collect();
        inspection
    }

    /// Whether an error awaits its confirmation by the next inspection.
    pub fn is_unconfirmed(&self) -> bool {
        !self.unconfirmed.is_empty()
    }

    /// Whether a problem is open that only another inspection can end.
    pub fn is_awaited(state: &State) -> bool {
        state.problems.values().any(|problem| problem.code == code_of(problem.kind).as_str())
    }
}

fn code_of(kind: ObjectKind) -> Code {
    match kind {
        ObjectKind::Cluster => Code::ClusterDefect,
        ObjectKind::Node => Code::NodeDefect,
        ObjectKind::Instance => Code::InstanceDefect,
    }
}

/// Returns the quick checks that report the same faults as a finding's code.
fn twins(finding: &Finding, kind: ObjectKind) -> &'static [Code] {
    use Code::*;
    let is_error = !finding.warning;
    match finding.code.as_str() {
        "ECLUSTERHA" if kind == ObjectKind::Cluster => &[NoAutomaticFailover],
        "ECLUSTERQUORUM" | "ENODEEXEMPT" | "ENODELEASE" => &[NoAutomaticFailover],
        "ENODERPC" => &[NodeDown, WitnessAway, NodeRewound, StateDiverged],
        "ENODEORPHANINSTANCE" | "EINSTANCEWRONGNODE" => &[GuestUnexpected],
        "ENODENET" if is_error => &[BridgeFailing, NetworkFailing, LinkFailing, PortBlocked, NoTakeoverTarget],
        "ENODEHV" if is_error => &[NoTakeoverTarget, StartFailing, GuestUnmanaged],
        "ENODEFILESTORAGEPATHUNUSABLE" | "ENODESHAREDFILESTORAGEPATHUNUSABLE" => &[MountFailing, StorageUnsafe],
        "EINSTANCEBADNODE" => &[NodeDown, NodeMaintenance, NodeRewound],
        "EINSTANCEMISSINGDISK" => &[DiskMissing, SingleCopy, PoolUnavailable, MountFailing],
        _ => &[],
    }
}

fn is_explained(quick: &HealthReport, twins: &[Code], kind: ObjectKind, name: &str) -> bool {
    // The quick checks wait for the job that is at work on an instance, so their twins must too.
    let is_changing = || quick.instances.iter().any(|it| it.name == name && it.state == GuestState::Changing);
    let mut open = quick.problems.iter().filter(|problem| twins.iter().any(|twin| twin.as_str() == problem.code));
    open.any(|problem| problem.kind != kind || problem.name == name)
        || !twins.is_empty() && kind == ObjectKind::Instance && is_changing()
}

pub(super) fn check(found: &mut Findings<'_>) {
    let (state, inspection) = (found.state, found.survey.inspection.as_deref());
    let exists = |kind, name: &str| match kind {
        ObjectKind::Cluster => super::cluster_name(state) == name,
        ObjectKind::Node => state.node_by_name(name).is_some(),
        ObjectKind::Instance => state.instance_by_name(name).is_some(),
    };
    for problem in state.problems.values().filter(|problem| problem.code == code_of(problem.kind).as_str()) {
        let is_disproved = |inspection: &Inspection| {
            (problem.kind != ObjectKind::Node || inspection.examined.contains(&problem.name))
                && !inspection.errors.keys().any(|(kind, name, _)| (*kind, name) == (problem.kind, &problem.name))
        };
        if exists(problem.kind, &problem.name) && !inspection.is_some_and(is_disproved) {
            found.keep(code_of(problem.kind), &problem.name);
        }
    }
    let Some(inspection) = inspection else { return };
    let mut by_object = BTreeMap::<_, Vec<String>>::new();
    for (key @ (kind, name, code), texts) in &inspection.errors {
        if !inspection.unconfirmed.contains(key) && exists(*kind, name) {
            by_object.entry((*kind, name)).or_default().extend(texts.iter().map(|text| format!("{text} ({code})")));
        }
    }
    for ((kind, name), texts) in by_object {
        let advice = "'cardume cluster verify' lists all findings, and checks them again.";
        found.add(code_of(kind), name, Severity::Warning, format!("{name}: {}.", texts.join("; ")), advice);
    }
}
