//! Repairs, rollbacks and copies of disks whose replicas differ.

use std::sync::Arc;

use model::{Command, Level, NodeId};
use protocol::Opcode;
use serde_json::json;

use crate::backups::{backup, with_mirrored};
use crate::comparing::{repaired_nodes, self_repair};
use crate::disks::{add_replica, created_mirrored, in_sync, replace, verify_disks};
use crate::identity::keep_last;
use crate::interruption::{Case, succeeds};
use crate::lab::{Fault, Lab};
use crate::snapshots::{clone_with, op, roll_back, take};

fn repair() -> Opcode {
    op("OP_INSTANCE_VERIFY_DISKS", json!({"repair_from": "node01", "replace_snapshots": true}))
}

fn damage(lab: &Lab, bytes: u64) {
    let disk = lab.instance("vm1").unwrap().disks[1].id;
    lab.change_machine(1, |machine| drop(machine.mirrored.differing.insert(disk, vec![(0, bytes)])));
}

fn damage_snapshot(lab: &Lab) {
    let disk = lab.instance("vm1").unwrap().disks[1].id;
    lab.change_machine(2, |machine| machine.mirrored.damaged_cuts.push(disk));
}

fn with_damaged_replica(lab: &Arc<Lab>) {
    lab.run(created_mirrored("vm1", true)).unwrap();
    lab.run(take()).unwrap();
    damage(lab, 4096);
}

fn with_located_damage(lab: &Arc<Lab>) {
    lab.run(created_mirrored("vm1", true)).unwrap();
    damage(lab, 4096);
    lab.change_machine(1, |machine| machine.mirrored.damaged_at = [(0, NodeId(2))].into());
}

fn with_damaged_snapshot(lab: &Arc<Lab>) {
    lab.run(created_mirrored("vm1", false)).unwrap();
    lab.run(take()).unwrap();
    damage_snapshot(lab);
}

/// Returns whether each snapshot is in doubt, and its nodes.
fn snapshots(lab: &Lab) -> Vec<(bool, Vec<u64>)> {
    let (state, instance) = (lab.state(), lab.instance("vm1").unwrap());
    let nodes = |id| state.snapshot_holders(id).into_iter().map(|NodeId(node)| node).collect();
    let mut found: Vec<_> = state.snapshots.keys().map(|id| (instance.is_in_doubt(*id), nodes(*id))).collect();
    found.sort();
    found
}

pub fn cases() -> Vec<Case> {
    let chosen = || op("OP_SNAPSHOT_ROLLBACK", json!({"snapshot_name": "one", "source_node": "node01"}));
    vec![
        succeeds("repair that keeps the old data", with_damaged_replica, repair, |lab| {
            assert_eq!(snapshots(lab), [(false, vec![1]), (true, vec![2])]);
            assert!(lab.machine(1).mirrored.differing.is_empty() && !lab.instance("vm1").unwrap().replicas_differ());
        }),
        succeeds("self-repair", with_located_damage, self_repair, |lab| {
            assert_eq!(repaired_nodes(lab), [2]);
            assert!(!lab.instance("vm1").unwrap().replicas_differ());
        }),
        succeeds("rollback to a chosen copy", with_damaged_snapshot, chosen, |lab| {
            assert_eq!(
                (snapshots(lab), lab.state().rollback(&lab.instance("vm1").unwrap())),
                (vec![(false, vec![1])], None)
            );
        }),
    ]
}

#[test]
fn a_repair_that_cannot_keep_the_old_data_overwrites_nothing() {
    let obstacles: [fn(&Lab); 2] = [|lab| damage(lab, 9 << 20), |lab| lab.fault("CutSnapshot", 1, Fault::Refused)];
    for obstacle in obstacles {
        let lab = Lab::after(with_damaged_replica);
        obstacle(&lab);
        let failure = lab.run(repair()).unwrap_err();
        assert!(failure.text.contains("can't be kept"), "{failure}");
        assert!(!lab.machine(1).mirrored.differing.is_empty() && lab.instance("vm1").unwrap().replicas_differ());
        assert_eq!(snapshots(&lab), [(true, vec![1, 2])]);
    }
}

#[test]
fn a_rollback_finds_damage_that_only_a_snapshot_has() {
    let lab = Lab::after(with_damaged_snapshot);
    for words in ["the copies of disk 1 differ", "is in doubt"] {
        let failure = lab.run(roll_back()).unwrap_err();
        assert!(failure.text.contains(words), "{failure}");
        assert_eq!(
            (snapshots(&lab), lab.state().rollback(&lab.instance("vm1").unwrap())),
            (vec![(true, vec![1, 2])], None)
        );
    }
}

#[test]
fn equal_replicas_end_the_doubt_only_if_the_snapshots_are_equal_too() {
    for is_damaged in [false, true] {
        let lab = Lab::after(with_damaged_replica);
        lab.run(verify_disks("vm1")).unwrap();
        // The guest overwrites the block.
        lab.change_machine(1, |machine| machine.mirrored.differing.clear());
        if is_damaged {
            damage_snapshot(&lab);
        }
        lab.run(verify_disks("vm1")).unwrap();
        assert_eq!(snapshots(&lab), [(is_damaged, vec![1, 2])]);
    }
}

#[test]
fn a_clone_of_differing_replicas_warns() {
    let lab = Lab::after(with_damaged_replica);
    lab.run(verify_disks("vm1")).unwrap();
    let lines = lab.lines(lab.run_to_success(clone_with(json!({}))));
    assert!(lines.iter().any(|line| line.contains("may have damaged blocks")), "{lines:?}");
}

/// A node that lacks a replica can't be armed until that is recreated.
#[test]
fn replicas_are_recreated_on_a_node_that_is_not_armed() {
    let lab = Lab::after(with_damaged_replica);
    lab.apply(vec![Command::Disarm { node: NodeId(2) }]).unwrap();
    let replica = || lab.instance("vm1").unwrap().disks[1].mirror.as_ref().unwrap().replica_on(NodeId(2)).unwrap().0;
    let old = replica();
    lab.run(replace("vm1", None)).unwrap();
    assert_ne!(replica(), old);
}

#[test]
fn one_of_three_replicas_is_recreated_in_its_slot() {
    let lab = Lab::with(created_mirrored("vm1", true));
    lab.run(add_replica("vm1", "node04")).unwrap();
    let replica = || lab.instance("vm1").unwrap().disks[1].mirror.as_ref().unwrap().replica_on(NodeId(4)).unwrap().0;
    let old = replica();
    let in_place = json!({"mode": "replace_on_secondary", "old_secondary": "node04"});
    lab.run(op("OP_INSTANCE_REPLACE_DISKS", in_place)).unwrap();
    assert_ne!(replica(), old);
    assert_eq!(in_sync(&lab, "vm1"), [[1, 2, 4], [1, 2, 4]]);
}

#[test]
fn a_repair_keeps_both_copies_of_a_snapshot_that_differ() {
    for direction in [json!({"repair": true}), json!({"repair_from": "node01"})] {
        let lab = Lab::after(with_damaged_replica);
        damage_snapshot(&lab);
        lab.run(op("OP_INSTANCE_VERIFY_DISKS", direction)).unwrap();
        assert_eq!(snapshots(&lab), [(true, vec![1, 2]), (true, vec![2])]);
        let failure = lab.run(replace("vm1", Some("node04"))).unwrap_err();
        assert!(failure.text.contains("only intact copy of snapshot"), "{failure}");
    }
}

#[test]
fn a_backup_that_differs_on_the_secondary_is_made_again_even_during_an_upgrade() {
    for (level, recorded) in [(Level(8), None), (Level(9), Some(4096))] {
        let lab = Lab::at_level(level);
        with_mirrored(&lab);
        lab.change_machine(2, |machine| machine.backup_differences.push(("disk0.raw".into(), 4096)));
        let job = lab.run_to_success(backup());
        let last_attempt = lab.lines(job).into_iter().rfind(|line| line.starts_with("* storing"));
        assert_eq!(last_attempt.unwrap(), "* storing vm1 in 'nas' from node node01");
        assert_eq!(lab.outcome(job).unwrap()["bytes_differing"].as_u64(), recorded);
        assert!(lab.instance("vm1").unwrap().replicas_differ());
    }
}

#[test]
fn no_backup_is_forgotten_for_its_age_while_the_replicas_differ() {
    let lab = Lab::after(with_mirrored);
    let good = lab.run(backup()).unwrap()["backup"].clone();
    damage(&lab, 4096);
    lab.run_job(verify_disks("vm1"));
    let doubtful = lab.run(backup()).unwrap()["backup"].clone();
    assert!(lab.run(keep_last("vm1")).unwrap_err().text.contains("replicas of instance 'vm1' differ"));
    lab.run_to_success(repair());
    assert_eq!(lab.run(keep_last("vm1")).unwrap(), json!([]));
    lab.run_to_success(backup());
    assert_eq!(lab.run(keep_last("vm1")).unwrap(), json!([good, doubtful]));
}
