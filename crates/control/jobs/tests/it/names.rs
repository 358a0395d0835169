//! Names as users type them: of the cluster's objects in a submitted job, and of an instance's devices.

use std::sync::Arc;

use jobs::ops::resolve_names;
use protocol::op::DEFINITIONS;
use protocol::{ErrorCode, Opcode};
use serde_json::{Value, json};

use crate::lab::Lab;
use crate::operations::{created, remove, startup};
use crate::states::{modification, opcode, with_all_storage};

fn lab() -> Arc<Lab> {
    let lab = Lab::new();
    with_all_storage(&lab);
    for name in ["vm1", "web.example.com", "app.a.org", "app.b.org"] {
        lab.run_to_success(created(name, false));
    }
    lab.run_to_success(opcode("OP_GROUP_ADD", json!({"group_name": "Rack"})));
    lab.run_to_success(opcode("OP_NETWORK_ADD", json!({"network_name": "lan", "network": "10.7.0.0/24"})));
    lab
}

fn resolved(lab: &Lab, op: Opcode) -> Opcode {
    let mut ops = [op];
    resolve_names(&lab.state(), &mut ops).unwrap();
    ops[0].clone()
}

#[test]
fn names_are_replaced_by_the_stored_ones() {
    let lab = lab();
    let creation = |name, node, network| json!({"instance_name": name, "pnode": node, "nics": [{"network": network}], "osparams": {"node": "NODE01"}});
    let certificate = |node| json!({"rapi_certificate": {"file": {"source": node, "filename": "/a"}}});
    for (id, typed, stored) in [
        (
            "OP_INSTANCE_FAILOVER",
            json!({"instance_name": "WEB", "target_node": "Node02.example.com"}),
            json!({"instance_name": "web.example.com", "target_node": "node02"}),
        ),
        // A new name is not taken for the short form of another.
        ("OP_INSTANCE_CREATE", creation("WEB", "NODE01", "LAN"), creation("web", "node01", "lan")),
        (
            "OP_INSTANCE_MULTI_ALLOC",
            json!({"instances": [creation("App", "NODE01", "LAN")]}),
            json!({"instances": [creation("app", "node01", "lan")]}),
        ),
        (
            "OP_INSTANCE_CLONE",
            json!({"instance_name": "WEB", "source_name": "WEB"}),
            json!({"instance_name": "web", "source_name": "web.example.com"}),
        ),
        ("OP_INSTANCE_RENAME", json!({"new_name": "WEB"}), json!({"new_name": "web"})),
        ("OP_TAGS_GET", json!({"kind": "nodegroup", "name": "rack"}), json!({"kind": "nodegroup", "name": "Rack"})),
        ("OP_CLUSTER_RENEW_CRYPTO", certificate("NODE02"), certificate("node02")),
        // These two are then refused as duplicates.
        ("OP_GROUP_ADD", json!({"group_name": "RACK"}), json!({"group_name": "Rack"})),
        ("OP_NODE_ADD", json!({"node_name": "NODE02"}), json!({"node_name": "node02"})),
        (
            "OP_GROUP_RENAME",
            json!({"group_name": "RACK", "new_name": "rack"}),
            json!({"group_name": "Rack", "new_name": "rack"}),
        ),
    ] {
        assert_eq!(resolved(&lab, opcode(id, typed)), opcode(id, stored));
    }
}

#[test]
fn every_parameter_that_names_a_node_is_resolved() {
    let (lab, mut checked) = (lab(), 0);
    for definition in DEFINITIONS.iter().filter(|it| it.id != "OP_NODE_ADD") {
        let schema = definition.schema();
        let parameters = schema["properties"].as_object().into_iter().flatten();
        for (key, kind) in parameters.filter(|(key, _)| key.contains("node")) {
            let (typed, stored) = match kind["type"].as_str() {
                Some("string") => (json!("NODE02"), json!("node02")),
                Some("array") => (json!(["NODE02"]), json!(["node02"])),
                _ => continue,
            };
            let Some(mut input) = crate::wrong_inputs::example(definition.id) else { continue };
            input[key] = typed;
            assert_eq!(json!(resolved(&lab, opcode(definition.id, input)))[key], stored, "{}", definition.id);
            checked += 1;
        }
    }
    assert!(checked > 30, "{checked}");
}

#[test]
fn an_ambiguous_name_is_refused_and_an_unknown_one_gets_a_suggestion() {
    let lab = lab();
    let failure = resolve_names(&lab.state(), &mut [startup("app")]).unwrap_err();
    assert_eq!(failure.text, "Instance name 'app' is ambiguous. Give one of these: app.a.org, app.b.org");
    let failure = lab.run(resolved(&lab, startup("vm11"))).unwrap_err();
    assert_eq!(failure.text, "Instance 'vm11' not known. Did you mean 'vm1'?");
    assert_eq!(failure.code, Some(ErrorCode::UnknownEntity));
}

#[test]
fn an_instance_is_not_removed_under_a_domain_that_may_be_anothers() {
    let lab = lab();
    let object = |op| resolved(&lab, op).object().unwrap();
    lab.change_cluster(|cluster| cluster.name = "cluster".into());
    assert_eq!(object(startup("vm1.example.org")), "vm1");
    assert_eq!(object(startup("vm1.old")), "vm1.old");
    assert_eq!(object(remove("vm1.example.org", false)), "vm1.example.org");
    let disks = |action| json!({"disks": [{"action": action, "index": 0, "disk": {}}]});
    for (id, mut parameters, meant) in [
        ("OP_SNAPSHOT_ROLLBACK", json!({"snapshot_name": "old"}), "vm1.example.org"),
        ("OP_INSTANCE_RECREATE_DISKS", json!({}), "vm1"),
        ("OP_SNAPSHOT_REMOVE", json!({"snapshot_name": "old"}), "vm1"),
        ("OP_INSTANCE_SET_PARAMS", disks("remove"), "vm1"),
        ("OP_INSTANCE_SET_PARAMS", disks("modify"), "vm1"),
    ] {
        parameters["instance_name"] = "vm1.example.org".into();
        assert_eq!(object(opcode(id, parameters)), meant, "{id}");
    }
    lab.change_cluster(|cluster| cluster.name = "cluster.example.org".into());
    assert_eq!(object(remove("vm1.example.org", false)), "vm1");
    assert_eq!(object(startup("vm1.staging.example.org")), "vm1.staging.example.org");
}

#[test]
fn a_name_that_a_queued_job_gives_is_known_already() {
    let lab = lab();
    let mut ops = [created("db.example.com", false), startup("DB")];
    resolve_names(&lab.state(), &mut ops).unwrap();
    assert_eq!(ops[1], startup("db.example.com"));
    lab.submit(created("web", false));
    assert_eq!(resolved(&lab, remove("web", false)), remove("web", false));
}

#[test]
fn an_export_is_found_by_its_short_name() {
    let lab = lab();
    lab.run_to_success(opcode(
        "OP_BACKUP_EXPORT",
        json!({"instance_name": "web.example.com", "target_node": "node02"}),
    ));
    let import = json!({"instance_name": "copy", "mode": "import", "src_path": "WEB", "name_check": false});
    lab.run_to_success(opcode("OP_INSTANCE_CREATE", import));
    assert_eq!(lab.instance("copy").unwrap().disks.len(), 2);
}

#[test]
fn a_short_name_means_an_existing_instances_backup_unless_a_removed_one_had_that_name() {
    use crate::backups::{op, with_target};
    use crate::disks::created_mirrored;

    let lab = Lab::after(with_target);
    // Only its guests can be given a backup's disks.
    lab.change_cluster(|cluster| cluster.hypervisors = vec!["kvm".into()]);
    let run = |verb: &str, parameters| lab.run(resolved(&lab, op(&format!("OP_BACKUP_{verb}"), parameters)));
    let back_up = |name: &str| {
        lab.run_to_success(created_mirrored(name, true));
        run("RUN", json!({"instance_name": name})).unwrap();
    };
    let web = || json!({"instance_name": "WEB"});
    let opened = |verb: &str, parameters| run(verb, parameters).unwrap()["backup"]["instance"].take();
    back_up("web.example.com");
    run("VERIFY", web()).unwrap();
    for verb in ["MOUNT", "VERIFY_BOOT", "ATTACH"] {
        assert_eq!(opened(verb, web()), "web.example.com", "{verb}");
    }

    back_up("web");
    lab.run_to_success(remove("web", false));
    for verb in ["MOUNT", "VERIFY_BOOT"] {
        assert_eq!(opened(verb, web()), "web", "{verb}");
    }
    assert!(run("ATTACH", web()).unwrap_err().text.contains("--to"));
    assert_eq!(opened("ATTACH", json!({"instance_name": "web", "to_instance": "web"})), "web");
    lab.machine(1).repository.lock()[1].0.doubt = Some(model::backup::Doubt::OtherDisk);
    let removed = lab.machine(1).repository.lock()[1].0.id.clone();
    assert_eq!(run("VERIFY", web()).unwrap()["in_doubt"], json!([removed]));
}

#[test]
fn devices_are_identified_by_unique_names_and_by_uuids() {
    for (list, key, settings) in [("nics", "nic", json!({})), ("disks", "disk", json!({"size": 8}))] {
        let lab = lab();
        let op = |action: &str, index: Value, name: Option<&str>| {
            let mut device = if action == "add" { settings.clone() } else { json!({}) };
            device["name"] = json!(name);
            modification(json!({list: [{"action": action, "index": index, key: device}]}))
        };
        let devices = || json!(lab.instance("vm1").unwrap())[list].as_array().unwrap().clone();
        let names = || devices().iter().filter_map(|it| it["name"].as_str()).collect::<Vec<_>>().join(" ");
        let (count, refusal) = (devices().len(), |op| lab.run(op).unwrap_err().text);
        lab.run_to_success(op("add", json!(-1), Some("data")));
        lab.run_to_success(op("add", json!(-1), Some("logs")));
        assert!(refusal(op("add", json!(-1), Some("Data"))).ends_with("name 'Data' already used"));
        assert!(refusal(op("modify", json!("logs"), Some("data"))).ends_with("name 'data' already used"));
        assert!(refusal(op("add", json!(-1), Some("2"))).contains("is a number"));
        assert!(refusal(op("add", json!("data"), None)).contains("placed by an index"));
        assert!(refusal(op("remove", json!("dta"), None)).ends_with("'dta' not known. Did you mean 'data'?"));

        lab.run_to_success(op("remove", json!("DATA"), None));
        assert_eq!((devices().len(), names()), (count + 1, "logs".into()));
        let uuid = devices()[count][if key == "nic" { "uuid" } else { "id" }].clone();
        lab.run_to_success(op("modify", uuid, Some("none")));
        assert_eq!(names(), "");
    }
}

#[test]
fn devices_that_an_older_release_named_alike_stay_usable() {
    let lab = lab();
    let vm1 = lab.instance("vm1").unwrap();
    let twin = |number: u8| model::Nic {
        uuid: model::Uuid::from_u128(number.into()),
        name: Some("lan".into()),
        mac: format!("aa:00:01:00:00:0{number}"),
        ..vm1.nics[0].clone()
    };
    let change = Box::new(model::InstanceChange { nics: Some(vec![twin(1), twin(2)]), ..Default::default() });
    lab.apply(vec![model::Command::ModifyInstance { instance: vm1.id, change }]).unwrap();
    let link =
        |index: Value| modification(json!({"nics": [{"action": "modify", "index": index, "nic": {"link": "br1"}}]}));
    assert!(lab.run(link(json!("lan"))).unwrap_err().text.contains("ambiguous"));
    lab.run_to_success(link(json!(1)));
}
