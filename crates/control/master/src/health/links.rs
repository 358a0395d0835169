//! Probes the networks from this server to other nodes with full-size packets (protocol, N4), and each port that
//! this node needs on them. A firewall may pass the connections that exist, and no new one.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::SocketAddrV4;
use std::time::Duration;

use agent::networks::{DNS_PORT, VXLAN_PORT, probe_dns, probe_vxlan, syn_arrives};
use agent::{Config, Member, SharedProbes};
use futures::future::join_all;
use model::certificate::Challenge;
use model::links::NodeNetwork;
use model::{Disk, Instance, Level, Node, NodeId, State};
use protocol::health::{NodePort, Traffic};
use query::health::{LinkWatch, Passed, PortWatch, used_private_networks};
use rpc::Lane;
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// Path on the node port: runs [`await_connection`].
pub const AWAIT_PATH: &str = "/health/await-connection";

/// Interval between the connection attempts that a node awaits.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(50);
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// The interval for ports while all are open. Each probe is a new connection.
const PORT_INTERVAL: Duration = Duration::from_secs(20);
/// The interval for the ports of [`outsiders_ports`].
const OUTSIDERS_INTERVAL: Duration = Duration::from_mins(15);
/// The interval while a change awaits its confirmation.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_millis(1500);
/// The most nodes that one server probes, so that the cost does not grow with the square of the cluster's size.
const MAX_PEERS: usize = 8;
/// The most private networks whose DNS is probed. A firewall's rule usually covers them all.
pub(super) const MAX_NETWORKS: usize = 8;

/// Keeps the facts about links current, until it is dropped.
pub(super) async fn watch(member: &Member, results: &SharedProbes) {
    let mut links = LinkWatch::default();
    loop {
        let state = member.state();
        let timeout = probe_timeout(&state);
        let probes = targets(&state, member.id).into_iter().map(|(to, network)| {
            let address = (network.address(&state.nodes[&to]), member.config.node_port).into();
            async move {
                let passed = if member.client.receives_large_packets_at(to.0, address, timeout).await {
                    Passed::All
                } else if member.client.answers_at(to.0, address, timeout).await {
                    Passed::SmallPackets
                } else {
                    Passed::Nothing
                };
                ((to, network), passed)
            }
        });
        let round: BTreeMap<_, _> = join_all(probes).await.into_iter().collect();
        drop(state);
        let has = |voter: &NodeId, result| round.iter().any(|((to, _), passed)| to == voter && *passed == result);
        if member.log.status().voters.iter().any(|voter| has(voter, Passed::SmallPackets) && !has(voter, Passed::All)) {
            member.log.yield_if_stalled();
        }
        let is_settled = links.record(&round);
        results.lock().links = links.failing();
        results.lock().unreachable = links.unreachable();
        guard::next_tick(if is_settled { PROBE_INTERVAL } else { RETRY_INTERVAL }).await;
    }
}

fn probe_timeout(state: &State) -> Duration {
    PROBE_TIMEOUT.max(ha_rules::Times::of(state).lease / 5)
}

/// Returns the nodes that follow one in the order of their IDs. A node may have been declared dead because of its links.
fn peers(state: &State, from: NodeId) -> impl Iterator<Item = (&NodeId, &Node)> {
    let mut peers = Vec::from_iter(state.nodes.iter().filter(|(id, node)| **id != from && !node.offline && !node.left));
    peers.sort_by_key(|(id, node)| (node.dead, **id < from, **id));
    peers.into_iter().take(MAX_PEERS)
}

/// Returns the links from a server to its peers.
fn targets(state: &State, from: NodeId) -> BTreeSet<(NodeId, NodeNetwork)> {
    let Some(own) = state.nodes.get(&from).filter(|own| !own.is_witness()) else { return BTreeSet::new() };
    let mut links = BTreeSet::new();
    for (id, node) in peers(state, from) {
        links.insert((*id, NodeNetwork::Primary));
        if uses_secondary_address(state, (from, own), (*id, node)) {
            links.insert((*id, NodeNetwork::Secondary));
        }
    }
    links
}

/// Whether a server depends on the secondary address of another.
fn uses_secondary_address(state: &State, (from, own): (NodeId, &Node), (to, peer): (NodeId, &Node)) -> bool {
    if !own.vm_capable || !peer.vm_capable || !peer.has_secondary_network() {
        return false;
    }
    let mut common = common_instances(state, from, to);
    if own.has_secondary_network() {
        // Node groups may have separate secondary networks.
        return own.group == peer.group || common.next().is_some();
    }
    let has_unencrypted_traffic = state.networks.values().any(|network| network.is_private())
        || common.any(|instance| instance.disks.iter().any(Disk::uses_kernel_drbd));
    has_unencrypted_traffic && state.unencrypted_network(&[from, to]) == NodeNetwork::Secondary
}

fn common_instances(state: &State, one: NodeId, other: NodeId) -> impl Iterator<Item = &Instance> {
    let is_on = |instance: &Instance, node| instance.primary == node || instance.secondaries.contains(&node);
    state.instances.values().filter(move |instance| is_on(instance, one) && is_on(instance, other))
}

/// The verdicts on ports, by who uses them.
#[derive(Default)]
pub(super) struct Ports {
    of_nodes: PortWatch,
    of_outsiders: PortWatch,
    unjudged: BTreeSet<NodePort>,
}

/// Keeps the facts about ports current, until it is dropped.
pub(super) async fn watch_ports(member: &Member, results: &SharedProbes, ports: &Mutex<Ports>) {
    let mut due = Instant::now();
    loop {
        let are_all_due = Instant::now() >= due;
        if are_all_due {
            due = Instant::now() + OUTSIDERS_INTERVAL;
        }
        let are_open = probe_ports(member, results, ports, are_all_due).await;
        guard::next_tick(if are_open { PORT_INTERVAL } else { PROBE_INTERVAL }).await;
    }
}

/// Probes the ports until each has a verdict, and returns whether none is blocked that must be open. Those of outsiders
/// are probed if `are_all_due`, and while one of them is a problem or has no verdict.
pub(super) async fn probe_ports(
    member: &Member,
    results: &SharedProbes,
    ports: &Mutex<Ports>,
    are_all_due: bool,
) -> bool {
    let mut ports = ports.lock().await;
    // An older daemon does not reply to the probe of VXLAN.
    if member.state().level < Level::NETWORK_PROBES {
        return true;
    }
    let Ports { of_nodes, of_outsiders, unjudged } = &mut *ports;
    let is_fine = |watch: &PortWatch| watch.blocked().iter().all(|it| it.port.traffic == Traffic::Vnc);
    let has_outsiders = are_all_due || !is_fine(of_outsiders) || !unjudged.is_empty();
    let nodes = async {
        loop {
            let needed = needed_ports(&member.state(), member.id, &member.config);
            if of_nodes.record(failing_ports(member, needed).await) {
                break;
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    };
    let outsiders = async {
        if has_outsiders {
            let (state, own) = (member.state(), member.id);
            let needed = rpc::offload(move || outsiders_ports(&state, own)).await;
            let (dns, others): (BTreeSet<_>, BTreeSet<_>) = needed.into_iter().partition(|it| it.traffic.is_dns());
            loop {
                let (mut errors, verdicts) =
                    tokio::join!(failing_ports(member, others.clone()), judge_dns(member, &dns));
                *unjudged = dns.iter().filter(|port| !verdicts.contains_key(*port)).copied().collect();
                let dropped = verdicts.into_iter().filter(|(_, passes)| !*passes);
                errors.extend(dropped.map(|(port, _)| (port, "a firewall drops it".to_owned())));
                if of_outsiders.record(errors) {
                    break;
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    };
    tokio::join!(nodes, outsiders);
    results.lock().unjudged_ports.clone_from(unjudged);
    results.lock().blocked_ports = Some([of_nodes.blocked(), of_outsiders.blocked()].concat());
    is_fine(of_nodes) && is_fine(of_outsiders)
}

/// Returns whether this node's firewall passes each of its DNS ports, as far as the probes tell.
async fn judge_dns(member: &Member, ports: &BTreeSet<NodePort>) -> BTreeMap<NodePort, bool> {
    let (state, mut verdicts) = (member.state(), BTreeMap::new());
    // In turn, because the two probes of a network would take each other's packet for their own on the bridge.
    for traffic in [Traffic::Dns, Traffic::DnsOverTcp] {
        let (state, over_tcp, mut probes) = (&state, traffic == Traffic::DnsOverTcp, Vec::new());
        for &port in ports {
            if port.traffic == traffic {
                probes.push(async move {
                    Some((port, probe_dns(state, member.id, *port.address.ip(), over_tcp, probe_timeout(state)).await?))
                });
            }
        }
        verdicts.extend(join_all(probes).await.into_iter().flatten());
    }
    verdicts
}

/// Runs one round, and returns the error of each port that has failed although its node answers at that address.
async fn failing_ports(member: &Member, ports: BTreeSet<NodePort>) -> BTreeMap<NodePort, String> {
    let state = &member.state();
    let probes = ports.into_iter().map(|port| async move {
        let timeout = probe_timeout(state);
        let outcome = match port.traffic {
            Traffic::Vxlan => probe_vxlan(state, member.id, *port.address.ip(), timeout).await?,
            // See `judge_dns`.
            Traffic::Dns | Traffic::DnsOverTcp => return None,
            Traffic::Cluster
            | Traffic::Replication
            | Traffic::Api
            | Traffic::KernelDrbd
            | Traffic::Acme
            | Traffic::Vnc => connect(port.address, timeout).await,
        };
        let why = match outcome.err()?.kind() {
            kind @ ErrorKind::ConnectionRefused => match is_reached(member, port, timeout).await {
                Some(false) => "a firewall rejects it".into(),
                // DRBD listens only while it has no peer, ACME's port is open only for an order, and a guest may stop.
                _ if matches!(port.traffic, Traffic::KernelDrbd | Traffic::Acme | Traffic::Vnc) => return None,
                Some(true) => "nothing listens there".into(),
                None => kind.to_string(),
            },
            kind => kind.to_string(),
        };
        // Otherwise the node is down or the link fails, which are other problems.
        let daemon = (*port.address.ip(), member.config.node_port).into();
        member.client.answers_at(port.node.0, daemon, timeout).await.then_some((port, why))
    });
    join_all(probes).await.into_iter().flatten().collect()
}

/// Keeps connecting to a port that refuses, while its node tells whether that reaches the port. `None` if it does not say.
async fn is_reached(member: &Member, port: NodePort, timeout: Duration) -> Option<bool> {
    let (daemon, request) = (member.address_of(port.node)?, member.envelope(port.address));
    let answer = member.client.call_json::<_, Option<bool>>(
        port.node.0,
        daemon,
        Lane::Control,
        AWAIT_PATH,
        &request,
        2 * timeout,
    );
    let attempts = async {
        loop {
            tokio::time::sleep(ATTEMPT_INTERVAL).await;
            if connect(port.address, timeout).await.is_ok() {
                break;
            }
        }
    };
    tokio::select! {
        answer = answer => answer.ok().flatten(),
        () = attempts => None,
    }
}

/// Returns whether a connection attempt reaches a port of this node soon, if that can be found out.
pub async fn await_connection(member: &Member, address: SocketAddrV4) -> Option<bool> {
    let timeout = probe_timeout(&member.state());
    syn_arrives(address, timeout).await.ok()
}

async fn connect(address: SocketAddrV4, timeout: Duration) -> io::Result<()> {
    tokio::time::timeout(timeout, TcpStream::connect(address)).await?.map(drop)
}

/// Returns the ports to which a node connects, at the addresses that it would use now.
fn needed_ports(state: &State, from: NodeId, config: &Config) -> BTreeSet<NodePort> {
    let mut ports = BTreeSet::new();
    let Some(own) = state.nodes.get(&from) else { return ports };
    for (&node, peer) in peers(state, from).filter(|(_, peer)| !peer.dead) {
        let mut add =
            |traffic, ip, port| ports.insert(NodePort { node, traffic, address: SocketAddrV4::new(ip, port) });
        add(Traffic::Cluster, peer.primary_ip, config.node_port);
        if !own.is_witness() && !peer.is_witness() {
            add(Traffic::Api, peer.primary_ip, config.api_port);
        }
        if !own.vm_capable || !peer.vm_capable {
            continue;
        }
        let common = Vec::from_iter(common_instances(state, from, node));
        if let Some(ip) =
            state.replication_address(from, node).filter(|_| own.group == peer.group || !common.is_empty())
        {
            add(Traffic::Cluster, ip, config.node_port);
            add(Traffic::Replication, ip, config.mirror_port);
        }
        // A firewall opens a range, so the lowest and the highest port stand for those between.
        let mirrors = common.iter().flat_map(|instance| instance.mirrors());
        let used = BTreeSet::from_iter(mirrors.filter_map(|mirror| Some(mirror.kernel?.port)));
        for port in used.first().into_iter().chain(used.last()) {
            add(Traffic::KernelDrbd, state.unencrypted_network(&[from, node]).address(peer), *port);
        }
        if state.networks.values().any(|network| network.is_private()) {
            add(Traffic::Vxlan, state.underlay().address(peer), VXLAN_PORT);
        }
    }
    ports
}

/// Returns the ports that a server probes in place of guests, administrators and the certificate authority.
fn outsiders_ports(state: &State, from: NodeId) -> BTreeSet<NodePort> {
    let mut ports = BTreeSet::new();
    if state.nodes.get(&from).is_none_or(Node::is_witness) {
        return ports;
    }
    let mut add =
        |node, traffic, ip, port| ports.insert(NodePort { node, traffic, address: SocketAddrV4::new(ip, port) });
    for (&node, peer) in peers(state, from).filter(|(_, peer)| !peer.dead && !peer.is_witness()) {
        if state.acme.as_ref().is_some_and(|stored| stored.settings.challenge == Challenge::Http) {
            add(node, Traffic::Acme, peer.primary_ip, acme::HTTP_PORT);
        }
        let running = state.instances.values().filter(|it| it.primary == node && it.run.is_some());
        let consoles = BTreeSet::from_iter(running.filter_map(|instance| placement::open_vnc_port(state, instance)));
        for port in consoles.first().into_iter().chain(consoles.last()) {
            add(node, Traffic::Vnc, peer.primary_ip, *port);
        }
    }
    if state.gateway_node() == Some(from) {
        for gateway in used_private_networks(state).filter_map(|network| network.settings.gateway).take(MAX_NETWORKS) {
            add(from, Traffic::Dns, gateway, DNS_PORT);
            add(from, Traffic::DnsOverTcp, gateway, DNS_PORT);
        }
    }
    ports
}

#[cfg(test)]
mod tests {
    use model::testing::{INSTANCE, mirrored};

    use super::*;

    #[test]
    fn a_node_probes_the_ports_that_it_would_use() {
        let mut state = mirrored("ccw", 2);
        let disk = &mut state.instances.get_mut(&INSTANCE).unwrap().disks[0];
        disk.mirror.as_mut().unwrap().kernel =
            Some(model::KernelDrbd { minor: 3, port: 11_003, secret: model::Uuid::nil() });
        let config = Config::new("/var/lib/cardume".into()).unwrap();
        let of = |node| {
            Vec::from_iter(needed_ports(&state, NodeId(node), &config).iter().map(|port| port.address.to_string()))
        };
        let to_server = ["10.0.0.6:5081", "10.1.0.6:5081", "10.1.0.6:5082", "10.1.0.6:11003", "10.0.0.6:5080"];
        assert_eq!(of(1), [&to_server[..], &["10.0.0.7:5081"]].concat());
        assert_eq!(of(3), ["10.0.0.5:5081", "10.0.0.6:5081"]);
    }

    #[test]
    fn another_server_probes_a_console_that_is_open_to_the_network() {
        let mut state = mirrored("ccw", 2);
        let up = model::Command::Own { instance: INSTANCE, node: NodeId(1) };
        model::testing::run(&mut state, vec![up]).unwrap();
        for (address, expected) in [("127.0.0.1", ""), ("0.0.0.0", "10.0.0.5:5900")] {
            let instance = state.instances.get_mut(&INSTANCE).unwrap();
            (instance.hypervisor, instance.network_port) = ("kvm".into(), Some(5900));
            instance.hvparams.insert("vnc_bind_address".into(), model::ParamValue::Text(address.into()));
            let of =
                |node| String::from_iter(outsiders_ports(&state, NodeId(node)).iter().map(|it| it.address.to_string()));
            assert_eq!([1, 2, 3].map(of), ["", expected, ""]);
        }
    }
}
