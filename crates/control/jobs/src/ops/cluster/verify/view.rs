//! The problems of `cardume status`, under the codes and with the severities that `verify` documents.
//!
//! Nothing here decides whether there is a fault. The state only supplies the words that Ganeti has for it.

use model::health::{Problem, Severity};
use model::{AdminState, Instance, Node, NodeId, Provision, State};
use protocol::agent::Problem as Finding;
use protocol::health::{Code, InVerify};

/// The part of a verification in which a finding is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Section {
    Cluster,
    /// The nodes of this node's group.
    Nodes(NodeId),
    /// The instances of this node's group.
    Instances(NodeId),
    /// The memory of this node's group, which a verification may skip.
    SpareMemory(NodeId),
}

impl Section {
    pub(super) fn of(state: &State, finding: &Finding) -> Self {
        let node = || state.node_by_name(&finding.name).map(|(id, _)| id);
        let section = match finding.kind.as_str() {
            "node" if finding.code == "ENODEN1" => node().map(Self::SpareMemory),
            "node" => node().map(Self::Nodes),
            "instance" => state.instance_by_name(&finding.name).map(|instance| Self::Instances(instance.primary)),
            _ => None,
        };
        section.unwrap_or(Self::Cluster)
    }
}

/// A problem under its own code, for the case that the verification has no finding that stands for it.
pub(super) struct Fallback {
    /// The section at whose end that is known.
    pub section: Section,
    pub finding: Finding,
    codes: &'static [&'static str],
}

impl Fallback {
    pub(super) fn of(state: &State, problem: &Problem) -> Option<Self> {
        let code = Code::parse(&problem.code)?;
        let InVerify::Under(codes) = code.in_verify() else { return None };
        let finding = under_own_code(problem);
        let section = match (code, Section::of(state, &finding)) {
            (Code::WitnessAway | Code::StateDiverged, _) => Section::Cluster,
            (Code::MemoryShort, Section::Nodes(node)) => Section::SpareMemory(node),
            (_, section) => section,
        };
        Some(Self { section, finding, codes })
    }

    /// A finding may name the instance where the problem names its node, or a node where it names the cluster.
    pub(super) fn is_covered_by(&self, shown: &Finding) -> bool {
        self.codes.contains(&shown.code.as_str())
            && (shown.name == self.finding.name || shown.kind != self.finding.kind)
    }
}

fn under_own_code(problem: &Problem) -> Finding {
    let text = format!("{} {}", problem.text, problem.advice);
    Finding::warning(&problem.code, problem.kind.as_str(), &problem.name, text)
}

/// Returns the findings that stand for a problem.
pub(super) fn findings(state: &State, problem: &Problem) -> Vec<(Section, Finding)> {
    let (code, name) = (Code::parse(&problem.code), &problem.name);
    let text = format!("{} {}", problem.text, problem.advice);
    let mut all = Vec::new();
    if code.is_none_or(|code| code.in_verify() == InVerify::Warning) {
        all.push((Section::Cluster, under_own_code(problem)));
    }
    match code {
        Some(Code::WitnessAway) => {
            let text = "the witness does not answer".into();
            all.push((Section::Cluster, Finding::warning("ECLUSTERWITNESS", "node", name, text)));
        }
        Some(Code::NodeDown | Code::NodeMaintenance | Code::NodeRewound) => {
            all.extend(state.node_by_name(name).into_iter().flat_map(|(id, node)| of_absent_node(state, id, node)));
        }
        Some(Code::CertificateExpiring) => {
            let warning = problem.severity != Severity::Critical;
            let finding = Finding { warning, ..Finding::error("ECLUSTERCERT", "node", name, text) };
            all.push((Section::of(state, &finding), finding));
        }
        Some(code) => {
            let instance = state.instance_by_name(name);
            all.extend(
                instance.and_then(|it| Some((Section::Instances(it.primary), of_instance(state, code, it, text)?))),
            );
        }
        None => {}
    }
    all
}

fn of_instance(state: &State, code: Code, instance: &Instance, text: String) -> Option<Finding> {
    let name = &instance.name;
    match code {
        Code::GuestDown => {
            // On a node that is away, the guest has the code of that cause.
            let node = state.nodes.get(&instance.primary).filter(|node| how_absent(node).is_none())?;
            Some(guest_down(name, &node.name))
        }
        Code::ReplicaDisconnected | Code::ReplicasDiffer | Code::DiskDamaged => {
            Some(Finding::error("EINSTANCEFAULTYDISK", "instance", name, text))
        }
        Code::FtUnprotected => Some(Finding::warning("EINSTANCENOCHECKPOINT", "instance", name, text)),
        _ => None,
    }
}

pub(super) fn guest_down(instance: &str, node: &str) -> Finding {
    Finding::error("EINSTANCEDOWN", "instance", instance, format!("instance not running on its primary node {node}"))
}

fn how_absent(node: &Node) -> Option<&'static str> {
    match node {
        Node { offline: true, .. } => Some("offline"),
        Node { left: true, .. } => Some("shut down"),
        Node { dead: true, .. } => Some("dead"),
        _ => None,
    }
}

/// Ganeti reports a node's absence at each of its instances.
fn of_absent_node(state: &State, id: NodeId, node: &Node) -> Vec<(Section, Finding)> {
    let name = &node.name;
    let planned = node.why_unavailable().map(|why| Finding::warning("ENODEPLANNED", "node", name, why.to_owned()));
    let mut all = Vec::from_iter(planned.map(|finding| (Section::Nodes(id), finding)));
    let Some(how) = how_absent(node) else { return all };
    for instance in state.instances.values().filter(|it| !state.is_canary(it.id)) {
        let has_replica = instance.secondaries.contains(&id) && instance.provision == Provision::Ready;
        let (text, warning) = if instance.primary == id && instance.want == AdminState::Up {
            (format!("is marked as running and lives on {how} node {name}"), false)
        } else if has_replica && node.left && !node.offline {
            (format!("its secondary node {name} was shut down"), true)
        } else if has_replica {
            (format!("instance has {how} secondary node(s) {name}"), false)
        } else {
            continue;
        };
        let finding = Finding { warning, ..Finding::error("EINSTANCEBADNODE", "instance", &instance.name, text) };
        all.push((Section::Instances(instance.primary), finding));
    }
    all
}
