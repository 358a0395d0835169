//! Blocked ports, outside targets, address conflicts and silent guests.

use std::net::Ipv4Addr;

use protocol::health::{AddressConflict, BlockedPort, BridgeState, Neighbours, NodePort, OutsideTarget, Traffic};

use super::*;

const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 10);

impl Fixture {
    fn with_neighbours() -> Self {
        let mut cluster = Self::new();
        cluster.add_nic("br0");
        (1..=3).for_each(|node| cluster.facts(node).probes.neighbours = Some(Neighbours::default()));
        cluster
    }

    fn neighbours(&mut self, node: u64) -> &mut Neighbours {
        self.facts(node).probes.neighbours.as_mut().unwrap()
    }

    fn texts_of(&self, code: Code) -> Vec<String> {
        let problems = report(&self.state, &self.survey).problems.into_iter();
        problems.filter(|problem| problem.code == code.as_str()).map(|problem| problem.text).collect()
    }
}

#[test]
fn a_blocked_port_is_named_while_its_node_is_up() {
    let mut cluster = Fixture::new();
    let port = NodePort { node: NodeId(2), traffic: Traffic::Replication, address: "10.1.0.6:5082".parse().unwrap() };
    cluster.facts(1).probes.blocked_ports = Some(vec![BlockedPort { port, why: "timed out".into() }]);
    assert_eq!(
        cluster.texts_of(Code::PortBlocked),
        ["node01 cannot reach TCP port 5082 of node02 at 10.1.0.6, for disk replication: timed out."]
    );
    assert_eq!(cluster.silence(2).texts_of(Code::PortBlocked), [""; 0]);
}

#[test]
fn a_blocked_console_is_only_a_note_and_dropped_dns_is_one_problem() {
    let mut cluster = Fixture::new();
    let blocked = |node, traffic, address: &str| {
        let port = NodePort { node: NodeId(node), traffic, address: address.parse().unwrap() };
        Some(vec![BlockedPort { port, why: "timed out".into() }])
    };
    cluster.facts(1).probes.blocked_ports = blocked(2, Traffic::Vnc, "10.0.0.6:5900");
    let report = cluster.report();
    assert_eq!(report.verdict, Verdict::Ok);
    assert!(report.notes[0].text.starts_with("node01 cannot reach TCP port 5900 of node02 at 10.0.0.6, for VNC"));
    assert_eq!(report.findings[0].text, report.notes[0].text);

    cluster.facts(1).probes.blocked_ports = blocked(1, Traffic::Dns, "10.9.0.1:53");
    assert_eq!(
        cluster.texts_of(Code::PortBlocked),
        ["A guest cannot reach UDP port 53 of node01 at 10.9.0.1, for the DNS of private networks: timed out."]
    );
    let probes = &mut cluster.facts(1).probes;
    (probes.firewall, probes.dropped_dns) = (Some(BTreeMap::new()), [("cdbr0001".into(), "ip site".into())].into());
    assert_eq!(cluster.codes(), "firewall_dropping");
}

#[test]
fn an_outside_target_is_named_while_it_exists() {
    let mut cluster = Fixture::new();
    cluster.node(1).fence = Some(model::Fence { agent: "fence_ipmilan".into(), options: [].into() });
    cluster.facts(2).probes.unreachable_targets = Some(vec![
        (OutsideTarget::Fence(NodeId(1)), "no route".into()),
        (OutsideTarget::Backup("removed".into()), "no route".into()),
    ]);
    assert_eq!(cluster.texts_of(Code::TargetUnreachable), ["node02 cannot use the fence device of node01: no route."]);
}

#[test]
fn silent_name_servers_are_a_problem_if_they_were_named_or_have_answered() {
    let with = |named: Vec<Ipv4Addr>, has_resolved| {
        let mut cluster = Fixture::new();
        let id = model::NetworkId(model::Uuid::nil());
        let network = serde_json::json!({"name": "a", "subnet": null, "ctime": 0, "mtime": 0, "serial_no": 1,
            "settings": {"private": {"id": 1, "mtu": 1450}, "nameservers": named}});
        cluster.state.networks.insert(id, serde_json::from_value(network).unwrap());
        cluster.add_nic("cdbr0001");
        cluster.vm1().nics.last_mut().unwrap().network = Some(id);
        let probes = &mut cluster.facts(1).probes;
        probes.unreachable_targets = Some(vec![(OutsideTarget::NameServers(named), "why".into())]);
        probes.has_resolved = has_resolved;
        cluster
    };
    let counts = |cluster: &Fixture| (cluster.texts_of(Code::TargetUnreachable).len(), cluster.report().notes.len());
    assert_eq!([false, true].map(|has_resolved| counts(&with(vec![], has_resolved))), [(0, 1), (1, 0)]);

    let mut cluster = with(vec![ADDRESS], false);
    let text = "node01 cannot use the name servers for the private network a: why.";
    assert_eq!(cluster.texts_of(Code::TargetUnreachable), [text]);
    cluster.vm1().nics.clear();
    assert_eq!(counts(&cluster), (0, 0));
}

#[test]
fn a_dns_probe_without_a_result_is_a_note() {
    let mut cluster = Fixture::new();
    let port = NodePort { node: NodeId(1), traffic: Traffic::DnsOverTcp, address: "10.9.0.1:53".parse().unwrap() };
    cluster.facts(1).probes.unjudged_ports = [port].into();
    let report = cluster.report();
    assert_eq!(report.verdict, Verdict::Ok);
    assert!(report.notes[0].text.starts_with("It is unknown whether guests reach port 53 of node01 at 10.9.0.1"));
}

#[test]
fn a_conflict_names_both_holders() {
    let mut cluster = Fixture::with_neighbours();
    let mut text_of = |address: &str, instance, other: &str| {
        let conflict = AddressConflict { address: address.parse().unwrap(), instance, other: other.into() };
        cluster.neighbours(2).conflicts = vec![conflict];
        cluster.texts_of(Code::AddressConflict).concat()
    };
    assert_eq!(
        text_of("10.0.0.10", Some(INSTANCE), "02:00:00:00:00:09"),
        "The IP address 10.0.0.10 is used twice: by instance 'vm1', and by the machine with MAC address \
         02:00:00:00:00:09, which node02 sees."
    );
    let of_node = ["The IP address 10.0.0.6 is used twice: by node 'node02', and by instance 'vm1'."];
    assert_eq!([text_of("10.0.0.6", None, "aa:00:00:00:00:01")], of_node);

    cluster.neighbours(2).conflicts.clear();
    assert_eq!(cluster.texts_of(Code::AddressConflict), [""; 0]);
    cluster.vm1().nics[0].ip = Some("10.0.0.6".into());
    assert_eq!(cluster.texts_of(Code::AddressConflict), of_node);
}

#[test]
fn a_silent_guest_is_a_problem_unless_something_explains_it() {
    let missed_by_node02 = || {
        let mut cluster = Fixture::with_neighbours();
        cluster.neighbours(2).silent.insert(INSTANCE, ADDRESS);
        cluster
    };
    assert_eq!(
        missed_by_node02().texts_of(Code::GuestSilent),
        ["vm1 has stopped answering on its network: node02 gets no ARP reply from 10.0.0.10."]
    );
    let mut cluster = missed_by_node02();
    cluster.neighbours(1).silent.insert(INSTANCE, ADDRESS);
    let mut problems = report(&cluster.state, &cluster.survey).problems.into_iter();
    assert!(problems.any(|problem| problem.advice.contains("On node01, its tap devices must be up")));

    let explanations: [fn(&mut Fixture); 6] = [
        |cluster| cluster.neighbours(1).ignoring = [(INSTANCE, ADDRESS)].into(),
        |cluster| cluster.neighbours(1).excused = [INSTANCE].into(),
        |cluster| cluster.guest(GuestState::Paused),
        |cluster| cluster.survey.changing = ["vm1".to_owned()].into(),
        |cluster| cluster.facts(2).probes.bridges = Some([("br0".to_owned(), BridgeState::Down)].into()),
        |cluster| cluster.vm1().hvparams = [("network_watch".to_owned(), model::ParamValue::Bool(false))].into(),
    ];
    for (index, explain) in explanations.into_iter().enumerate() {
        let mut cluster = missed_by_node02();
        explain(&mut cluster);
        assert_eq!(cluster.texts_of(Code::GuestSilent), [""; 0], "explanation {index}");
    }
}

#[test]
fn a_mac_address_from_outside_is_named_only_on_the_node_of_its_guest() {
    let mut cluster = Fixture::with_neighbours();
    let conflict = |instance| protocol::health::MacConflict { bridge: "br0".into(), instance };
    cluster.neighbours(1).mac_conflicts = [conflict(None), conflict(Some(INSTANCE))].into();
    cluster.neighbours(2).mac_conflicts = [conflict(Some(INSTANCE))].into();
    assert_eq!(
        cluster.texts_of(Code::MacConflict),
        [
            "node01 receives frames from outside that have the MAC address of its bridge br0, and of instance 'vm1' on br0."
        ]
    );
}
