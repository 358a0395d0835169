//! Guests survive the loss of quorum: exemptions, restarts without the Raft log, long partitions, the grace period.

use lab::{Link, LinkFault};

use crate::monitor::GuestMonitor;
use crate::support::*;

/// Waits until the node's guard has logged more than `before` lease expiries.
fn wait_for_lease_expiry(cluster: &Cluster, node: &str, before: usize) {
    eventually("the lease has ended", || lease_expiries(cluster, node) > before);
}

pub fn lease_expiries(cluster: &Cluster, node: &str) -> usize {
    cluster.daemon_log(node).matches("this node has no lease any more").count()
}

#[track_caller]
fn assert_never_paused(monitor: &GuestMonitor<'_>, node: &str, since: Moment) {
    monitor.wait_for_responses();
    assert_eq!(monitor.runs.snapshot().first("vm1", node, false, since.at), None, "the guest was paused");
    assert_eq!(monitor.boots_since(since), 0);
}

#[test]
fn a_guest_survives_the_loss_of_witness_then_master_and_a_daemon_restart() {
    let cluster = formed_for_failover(2, true);
    assert_eq!(cluster.ok("node01", "cardume ha set"), "grace: 120 s\nexempt-after: 10 s\n");
    cluster.fails("cardume ha set --grace 3601", &["not in range [0, 3600]"]);
    assert_eq!(cluster.ok("node02", "cardume ha set --exempt-after 1"), "grace: 120 s\nexempt-after: 1 s\n");
    let mut monitor = GuestMonitor::create_guest(&cluster, "node02");

    let start = Moment::now();
    cluster.kill("witness").unwrap();
    cluster.wait_for_exempt("node01", &["node01", "node02"]);
    let verify = cluster.run("node01", "gnt-cluster verify").stdout;
    assert!(verify.contains("node02 is exempt from its lease during the absence of witness"), "{verify}");
    assert!(cluster.ok("node01", "cardume ha plan node02").contains("there is no automatic failover"));

    let before = lease_expiries(&cluster, "node02");
    cluster.kill("node01").unwrap();
    wait_for_lease_expiry(&cluster, "node02", before);
    monitor.wait_for_responses();
    cluster.at("node02").kill_daemon().unwrap();
    cluster.at("node02").kill_disks().unwrap();
    assert_never_paused(&monitor, "node02", start);

    for node in ["witness", "node01"] {
        cluster.start(node).unwrap();
    }
    cluster.wait_for_exempt("node02", &[]);
    cluster.wait_for_sync("node02");
    assert_never_paused(&monitor, "node02", start);
    monitor.assert_sound();
    drop(monitor);
    cluster.stop_and_compare("witness", "vm1");
}

/// Shows the cost of an exemption, then the grace period after a cold start.
#[test]
fn an_exempt_server_that_died_needs_an_operator_and_a_late_one_is_waited_for() {
    let cluster = formed_for_failover(2, true);
    cluster.ok("node01", "cardume ha set --exempt-after 1");
    cluster.ok("node01", &format!("{ADD_FAKE} -t drbd -s 16m -n node02:node01 vm1"));
    cluster.kill("witness").unwrap();
    cluster.wait_for_exempt("node01", &["node01", "node02"]);
    cluster.kill("node02").unwrap();
    cluster.start("witness").unwrap();
    let why = |name: &str| cluster.run("node01", &format!("cardume why {name}")).stdout;
    eventually("node02's exemption is revoked", || why("node02").contains("has not confirmed the end of that"));
    cluster.fails("gnt-instance failover -f vm1", &["--ignore-consistency"]);
    cluster.ok("node01", "gnt-node failover -f --ignore-consistency node02");
    assert_eq!(cluster.guests("node01"), ["vm1"]);
    cluster.start("node02").unwrap();
    cluster.wait_for_exempt("node01", &[]);
    cluster.wait_for_sync("node01");

    for node in ["node01", "node02", "witness"] {
        cluster.kill(node).unwrap();
    }
    for node in ["node02", "witness"] {
        cluster.start(node).unwrap();
    }
    // This takes longer than a lease.
    cluster.wait_for_exempt("node02", &["node02"]);
    let output = cluster.ok("node02", "cardume why node01");
    assert!(output.contains("Its grace period ends in") && !output.contains("was declared dead"), "{output}");
    cluster.ok("node02", "cardume ha set --grace 0");
    eventually("vm1 is taken over", || cluster.guests("node02") == ["vm1"]);
}

mod long {
    use std::time::Duration;

    use super::*;

    /// The outage is too short for a grace period, and the guest's node is reconnected once the majority is back.
    #[test]
    fn a_guest_keeps_its_memory_through_8_seconds_without_a_network() {
        let cluster = formed_for_failover(2, true);
        let mut monitor = GuestMonitor::create_guest(&cluster, "node02");
        let cut = Moment::now();
        for node in ["node01", "node02", "witness"] {
            cluster.cut(node, Link::Both, LinkFault::Both).unwrap();
        }
        // The length of the outage is the point of the test.
        std::thread::sleep(Duration::from_secs(8));
        let leases = || cluster.daemon_log("node01").matches("this node has a lease").count();
        let before = leases();
        for node in ["node01", "witness"] {
            cluster.heal(node).unwrap();
        }
        eventually("the master has a lease again", || leases() > before);
        cluster.heal("node02").unwrap();
        monitor.wait_for_responses();
        assert_eq!((monitor.boots_since(cut), monitor.current_node().as_deref()), (0, Some("node02")));
        monitor.assert_sound();
    }

    /// The guest's node is the last to be reconnected.
    #[test]
    fn a_guest_keeps_its_memory_through_80_seconds_without_a_network() {
        let cluster = formed_for_failover(2, true);
        let mut monitor = GuestMonitor::create_guest(&cluster, "node02");
        let cut = Moment::now();
        for node in ["node01", "node02", "witness"] {
            cluster.cut(node, Link::Both, LinkFault::Both).unwrap();
        }
        // The length of the outage is the point of the test.
        std::thread::sleep(Duration::from_secs(80));
        assert!(monitor.runs.snapshot().first("vm1", "node02", false, cut.at).is_some(), "it was not paused");
        for node in ["node01", "witness"] {
            cluster.heal(node).unwrap();
        }
        cluster.wait_for_exempt("node01", &["node01"]);
        cluster.heal("node02").unwrap();
        monitor.wait_for_responses();
        assert_eq!((monitor.boots_since(cut), monitor.current_node().as_deref()), (0, Some("node02")));
        monitor.assert_sound();
    }

    #[test]
    fn a_guest_survives_the_loss_of_a_server_then_the_witness() {
        let cluster = formed_for_failover(2, true);
        let mut monitor = GuestMonitor::create_guest(&cluster, "node02");
        let died = Moment::now();
        cluster.kill("node02").unwrap();
        monitor.wait_for_restart_on("node01", died);
        cluster.wait_for_exempt("node01", &["node01"]);
        let (start, before) = (Moment::now(), lease_expiries(&cluster, "node01"));
        cluster.kill("witness").unwrap();
        wait_for_lease_expiry(&cluster, "node01", before);
        assert_never_paused(&monitor, "node01", start);
        cluster.start("node02").unwrap();
        cluster.wait_for_sync("node01");
        assert_never_paused(&monitor, "node01", start);
        monitor.assert_sound();
    }

    #[test]
    fn without_a_witness_a_restart_of_the_survivors_daemon_does_not_hang_its_guest() {
        let cluster = formed(2, false);
        let mut monitor = GuestMonitor::create_guest(&cluster, "node02");
        let start = Moment::now();
        cluster.kill("node01").unwrap();
        cluster.at("node02").kill_daemon().unwrap();
        cluster.at("node02").kill_disks().unwrap();
        assert_never_paused(&monitor, "node02", start);
        cluster.start("node01").unwrap();
        eventually("the Raft log records that node01's replica is outdated", || {
            cluster.run("node01", "cardume why vm1").stdout.contains("its replica on node01 fell out of sync")
        });
        cluster.wait_for_sync("node01");
        monitor.assert_sound();
        drop(monitor);
        cluster.stop_and_compare("node01", "vm1");
    }
}
