//! The firewall's rule sets in the cluster configuration.

use std::sync::Arc;

use protocol::Opcode;
use serde_json::{Value, json};

use crate::backups::{backup, restore, with_mirrored};
use crate::interruption::{Case, succeeds};
use crate::lab::{Fault, Lab};

fn op(id: &str, parameters: Value) -> Opcode {
    Opcode::read(id, parameters.as_object().unwrap().clone()).unwrap()
}

fn modify(mut parameters: Value) -> Opcode {
    parameters["set_name"] = "own".into();
    op("OP_FIREWALL_SET_PARAMS", parameters)
}

fn sets_of(lab: &Lab, name: &str) -> Vec<String> {
    lab.state().firewall.saved_for(&lab.instance(name).unwrap()).into_keys().collect()
}

/// vm1 has one set of its own, and one through a tag.
fn set_up(lab: &Arc<Lab>) {
    with_mirrored(lab);
    lab.run_to_success(op(
        "OP_FIREWALL_ADD",
        json!({"set_name": "own", "instances": ["vm1"], "rules": ["in allow icmp # ping"]}),
    ));
    lab.run_to_success(op("OP_FIREWALL_ADD", json!({"set_name": "www", "tags": ["web"]})));
    lab.run_to_success(op("OP_TAGS_SET", json!({"kind": "instance", "name": "vm1", "tags": ["web"]})));
}

pub fn cases() -> Vec<Case> {
    let change = || modify(json!({"remove_rules": ["in allow icmp"], "detach": ["vm1"]}));
    vec![succeeds("firewall modify", set_up, change, |lab| assert_eq!(sets_of(lab, "vm1"), ["www"]))]
}

#[test]
fn a_wrong_change_is_refused_and_an_unconfirmed_one_fails() {
    let lab = Lab::after(set_up);
    let before = lab.state();
    for (change, refusal) in [
        (op("OP_FIREWALL_ADD", json!({"set_name": "own"})), "exists already"),
        (op("OP_FIREWALL_ADD", json!({"set_name": "a\"b"})), "Invalid name"),
        (op("OP_FIREWALL_REMOVE", json!({"set_name": "www"})), "applies to instance 'vm1'"),
        (op("OP_FIREWALL_SET_PARAMS", json!({"set_name": "www", "detach": ["vm1"]})), "through a tag"),
        (modify(json!({})), "at least one"),
        (modify(json!({"tags": ["a b"]})), "contains ' '"),
        (modify(json!({"remove_rules": ["in allow tcp"]})), "has no rule"),
        (modify(json!({"rules": vec!["in allow tcp"; 257]})), "firewall-set-entries"),
    ] {
        let text = lab.run(change).unwrap_err().text;
        assert!(text.contains(refusal), "{refusal}: {text}");
    }
    assert_eq!(lab.state().firewall, before.firewall);
    lab.fault("ApplyFirewall", 1, Fault::Refused);
    assert!(lab.run(modify(json!({"outgoing": "deny"}))).unwrap_err().text.contains("has not confirmed"));
}

#[test]
fn every_copy_of_an_instance_has_its_rule_sets() {
    let lab = Lab::after(set_up);
    let run = |id, parameters| lab.run_to_success(op(id, parameters));
    lab.run_to_success(backup());
    run("OP_BACKUP_EXPORT", json!({"instance_name": "vm1", "target_node": "node01"}));
    run("OP_INSTANCE_CLONE", json!({"source_name": "vm1", "instance_name": "clone"}));
    run(
        "OP_INSTANCE_RENAME",
        json!({"instance_name": "clone", "new_name": "renamed", "name_check": false, "ip_check": false}),
    );
    assert_eq!(sets_of(&lab, "renamed"), ["own", "www"]);
    run("OP_INSTANCE_REMOVE", json!({"instance_name": "renamed"}));
    assert_eq!(lab.state().firewall.attached.len(), 1);

    let saved = lab.state().firewall.sets.clone();
    let remove_all = || ["own", "www"].map(|name| run("OP_FIREWALL_REMOVE", json!({"set_name": name, "force": true})));
    remove_all();
    lab.run_to_success(restore(json!({"new_name": "copy"})));
    assert_eq!(sets_of(&lab, "copy"), ["own", "www"]);
    lab.run_to_success(restore(json!({"replace": true})));
    assert_eq!(sets_of(&lab, "vm1"), [""; 0], "neither restore changes the firewall of an existing instance");

    remove_all();
    let import = json!({"instance_name": "imported", "mode": "import", "src_path": "vm1", "name_check": false, "ip_check": false});
    run("OP_INSTANCE_CREATE", import);
    assert_eq!(sets_of(&lab, "imported"), ["own", "www"]);

    remove_all();
    run("OP_BACKUP_RESTORE_CONFIG", json!({"target": "nas"}));
    assert_eq!(lab.state().firewall.sets, saved);
}
