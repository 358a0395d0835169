//! Grey failures: a part is half broken. The guest must go on or `status` must name the part, and the cluster must heal
//! by itself or by the command that it advises.

use lab::{DiskFault, DiskFaults, Link, LinkFault};
use model::health::Problem;

use crate::status::{report, wait_for_health};
use crate::support::*;

/// Waits for a problem whose text has all the words.
fn wait_for_words(cluster: &Cluster, words: &[&str]) -> Problem {
    let mut found = None;
    eventually(&words.join(", "), || {
        let problems = report(cluster, "node01").map(|report| report.problems).unwrap_or_default();
        found = problems.into_iter().find(|problem| words.iter().all(|word| problem.text.contains(word)));
        found.is_some()
    });
    found.unwrap()
}

/// Starts vm1 on node01 with a workload that checks what it reads back.
fn start_guest(cluster: &Cluster) {
    cluster.ok("node01", &format!("{ADD_MIRRORED} --net 0:ip={VM1} -n node01:node02 vm1"));
    cluster.probe(1);
    start_workload(cluster, "node01");
    wait_for_health(cluster, "node01");
}

fn assert_guest_writes(cluster: &Cluster) {
    wait_for_writes(cluster, wait_for_writes(cluster, 0) + 20);
}

#[test]
fn a_guest_writes_on_when_the_replication_link_drops_large_frames() {
    let cluster = formed(2, true);
    for node in ["node01", "node02"] {
        cluster.ok(node, "ip link set rep mtu 1500 gso_max_segs 1");
    }
    start_guest(&cluster);
    cluster.cut("node02", Link::Replication, LinkFault::Mtu(1499)).unwrap();
    wait_for_words(&cluster, &["vm1 has only one copy", "node02"]);
    assert_guest_writes(&cluster);
    cluster.heal("node02").unwrap();
    wait_for_health(&cluster, "node01");
    cluster.stop_and_compare("node01", "vm1");
}

#[test]
fn a_guest_resumes_when_both_servers_have_space_again() {
    let cluster = formed_with_faulty_disks(2, true);
    cluster.ok("node01", "cardume cluster modify -D drbd:sparse=yes");
    start_guest(&cluster);
    let set_full = |full| {
        for node in ["node01", "node02"] {
            cluster.set_disk(node, DiskFaults { full, only_replicas: true, ..DiskFaults::default() }).unwrap();
        }
    };
    // The loop needs new blocks all the time.
    cluster.in_console("node01", "vm1", "(while sleep 1; do seq 9999 >>/root/a; sync; done &)", "done &");
    set_full(true);
    wait_for_words(&cluster, &["vm1 has no usable copy", "its storage is full"]);
    set_full(false);
    // A guest that had rebooted would not run the workload.
    assert_guest_writes(&cluster);
    wait_for_health(&cluster, "node01");
    cluster.stop_and_compare("node01", "vm1");
}

#[test]
fn a_dead_disk_is_named_and_replaced_as_advised() {
    let cluster = formed_with_faulty_disks(2, true);
    start_guest(&cluster);
    for node in ["node02", "node01"] {
        let dead = DiskFaults { write: Some(DiskFault::Fails), only_replicas: true, ..DiskFaults::default() };
        cluster.set_disk(node, dead).unwrap();
        let problem = wait_for_words(&cluster, &[&format!("its replica on {node} has failed"), "Input/output error"]);
        assert_guest_writes(&cluster);
        cluster.set_disk(node, DiskFaults::default()).unwrap();
        cluster.ok("node01", problem.advice.split('\'').nth(1).unwrap());
        wait_for_health(&cluster, "node01");
    }
    assert_guest_writes(&cluster);
    cluster.stop_and_compare("node01", "vm1");
}

#[test]
fn a_guest_is_reconnected_when_its_bridge_is_created_again() {
    let cluster = formed(1, false);
    // The guest's bridge reaches the client through br0, which keeps the node's address.
    let create = "ip link add br7 up type bridge && ip link set lower up master br7";
    cluster.ok("node01", &format!("ip link add upper up master br0 type veth peer name lower && {create}"));
    cluster.ok("node01", &format!("{ADD} --net 0:ip={VM1},link=br7 -n node01 vm1"));
    cluster.probe(1);
    cluster.ok("node01", "ip link del br7");
    assert_eq!(wait_for_words(&cluster, &["a NIC of vm1", "br7"]).code, "network_failing");
    cluster.ok("node01", create);
    cluster.probe(1);
    wait_for_health(&cluster, "node01");
}
