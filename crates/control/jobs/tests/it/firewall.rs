//! The firewall's rule sets in the cluster configuration.

use std::sync::Arc;

use model::firewall::{FirewallChange, RuleSet};
use model::{Command, Level, Rejection};
use protocol::Opcode;
use serde_json::{Value, json};

use crate::backups::{backup, restore, with_mirrored};
use crate::interruption::{Case, succeeds};
use crate::lab::{Fault, Lab};
use crate::transcript::{Event, Transcript};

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
        (modify(json!({"add_rules": ["in allow tcp from instance:ghost"]})), "'ghost' not known"),
        (modify(json!({"rules": ["in deny any except network:ghost"]})), "'ghost' not known"),
        (modify(json!({"add_rules": ["out deny any to tag:web"]})), "without a configured IP address"),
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
fn an_addition_in_flight_does_not_replace_a_set_that_an_instance_has_brought_along() {
    let lab = Lab::after(with_mirrored);
    lab.inner().transcript = Transcript::Recording(Vec::new());
    lab.run_to_success(op("OP_FIREWALL_ADD", json!({"set_name": "own", "rules": ["in allow icmp"]})));
    let Transcript::Recording(events) = std::mem::take(&mut lab.inner().transcript) else { unreachable!() };
    let proposed = events.into_iter().flat_map(|event| match event {
        Event::Proposed(commands) => commands,
        _ => Vec::new(),
    });
    let addition = Vec::from_iter(proposed.filter(|command| matches!(command, Command::Firewall(_))));

    let lab = Lab::after(with_mirrored);
    let (instance, sets) = (lab.instance("vm1").unwrap().id, [("own".to_owned(), RuleSet::default())].into());
    lab.apply(vec![Command::Firewall(FirewallChange::Inherit { instance, sets, exclusive: false })]).unwrap();
    assert!(matches!(lab.apply(addition), Err(Rejection::Exists { .. })));
    assert_eq!(lab.state().firewall.sets["own"], RuleSet::default());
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

#[test]
fn a_set_is_restored_before_the_instance_that_it_names() {
    let lab = Lab::after(with_mirrored);
    let run = |id, parameters| lab.run_to_success(op(id, parameters));
    run("OP_FIREWALL_ADD", json!({"set_name": "www", "tags": ["web"], "rules": ["out allow any to instance:vm1"]}));
    lab.run_to_success(backup());
    let saved = lab.state().firewall.sets.clone();
    run("OP_FIREWALL_REMOVE", json!({"set_name": "www"}));
    lab.run_to_success(crate::operations::remove("vm1", false));
    run("OP_BACKUP_RESTORE_CONFIG", json!({"target": "nas"}));
    assert_eq!(lab.state().firewall.sets, saved);
}

fn rules_of(lab: &Lab) -> Vec<String> {
    lab.state().firewall.sets["own"].rules.iter().map(ToString::to_string).collect()
}

#[test]
fn names_and_exceptions_wait_for_their_level() {
    let lab = Lab::at_level(Level::MIN);
    lab.run_to_success(op("OP_FIREWALL_ADD", json!({"set_name": "own", "rules": ["in allow tcp from ::1"]})));
    for rule in ["in allow tcp from tag:web", "in deny tcp except 22"] {
        let change = modify(json!({"add_rules": [rule]}));
        assert!(change.check_level(&lab.state()).unwrap_err().to_string().contains("feature level 10"), "{rule}");
    }
}

#[test]
fn a_name_means_the_present_addresses_and_follows_a_rename() {
    let lab = Lab::after(set_up);
    let run = |id, parameters| lab.run_to_success(op(id, parameters));
    run("OP_NETWORK_ADD", json!({"network_name": "lan", "network": "10.2.0.0/24", "network6": "fd00::1/64"}));
    run("OP_INSTANCE_CLONE", json!({"source_name": "vm1", "instance_name": "db"}));
    lab.run_to_success(modify(json!({"rules": ["out deny any to network:LAN except instance:DB,tag:sql"]})));
    let rename = json!({"instance_name": "db", "new_name": "db2", "name_check": false, "ip_check": false});
    run("OP_INSTANCE_RENAME", rename);
    assert_eq!(rules_of(&lab), ["out deny any to network:lan except any to instance:db2,tag:sql"]);
    let state = lab.state();
    let subnets = state.peer_addresses(&state.firewall.sets["own"].rules[0].class).unwrap();
    assert_eq!(Vec::from_iter(subnets.iter().map(ToString::to_string)), ["10.2.0.0/24", "fd00::/64"]);

    lab.fault("ApplyFirewall", 1, Fault::Refused);
    let tagging = lab.run(op("OP_TAGS_SET", json!({"kind": "instance", "name": "db2", "tags": ["sql"]})));
    assert!(
        tagging.unwrap_err().text.contains("has not confirmed"),
        "the node of the guest that names the tag is asked"
    );

    run("OP_INSTANCE_REMOVE", json!({"instance_name": "db2"}));
    let job = lab.run_to_success(modify(json!({"add_rules": ["in allow icmp"]})));
    assert!(lab.lines(job).concat().contains("names instance:db2, which matches nothing now"));
    lab.run_to_success(modify(json!({"remove_rules": [rules_of(&lab)[0]]})));
}

#[test]
fn a_rule_that_can_never_match_is_reported() {
    let lab = Lab::after(set_up);
    let warning = |rules: &[&str]| {
        let lines = lab.lines(lab.run_to_success(modify(json!({"rules": rules}))));
        lines.into_iter().filter(|line| line.contains("never match")).collect::<String>()
    };
    let (lan, server) = ("out deny any to 10.0.0.0/24", "out allow tcp 8099 to 10.0.0.100");
    assert!(warning(&[lan, server]).contains("Append 'except tcp 8099 to 10.0.0.100'"));
    assert!(warning(&["in deny tcp 22 except any"]).contains("covers all of it"));
    assert!(warning(&["out deny any to 10.0.0.0/24 except 10.0.1.1"]).contains("outside the rule"));
    for harmless in [
        [&format!("{lan} except tcp 8099 to 10.0.0.100"), server],
        [lan, "in allow tcp from 10.0.0.100"],
        [lan, "out allow tcp to 10.0.0.0/16"],
        ["in deny tcp 1-99", "in allow tcp 90-100"],
        ["in deny any from 0.0.0.0/0", "in allow icmp"],
    ] {
        assert_eq!(warning(&harmless), "", "{harmless:?}");
    }
    lab.run_to_success(op("OP_FIREWALL_SET_PARAMS", json!({"set_name": "www", "rules": [server]})));
    assert!(warning(&[lan]).contains("Rule set 'www'"));
}

#[test]
fn a_dry_run_warns_of_the_rules_that_it_would_set() {
    let lab = Lab::after(set_up);
    let job = crate::dry_runs::submit_dry(&lab, &modify(json!({"add_rules": ["in deny tcp 22 except any"]})));
    lab.become_master(1).settle();
    let log = lab.lines(job).concat();
    assert!(log.contains("can never match") && log.contains("nothing was changed"), "{log}");
}
