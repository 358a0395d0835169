//! IP networks, and the addresses that instances get from them.

use protocol::Opcode;
use protocol::op::*;
use serde_json::{Value, json};

use crate::lab::Lab;
use crate::operations::*;

fn network(id: &str, more: Value) -> Opcode {
    let mut op = json!({"OP_ID": id, "network_name": "lan"});
    op.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    serde_json::from_value(op).unwrap()
}

fn instance(name: &str, ip: &str) -> Opcode {
    let mut op = serde_json::to_value(create(name)).unwrap();
    op["nics"] = json!([{"ip": ip, "network": "lan"}]);
    Opcode::InstanceCreate(Box::new(serde_json::from_value(op).unwrap()))
}

fn address(lab: &Lab, name: &str) -> Option<String> {
    lab.instance(name).unwrap().nics[0].ip.clone()
}

#[test]
fn instances_get_addresses_from_a_pool() {
    let lab = Lab::new();
    // The nodes are 10.0.0.5 to 10.0.0.8, the cluster 10.0.0.20.
    let add = json!({"network": "10.0.0.0/28", "gateway": "10.0.0.1", "add_reserved_ips": ["10.0.0.2"], "mac_prefix": "aa:00:99"});
    lab.run(network("OP_NETWORK_ADD", add)).unwrap();
    let refused = lab.run(instance("vm1", "pool")).unwrap_err().text;
    assert!(refused.contains("not connected to group 'default'"), "{refused}");
    assert!(lab.instance("vm1").is_none());
    lab.run(network("OP_NETWORK_CONNECT", json!({"group_name": "default", "network_link": "br7"}))).unwrap();
    lab.run(instance("vm1", "pool")).unwrap();
    lab.run(instance("vm2", "10.0.0.4")).unwrap();
    lab.run(instance("vm3", "pool")).unwrap();
    let given = ["vm1", "vm2", "vm3"].map(|name| address(&lab, name).unwrap());
    assert_eq!(given, ["10.0.0.3", "10.0.0.4", "10.0.0.9"]);
    assert!(lab.instance("vm1").unwrap().nics[0].mac.starts_with("aa:00:99:"));
    for (ip, said) in
        [("10.0.0.5", "is reserved"), ("10.0.0.3", "IP address '10.0.0.3'"), ("10.1.0.1", "not in network")]
    {
        let refused = lab.run(instance("vm4", ip)).unwrap_err().text;
        assert!(refused.contains(said), "{refused}");
    }
    lab.check();

    let refused = lab.run(network("OP_NETWORK_DISCONNECT", json!({"group_name": "default"}))).unwrap_err().text;
    assert!(refused.contains("uses it there"), "{refused}");
    for name in ["vm1", "vm2", "vm3"] {
        lab.run(remove(name, false)).unwrap();
    }
    let modify = json!({"gateway": "none", "remove_reserved_ips": ["10.0.0.2"], "add_reserved_ips": ["10.0.0.3"]});
    lab.run(network("OP_NETWORK_SET_PARAMS", modify)).unwrap();
    lab.run(instance("vm1", "pool")).unwrap();
    assert_eq!(address(&lab, "vm1").unwrap(), "10.0.0.1");
    lab.run(remove("vm1", false)).unwrap();
    lab.run(network("OP_NETWORK_DISCONNECT", json!({"group_name": "default"}))).unwrap();
    lab.run(network("OP_NETWORK_RENAME", json!({"new_name": "wan"}))).unwrap();
    assert!(lab.run(network("OP_NETWORK_REMOVE", json!({}))).unwrap_err().text.contains("Network 'lan' not known"));
    lab.run(Opcode::NetworkRemove(NetworkRemove { network_name: "wan".into() })).unwrap();
    assert!(lab.state().networks.is_empty());
}

/// Has a machine answer for these addresses on every node.
fn occupy(lab: &Lab, hosts: impl IntoIterator<Item = u8> + Clone, mac: &str) {
    let answers = || hosts.clone().into_iter().map(|host| ([10, 0, 0, host].into(), [mac.to_owned()].into()));
    (1..=3).for_each(|node| lab.change_machine(node, |machine| machine.neighbours.extend(answers())));
}

fn checked(name: &str, nic: Value) -> Opcode {
    let nics = vec![serde_json::from_value(nic).unwrap()];
    Opcode::InstanceCreate(Box::new(InstanceCreate { nics, ip_check: true, start: false, ..create(name) }))
}

fn with_lan(lab: &std::sync::Arc<Lab>) {
    lab.run(network("OP_NETWORK_ADD", json!({"network": "10.0.0.0/24", "gateway": "10.0.0.1"}))).unwrap();
    lab.run(network("OP_NETWORK_CONNECT", json!({"group_name": "default"}))).unwrap();
}

#[test]
fn an_address_in_use_is_refused_unless_the_check_is_off() {
    let lab = Lab::after(with_lan);
    occupy(&lab, [99], "02:00:00:00:00:99");
    lab.run(checked("vm1", json!({"ip": "10.0.0.50"}))).unwrap();
    let requests = |ip: &str, no_ip_check: bool| {
        let modify = json!({"OP_ID": "OP_INSTANCE_SET_PARAMS", "instance_name": "vm1", "no_ip_check": no_ip_check,
            "nics": [{"action": "modify", "index": 0, "nic": {"ip": ip}}]});
        let clone = json!({"OP_ID": "OP_INSTANCE_CLONE", "source_name": "vm1", "instance_name": "copy",
            "no_ip_check": no_ip_check, "nics": [{"ip": ip}]});
        [modify, clone].map(|op| serde_json::from_value::<Opcode>(op).unwrap())
    };
    for (ip, holder) in [
        ("10.0.0.6", "node 'node02'"),
        ("10.0.0.20", "the master"),
        ("10.0.0.1", "the gateway of network 'lan'"),
        ("10.0.0.99", "the machine with MAC address 02:00:00:00:00:99"),
    ] {
        for op in requests(ip, false).into_iter().chain([checked("vm2", json!({"ip": ip}))]) {
            let refusal = lab.run(op).unwrap_err().text;
            assert!(refusal.contains(&format!("{ip} is in use by {holder}")), "{refusal}");
        }
    }
    // The guest's own answer is no conflict.
    occupy(&lab, [51], &lab.instance("vm1").unwrap().nics[0].mac);
    let ([own, _], [modify, _], [_, clone]) =
        (requests("10.0.0.51", false), requests("10.0.0.99", true), requests("10.0.0.1", true));
    for op in [own, modify, clone] {
        lab.run(op).unwrap();
    }
    assert_eq!(["vm1", "copy"].map(|name| address(&lab, name).unwrap()), ["10.0.0.99", "10.0.0.1"]);
}

#[test]
fn a_pool_skips_the_addresses_that_answer() {
    let lab = Lab::after(with_lan);
    occupy(&lab, (2..=40).chain([42]), "02:00:00:00:00:99");
    lab.run(instance("vm1", "pool")).unwrap();
    lab.run(checked("vm2", json!({"ip": "pool", "network": "lan"}))).unwrap();
    assert_eq!(["vm1", "vm2"].map(|name| address(&lab, name).unwrap()), ["10.0.0.41", "10.0.0.43"]);

    // A router answers for all.
    occupy(&lab, 2..=254, "02:00:00:00:00:99");
    let refusal = lab.run(checked("vm3", json!({"ip": "pool", "network": "lan"}))).unwrap_err().text;
    assert!(refusal.contains("--no-ip-check"), "{refusal}");
    lab.run(instance("vm3", "pool")).unwrap();
}

#[test]
fn a_refusal_names_the_parameter_at_fault() {
    let lab = Lab::new();
    let at_fault = |opcode| lab.run(opcode).unwrap_err().cause.parameter.unwrap();
    let subnet = "10.9.0.0/24";
    for (add, parameter) in [
        (json!({"network": subnet, "gateway": "10.8.0.1"}), "gateway"),
        (json!({"network": subnet, "gateway": "10.9.0.1", "add_reserved_ips": ["10.8.0.2"]}), "add_reserved_ips"),
        (json!({"network": subnet, "private": true, "nameservers": ["10.9.0.1"]}), "nameservers"),
        (json!({"network": subnet, "private": true, "network_name": "a.b"}), "network_name"),
        (json!({"network": "10.0.0.0/24", "private": true}), "network"),
    ] {
        assert_eq!(at_fault(network("OP_NETWORK_ADD", add)), parameter);
    }
    lab.run(network("OP_NETWORK_ADD", json!({"network": subnet}))).unwrap();
    assert_eq!(at_fault(instance("vm1", "pool")), "nics/0/network");
    lab.run(network("OP_NETWORK_CONNECT", json!({"group_name": "default"}))).unwrap();
    for ip in ["10.8.0.2", "ten"] {
        assert_eq!(at_fault(instance("vm1", ip)), "nics/0/ip");
    }
}
