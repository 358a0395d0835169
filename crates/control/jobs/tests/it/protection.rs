//! Changes that end automatic failover, leave a guest on one copy, or use up the memory for takeovers.

use std::sync::Arc;

use model::grant::Grantee;
use model::user::{UserChange, UserRole};
use model::{AdminState, Command, InstanceChange, NodeChange, NodeId, ParamValue};
use protocol::Opcode;
use protocol::op::InstanceCreate;
use serde_json::json;

use crate::backups::{backup, restore, with_target};
use crate::disks::mirrored;
use crate::lab::Lab;
use crate::operations::node_modify;
use crate::states::{modification, opcode};

fn creation(name: &str, mib: i64, start: bool) -> Opcode {
    let beparams = [("memory".into(), ParamValue::Int(mib))].into();
    Opcode::InstanceCreate(Box::new(InstanceCreate { start, beparams, ..mirrored(name) }))
}

fn start(name: &str) -> Opcode {
    opcode("OP_INSTANCE_STARTUP", json!({"instance_name": name}))
}

fn keep_protection(on: bool) -> Opcode {
    opcode("OP_CLUSTER_SET_PARAMS", json!({"keep_protection": on}))
}

/// Three voters. `vm1` runs on node01, and its secondary node02 has room for one of the stopped `vm2` and `vm3` too.
fn lab() -> Arc<Lab> {
    let lab = Lab::new();
    for node in 1..=4 {
        lab.change_machine(node, |machine| machine.memory_total_mib = if node == 1 { 16384 } else { 4096 });
    }
    for (name, start) in [("vm1", true), ("vm2", false), ("vm3", false)] {
        lab.run_to_success(creation(name, 1500, start));
    }
    lab
}

fn preview(lab: &Arc<Lab>, ops: &[Opcode]) -> String {
    let term = lab.become_master(1);
    jobs::ops::protection::preview(&lab.state(), &term.world(), ops).join("\n")
}

/// Each with the words of its loss.
fn costly() -> Vec<(Opcode, &'static str)> {
    let (failover, copy, memory) = ("ends automatic failover", "leaves vm1", "if node01 fails, node02 needs");
    vec![
        (node_modify("node02", json!({"master_candidate": false})), failover),
        (node_modify("node02", json!({"offline": true})), copy),
        (opcode("OP_NODE_REMOVE", json!({"node_name": "node03"})), failover),
        (opcode("OP_INSTANCE_REMOVE_REPLICA", json!({"node_name": "node02"})), copy),
        (modification(json!({"beparams": {"memory": 5000}})), memory),
        (modification(json!({"beparams": {"memory": 5000, "auto_balance": false}})), memory),
        (creation("vm4", 3000, true), memory),
        (node_modify("node02", json!({"ndparams": {"memory_percent": 25}})), memory),
    ]
}

#[test]
fn a_loss_is_in_the_preview_and_the_job_log() {
    for (op, loss) in costly() {
        let lab = lab();
        let shown = preview(&lab, std::slice::from_ref(&op));
        assert!(shown.contains(loss), "{op:?}: {shown}");
        let log = lab.lines(lab.run_to_success(op)).join("\n");
        assert!(log.contains(loss), "{log}");
    }
    let shown = preview(&lab(), &[modification(json!({"disk_template": "file"}))]);
    assert_eq!(shown, "This leaves vm1 with only one usable copy.");
}

#[test]
fn a_server_with_guests_is_not_marked_offline_in_silence() {
    let lab = lab();
    let offline = |node| preview(&lab, &[node_modify(node, json!({"offline": true}))]);
    assert!(!offline("node02").contains("guest(s)"));
    lab.run_to_success(opcode("OP_INSTANCE_FAILOVER", json!({})));
    assert!(offline("node02").contains("node02 is up and runs 1 guest(s)"));
}

#[test]
fn an_owner_can_have_each_loss_refused_and_nothing_else() {
    let lab = lab();
    lab.run_to_success(keep_protection(true));
    for (op, loss) in costly() {
        let before = lab.state();
        let refusal = lab.run(op).unwrap_err().text;
        assert!(refusal.contains(loss) && refusal.contains("--keep-protection=no"), "{refusal}");
        assert_eq!((&before.nodes, &before.instances), (&lab.state().nodes, &lab.state().instances));
    }
    assert!(jobs::ops::protection::check_disarming(&lab.state()).is_err());
    for op in [
        node_modify("node02", json!({"drained": true})),
        // Another node takes its vote.
        node_modify("node02", json!({"master_candidate": false, "auto_promote": true})),
        start("vm2"),
    ] {
        assert_eq!(preview(&lab, std::slice::from_ref(&op)), "");
        lab.run_to_success(op);
    }
}

#[test]
fn starts_at_the_same_time_do_not_count_on_the_same_memory() {
    let lab = lab();
    assert_eq!(preview(&lab, &[start("vm3")]), "");
    assert!(preview(&lab, &[start("vm2"), start("vm3")]).contains("needs 4500 MiB"));
    lab.run_to_success(keep_protection(true));
    let jobs = ["vm2", "vm3"].map(|name| lab.submit(start(name)));
    lab.become_master(1).settle();
    assert_eq!(jobs.map(|job| lab.outcome(job).is_ok()), [true, false]);
}

#[test]
fn a_member_never_gets_the_memory_for_takeovers() {
    let lab = lab();
    let change = UserChange::Add { role: UserRole::None, password_hash: None };
    lab.apply(vec![Command::ChangeUser { user: "ana".into(), change, by: "root".into() }]).unwrap();
    lab.run_to_success(opcode("OP_PROJECT_ADD", json!({"project_name": "class", "members": ["ana"], "networks": []})));
    for name in ["vm2", "vm3"] {
        let assignment = json!({"instance_name": name, "project_name": "class", "member": "ana"});
        lab.run_to_success(opcode("OP_PROJECT_ASSIGN", assignment));
    }
    let as_member = |op: Opcode| {
        let (state, ana) = (lab.state(), Grantee { user: "ana".into(), token: None });
        let job = lab.submit_job(&[op], |job| jobs::grants::mark(&state, job, &ana).unwrap());
        lab.become_master(1).settle();
        lab.outcome(job)
    };
    let reboot = |name: &str| opcode("OP_INSTANCE_REBOOT", json!({"instance_name": name}));
    as_member(start("vm2")).unwrap();
    for op in [start("vm3"), reboot("vm3")] {
        let refusal = as_member(op).unwrap_err().text;
        assert!(refusal.contains("kept for the failure of a server") && !refusal.contains("node0"), "{refusal}");
    }
    assert_eq!(lab.instance("vm3").unwrap().want, AdminState::Down);
    lab.run_to_success(start("vm3"));
    as_member(reboot("vm3")).unwrap();
}

#[test]
fn a_guest_that_should_run_is_started_however_short_the_memory_is() {
    let lab = lab();
    for op in [start("vm2"), keep_protection(true)] {
        lab.run_to_success(op);
    }
    let (instance, change) = (lab.instance("vm3").unwrap().id, Box::new(InstanceChange::want(AdminState::Up)));
    lab.apply(vec![Command::ModifyInstance { instance, change }]).unwrap();
    lab.run_to_success(start("vm3"));
    // As a reinstallation does.
    let job = lab.submit_job(&[opcode("OP_INSTANCE_SHUTDOWN", json!({})), start("vm1")], |_| {});
    lab.become_master(1).settle();
    lab.outcome(job).unwrap();
}

#[test]
fn protection_that_a_failure_has_ended_is_not_lost_again() {
    let lab = lab();
    lab.run_to_success(keep_protection(true));
    let (node, evidence) = (NodeId(2), model::Evidence::AssertedOff);
    lab.become_master(1).settle();
    lab.apply(vec![Command::NodeDead { node, generation: lab.state().nodes[&node].generation, evidence }]).unwrap();
    lab.run_to_success(node_modify("node02", json!({"offline": true})));
    let change = NodeChange { master_candidate: Some(true), ..NodeChange::default() };
    lab.apply(vec![Command::ModifyNode { node: NodeId(4), change }]).unwrap();
    // With three voters again, there is something to lose.
    lab.run(node_modify("node04", json!({"offline": true}))).unwrap_err();
}

#[test]
fn maintenance_is_warned_of_and_never_refused() {
    let lab = lab();
    lab.run_to_success(keep_protection(true));
    let op = opcode("OP_NODE_MAINTENANCE", json!({"node_name": "node02", "on": true}));
    let shown = preview(&lab, std::slice::from_ref(&op));
    assert!(shown.contains("leaves vm1, vm2, vm3 with only one") && !shown.contains("keep-protection"), "{shown}");
    let log = lab.lines(lab.run_to_success(op)).join("\n");
    for text in [shown, log] {
        assert!(text.contains("Once node02 is powered off, this leaves vm1") && !text.contains("This ends"), "{text}");
    }
    // What would outlast the maintenance is still refused.
    lab.run(opcode("OP_INSTANCE_REMOVE_REPLICA", json!({"node_name": "node02"}))).unwrap_err();
}

#[test]
fn a_restore_and_a_promotion_warn_of_the_memory_that_they_take() {
    let lab = lab();
    with_target(&lab);
    for op in [backup(), start("vm2"), opcode("OP_INSTANCE_SHUTDOWN", json!({})), start("vm3"), keep_protection(true)] {
        lab.run_to_success(op);
    }
    let promotion = json!({"OP_ID": "OP_STANDBY_PROMOTE", "instance_names": ["vm1"]});
    let shown = preview(&lab, &[serde_json::from_value(promotion).unwrap()]);
    assert!(shown.contains("needs 4500 MiB") && !shown.contains("keep-protection"), "{shown}");
    let log = lab.lines(lab.run_to_success(restore(json!({"replace": true, "start": true})))).join("\n");
    assert!(log.contains("needs 4500 MiB"), "{log}");
}

#[test]
fn the_plan_of_a_file_says_what_it_costs_and_has_the_faults_that_need_no_node() {
    let lab = lab();
    let term = lab.become_master(1);
    let plan = |document: serde_json::Value| crate::plans::plan(&lab, &term, &document, None);
    let (up, memory) = (json!({"state": "up"}), "if node01 fails, node02 needs");
    let new = |state: &str| {
        let nodes = json!({"disk_template": "drbd", "disks": [{"size": 128}], "pnode": "node01", "snode": "node02"});
        let mut instance = json!({"state": state, "beparams": {"memory": 3000}});
        instance.as_object_mut().unwrap().extend(nodes.as_object().unwrap().clone());
        instance
    };
    for (document, cost) in [
        (json!({"instances": {"vm2": up}}), None),
        (json!({"instances": {"vm2": up, "vm3": up}}), Some(memory)),
        (json!({"instances": {"vm1": {"state": "down"}, "vm2": up, "vm3": up}}), None),
        (json!({"instances": {"vm4": new("down")}}), None),
        (json!({"instances": {"vm4": new("up")}}), Some(memory)),
        (json!({"instances": {"www": {"renamed_from": "vm1", "beparams": {"memory": 5000}}}}), Some(memory)),
        (json!({"ha": {"armed": false}}), Some("ends automatic failover")),
    ] {
        let plan = plan(document.clone());
        assert!(plan.faults.is_empty() && !plan.changes.is_empty(), "{document}: {plan:?}");
        assert_eq!(plan.warnings.len(), usize::from(cost.is_some()), "{document}: {plan:?}");
        assert!(cost.is_none_or(|words| plan.warnings[0].contains(words)), "{document}: {plan:?}");
    }
    for document in [
        json!({"instances": {"a b": {}}}),
        json!({"instances": {"a b": {"renamed_from": "vm1"}}}),
        json!({"cluster": {"beparams": {"minmem": 2048, "maxmem": 1024}}}),
    ] {
        assert_eq!(plan(document.clone()).faults.len(), 1, "{document}");
    }
}

#[test]
fn a_plan_has_the_refusals_of_its_operations_after_its_earlier_changes() {
    let lab = lab();
    lab.run_to_success(keep_protection(true));
    lab.run_to_success(crate::services::network("own", "10.9.0.0/24", true));
    let term = lab.become_master(1);
    let rules = json!({"www": {"rules": ["in allow tcp from instance:new", "in allow icmp from network:dmz"]}});
    let network = |gateway: &str| json!({"dmz": {"network": "192.0.2.0/24", "gateway": gateway}});
    let instance = json!({"new": {"disk_template": "drbd", "disks": [{"size": 128}]}});
    let (up, service) = (json!({"state": "up"}), |address: &str| json!({"address": address, "backends": "web"}));
    let connected = json!({"own": {"connections": [{"group": "default", "mode": "bridged", "link": "br0"}]}});
    lab.take_journal();
    for (document, keys) in [
        (json!({"networks": network("198.51.100.1")}), "networks.dmz.gateway"),
        (json!({"networks": network("192.0.2.1"), "firewall": rules}), "firewall.www.rules"),
        (json!({"networks": network("192.0.2.1"), "firewall": rules, "instances": instance}), ""),
        (json!({"instances": {"new": {"disk_template": "drbd"}}}), "instances.new.disks"),
        (json!({"ha": {"armed": false}}), "ha.armed"),
        (json!({"instances": {"vm2": up, "vm3": up}}), "instances.vm3"),
        (json!({"instances": {"vm2": up, "vm3": up}, "cluster": {"keep_protection": false}}), ""),
        (json!({"instances": {"vm1": {"beparams": {"memory": 5000}}}}), "instances.vm1"),
        (
            json!({"instances": {"vm2": {"beparams": {"minmem": 2048, "maxmem": 1024}}}}),
            "instances.vm2.beparams.memory",
        ),
        (
            json!({"instances": {"new": {"disk_template": "rbd", "disks": [{"size": 128}]}}}),
            "instances.new.disk_template",
        ),
        (json!({"services": {"a": service("10.0.0.80:80"), "b": service("10.0.0.80:80")}}), "services.b.address"),
        (json!({"services": {"a": service("10.0.0.80:80"), "b": service("10.0.0.80:81")}}), ""),
        (json!({"instances": instance, "services": {"a": {"address": "10.0.0.80:80", "instance_name": "new"}}}), ""),
        (json!({"networks": connected}), "networks.own.connections"),
        // No request is rehearsed here, so the scratch state lacks the project's member.
        (json!({"users": {"ana": {"role": "read", "password": "env:A"}}, "projects": {"a": {"members": ["ana"]}}}), ""),
        (json!({"projects": {"a": {"members": ["ana"]}}}), "projects.a.members"),
    ] {
        let before = lab.state();
        let plan = crate::plans::plan(&lab, &term, &document, None);
        let found = Vec::from_iter(plan.faults.iter().map(|fault| fault.path.join(".")));
        assert_eq!(found.join(" "), keys, "{document}: {:?}", plan.faults);
        assert!(lab.state() == before && lab.take_journal().is_empty(), "{document}");
    }
}
