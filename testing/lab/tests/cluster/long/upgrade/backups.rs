//! A chain of backups in which version 0.8.0 has confused two disks.

use model::backup::Doubt;

use super::*;
use crate::backups::{SHARED, add_target, add_vm1, assert_holds, back_up, history};

/// Makes a backup after each server's upgrade. node01 is the master, and node02 reads the disks.
fn continue_chain(order: [&str; 2]) {
    let cluster = released_cluster(V0_8_0);
    add_target(&cluster, &format!("{SHARED}/repository"));
    add_vm1(&cluster, "-t drbd -n node01:node02");
    for words in [
        "instance shutdown vm1",
        "instance modify --disk 0:add,size=16m vm1",
        "backup run vm1",
        "instance modify --disk 0:remove vm1",
        "backup run vm1",
    ] {
        command(&cluster, V0_8_0, "node01", words);
    }
    let made = order.map(|node| {
        replace_program(&cluster, node, CURRENT);
        wait_for_daemon_of(&cluster, node, CURRENT);
        eventually("the disk process is upgraded", || CURRENT.runs_as(&cluster.at(node), &Part::Disks));
        cluster.wait_for_master(node);
        if cluster.master("witness") != "node01" {
            command(&cluster, V0_8_0, "node01", "cluster master-failover");
        }
        back_up(&cluster, "node01").0
    });
    for (id, name) in made.iter().zip(["mixed", "upgraded"]) {
        cluster.ok("node01", &format!("cardume backup restore --id {id} --as {name} -t file -n node01 vm1"));
        assert_holds(&cluster, name, "now");
    }
    let doubts: Vec<_> = history(&cluster, "node01").iter().map(|backup| backup.doubt).collect();
    assert_eq!([doubts[0], doubts[1], doubts[3]], [None, Some(Doubt::OtherDisk), None]);
}

#[test]
fn an_old_node_does_not_build_on_a_wrong_backup_under_a_new_master() {
    continue_chain(["node01", "node02"]);
}

#[test]
fn a_new_node_does_not_build_on_a_wrong_backup_under_an_old_master() {
    continue_chain(["node02", "node01"]);
}
