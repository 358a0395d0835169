//! What the plan of a configuration file refuses before its first change.

use configuration::text;
use protocol::config::{Plan, PlanConfig};
use serde_json::{Value, json};

use crate::lab::Lab;
use crate::master::MasterTerm;
use crate::services;
use crate::states::opcode;

pub fn plan(lab: &Lab, term: &MasterTerm, document: &Value, prune: Option<bool>) -> Plan {
    let request = PlanConfig { document: document.as_object().unwrap().clone(), prune };
    jobs::ops::config_plan(&lab.state(), &term.world(), "root", &request, &|_, _| None)
}

/// Returns a new instance that the allocator has to place.
fn instance(mut settings: Value) -> Value {
    let keys = settings.as_object_mut().unwrap();
    keys.entry("disk_template").or_insert(json!("drbd"));
    keys.entry("disks").or_insert(json!([{"size": 128}]));
    settings
}

#[test]
fn a_plan_makes_the_checks_that_follow_the_choice_of_nodes() {
    let lab = Lab::after(services::set_up);
    lab.run_to_success(opcode("OP_CLUSTER_SET_PARAMS", json!({"blacklisted_os": [["add", "old"]]})));
    lab.run_to_success(crate::policies::policy(json!({"disk-templates": ["drbd"]})));
    let term = lab.become_master(1);
    let one = |settings: Value| json!({"instances": {"a": instance(settings)}});
    let at = |ip: &str| instance(json!({"nics": [{"network": "a", "ip": ip}]}));
    let image = json!([{"size": 128, "image": {"from": "file", "node": "node01", "path": "/srv/a.img"}}]);
    let without_size = json!([{"image": image[0]["image"]}]);
    let from_image = instance(json!({"disks": image, "nics": [{"network": "a", "ip": "10.9.0.7"}]}));
    let private = |name: &str| {
        one(json!({"os_type": "busybox+default", "osparams": {"key": "a"}, "osparams_private": {name: "env:A"}}))
    };
    let project = |limit: u64| {
        let instances = json!({"a": instance(json!({"state": "up"})), "b": instance(json!({"state": "up"}))});
        let class = json!({"networks": [], "max_running": limit, "instances": [{"name": "a"}, {"name": "b"}]});
        json!({"instances": instances, "projects": {"class": class}})
    };
    let in_pool = |excluded: &str| {
        let new = instance(json!({"pnode": "node01", "snode": "node02", "disks": [{"size": 128, "pool": "fast"}]}));
        json!({"pools": {"fast": {"directory": "/srv/fast", "exclude": [excluded]}}, "instances": {"a": new}})
    };
    lab.take_journal();
    for (document, refused) in [
        (one(json!({})), None),
        (one(json!({"no_install": false})), Some(("a", "No guest OS"))),
        (one(json!({"os_type": "old"})), Some(("a", "blacklisted"))),
        (one(json!({"disks": [{"size": 0}]})), Some(("a", "1 MiB"))),
        (one(json!({"disk_template": "file"})), Some(("a", "violates policy"))),
        (one(json!({"disk_template": "file", "pnode": "node01"})), Some(("a", "violates policy"))),
        (json!({"instances": {"a": at("10.9.0.7"), "b": at("10.9.0.8")}}), None),
        (json!({"instances": {"a": at("10.9.0.7"), "b": at("10.9.0.7")}}), Some(("b", "10.9.0.7"))),
        (json!({"instances": {"a": from_image, "b": at("10.9.0.8")}}), None),
        (json!({"instances": {"a": from_image, "b": at("10.9.0.7")}}), Some(("b", "10.9.0.7"))),
        (one(json!({"disks": without_size})), None),
        (one(json!({"disks": without_size, "disk_template": "file"})), Some(("a", "violates policy"))),
        (private("other"), None),
        (private("key"), Some(("a", "both public and private"))),
        (project(2), None),
        (project(1), Some(("b", "class"))),
        (in_pool("node04"), None),
        (in_pool("node02"), Some(("a", "fast"))),
    ] {
        let faults = plan(&lab, &term, &document, None).faults;
        assert_eq!(faults.len(), usize::from(refused.is_some()), "{document}: {faults:?}");
        if let Some((name, words)) = refused {
            assert!(faults[0].path[1] == name && faults[0].text.contains(words), "{document}: {faults:?}");
        }
        assert!(lab.take_journal().is_empty(), "{document}");
    }
}

#[test]
fn a_removal_that_would_be_refused_is_a_fault_only_if_it_is_to_be_made() {
    let lab = Lab::after(services::set_up);
    lab.run_to_success(services::instance("web", json!({"network": "a"})));
    let (term, document) = (lab.become_master(1), json!({"complete": ["networks"]}));
    for (prune, counts) in [(None, (0, 1)), (Some(false), (0, 0)), (Some(true), (1, 0))] {
        let Plan { faults, warnings, .. } = plan(&lab, &term, &document, prune);
        assert_eq!((faults.len(), warnings.len()), counts, "{prune:?}: {faults:?} {warnings:?}");
        let mut texts = faults.iter().map(|fault| &fault.text).chain(&warnings);
        assert!(texts.all(|text| text.starts_with("--prune can't remove network 'a': ")));
    }
    let all = json!({"complete": ["networks", "instances", "services"]});
    assert_eq!(plan(&lab, &term, &all, Some(true)).faults, []);
}

#[test]
fn a_change_counts_on_a_removal_only_if_that_may_be_made() {
    let lab = Lab::after(services::set_up);
    let term = lab.become_master(1);
    let service = json!({"address": "10.9.0.2:80", "backends": "web"});
    let document = json!({"complete": ["services"], "services": {"new": service}});
    for (prune, faults) in [(None, 0), (Some(true), 0), (Some(false), 1)] {
        assert_eq!(plan(&lab, &term, &document, prune).faults.len(), faults, "{prune:?}");
    }
}

#[track_caller]
fn titles(lab: &Lab, term: &MasterTerm, document: &Value) -> Vec<String> {
    let Plan { changes, faults, .. } = plan(lab, term, document, Some(true));
    assert_eq!(faults, [], "{document}");
    changes.iter().map(text::title).collect()
}

/// Returns the names of the objects that have faults.
fn faulty(lab: &Lab, term: &MasterTerm, document: &Value) -> Vec<String> {
    plan(lab, term, document, Some(true)).faults.iter().map(|fault| fault.path[1].clone()).collect()
}

fn at(host: u8) -> Value {
    json!({"nics": [{"network": "a", "ip": format!("10.9.0.{host}")}]})
}

/// The running guests u1, which has user data, at 10.9.0.11 and u2 at 10.9.0.12.
fn two_guests(lab: &std::sync::Arc<Lab>) {
    services::set_up(lab);
    for (name, host) in [("u1", 11), ("u2", 12)] {
        lab.run_to_success(services::instance(name, at(host)["nics"][0].clone()));
    }
    // "#cloud-config\n"
    let settings = json!({"instance_name": "u1", "cloud_init": {"user_data": "I2Nsb3VkLWNvbmZpZwo="}});
    lab.run_to_success(opcode("OP_INSTANCE_SET_PARAMS", settings));
}

#[test]
fn a_project_keeps_its_network_and_rule_set_for_as_long_as_it_stays() {
    let lab = Lab::new();
    lab.run_to_success(opcode("OP_PROJECT_ADD", json!({"project_name": "lab"})));
    let term = lab.become_master(1);
    let all = json!(["firewall", "networks", "projects"]);
    for document in [json!({"complete": ["firewall", "networks"]}), json!({"complete": all, "projects": {"lab": {}}})] {
        assert_eq!(titles(&lab, &term, &document), [""; 0]);
    }
    let expected = ["remove project 'lab'", "remove rule set 'project-lab'", "remove network 'project-lab'"];
    assert_eq!(titles(&lab, &term, &json!({"complete": all})), expected);
}

#[test]
fn an_instance_can_be_in_the_network_of_a_new_project() {
    let lab = Lab::after(services::set_up);
    let new = instance(json!({"nics": [{"network": "project-lab"}]}));
    let document = json!({"instances": {"vm": new}, "projects": {"lab": {"instances": [{"name": "vm"}]}}});
    let expected = ["add project 'lab'", "add instance 'vm'", "modify project 'lab'"];
    assert_eq!(titles(&lab, &lab.become_master(1), &document), expected);
}

#[test]
fn a_change_follows_the_one_that_makes_way_for_it() {
    let lab = Lab::after(two_guests);
    lab.run_to_success(opcode("OP_CLUSTER_SET_RULE", json!({"tag": "y", "after": ["x"]})));
    let term = lab.become_master(1);
    let moves = |u1: u8, u2: u8| json!({"instances": {"u1": at(u1), "u2": at(u2)}});
    assert_eq!(titles(&lab, &term, &moves(99, 11)), ["modify instance 'u1'", "modify instance 'u2'"]);
    assert_eq!(titles(&lab, &term, &moves(12, 99)), ["modify instance 'u2'", "modify instance 'u1'"]);
    assert_eq!(faulty(&lab, &term, &moves(12, 11)), ["u1"]);
    let reversed = json!({"rules": {"x": {"after": ["y"]}, "y": {"after": ["z"]}}});
    assert_eq!(titles(&lab, &term, &reversed), ["modify rule 'y'", "add rule 'x'"]);
}

#[test]
fn an_earlier_change_hides_no_fault() {
    let lab = Lab::after(two_guests);
    let term = lab.become_master(1);
    let outside = json!([{"network": "a", "ip": "10.8.0.1"}]);
    let grown = json!([{"size": 2048}, {}]);
    let in_empty_group = json!({"v": instance(json!({})), "w": instance(json!({"group_name": "empty"}))});
    for (document, name) in [
        (json!({"instances": {"u1": {"disks": grown, "nics": outside}}}), "u1"),
        (json!({"instances": {"u1": {"disks": grown}}, "complete": ["networks"]}), "a"),
        (json!({"instances": {"u2": at(99), "v": instance(json!({"nics": outside}))}}), "v"),
        (json!({"instances": {"u2": at(99), "v": instance(at(99))}}), "v"),
        (json!({"groups": {"empty": {}}, "instances": in_empty_group}), "w"),
    ] {
        assert_eq!(faulty(&lab, &term, &document), [name], "{document}");
    }
}

#[test]
fn a_change_that_needs_a_server_is_followed_by_the_same_checks() {
    let lab = Lab::after(|lab| {
        services::set_up(lab);
        lab.change_cluster(|cluster| cluster.hypervisors = vec!["kvm".into()]);
        lab.run_to_success(opcode("OP_POOL_ADD", json!({"pool_name": "hdd", "directory": "/srv/hdd"})));
        for (name, start, count) in [("up", true, 1), ("down", false, 1), ("two", false, 2)] {
            let disks = vec![json!({"size": 128}); count];
            let settings = json!({
                "instance_name": name, "disk_template": "drbd", "disks": disks, "os_type": "busybox+default",
                "name_check": false, "pnode": "node02", "snode": "node04", "start": start,
            });
            lab.run_to_success(opcode("OP_INSTANCE_CREATE", settings));
        }
    });
    let term = lab.become_master(1);
    let ceph = json!({"ceph": {
        "rbd": "vms", "ceph_monitors": ["192.0.2.1"], "ceph_user": "cardume", "ceph_key": "env:A",
        "ceph_guest_user": "guest", "ceph_guest_key": "env:B",
    }});
    let adopted = json!({"disk_template": "plain", "pnode": "node02", "disks": [{"adopt": "old"}]});
    for (pools, name, settings) in [
        (json!({}), "up", json!({"disks": [{}, {"size": 64}]})),
        (json!({}), "down", json!({"disks": [{"name": "root"}, {"size": 64}]})),
        (json!({}), "up", json!({"disks": [{"pool": "hdd", "size": 256}]})),
        (json!({}), "down", json!({"hvparams": {"ft": true}})),
        (json!({}), "new", adopted),
        (ceph.clone(), "new", json!({"disk_template": "rbd", "disks": [{"size": 64}]})),
        (ceph.clone(), "down", json!({"disks": [{"pool": "ceph", "size": 256}]})),
        (ceph.clone(), "two", json!({"disks": [{"pool": "ceph"}, {"pool": "ceph", "size": 256}]})),
    ] {
        for (ip, is_good) in [("10.9.0.7", true), ("10.8.0.7", false)] {
            let mut document = json!({"pools": pools, "instances": {name: settings}});
            document["instances"][name]["nics"] = json!([{"network": "a", "ip": ip}]);
            let Plan { faults, warnings, .. } = plan(&lab, &term, &document, None);
            assert_eq!(faults.len(), usize::from(!is_good), "{document}: {faults:?}");
            assert!(faults.iter().all(|fault| fault.text.contains(ip)), "{document}: {faults:?}");
            assert!(warnings.iter().all(|text| !text.contains("not known yet")), "{document}: {warnings:?}");
        }
    }
    let running = json!({"pools": ceph, "instances": {"up": {"disks": [{"pool": "ceph"}]}}});
    let faults = plan(&lab, &term, &running, None).faults;
    assert!(matches!(&faults[..], [fault] if fault.text.contains("is running")), "{faults:?}");
}

#[test]
fn a_new_image_hides_no_refused_removal_and_a_plan_names_what_it_could_not_try() {
    let lab = Lab::after(two_guests);
    let term = lab.become_master(1);
    let images = json!({"debian": {"source": {"from": "file", "node": "node01", "path": "/srv/debian.img"}}});
    assert_eq!(faulty(&lab, &term, &json!({"images": images, "complete": ["networks"]})), ["a"]);
    // These tests give no commands for requests.
    let warnings = plan(&lab, &term, &json!({"ha": {"grace_s": 61}}), None).warnings;
    assert!(matches!(&warnings[..], [text] if text.contains("not known yet")), "{warnings:?}");
}

#[test]
fn what_names_a_faulty_object_has_no_fault_for_that() {
    let lab = Lab::after(services::set_up);
    let document = json!({"instances": {"vm": {"colour": "red"}}, "firewall": {"dmz": {"instances": ["vm"]}}});
    assert_eq!(faulty(&lab, &lab.become_master(1), &document), ["vm"]);
}
