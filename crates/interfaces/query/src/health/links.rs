//! Networks between nodes that are cut, or drop large packets (protocol, N4); blocked ports; and outside targets.

use std::collections::{BTreeMap, BTreeSet};

use model::NodeId;
use model::health::Severity::{Critical, Warning};
use model::links::NodeNetwork;
use protocol::health::{BlockedPort, Code, FailingLink, NodePort, OutsideTarget, Traffic};
use protocol::wire::NODE_PORT;

use super::replicas::is_up;
use super::{Finding, Findings};

/// The rounds in a row after which a link counts as failing, and as working again.
const ROUNDS_TO_FAIL: u32 = 2;
const ROUNDS_TO_RECOVER: u32 = 5;
/// The rounds in a row after which a port counts as blocked. A process that restarts is back by then.
const ROUNDS_TO_BLOCK: u32 = 3;

/// The name of the problem for links to a witness. They carry no replication, and so must not prevent the fallback.
pub(super) const TO_WITNESS: &str = "to-witness";
/// Its name if a server without a secondary address misses those of others. That must cause no fallback: their network
/// works, and only traffic without TLS is sent there from outside.
const UNENCRYPTED: &str = "unencrypted";

/// What has passed a link in one round of probes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Passed {
    /// Also full-size packets.
    All,
    /// Only small packets.
    SmallPackets,
    Nothing,
}

/// A node's verdict on each of its links, and the number of rounds in a row that have contradicted it.
#[derive(Default)]
pub struct LinkWatch {
    links: BTreeMap<(NodeId, NodeNetwork), (Passed, u32)>,
    /// The links on which one round has passed only small packets, until they are cut or a round confirms a verdict.
    suspects: BTreeSet<(NodeId, NodeNetwork)>,
    has_settled: bool,
    /// The rounds in a row in which a node has answered nowhere, while another has.
    silences: BTreeMap<NodeId, u32>,
}

impl LinkWatch {
    /// Records a round of probes. Returns whether it agrees with all verdicts.
    pub fn record(&mut self, round: &BTreeMap<(NodeId, NodeNetwork), Passed>) -> bool {
        self.links.retain(|link, _| round.contains_key(link));
        self.suspects.retain(|link| round.get(link).is_some_and(|passed| *passed != Passed::Nothing));
        let answering = BTreeSet::from_iter(
            round.iter().filter(|(_, passed)| **passed != Passed::Nothing).map(|((node, _), _)| *node),
        );
        let silent =
            round.keys().map(|(node, _)| *node).filter(|node| !answering.is_empty() && !answering.contains(node));
        self.silences =
            silent.map(|node| (node, self.silences.get(&node).map_or(1, |rounds| rounds.saturating_add(1)))).collect();
        let mut has_new_suspect = false;
        for (&(to, network), &passed) in round {
            let (verdict, contradictions) = self.links.entry((to, network)).or_insert((Passed::All, 0));
            // A node that answers nowhere may be down, which says nothing about its links.
            if !answering.contains(&to) {
                *contradictions = 0;
                continue;
            }
            // Small packets are tried after large ones, so a cut link that returns in between passes only them, once.
            // A second such round decides.
            if passed == Passed::SmallPackets && passed != *verdict && self.suspects.insert((to, network)) {
                *contradictions = if *verdict == Passed::All { ROUNDS_TO_FAIL - 1 } else { 0 };
                has_new_suspect = true;
                continue;
            }
            *contradictions += 1;
            let needed = if passed == Passed::All { ROUNDS_TO_RECOVER } else { ROUNDS_TO_FAIL };
            if (passed == Passed::All) == (*verdict == Passed::All) || *contradictions >= needed {
                (*verdict, *contradictions) = (passed, 0);
                self.suspects.remove(&(to, network));
            }
        }
        let is_settled = self.links.values().all(|(_, contradictions)| *contradictions == 0);
        self.has_settled |= is_settled;
        is_settled && !has_new_suspect
    }

    /// Returns the nodes that are down, or cut off from this one alone.
    pub fn unreachable(&self) -> BTreeSet<NodeId> {
        self.silences.iter().filter(|(_, rounds)| **rounds >= ROUNDS_TO_FAIL).map(|(node, _)| *node).collect()
    }

    /// Returns the links that fail; `None` until the first verdicts are certain.
    pub fn failing(&self) -> Option<Vec<FailingLink>> {
        let failing = self.links.iter().filter(|(_, (verdict, _))| *verdict != Passed::All);
        let links = failing.map(|(&(to, network), (verdict, _))| FailingLink {
            to,
            network,
            only_large_packets: *verdict == Passed::SmallPackets,
        });
        self.has_settled.then(|| links.collect())
    }
}

/// The ports that have failed a node's last round of probes, each with its error and its failures in a row.
#[derive(Default)]
pub struct PortWatch(BTreeMap<NodePort, (String, u32)>);

impl PortWatch {
    /// Records the errors of a round. Returns whether no failure awaits its confirmation.
    pub fn record(&mut self, errors: BTreeMap<NodePort, String>) -> bool {
        let rounds = |port: &NodePort| self.0.get(port).map_or(1, |(_, rounds)| rounds.saturating_add(1));
        self.0 = errors.into_iter().map(|(port, why)| (port, (why, rounds(&port)))).collect();
        self.0.values().all(|(_, rounds)| *rounds >= ROUNDS_TO_BLOCK)
    }

    /// Returns the confirmed failures.
    pub fn blocked(&self) -> Vec<BlockedPort> {
        let confirmed = self.0.iter().filter(|(_, (_, rounds))| *rounds >= ROUNDS_TO_BLOCK);
        confirmed.map(|(port, (why, _))| BlockedPort { port: *port, why: why.clone() }).collect()
    }
}

/// Whether a server's large packets, and so its Raft entries, reach a node on none of their networks.
pub(super) fn is_blocked(found: &Findings<'_>, from: NodeId, to: NodeId) -> bool {
    let has_secondary = |id| found.state.nodes.get(&id).is_some_and(model::Node::has_secondary_network);
    let links = found.survey.facts(from).and_then(|facts| facts.probes.links.as_deref()).unwrap_or_default();
    let fails = |network| links.iter().any(|link| link.to == to && link.network == network);
    fails(NodeNetwork::Primary) && (fails(NodeNetwork::Secondary) || !has_secondary(from) || !has_secondary(to))
}

/// Whether a node [`is_blocked`] although small packets reach it.
pub(super) fn has_wrong_mtu(found: &Findings<'_>, from: NodeId, to: NodeId) -> bool {
    let mut links = found.survey.facts(from).into_iter().flat_map(|facts| facts.probes.links.iter().flatten());
    is_blocked(found, from, to) && links.any(|link| link.to == to && link.only_large_packets)
}

pub(super) fn check(found: &mut Findings<'_>) {
    networks(found);
    ports(found);
    outside_targets(found);
}

fn networks(found: &mut Findings<'_>) {
    let state = found.state;
    let is_present = |id: &NodeId| is_up(found.node_state(*id));
    let (mut failing, mut is_complete) = (BTreeMap::new(), true);
    for from in state.nodes.keys().copied().filter(is_present) {
        let links = found.survey.facts(from).and_then(|facts| facts.probes.links.as_ref());
        is_complete &= links.is_some();
        // If each misses the other and both answer the observer, neither is down.
        let missed_by =
            |node| found.survey.facts(node).into_iter().flat_map(|facts| &facts.probes.unreachable).copied();
        for to in missed_by(from).filter(|to| from < *to && missed_by(*to).any(|node| node == from)) {
            failing.insert((NodeNetwork::Primary.as_str(), from, to), false);
        }
        for link in links.into_iter().flatten().filter(|link| is_present(&link.to)) {
            let name = match link.network {
                _ if state.nodes.get(&link.to).is_some_and(model::Node::is_witness) => TO_WITNESS,
                NodeNetwork::Secondary if state.share_only_primary_network(&[from, link.to]) => UNENCRYPTED,
                network => network.as_str(),
            };
            failing.insert((name, from.min(link.to), from.max(link.to)), link.only_large_packets);
        }
    }
    let [primary, secondary] = NodeNetwork::ALL.map(NodeNetwork::as_str);
    for (name, network) in [(primary, primary), (secondary, secondary), (TO_WITNESS, primary), (UNENCRYPTED, secondary)]
    {
        let mut links = failing.iter().filter(|((of, ..), _)| *of == name);
        let Some((&(_, one, other), &only_large_packets)) = links.next() else {
            if !is_complete {
                found.keep(Code::LinkFailing, name);
            }
            continue;
        };
        let (fault, remedy) = if only_large_packets {
            ("drops large packets", "Give the interfaces and all switches between them the same MTU.".to_owned())
        } else {
            (
                "carries nothing",
                format!(
                    "Check the cables, the switch ports, TCP port {NODE_PORT} in the firewalls, and that the two have different MAC addresses."
                ),
            )
        };
        let more = links
            .map(|((_, one, other), _)| format!(", between {} and {}", state.node_name(*one), state.node_name(*other)));
        let text = format!(
            "The {network} network {fault} between {} and {}{}.",
            state.node_name(one),
            state.node_name(other),
            String::from_iter(more)
        );
        if name == UNENCRYPTED {
            let advice = "Private networks and kernel DRBD need it, because they are not encrypted. Give each server \
                          a secondary address, or let them use the primary network: 'cardume cluster modify -D \
                          drbd:fallback-unencrypted=yes'.";
            found.add(Code::LinkFailing, name, Warning, text, advice);
            continue;
        }
        let falls_back =
            state.allows_fallback(one) && name == secondary && failing.keys().all(|(of, ..)| *of != primary);
        let meanwhile =
            if falls_back { " Meanwhile, the built-in mirror and migrations use the primary network." } else { "" };
        found.add(Code::LinkFailing, name, Warning, text, format!("{remedy}{meanwhile}"));
    }
}

/// The problem belongs to the node that has the port, whose firewall is the likely cause.
fn ports(found: &mut Findings<'_>) {
    let (state, survey) = (found.state, found.survey);
    let (mut blocked, mut is_complete) = (BTreeMap::<NodePort, (Vec<&str>, &str)>::new(), true);
    for (id, node) in state.nodes.iter().filter(|(id, _)| is_up(found.node_state(**id))) {
        let ports = survey.facts(*id).and_then(|facts| facts.probes.blocked_ports.as_ref());
        is_complete &= ports.is_some();
        // The problem `firewall_dropping` names the table.
        let drops_dns = survey.facts(*id).is_some_and(|facts| !facts.probes.dropped_dns.is_empty());
        let ports = ports.into_iter().flatten().filter(|it| !(drops_dns && it.port.traffic.is_dns()));
        for BlockedPort { port, why } in ports {
            blocked.entry(*port).or_insert((Vec::new(), why.as_str())).0.push(&node.name);
        }
    }
    for (id, node) in &state.nodes {
        let unjudged = survey.facts(*id).and_then(|facts| facts.probes.unjudged_ports.first());
        if let Some(NodePort { address, .. }) = unjudged.filter(|_| state.gateway_node() == Some(*id)) {
            let port = format!("port {} of {} at {}", address.port(), node.name, address.ip());
            note(found, format!("It is unknown whether guests reach {port}, for DNS: the probe has no result."));
        }
        let text_of = |(NodePort { traffic, address, .. }, (from, why)): &(&NodePort, &(Vec<&str>, &str))| {
            let protocol = if matches!(traffic, Traffic::Vxlan | Traffic::Dns) { "UDP" } else { "TCP" };
            let from = if traffic.is_dns() { "A guest".to_owned() } else { from.join(", ") };
            let port = format!("{protocol} port {} of {} at {}", address.port(), node.name, address.ip());
            format!("{from} cannot reach {port}, for {}: {why}.", purpose(state, *traffic))
        };
        let (consoles, own): (Vec<_>, Vec<_>) =
            blocked.iter().filter(|(port, _)| port.node == *id).partition(|(port, _)| port.traffic == Traffic::Vnc);
        if let Some(console) = consoles.first() {
            let text = format!("{} That is right if the firewall admits only administrators.", text_of(console));
            note(found, text);
        }
        if own.is_empty() || !is_up(found.node_state(*id)) {
            if !is_complete {
                found.keep(Code::PortBlocked, &node.name);
            }
            continue;
        }
        let texts = own.iter().map(text_of);
        let is_private =
            |nic: &model::Nic| nic.network.and_then(|id| state.networks.get(&id)?.settings.private).is_some();
        let cuts_guests_off = own.iter().any(|(port, _)| port.traffic == Traffic::Vxlan)
            && found.instances().any(|instance| instance.owner.is_some() && instance.nics.iter().any(is_private));
        let severity = if cuts_guests_off { Critical } else { Warning };
        let advice = if own.iter().all(|(port, _)| port.traffic.is_dns()) {
            "Open the port for the interfaces cdbr* in the firewall of each server, since any can become the gateway."
        } else {
            "Open the port in the firewalls of both nodes, and of any router between them."
        };
        found.add(Code::PortBlocked, &node.name, severity, Vec::from_iter(texts).join(" "), advice);
    }
}

fn note(found: &mut Findings<'_>, text: String) {
    found.for_verify.push(Finding::warning(Finding::UNCHECKED_CODE, "cluster", found.cluster_name(), text));
}

/// Returns the private networks in which a guest runs.
pub fn used_private_networks(state: &model::State) -> impl Iterator<Item = &model::network::Network> {
    let nics = state.instances.values().filter(|instance| instance.run.is_some()).flat_map(|instance| &instance.nics);
    let used = BTreeSet::from_iter(nics.filter_map(|nic| nic.network));
    used.into_iter().filter_map(move |id| state.networks.get(&id)).filter(|network| network.is_private())
}

fn purpose(state: &model::State, traffic: Traffic) -> String {
    match traffic {
        Traffic::Cluster => "new connections of the cluster".into(),
        Traffic::Replication => "disk replication".into(),
        Traffic::KernelDrbd => "kernel DRBD".into(),
        Traffic::Api => "the remote API and joining".into(),
        Traffic::Acme => "the challenges of ACME".into(),
        Traffic::Vnc => "VNC".into(),
        Traffic::Dns | Traffic::DnsOverTcp => "the DNS of private networks".into(),
        Traffic::Vxlan => {
            let private = state.networks.values().filter(|network| network.is_private());
            let names = Vec::from_iter(private.map(|network| network.name.as_str()));
            match names.as_slice() {
                [first, second, _, ..] => format!("the private networks {first}, {second} and others"),
                [first, second] => format!("the private networks {first} and {second}"),
                _ => format!("the private network {}", names.concat()),
            }
        }
    }
}

fn outside_targets(found: &mut Findings<'_>) {
    let (state, survey) = (found.state, found.survey);
    for (from, name, failing) in found.probed(Code::TargetUnreachable, |probes| probes.unreachable_targets.as_ref()) {
        // The probes are rare, and a target may have been removed since.
        let texts = Vec::from_iter(failing.iter().filter_map(|(target, why)| {
            let target = match target {
                OutsideTarget::Fence(id) => {
                    let node = state.nodes.get(id).filter(|node| node.fence.is_some())?;
                    format!("fence device of {}", node.name)
                }
                OutsideTarget::Backup(name) => {
                    state.backups.targets.get(name).map(|_| format!("backup target '{name}'"))?
                }
                OutsideTarget::Alert(name) => {
                    let target = state.alerts.targets.values().find(|target| target.name == *name)?;
                    format!("alert target '{name}' ({})", target.destination)
                }
                // The master's own failure is the problem `directory_failing`.
                OutsideTarget::Directory(name)
                    if survey.directories.as_ref().is_some_and(|it| it.contains_key(name)) =>
                {
                    return None;
                }
                OutsideTarget::Directory(name) => {
                    state.accounts.directories.get(name).map(|_| format!("directory '{name}'"))?
                }
                OutsideTarget::NameServers(named) => {
                    let is_gateway = state.gateway_node() == Some(from);
                    let network =
                        used_private_networks(state).find(|it| is_gateway && it.settings.nameservers == *named)?;
                    let whose = if named.is_empty() { "name servers in its /etc/resolv.conf" } else { "name servers" };
                    let target = format!("{whose} for the private network {}", network.name);
                    if named.is_empty() && !survey.facts(from)?.probes.has_resolved {
                        let advice = "If its guests need outside names, see 'cardume network modify --nameservers'.";
                        note(found, format!("{name} cannot use the {target}: {why}. {advice}"));
                        return None;
                    }
                    target
                }
            };
            Some(format!("{name} cannot use the {target}: {}.", why.trim_end_matches('.')))
        }));
        if !texts.is_empty() {
            let advice = "Check the target, and the route and firewall from that server. A backup target that is only \
                          for restores needs 'cardume backup target modify --access read-only'. 'cardume cluster \
                          verify' tries again.";
            found.add(Code::TargetUnreachable, name, Warning, texts.join(" "), advice);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records a round in which the secondary network passes `a`ll, `s`mall or `n`o packets, or the node is `d`own.
    fn record(watch: &mut LinkWatch, round: char) -> bool {
        let primary = if round == 'd' { Passed::Nothing } else { Passed::All };
        let secondary = [Passed::All, Passed::SmallPackets, Passed::Nothing]["as".find(round).unwrap_or(2)];
        watch.record(
            &NodeNetwork::ALL.map(|network| (NodeId(2), network)).into_iter().zip([primary, secondary]).collect(),
        )
    }

    /// Returns the verdict on the secondary network after each round.
    fn verdicts(rounds: &str) -> String {
        let mut watch = LinkWatch::default();
        let verdict = |round| {
            record(&mut watch, round);
            match watch.failing().as_deref() {
                None => '?',
                Some([]) => '+',
                Some([link, ..]) if link.only_large_packets => 's',
                Some(_) => 'n',
            }
        };
        rounds.chars().map(verdict).collect()
    }

    #[test]
    fn a_port_is_blocked_after_three_failures_in_a_row() {
        let port = NodePort { node: NodeId(2), traffic: Traffic::Api, address: "10.0.0.6:5080".parse().unwrap() };
        let mut watch = PortWatch::default();
        let verdict = |round| match watch.record((round == 'f').then(|| (port, String::new())).into_iter().collect()) {
            false => '?',
            true if watch.blocked().is_empty() => '+',
            true => '-',
        };
        assert_eq!(String::from_iter("pffpffffp".chars().map(verdict)), "+??+??--+");
    }

    #[test]
    fn a_link_fails_and_recovers_only_after_several_rounds_in_which_the_node_answers() {
        assert_eq!(verdicts("asaddsa"), "+++++++");
        assert_eq!(verdicts("ssnaaaanddaaaaa"), "?snnnnnnnnnnnn+");
    }

    #[test]
    fn a_link_that_returns_between_the_two_probes_of_a_round_is_not_taken_for_a_wrong_mtu() {
        assert_eq!(verdicts("annsaaaaa"), "++nnnnnn+");
        assert_eq!(verdicts("ansa"), "++++");
        assert_eq!(verdicts("ansnsds"), "+++nnnn");
    }

    /// Changing the MTU often resets the link. Events and alerts keep the first verdict.
    #[test]
    fn a_wrong_mtu_is_named_also_after_an_outage() {
        assert_eq!(verdicts("anss"), "+++s");
        assert_eq!(verdicts("annssas"), "++nnsss");
    }

    #[test]
    fn a_link_that_loses_large_packets_in_isolated_rounds_no_longer_counts_as_cut() {
        assert_eq!(verdicts("annsasas"), "++nnnsss");
        assert_eq!(verdicts("annsaaaasa"), "++nnnnnnss");
        // Each outage may end in the middle of a round, and a recovery ends the suspicion.
        assert_eq!(verdicts("annsansadsa"), "++nnnnnnnnn");
        assert_eq!(verdicts("annsaaaaasa"), "++nnnnnn+++");
    }

    #[test]
    fn a_round_whose_result_awaits_confirmation_is_not_settled() {
        let settled = |rounds: &str| {
            let mut watch = LinkWatch::default();
            String::from_iter(rounds.chars().map(|round| if record(&mut watch, round) { 'y' } else { '-' }))
        };
        assert_eq!(settled("asss"), "y-yy");
        assert_eq!(settled("annsss"), "y-y-yy");
        assert_eq!(settled("annsnsaaaaa"), "y-y-y-----y");
    }
}
