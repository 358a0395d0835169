//! Probes by ARP, in namespaces that a veth pair connects.

use std::io::Read as _;
use std::net::{Ipv4Addr, SocketAddrV4, TcpStream};
use std::process::{Command, Stdio};
use std::time::Duration;

use network::arp::{self, Answers, Lan, Mac, Question, Requests, TappedNic};
use network::netns::NetNs;
use network::overlay::Segment;
use network::{dns_probe, syn};

use crate::{pair, sh};

const PEER: Ipv4Addr = Ipv4Addr::new(10, 9, 0, 2);
const PEER_MAC: Mac = [2, 0, 0, 0, 0, 2];

/// Answers every ARP request in VLAN 7, until its input ends. Not every kernel that runs the tests has VLAN interfaces.
const IN_VLAN_7: &str = r#"
import select, socket, struct, sys
SOL_PACKET, PACKET_AUXDATA = 263, 8
link = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3))
link.setsockopt(SOL_PACKET, PACKET_AUXDATA, 1)
link.bind(("b0", 3))
mac = link.getsockname()[4]
print(flush=True)
while sys.stdin not in select.select([link, sys.stdin], [], [])[0]:
    frame, [(_, _, metadata)], _, _ = link.recvmsg(64, 64)
    if struct.unpack_from("H", metadata, 16) == (7,) and frame[12:14] == b"\x08\x06" and frame[21] == 1:
        link.send(frame[6:12] + mac + b"\x81\0\0\x07" + frame[12:21] + b"\x02" + mac + frame[38:42] + frame[22:32])
"#;

fn shell(ns: &NetNs, script: &str) -> String {
    sh(ns, "sh", &["-ec", script])
}

/// Returns a node whose bridge has no address, and a machine behind its uplink.
fn node_and_peer() -> (NetNs, NetNs) {
    let (node, peer) = pair();
    shell(
        &node,
        "ip address flush a0; ip link add br0 up address 02:00:00:00:00:01 type bridge; ip link set a0 master br0",
    );
    shell(&peer, "ip link set b0 address 02:00:00:00:00:02; echo 0 | tee /proc/sys/net/ipv4/conf/*/rp_filter");
    (node, peer)
}

fn ask(node: &NetNs, vlan: Option<u16>, address: Ipv4Addr, to: Option<Mac>) -> Answers {
    let lan = Lan { interface: "br0".into(), vlan };
    let question = [Question { address, to }];
    node.configure(|net| async move { arp::ask(&net, &lan, &question, Duration::from_millis(200)).await }).unwrap()
}

#[test]
fn only_the_holder_answers_and_learns_nothing_but_a_reserved_sender() {
    let (node, peer) = node_and_peer();
    let held = Answers::from([(PEER, [PEER_MAC].into())]);
    assert_eq!(ask(&node, None, PEER, None), held);
    assert_eq!(ask(&node, None, PEER, Some(PEER_MAC)), held);
    assert_eq!(ask(&node, None, PEER, Some([2, 0, 0, 0, 0, 3])), Answers::new());
    assert_eq!(ask(&node, None, Ipv4Addr::new(10, 9, 0, 3), None), Answers::new());
    assert_eq!(shell(&peer, "ip -4 neigh").trim(), "169.254.255.2 dev b0 lladdr 02:00:00:00:00:01 STALE");
}

#[test]
fn a_machine_that_ignores_link_local_senders_is_told_from_a_silent_one() {
    let (node, peer) = node_and_peer();
    let lan = Lan { interface: "br0".into(), vlan: None };
    let nic = &TappedNic { lan, tap: "a0".into(), mac: PEER_MAC, address: PEER };
    let is_ignoring = || {
        let found = node.configure(|net| async move {
            Ok(arp::ignoring_link_local(&net, &[nic], Duration::from_millis(200)).await?.len())
        });
        found.unwrap() == 1
    };
    assert!(!is_ignoring());
    shell(&peer, "echo 1 >/proc/sys/net/ipv4/conf/b0/rp_filter");
    assert!(ask(&node, None, PEER, Some(PEER_MAC)).is_empty() && is_ignoring());
    // A node in its subnet has no such explanation for a silence.
    shell(&node, "ip address add 10.9.0.1/24 dev br0");
    assert!(!is_ignoring());
    shell(&node, "ip address flush br0");
    shell(&peer, "ip address flush b0");
    assert!(!is_ignoring());
}

#[test]
fn a_vlan_is_asked_apart_from_the_others() {
    let (node, peer) = node_and_peer();
    shell(&peer, "ip address flush b0");
    let start = || Command::new("python3").args(["-c", IN_VLAN_7]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
    let mut responder = peer.run(start).unwrap().unwrap();
    responder.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
    assert_eq!(ask(&node, Some(7), PEER, None), Answers::from([(PEER, [PEER_MAC].into())]));
    // The answer in VLAN 7 arrives while these listen on the same port.
    std::thread::scope(|scope| {
        let others = [None, Some(8)].map(|vlan| {
            let node = &node;
            scope.spawn(move || ask(node, vlan, PEER, None))
        });
        assert_eq!([(); 2].map(|()| ask(&node, Some(7), PEER, None).len()), [1; 2]);
        assert_eq!(others.map(|other| other.join().unwrap().len()), [0; 2]);
    });
    responder.wait().unwrap();
}

#[test]
fn a_machine_tells_its_address_by_its_own_requests() {
    let (node, peer) = node_and_peer();
    let requests = node.run(Requests::open).unwrap().unwrap();
    let lan = Lan { interface: "b0".into(), vlan: None };
    let holders = peer.configure(|net| async move { arp::holders(&net, &lan, &[Ipv4Addr::new(10, 9, 0, 3)]).await });
    assert_eq!(holders.unwrap(), Answers::new());
    assert_eq!(requests.senders(), [(PEER_MAC, PEER); 3]);
    assert_eq!(requests.senders(), []);
}

#[test]
fn an_attempt_reaches_a_closed_port_unless_a_firewall_rejects_it() {
    let (client, server) = pair();
    let port = SocketAddrV4::new(PEER, 11_000);
    for (rule, expected) in
        [("dport 11001 reject", true), ("dport 11000 reject", false), ("dport 11000 reject with tcp reset", false)]
    {
        let chain = format!("chain input {{ type filter hook input priority 0; tcp {rule}; }}");
        shell(&server, &format!("nft 'flush ruleset; table ip site {{ {chain}; }}'"));
        let within = Duration::from_millis(if expected { 60_000 } else { 300 });
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| server.configure(|_| async move { Ok(syn::arrives(port, within).await) }));
            while !waiting.is_finished() {
                // Another port is no evidence. The kernel limits the rate of its ICMP errors, so some attempts get none.
                for port in [port, SocketAddrV4::new(PEER, 11_002)] {
                    let attempt = || TcpStream::connect_timeout(&port.into(), Duration::from_millis(50));
                    client.run(attempt).unwrap().unwrap_err();
                }
            }
            assert_eq!(waiting.join().unwrap().unwrap().unwrap(), expected, "{rule}");
        });
    }
}

#[test]
fn a_dns_probe_meets_the_rules_for_guests_and_has_no_verdict_off_the_gateway() {
    let (node, _peer) = pair();
    let (segment, endpoint, gateway) = (Segment(1), Ipv4Addr::new(10, 9, 0, 1), Ipv4Addr::new(10, 8, 0, 1));
    node.configure(|net| async move { segment.ensure(&net, 1450, endpoint, &[PEER].into()).await }).unwrap();
    let (guest, gateway_mac) = (Ipv4Addr::new(10, 8, 0, 2), PEER_MAC);
    let passes = |over_tcp, ms| {
        let path = dns_probe::Path { segment, endpoint, guest, gateway, gateway_mac, over_tcp };
        node.configure(|_| async move { Ok(dns_probe::passes(path, Duration::from_millis(ms)).await.ok()) }).unwrap()
    };
    shell(&node, "ip link set lo up; ip link set cdbr0001 address 02:00:00:00:00:02");
    assert_eq!([passes(false, 200), passes(true, 200)], [None; 2]);
    shell(&node, "ip address add 10.8.0.1/24 dev cdbr0001");
    for (dropped, is_tcp) in [("udp", false), ("tcp", true)] {
        let rules = format!("ct state invalid drop; iifname cdbr0001 {dropped} dport 53 drop");
        let chain = format!("chain input {{ type filter hook input priority 0; {rules}; }}");
        shell(&node, &format!("nft 'flush ruleset; table ip site {{ {chain}; }}'"));
        assert_eq!([passes(is_tcp, 1000), passes(!is_tcp, 10_000)], [Some(false), Some(true)], "{dropped}");
    }
}
