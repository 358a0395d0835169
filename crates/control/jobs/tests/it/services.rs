//! Private networks and virtual services in the cluster configuration.

use std::sync::Arc;

use model::service::Check;
use protocol::Opcode;
use serde_json::{Value, json};

use crate::interruption::{Case, succeeds};
use crate::lab::Lab;
use crate::operations::create;
use crate::states::with_all_storage;

fn op(id: &str, mut parameters: Value) -> Opcode {
    parameters["OP_ID"] = id.into();
    serde_json::from_value(parameters).unwrap()
}

pub fn network(name: &str, subnet: &str, private: bool) -> Opcode {
    op("OP_NETWORK_ADD", json!({"network_name": name, "network": subnet, "private": private}))
}

pub fn service(name: &str, address: &str) -> Opcode {
    op("OP_SERVICE_ADD", json!({"service_name": name, "address": address, "backends": "web"}))
}

pub fn instance(name: &str, nic: Value) -> Opcode {
    let mut parameters = json!(create(name));
    parameters["nics"] = json!([nic]);
    op("OP_INSTANCE_CREATE", parameters)
}

pub fn set_up(lab: &Arc<Lab>) {
    with_all_storage(lab);
    lab.run_to_success(network("a", "10.9.0.0/24", true));
    lab.run_to_success(service("www", "10.9.0.2:80"));
}

pub fn cases() -> Vec<Case> {
    vec![
        succeeds(
            "private network add",
            set_up,
            || network("b", "10.8.0.0/24", true),
            |lab| assert_eq!(lab.state().network_by_name("b").unwrap().1.groups.len(), 1),
        ),
        succeeds(
            "service add",
            set_up,
            || service("tls", "10.9.0.2:443"),
            |lab| assert_eq!(lab.state().services.len(), 2),
        ),
    ]
}

#[test]
fn an_address_has_one_user() {
    let lab = Lab::after(set_up);
    lab.run_to_success(instance("vm1", json!({"network": "a"})));
    assert_eq!(lab.instance("vm1").unwrap().nics[0].ip.as_deref(), Some("10.9.0.3"), "after gateway and service");
    let before = lab.state();
    for (op, refusal) in [
        (network("b", "10.9.0.0/16", true), "overlaps network 'a'"),
        (network("b", "10.9.0.128/25", false), "overlaps network 'a'"),
        (network("b", "10.0.0.0/24", true), "overlaps the address"),
        (network("b", "127.0.0.0/24", true), "unicast"),
        (network("b_c", "10.8.0.0/24", true), "used in DNS"),
        (service("new", "10.9.0.2:80"), "in use by service 'www'"),
        (service("new", "10.9.0.3:80"), "in use by 'vm1'"),
        (service("new", "10.0.0.20:80"), "in use by"),
        (service("new", "10.9.0.1:80"), "gateway"),
        (service("new", "10.9.0.9:0"), "ports from 1"),
        (service("a\"b", "10.9.0.9:80"), "Invalid service name"),
        (instance("vm2", json!({"network": "a", "ip": "10.9.0.2"})), "in use by service 'www'"),
        (instance("vm2", json!({"ip": "10.9.0.9"})), "only for NICs in the private network"),
        (op("OP_SERVICE_SET_PARAMS", json!({"service_name": "www", "weights": {"vm1": 101}})), "0 to 100"),
        (op("OP_NETWORK_SET_PARAMS", json!({"network_name": "a", "gateway": "none"})), "needs a gateway"),
        (op("OP_NETWORK_REMOVE", json!({"network_name": "a"})), "service 'www'"),
    ] {
        let text = lab.run(op).unwrap_err().text;
        assert!(text.contains(refusal), "{refusal}: {text}");
    }
    assert_eq!((&lab.state().networks, &lab.state().services), (&before.networks, &before.services));
}

#[test]
fn a_clone_does_not_join_the_services_of_its_source() {
    let lab = Lab::after(set_up);
    lab.run_to_success(instance("vm1", json!({"network": "a"})));
    lab.run_to_success(op("OP_TAGS_SET", json!({"kind": "instance", "name": "vm1", "tags": ["web", "shop"]})));
    lab.run_to_success(op("OP_INSTANCE_SHUTDOWN", json!({"instance_name": "vm1"})));
    lab.run_to_success(op("OP_INSTANCE_CLONE", json!({"source_name": "vm1", "instance_name": "vm2"})));
    assert_eq!(lab.instance("vm2").unwrap().tags, ["shop".to_owned()].into());
}

#[test]
fn a_published_port_is_checked_only_on_request() {
    let lab = Lab::after(set_up);
    lab.run_to_success(instance("vm1", json!({"network": "a"})));
    let publish = json!({"service_name": "ssh", "address": "10.9.0.2:22", "instance_name": "vm1"});
    lab.run_to_success(op("OP_SERVICE_ADD", publish));
    assert_eq!(["ssh", "www"].map(|name| lab.state().services[name].check.clone()), [Check::None, Check::Auto]);
    lab.run_to_success(op("OP_SERVICE_SET_PARAMS", json!({"service_name": "ssh", "backends": "web"})));
    assert_eq!(lab.state().services["ssh"].check, Check::Auto);
}

#[test]
fn a_nic_that_enters_or_leaves_a_private_network_gives_up_its_address() {
    let lab = Lab::after(set_up);
    lab.run_to_success(network("b", "10.8.0.0/24", true));
    lab.run_to_success(instance("vm1", json!({"network": "a", "ip": "10.9.0.9"})));
    for (network, expected) in [("a", Some("10.9.0.9")), ("b", Some("10.8.0.2")), ("none", None)] {
        let nics = json!([["modify", 0, {"network": network}]]);
        let job = lab.run_to_success(op("OP_INSTANCE_SET_PARAMS", json!({"instance_name": "vm1", "nics": nics})));
        assert_eq!(lab.lines(job).iter().any(|line| line.contains("The NIC gives up 10.")), network != "a");
        assert_eq!(lab.instance("vm1").unwrap().nics[0].ip.as_deref(), expected);
    }
}

#[test]
fn the_gateway_of_a_private_network_stays_while_guests_use_it() {
    let lab = Lab::after(set_up);
    let change = || lab.run(op("OP_NETWORK_SET_PARAMS", json!({"network_name": "a", "gateway": "10.9.0.254"})));
    lab.run_to_success(instance("vm1", json!({"network": "a"})));
    lab.run_to_success(op("OP_INSTANCE_STARTUP", json!({"instance_name": "vm1"})));
    assert!(change().unwrap_err().text.contains("Instance 'vm1' would lose"));
    lab.run_to_success(op("OP_INSTANCE_SHUTDOWN", json!({"instance_name": "vm1"})));
    change().unwrap();
}
