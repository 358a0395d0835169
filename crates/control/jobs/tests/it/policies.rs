//! Instance policies, and how a verification shows a lack of spare memory.

use std::sync::Arc;

use model::{Cause, ErrorReason};
use protocol::Opcode;
use protocol::op::*;
use serde_json::{Value, json};

use crate::disks::{created_mirrored, grow, replace};
use crate::lab::Lab;
use crate::operations::*;

pub fn policy(change: Value) -> Opcode {
    Opcode::ClusterSetParams(serde_json::from_value(json!({ "ipolicy": change })).unwrap())
}

fn policy_of(group: &str, change: Value) -> Opcode {
    Opcode::GroupSetParams(serde_json::from_value(json!({"group_name": group, "ipolicy": change})).unwrap())
}

/// From 64 MiB to 1 GiB of disk, up to 256 MiB of memory and two interfaces.
fn bounds() -> Value {
    let specs = |disk: u64, memory: u64, count: u64| {
        json!({
            "cpu-count": count, "disk-count": count, "disk-size": disk, "memory-size": memory, "nic-count": count,
            "spindle-use": 1,
        })
    };
    json!([{"min": specs(64, 1, 1), "max": specs(1024, 256, 2)}])
}

/// Returns the log of a group verification.
fn verified(lab: &Arc<Lab>, skip: &[OptionalCheck]) -> Vec<String> {
    let options = Verify { error_codes: true, skip_checks: skip.iter().copied().collect(), ..Verify::default() };
    let job = lab.run_to_success(Opcode::ClusterVerifyGroup(VerifyGroup { group_name: "default".into(), options }));
    lab.lines(job)
}

#[test]
fn an_instance_is_made_and_changed_as_the_policy_allows() {
    let lab = Lab::with(policy(json!({ "minmax": bounds() })));
    let refused = |op: Opcode, words: &str| {
        let text = lab.run(op).unwrap_err().text;
        assert!(
            text.contains("Instance allocation to group 'default' violates policy") && text.contains(words),
            "{text}"
        );
    };
    let with = |disks: Value, ignore: bool| {
        let mut op = serde_json::to_value(create("vm1")).unwrap();
        op["disks"] = disks;
        (op["ignore_ipolicy"], op["start"]) = (json!(ignore), json!(false));
        Opcode::InstanceCreate(Box::new(serde_json::from_value(op).unwrap()))
    };
    refused(with(json!([{"size": 32}]), false), "disk-size/0 value 32 is not in range [64, 1024]");
    assert_eq!(lab.instance("vm1"), None);
    lab.run(with(json!([{"size": 32}, {"size": 1000}]), true)).unwrap();

    let change = |change: Value| {
        let mut op = json!({"instance_name": "vm1"});
        op.as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
        Opcode::InstanceSetParams(serde_json::from_value(op).unwrap())
    };
    refused(change(json!({"beparams": {"memory": 512}})), "memory-size value 512 is not in range [1, 256]");
    let add = json!({"action": "add", "index": -1, "nic": {}});
    refused(change(json!({"nics": [add, add]})), "nic-count value 3");
    refused(grow("vm1", 1, 100), "disk-size/1 value 1100");
    let disk = json!({"action": "add", "index": -1, "disk": {"size": 100}});
    refused(change(json!({"disks": [disk]})), "disk-count value 3");
    // Existing violations are tolerated.
    lab.run(change(json!({"beparams": {"memory": 256}}))).unwrap();
    lab.run(grow("vm1", 1, 24)).unwrap();
    lab.run(change(json!({"beparams": {"memory": 512}, "ignore_ipolicy": true}))).unwrap();
    let found = verified(&lab, &[]);
    let line = "  - WARNING:EINSTANCEPOLICY:instance:vm1:memory-size value 512 is not in range [1, 256], disk-size/0 value 32 is not \
                in range [64, 1024]";
    assert!(found.iter().any(|found| found == line), "{found:#?}");
    lab.check();
}

#[test]
fn a_policy_change_lists_new_violators() {
    let lab = Lab::with(created_mirrored("vm1", false));
    let job = lab.run_to_success(policy(json!({"disk-templates": ["file"]})));
    let said = lab.lines(job);
    assert!(said.iter().any(|line| line.contains("the following instances violate them: vm1")), "{said:?}");
    assert!(lab.run(policy(json!({"minmax": []}))).unwrap_err().text.contains("no bounds"));
    let std = policy_of("default", json!({"std": {"cpu-count": 1}}));
    assert!(lab.run(std).unwrap_err().text.contains("that of the cluster"));
}

#[test]
fn an_instance_comes_into_a_group_only_as_its_policy_allows() {
    let lab = Lab::with(created_mirrored("vm1", true));
    lab.run(Opcode::GroupAdd(GroupAdd { group_name: "rack2".into(), ..Default::default() })).unwrap();
    let assign = GroupAssignNodes { group_name: "rack2".into(), nodes: ["node04".to_owned()].into(), force: false };
    lab.run(Opcode::GroupAssignNodes(assign)).unwrap();
    let summary = lab.run(policy_of("rack2", json!({"disk-templates": ["file"], "vcpu-ratio": 0.25}))).unwrap();
    assert_eq!(summary, json!([["ipolicy/disk-templates", "[\"file\"]"], ["ipolicy/vcpu-ratio", "0.25"]]));
    let why = lab.run(replace("vm1", Some("node04"))).unwrap_err().text;
    assert!(why.contains("group 'rack2' violates policy: Disk template drbd is not allowed"), "{why}");

    // Eight CPUs at a vCPU ratio of 0.25 allow two guests.
    let mut op = serde_json::to_value(create("vm2")).unwrap();
    (op["pnode"], op["group_name"], op["start"]) = (json!(null), json!("rack2"), json!(false));
    for name in ["vm2", "vm3"] {
        op["instance_name"] = json!(name);
        lab.run(Opcode::InstanceCreate(Box::new(serde_json::from_value(op.clone()).unwrap()))).unwrap();
    }
    op["instance_name"] = json!("vm4");
    let create = |op: &Value| Opcode::InstanceCreate(Box::new(serde_json::from_value(op.clone()).unwrap()));
    let why = lab.run(create(&op)).unwrap_err().text;
    assert!(why.contains("Not enough capacity") && why.contains("node04 has 0 vCPU(s) left under"), "{why}");
    op["ignore_ipolicy"] = json!(true);
    lab.run(create(&op)).unwrap();
    // Restore the cluster's policy.
    lab.run(policy_of("rack2", json!({"disk-templates": null, "vcpu-ratio": "default"}))).unwrap();
    lab.run(replace("vm1", Some("node04"))).unwrap();
    lab.check();
}

#[test]
fn a_verification_shows_a_lack_of_memory_unless_that_is_skipped() {
    let lab = Lab::new();
    lab.inner().findings = vec![protocol::agent::Problem::error("ENODEN1", "node", "node02", "too little".into())];
    let lacks = |skip: &[OptionalCheck]| {
        Vec::from_iter(verified(&lab, skip).into_iter().filter(|line| line.contains("ENODEN1")))
    };
    assert_eq!(lacks(&[]), ["  - ERROR:ENODEN1:node:node02:too little"]);
    assert_eq!(lacks(&[OptionalCheck::SpareMemory]), Vec::<String>::new());
}

fn creation(parameter: &str, value: &Value, has_node: bool) -> Opcode {
    let mut op = json!(create("vm1"));
    op["disks"] = json!([{"size": 64}]);
    op[parameter] = value.clone();
    if !has_node {
        op["pnode"] = Value::Null;
    }
    Opcode::InstanceCreate(Box::new(serde_json::from_value(op).unwrap()))
}

#[test]
fn a_violation_names_the_parameter_at_fault() {
    let lab = Lab::with(policy(json!({ "minmax": bounds() })));
    let violation = |path: &str| Cause { reason: Some(ErrorReason::PolicyViolation), parameter: Some(path.into()) };
    for (parameter, value, path) in [
        ("disks", json!([{"size": 64}, {"size": 32}]), "disks/1/size"),
        ("beparams", json!({"vcpus": 3}), "beparams/vcpus"),
        ("beparams", json!({"memory": 512}), "beparams/memory"),
    ] {
        for has_node in [true, false] {
            let failure = lab.run(creation(parameter, &value, has_node)).unwrap_err();
            assert_eq!(failure.cause, violation(path), "{failure}");
            assert!(!failure.text.contains("capacity"), "{failure}");
        }
    }
    lab.run(creation("start", &json!(false), true)).unwrap();
    assert_eq!(lab.run(grow("vm1", 0, 1000)).unwrap_err().cause, violation("amount"));
}
