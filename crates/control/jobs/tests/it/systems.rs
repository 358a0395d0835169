//! Renaming, reinstalling, recreating the disks of, moving, exporting and importing an instance.

use std::sync::Arc;

use model::{AdminState, DiskTemplate, NodeId};
use protocol::Opcode;
use protocol::agent::{Defect, Problem};
use protocol::op::*;

use crate::interruption::{Case, case, failure, running, stopped, succeeds};
use crate::lab::{Fault, Lab};
use crate::moves;
use crate::operations::*;

fn rename(new_name: &str) -> Opcode {
    let (instance_name, new_name) = ("vm1".into(), new_name.into());
    Opcode::InstanceRename(InstanceRename {
        instance_name,
        new_name,
        name_check: false,
        ip_check: false,
        restart: false,
    })
}

fn rename_running(new_name: &str) -> Opcode {
    let Opcode::InstanceRename(op) = rename(new_name) else { panic!("it renames") };
    Opcode::InstanceRename(InstanceRename { restart: true, ..op })
}

fn recreate(nodes: &[&str]) -> Opcode {
    let nodes = nodes.iter().map(|name| (*name).to_owned()).collect();
    Opcode::InstanceRecreateDisks(InstanceRecreateDisks { instance_name: "vm1".into(), nodes, ..Default::default() })
}

fn relocate(target: &str) -> Opcode {
    Opcode::InstanceMove(InstanceMove {
        instance_name: "vm1".into(),
        target_node: target.into(),
        shutdown_timeout: 30,
        ignore_ipolicy: false,
    })
}

/// What is on the first disk of an instance, on each of its nodes.
fn content(lab: &Lab, name: &str) -> Vec<String> {
    let instance = lab.instance(name).unwrap();
    let disk = &instance.disks[0];
    match &disk.mirror {
        None => vec![lab.machine(instance.primary.0).disks[&(name.to_owned(), 0)].content.clone()],
        Some(mirror) => {
            let stored =
                |(rid, node): (&model::ReplicaId, NodeId)| lab.machine(node.0).mirrored.stored[rid].content.clone();
            mirror.replicas.iter().map(|(rid, replica)| stored((rid, replica.node))).collect()
        }
    }
}

fn lost(lab: &Arc<Lab>) {
    stopped(lab);
    lose(lab, 1);
}

/// A machine loses its disks.
fn lose(lab: &Arc<Lab>, machine: u64) {
    lab.change_machine(machine, |machine| {
        machine.disks.clear();
        machine.problems = vec![Problem {
            code: "EINSTANCEMISSINGDISK".into(),
            kind: "instance".into(),
            name: "vm1".into(),
            text: "disk/0: missing".into(),
            warning: false,
            defect: Some(Defect::DiskMissing),
        }];
    });
}

pub fn export(target: &str) -> Opcode {
    let op = serde_json::json!({"OP_ID": "OP_BACKUP_EXPORT", "instance_name": "vm1", "target_node": target});
    serde_json::from_value(op).unwrap()
}

pub fn import(name: &str, nodes: [&str; 2], template: &str) -> Opcode {
    let op = serde_json::json!({
        "OP_ID": "OP_INSTANCE_CREATE", "mode": "import", "src_path": "vm1", "instance_name": name, "pnode": nodes[0],
        "snode": (template == "drbd").then_some(nodes[1]), "disk_template": template, "name_check": false, "start": false,
    });
    serde_json::from_value(op).unwrap()
}

pub fn cases() -> Vec<Case> {
    vec![
        succeeds(
            "export",
            moves::running,
            || export("node02"),
            |lab| {
                assert!(lab.machine(1).runs("vm1"));
                let machine = lab.machine(2);
                assert_eq!(machine.disks[&("export:vm1".to_owned(), 0)].content, "busybox+default of vm1");
                assert!(machine.exports.contains_key("vm1") && lab.machine(1).disks.is_empty());
            },
        ),
        succeeds(
            "import",
            |lab| {
                stopped(lab);
                lab.run(export("node01")).unwrap();
            },
            || import("vm2", ["node02", "node04"], "drbd"),
            |lab| {
                assert_eq!(content(lab, "vm2"), ["busybox+default of vm2"; 2]);
                let (old, new) = (lab.instance("vm1").unwrap(), lab.instance("vm2").unwrap());
                assert_eq!((new.disks.len(), new.nics.len(), new.os), (2, 1, old.os));
                assert_ne!(new.nics[0].mac, old.nics[0].mac);
                assert!(lab.machine(2).disks.is_empty());
            },
        ),
        succeeds(
            "rename",
            stopped,
            || rename("www"),
            |lab| {
                assert_eq!(lab.instance("vm1"), None);
                assert_eq!(content(lab, "www"), ["busybox+default of www"]);
            },
        ),
        succeeds(
            "rename of what runs",
            running,
            || rename_running("www"),
            |lab| assert!(lab.instance("www").is_some_and(|it| it.want == AdminState::Up && it.run.is_some())),
        ),
        succeeds(
            "rename of what is mirrored",
            moves::stopped,
            || rename("www"),
            |lab| {
                assert_eq!(content(lab, "www"), ["busybox+default of www"; 2]);
                assert_eq!(lab.instance("www").unwrap().owner, None);
            },
        ),
        succeeds(
            "reinstall",
            stopped,
            || reinstall("vm1", None, false),
            |lab| assert_eq!(content(lab, "vm1"), ["busybox+default of vm1 again"]),
        ),
        succeeds(
            "reinstall of what runs",
            moves::running,
            || reinstall("vm1", Some("busybox+other"), true),
            |lab| {
                assert_eq!(content(lab, "vm1"), ["busybox+other of vm1 again"; 2]);
                let instance = lab.instance("vm1").unwrap();
                assert_eq!((instance.want, instance.owner), (AdminState::Down, None));
            },
        ),
        case(
            "reinstall that fails",
            |lab| {
                moves::stopped(lab);
                lab.fault("install", 1000, Fault::Refused);
            },
            || reinstall("vm1", None, false),
            |lab, job| {
                failure(lab, job, "no such luck");
                assert_eq!(lab.instance("vm1").unwrap().owner, None);
            },
        ),
        succeeds("recreate-disks", lost, || recreate(&[]), |lab| assert_eq!(content(lab, "vm1"), [""])),
        succeeds(
            "recreate-disks on other nodes",
            |lab| {
                moves::stopped(lab);
                lose(lab, 1);
                lose(lab, 2);
            },
            || recreate(&["node02", "node04"]),
            |lab| {
                let instance = lab.instance("vm1").unwrap();
                assert_eq!((instance.primary, instance.secondaries), (NodeId(2), vec![NodeId(4)]));
                assert_eq!(content(lab, "vm1"), [""; 2]);
            },
        ),
        succeeds(
            "move",
            running,
            || relocate("node02"),
            |lab| {
                let instance = lab.instance("vm1").unwrap();
                assert_eq!((instance.primary, instance.disk_template), (NodeId(2), DiskTemplate::File));
                assert_eq!((instance.want, instance.secondaries), (AdminState::Up, vec![]));
                assert_eq!(content(lab, "vm1"), ["busybox+default of vm1"]);
                assert!(lab.machine(2).runs("vm1"));
            },
        ),
    ]
}

#[test]
fn an_instance_that_could_not_be_moved_runs_where_it_was() {
    let lab = Lab::with(created("vm1", true));
    lab.fault("create_disk", 2, Fault::Refused);
    assert!(lab.run(relocate("node02")).is_err());
    let instance = lab.instance("vm1").unwrap();
    assert_eq!((instance.primary, instance.disk_template), (NodeId(1), DiskTemplate::File));
    assert!(lab.machine(1).runs("vm1"));
    lab.check();
}

#[test]
fn a_move_that_has_begun_its_copy_outlasts_a_drain_of_its_target() {
    let lab = Lab::with(created("vm1", true));
    lab.fault("create_disk", 1, Fault::Gate);
    let (job, master) = (lab.submit(relocate("node02")), lab.become_master(1));
    master.settle();
    lab.mark_drained(2);
    lab.open_gate();
    master.settle();
    lab.outcome(job).unwrap();
    assert!(lab.machine(2).runs("vm1"));
}

#[test]
fn an_instance_that_could_not_be_renamed_has_all_of_its_disks_under_its_old_name() {
    let lab = Lab::new();
    let Opcode::InstanceCreate(mut op) = created("vm1", false) else { panic!("it creates") };
    op.disks.push(op.disks[0].clone());
    lab.run(Opcode::InstanceCreate(op)).unwrap();
    let before = lab.machine(1).disks;
    lab.fault("rename_disk", 2, Fault::Refused);
    assert!(lab.run(rename("www")).unwrap_err().text.contains("no such luck"));
    assert!(lab.instance("vm1").is_some());
    assert_eq!(lab.machine(1).disks, before);
    lab.check();
}

#[test]
fn a_guest_that_could_not_be_renamed_runs_under_its_old_name() {
    let lab = Lab::after(running);
    let first = lab.instance("vm1").unwrap().run;
    assert!(lab.run(rename_running("VM 2")).unwrap_err().text.contains("Invalid instance name"));
    assert_eq!(lab.instance("vm1").unwrap().run, first);
    lab.fault("rename_disk", 1, Fault::Refused);
    assert!(lab.run(rename_running("www")).unwrap_err().text.contains("no such luck"));
    let vm1 = lab.instance("vm1").unwrap();
    assert!(vm1.want == AdminState::Up && vm1.run.is_some() && vm1.run != first);
    lab.check();
}

#[test]
fn invalid_requests_are_refused_before_anything_changes() {
    let lab = Lab::with(created("vm1", true));
    lab.run(created("vm2", false)).unwrap();
    for (op, said) in [
        (rename("www"), "Instance 'vm1' is running, cannot rename it"),
        (rename("vm2"), "Instance 'vm2' is already in the cluster"),
        (rename("VM 2"), "Invalid instance name"),
        (reinstall("vm1", None, false), "Instance 'vm1' is marked to be up, cannot reinstall"),
        (recreate(&[]), "is running, cannot recreate its disks"),
        (relocate("node01"), "already on the node 'node01'"),
        (relocate("node03"), "Cannot use non-vm_capable target node 'node03'"),
    ] {
        let text = lab.run(op).unwrap_err().text;
        assert!(text.contains(said), "{text}");
    }
    lab.run(shutdown("vm1")).unwrap();
    for nodes in [&[][..], &["node02"]] {
        let text = lab.run(recreate(nodes)).unwrap_err().text;
        assert!(text.contains("Disk 0 of instance 'vm1' is still there on node 'node01'"), "{text}");
    }
    assert_eq!(content(&lab, "vm1"), ["busybox+default of vm1"]);
    lab.check();
}

#[test]
fn reinstalling_an_unknown_os_does_not_stop_the_guest() {
    let lab = Lab::with(created("vm1", true));
    let before = lab.instance("vm1");
    let text = lab.run(reinstall("vm1", Some("busibox"), true)).unwrap_err().text;
    assert!(text.contains("OS 'busibox' not in supported OS list"), "{text}");
    assert_eq!(lab.instance("vm1"), before);
    assert!(lab.machine(1).runs("vm1"));
    lab.check();
}

#[test]
fn a_blacklisted_os_is_refused_only_for_new_instances() {
    let lab = Lab::with(created("vm1", false));
    lab.run(export("node01")).unwrap();
    let ban = serde_json::json!({"OP_ID": "OP_CLUSTER_SET_PARAMS", "blacklisted_os": [["add", "busybox"]]});
    lab.run(serde_json::from_value(ban).unwrap()).unwrap();
    let text = lab.run(created("vm2", false)).unwrap_err().text;
    assert!(text.contains("OS 'busybox+default' is blacklisted"), "{text}");
    lab.run(reinstall("vm1", None, false)).unwrap();
    lab.run(import("vm2", ["node02", "node04"], "file")).unwrap();
    lab.check();
}

#[test]
fn an_os_has_hypervisor_and_script_parameters() {
    let lab = Lab::with(created("vm1", false));
    let set = |what: &str, os: &str, params: serde_json::Value| {
        let op = serde_json::json!({"OP_ID": "OP_CLUSTER_SET_PARAMS", what: {os: params}});
        lab.run(serde_json::from_value(op).unwrap())
    };
    let kvm = |name: &str, value: &str| serde_json::json!({"kvm": {name: value}});
    set("os_hvp", "busybox", kvm("root_path", "/dev/vda")).unwrap();
    set("os_hvp", "busybox", kvm("kernel_args", "ro quiet")).unwrap();
    set("os_hvp", "busybox+default", kvm("kernel_args", "rw")).unwrap();
    set("os_hvp", "busybox+other", kvm("kernel_path", "/other")).unwrap();
    set("osparams", "busybox+default", serde_json::json!({"release": "sid"})).unwrap();
    let text = set("os_hvp", "busybox", kvm("kernel_pth", "/vmlinuz")).unwrap_err().text;
    assert!(text.contains("kernel_pth"), "{text}");

    let instance = model::Instance { hypervisor: "kvm".into(), ..lab.instance("vm1").unwrap() };
    let own = [("acpi".to_owned(), model::ParamValue::Bool(false))].into();
    let held = lab.state().hvparams_of(&instance, &own);
    let value = |name: &str| held[name].to_string();
    assert_eq!(["root_path", "kernel_args", "kernel_path", "acpi"].map(value), ["/dev/vda", "rw", "", "False"]);
    assert_eq!(lab.state().osparams_of(&instance)["release"].to_string(), "sid");
}

#[test]
fn a_volume_group_that_a_node_lacks_is_refused() {
    let lab = Lab::new();
    let op = ClusterSetParams { vg_name: Some("xenvg".into()), ..ClusterSetParams::default() };
    let text = lab.run(Opcode::ClusterSetParams(Box::new(op))).unwrap_err().text;
    assert!(text.contains("has no volume group 'xenvg'"), "{text}");
    assert_eq!(lab.state().cluster.as_ref().unwrap().volume_group, "");
}

#[test]
fn a_rename_to_the_same_name_only_runs_the_os_script() {
    let lab = Lab::after(stopped);
    lab.take_journal();
    assert_eq!(lab.run(rename("vm1")).unwrap(), "vm1");
    assert_eq!(lab.take_journal(), ["node01 install vm1"]);
    lab.check();
}
