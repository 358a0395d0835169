//! Whether the next failure of a server would be handled without an operator. It is the plan of `cardume ha plan`.

use std::collections::{BTreeMap, BTreeSet};

use model::capabilities::Reach;
use model::health::Severity::Warning;
use model::{Instance, NodeId, State};
use protocol::health::{Code, Copies, NodeState, Protection};

use super::{Findings, cluster_name, copies, recorded};
use crate::explain;

/// Returns an instance's protection according to the replicated state and its recorded problems.
pub fn protection(state: &State, instance: &Instance) -> Protection {
    let is_blocked = recorded(state, Code::NoAutomaticFailover, cluster_name(state)).is_some()
        || recorded(state, Code::NoTakeoverTarget, &instance.name).is_some();
    protection_of(state, instance, copies(state, instance), is_blocked)
}

pub(super) fn protection_of(
    state: &State,
    instance: &Instance,
    copies: Option<Copies>,
    is_blocked: bool,
) -> Protection {
    match instance.disk_template.capabilities().reach {
        Reach::Primary => Protection::None,
        _ if copies.is_some_and(|it| it.in_sync < 2) => Protection::Degraded,
        _ if is_blocked || !is_eligible(state, instance) => Protection::Manual,
        _ => Protection::Automatic,
    }
}

/// Whether the instance's disks and its node's fencing allow a takeover at all.
fn is_eligible(state: &State, instance: &Instance) -> bool {
    let Some(node) = state.nodes.get(&instance.primary).filter(|node| node.armed) else { return false };
    if !instance.disk_template.runs_on_any_node() || instance.disk_template.fences_writers() {
        return state.why_unprotected(instance).is_none();
    }
    let unfenced = || state.beparam(&instance.beparams, "ha_unfenced")?.as_bool();
    node.usable_fence().is_some() || node.watchdog_s.is_some() || unfenced() == Some(true)
}

/// See [`protocol::health::HealthReport::room_mib`].
pub fn room_mib(state: &State, hosts: &BTreeMap<NodeId, placement::Host>) -> Option<u64> {
    let is_in_service = |id: &NodeId| state.nodes.get(id).is_some_and(|it| it.vm_capable && !it.dead && !it.offline);
    let hosts = hosts.iter().filter(|(id, _)| is_in_service(id));
    let free = hosts.map(|(id, host)| (*id, host.memory.free_mib(state, *id, None))).collect();
    placement::n_plus_one::room_mib(state, &free)
}

/// Leases pass a link with a wrong MTU, so the plan counts votes that could commit nothing.
fn why_no_commit_without(found: &Findings<'_>, lost: NodeId) -> Option<&'static str> {
    let left = || found.survey.voters.iter().copied().filter(|voter| *voter != lost);
    let mut servers = left().filter(|id| found.state.nodes.get(id).is_some_and(|node| !node.is_witness())).peekable();
    let reached = |from| left().filter(|to| !super::links::is_blocked(found, from, *to)).count();
    let is_stuck = servers.peek().is_some() && servers.all(|server| reached(server) <= found.survey.voters.len() / 2);
    is_stuck.then_some("the links between the other voters drop large packets")
}

/// Returns the nodes whose failure needs an operator.
pub(super) fn check(found: &mut Findings<'_>) -> BTreeSet<NodeId> {
    let (state, cluster) = (found.state, found.cluster_name());
    let Some(observed) = &found.survey.observed else {
        found.keep(Code::NoAutomaticFailover, cluster);
        found.instances().for_each(|instance| found.keep(Code::NoTakeoverTarget, &instance.name));
        let is_manual = found.has(Code::NoAutomaticFailover, cluster) || found.has(Code::NoQuorum, cluster);
        return state.nodes.keys().copied().filter(|_| is_manual).collect();
    };
    let plans = explain::plans(state, observed, &[]).unwrap_or_default();
    // A single server has nothing to fail over to, and its owner knows that.
    if plans.len() < 2 {
        return state.nodes.keys().copied().collect();
    }
    let instances: BTreeMap<&String, &Instance> = found.instances().map(|it| (&it.name, it)).collect();
    let (mut manual, mut first) = (BTreeSet::new(), None);
    let is_off = state.cluster.as_ref().is_some_and(|it| !it.ha);
    for plan in &plans {
        let Some((id, _)) = state.node_by_name(&plan.node) else { continue };
        if let Some(why) = plan.note.as_deref().or_else(|| why_no_commit_without(found, id)) {
            manual.insert(id);
            if matches!(found.node_state(id), NodeState::Up | NodeState::Maintenance) {
                first.get_or_insert_with(|| format!("If {} fails, there is no automatic failover: {why}.", plan.node));
            }
        }
        for planned in plan.instances.iter().filter(|it| it.to.is_none()) {
            let name = &planned.instance;
            let is_meant = |it: &&Instance| it.disk_template.is_mirrored() || is_eligible(state, it);
            // Such a cause has a problem of its own. It ends none that is open, which would return after each reboot.
            let is_explained = !plan.automatic || found.has(Code::SingleCopy, name);
            let is_open = || !is_off && recorded(state, Code::NoTakeoverTarget, name).is_some();
            if (!is_explained || is_open()) && instances.get(name).is_some_and(is_meant) {
                let text = format!("If {} fails, no node takes {name} over: {}.", plan.node, planned.reason);
                let advice = "Give another node what it lacks. 'cardume ha plan' shows the whole plan.";
                found.add(Code::NoTakeoverTarget, name, Warning, text, advice);
            }
        }
    }
    if let Some(text) = first {
        let (text, advice) = if is_off {
            ("Automatic failover is switched off.", "Switch it on with 'cardume ha arm'.")
        } else if found.survey.voters.len() < ha_rules::STRICT_VOTERS {
            let advice = "Add a witness: 'cardume node add --master-capable=no --vm-capable=no NAME'.";
            ("There is no automatic failover: it needs three voters.", advice)
        } else {
            (text.as_str(), "It returns when all voters are up and all servers are armed; see 'cardume ha status'.")
        };
        found.add(Code::NoAutomaticFailover, cluster, Warning, text, advice);
    }
    manual
}
