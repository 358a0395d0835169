//! Addresses that two machines have, and guests that have stopped answering on their network.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use model::health::Severity::Warning;
use model::{AdminState, Instance, Level, NodeId, State};
use protocol::health::{AddressConflict, Code, GuestState, MacConflict, Neighbours};

use super::Findings;
use super::replicas::is_up;

/// What the nodes that are up have found; `None` for one that has not said.
type Reports<'a> = BTreeMap<NodeId, Option<&'a Neighbours>>;

/// Follows the check of bridges, whose problems it reads.
pub(super) fn check(found: &mut Findings<'_>) {
    let (state, survey) = (found.state, found.survey);
    if state.level < Level::NETWORK_PROBES {
        return;
    }
    let up = state.nodes.keys().filter(|id| is_up(found.node_state(**id)));
    let reports: Reports<'_> =
        up.map(|id| (*id, survey.facts(*id).and_then(|facts| facts.probes.neighbours.as_ref()))).collect();
    conflicts(found, &reports);
    mac_conflicts(found);
    silences(found, &reports);
}

fn mac_conflicts(found: &mut Findings<'_>) {
    let state = found.state;
    for (node, name, report) in found.probed(Code::MacConflict, |probes| probes.neighbours.as_ref()) {
        let holder = |MacConflict { bridge, instance }: &MacConflict| match instance {
            // The report may be older than a move of the guest.
            Some(id) => {
                let is_here =
                    |it: &&Instance| it.owner.is_some_and(|owner| owner.node == node) && it.migration.is_none();
                let instance = state.instances.get(id).filter(is_here).filter(|it| state.watches_network(it))?;
                Some(format!("{} on {bridge}", describe(instance)))
            }
            None => Some(format!("its bridge {bridge}")),
        };
        let holders = Vec::from_iter(report.mac_conflicts.iter().filter_map(holder)).join(", and of ");
        if !holders.is_empty() {
            let text = format!("{name} receives frames from outside that have the MAC address of {holders}.");
            let advice = "Switches then send that traffic to the wrong port. Either another machine has the address, such \
                          as a copy of the guest or of the server: change it there. Or the network sends frames back, \
                          through a loop or a bond that its switch does not know.";
            found.add(Code::MacConflict, name, Warning, text, advice);
        }
    }
}

/// The problem is named after the address.
fn conflicts(found: &mut Findings<'_>, reports: &Reports<'_>) {
    let (state, known) = (found.state, found.state.cluster_addresses());
    let mut holders = BTreeMap::<Ipv4Addr, [String; 2]>::new();
    for (node, report) in reports {
        for AddressConflict { address, instance, other } in report.iter().flat_map(|report| &report.conflicts) {
            let holder = match instance {
                Some(id) => state.instances.get(id).filter(|instance| state.watches_network(instance)).map(describe),
                None => known.get(address).cloned(),
            };
            let Some(holder) = holder else { continue };
            let other = match (owner_of_mac(state, other), known.get(address)) {
                (Some(owner), _) => describe(owner),
                (None, Some(owner)) if instance.is_some() => owner.clone(),
                (None, _) => format!("the machine with MAC address {other:.17}, which {} sees", state.node_name(*node)),
            };
            holders.entry(*address).or_insert([holder, other]);
        }
    }
    // Also before the guest uses it.
    for instance in found.instances().filter(|instance| instance.want == AdminState::Up) {
        for (address, holder) in instance.nics.iter().filter_map(|nic| known.get_key_value(&nic.ipv4()?)) {
            if state.watches_network(instance) {
                holders.insert(*address, [holder.clone(), describe(instance)]);
            }
        }
    }
    if reports.values().any(Option::is_none) {
        for problem in state.problems.values().filter(|problem| problem.code == Code::AddressConflict.as_str()) {
            found.keep(Code::AddressConflict, &problem.name);
        }
    }
    for (address, [one, other]) in holders {
        let text = format!("The IP address {address} is used twice: by {one}, and by {other}.");
        let advice = "Connections to it may reach either. Give one of them another address; for an instance, change it \
                      in the guest and with 'cardume instance modify --net'.";
        found.add(Code::AddressConflict, &address.to_string(), Warning, text, advice);
    }
}

fn describe(instance: &Instance) -> String {
    format!("instance '{}'", instance.name)
}

fn owner_of_mac<'a>(state: &'a State, mac: &str) -> Option<&'a Instance> {
    state.instances.values().find(|instance| instance.nics.iter().any(|nic| nic.mac == mac))
}

fn silences(found: &mut Findings<'_>, reports: &Reports<'_>) {
    let state = found.state;
    let mut missed = BTreeMap::<_, Vec<(NodeId, Ipv4Addr)>>::new();
    let ignoring = BTreeSet::from_iter(reports.values().flatten().flat_map(|report| &report.ignoring));
    for (node, report) in reports {
        for (instance, address) in report.iter().flat_map(|report| &report.silent) {
            if !ignoring.contains(&(*instance, *address)) {
                missed.entry(*instance).or_default().push((*node, *address));
            }
        }
    }
    if reports.values().any(Option::is_none) {
        for problem in state.problems.values().filter(|problem| problem.code == Code::GuestSilent.as_str()) {
            let instance = state.instance_by_name(&problem.name);
            if instance.is_some_and(|instance| instance.owner.is_some() && state.watches_network(instance)) {
                found.keep(Code::GuestSilent, &problem.name);
            }
        }
    }
    for (id, missed_by) in missed {
        let Some(instance) = state.instances.get(&id).filter(|instance| state.watches_network(instance)) else {
            continue;
        };
        let Some(host) = instance.owner.map(|owner| owner.node) else { continue };
        // Only the guest's own node knows whether it boots.
        let must_answer = reports.get(&host).copied().flatten().is_some_and(|report| !report.excused.contains(&id))
            && super::guests::state_of(found, instance) == GuestState::Running
            && instance.migration.is_none()
            && !found.survey.changing.contains(&instance.name);
        // Another server that has lost its own network misses every guest.
        let is_reliable = |node: NodeId| {
            [Code::BridgeFailing, Code::NetworkFailing].iter().all(|code| !found.has(*code, &state.node_name(node)))
        };
        let observers = missed_by.iter().filter(|(node, _)| *node == host || is_reliable(*node));
        let Some(&(node, address)) = observers.min_by_key(|(node, _)| *node != host).filter(|_| must_answer) else {
            continue;
        };
        let (name, host_name, node_name) = (&instance.name, state.node_name(host), state.node_name(node));
        let text =
            format!("{name} has stopped answering on its network: {node_name} gets no ARP reply from {address}.");
        let network = if node == host {
            let id = instance.id;
            format!(
                ". On {host_name}, its tap devices must be up ('ip -o link | grep {id}'), and pass 'nft list ruleset'"
            )
        } else {
            format!(", and at the network between {host_name} and {node_name}")
        };
        let advice = format!(
            "Look at the guest with 'cardume instance console {name}'{network}. If that is intended, \
             'cardume instance modify -H network_watch=false {name}' ends the warning."
        );
        found.add(Code::GuestSilent, name, Warning, text, advice);
    }
}
