//! Restores while the old disks are unusable or a server is down.

use std::sync::Arc;

use model::{Command, NodeId};
use protocol::Opcode;
use protocol::op::InstanceCreate;
use serde_json::json;

use crate::backups::{backed_up, backup, contents, restore, with_target};
use crate::disks::{mirrored, outdate};
use crate::forcing::by_lease;
use crate::interruption::{Case, succeeds};
use crate::lab::{Fault, Lab, Stop};
use crate::operations::{create, guest};

fn in_place() -> Opcode {
    restore(json!({"replace": true}))
}

/// Returns a cluster in which `vm1` was running and backed up when node04 stopped answering.
fn without_node04(request: InstanceCreate, pnode: &str, snode: Option<&str>) -> Arc<Lab> {
    let lab = Lab::after(with_target);
    let request = InstanceCreate { pnode: Some(pnode.into()), snode: snode.map(Into::into), ..request };
    lab.run_to_success(Opcode::InstanceCreate(Box::new(request)));
    lab.run_to_success(backup());
    lab.change_machine(4, |machine| {
        machine.down = true;
        machine.kill_guests();
    });
    lab
}

fn end_lease(lab: &Lab) {
    let (node, evidence) = (NodeId(4), by_lease());
    lab.apply(vec![Command::NodeDead { node, generation: lab.state().nodes[&node].generation, evidence }]).unwrap();
}

#[track_caller]
fn assert_restored_on_node01(lab: &Lab, name: &str) {
    let instance = lab.instance(name).unwrap();
    assert_eq!((instance.primary, instance.deferred_nodes()), (NodeId(1), [NodeId(4)].into()));
    assert_eq!(contents(lab, name), ["disk0.raw", "disk1.raw"]);
}

#[track_caller]
fn assert_refused(lab: &Arc<Lab>) {
    let before = lab.instance("vm1");
    let refusal = lab.run(in_place()).unwrap_err();
    assert!(refusal.text.contains("may still run on node 'node04'"), "{refusal}");
    assert_eq!(lab.instance("vm1"), before);
}

pub fn cases() -> Vec<Case> {
    vec![succeeds(
        "backup restore over disks that can't be served",
        |lab| {
            backed_up(lab);
            outdate(lab, "vm1", 1);
        },
        in_place,
        |lab| {
            assert_eq!(contents(lab, "vm1"), ["disk0.raw", "disk1.raw"]);
            assert!(guest(lab, "vm1").is_some() && lab.state().instances.len() == 1);
        },
    )]
}

#[test]
fn an_absent_secondary_keeps_its_old_disks_even_if_it_returns_meanwhile() {
    let lab = without_node04(mirrored("vm1"), "node01", Some("node04"));
    lab.fault("backup_task", 1, Fault::Gate);
    let (job, master) = (lab.submit(in_place()), lab.become_master(1));
    master.settle();
    assert_eq!(lab.machine(1).mirrored.stored.len(), 4, "the old disks stay until the commit");
    lab.boot(NodeId(4));
    lab.open_gate();
    master.settle();
    lab.outcome(job).unwrap();
    assert_restored_on_node01(&lab, "vm1");
    assert_eq!([1, 4].map(|node| lab.machine(node).mirrored.stored.len()), [2, 2]);
    assert!(lab.lines(job).concat().contains("'cardume disk remove-orphans node04'"));
}

#[test]
fn a_mirrored_instance_is_replaced_only_after_the_lease_of_its_silent_node() {
    let lab = without_node04(mirrored("vm1"), "node04", Some("node01"));
    assert_refused(&lab);
    end_lease(&lab);
    lab.run_to_success(in_place());
    assert_restored_on_node01(&lab, "vm1");
    assert!(guest(&lab, "vm1").is_some());
}

#[test]
fn a_guest_that_no_lease_stops_is_replaced_only_on_the_operators_word() {
    let lab = without_node04(create("vm1"), "node04", None);
    end_lease(&lab);
    assert_refused(&lab);
    let unplaced = lab.run(restore(json!({"replace": true, "ignore_consistency": true}))).unwrap_err();
    assert!(unplaced.text.contains("say with -n") && !lab.state().nodes[&NodeId(4)].off, "{unplaced}");
    lab.run_to_success(restore(json!({"replace": true, "ignore_consistency": true, "pnode": "node02"})));
    assert_eq!(lab.machine(2).disks[&("vm1".to_owned(), 0)].content, "disk0.raw");
    assert_eq!(lab.instance("vm1").unwrap().owner.unwrap().node, NodeId(2));
}

/// Returns the job of a restore whose node has died, and the contents of the old disks.
fn lose_the_node_of_a_restore(secondary_fails: bool) -> (Arc<Lab>, model::JobId, Vec<String>) {
    let lab = Lab::after(with_target);
    let request = InstanceCreate { pnode: Some("node04".into()), snode: Some("node01".into()), ..mirrored("vm1") };
    lab.run_to_success(Opcode::InstanceCreate(Box::new(request)));
    lab.run_to_success(backup());
    let before = contents(&lab, "vm1");
    lab.fault("backup_task", 1, Fault::Gate);
    let (job, master) = (lab.submit(in_place()), lab.become_master(1));
    master.settle();
    if secondary_fails {
        lab.fault("backup_task", 1000, Fault::Failed);
    }
    lab.change_machine(4, |machine| machine.down = true);
    end_lease(&lab);
    master.settle();
    (lab, job, before)
}

#[test]
fn a_restore_continues_on_the_secondary_if_its_node_dies() {
    let (lab, job, _) = lose_the_node_of_a_restore(false);
    lab.outcome(job).unwrap();
    assert_eq!(lab.instance("vm1").unwrap().owner.map(|owner| owner.node), Some(NodeId(1)));
    assert_eq!(contents(&lab, "vm1"), ["disk0.raw", "disk1.raw"]);
}

#[test]
fn the_old_guest_returns_on_its_secondary_if_its_node_dies_and_the_restore_fails() {
    let (lab, job, before) = lose_the_node_of_a_restore(true);
    assert!(lab.outcome(job).unwrap_err().text.contains("has its former disks"));
    assert_eq!(lab.instance("vm1").unwrap().owner.map(|owner| owner.node), Some(NodeId(1)));
    assert!(guest(&lab, "vm1").is_some() && lab.state().instances.len() == 1);
    assert_eq!(contents(&lab, "vm1"), before);
}

#[test]
fn a_new_mirrored_instance_gets_one_replica_on_the_last_server() {
    let lab = without_node04(mirrored("vm1"), "node04", Some("node01"));
    lab.mark_offline(2);
    let job = lab.run_to_success(restore(json!({"new_name": "copy"})));
    assert_restored_on_node01(&lab, "copy");
    assert!(lab.lines(job).concat().contains("Node 'node04' is away"));
}

#[test]
fn a_forced_restore_survives_the_loss_of_the_master_at_every_point() {
    for (point, lab) in without_node04(mirrored("vm1"), "node04", Some("node01")).forks() {
        let job = lab.submit(restore(json!({"replace": true, "ignore_consistency": true})));
        lab.stop_at(point, Stop::Death);
        lab.become_master(1).settle();
        let was_finished = lab.status(job).is_final();
        lab.become_master(2).settle();
        lab.outcome(job).unwrap();
        assert_restored_on_node01(&lab, "vm1");
        assert_eq!((lab.state().instances.len(), lab.machine(1).mirrored.stored.len()), (1, 2));
        if was_finished {
            break;
        }
    }
}
