//! Loss of quorum does not stop guests: exemptions, restarts without the Raft log, long partitions and the grace
//! period.

use lab::{Cable, Cut};

use crate::support::*;
use crate::vigil::{Moment, Vigil};

/// Waits until the node's guard has logged more than `before` lease expiries.
fn wait_for_lapse(cluster: &Cluster, node: &str, before: usize) {
    eventually("the lease has ended", || lapses(cluster, node) > before);
}

pub fn lapses(cluster: &Cluster, node: &str) -> usize {
    std::fs::read_to_string(cluster.at(node).daemon_log()).unwrap().matches("this node has no lease any more").count()
}

#[track_caller]
fn assert_never_paused(vigil: &Vigil<'_>, node: &str, since: Moment) {
    vigil.answers();
    assert_eq!(vigil.runs.so_far().first("vm1", node, false, since.at), None, "the guest was paused");
    assert_eq!(vigil.boots_since(since), 0);
}

#[test]
fn a_guest_runs_on_when_the_master_follows_the_witness_and_its_own_daemon_restarts() {
    let cluster = formed_for_failover(2, true);
    assert_eq!(cluster.ok("node01", "cardume ha set"), "grace: 120 s\nexempt-after: 10 s\n");
    cluster.refused("node01", "cardume ha set --grace 3601", 1, &["not in range [0, 3600]"]);
    assert_eq!(cluster.ok("node02", "cardume ha set --exempt-after 1"), "grace: 120 s\nexempt-after: 1 s\n");
    let mut vigil = Vigil::over_new_guest(&cluster, "node02");

    let begun = Moment::now();
    cluster.kill("witness").unwrap();
    cluster.wait_for_exempt("node01", &["node01", "node02"]);
    let verify = cluster.run("node01", "gnt-cluster verify").stdout;
    assert!(verify.contains("node02 is exempt from its lease during the absence of witness"), "{verify}");
    assert!(cluster.ok("node01", "cardume ha plan node02").contains("there is no automatic failover"));

    let before = lapses(&cluster, "node02");
    cluster.kill("node01").unwrap();
    wait_for_lapse(&cluster, "node02", before);
    vigil.answers();
    cluster.at("node02").kill_daemon().unwrap();
    assert_never_paused(&vigil, "node02", begun);

    for node in ["witness", "node01"] {
        cluster.start(node).unwrap();
    }
    cluster.wait_for_exempt("node02", &[]);
    cluster.wait_for_sync("node02");
    assert_never_paused(&vigil, "node02", begun);
    vigil.is_sound();
    drop(vigil);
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
    cluster.refused("node01", "gnt-instance failover -f vm1", 1, &["--ignore-consistency"]);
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
    let said = cluster.ok("node02", "cardume why node01");
    assert!(said.contains("It is waited for") && !said.contains("was declared dead"), "{said}");
    cluster.ok("node02", "cardume ha set --grace 0");
    eventually("vm1 is taken over", || cluster.guests("node02") == ["vm1"]);
}

mod long {
    use std::time::Duration;

    use super::*;

    /// The guest's node is the last to be reconnected.
    #[test]
    fn a_guest_keeps_its_memory_through_80_seconds_without_a_network() {
        let cluster = formed_for_failover(2, true);
        let mut vigil = Vigil::over_new_guest(&cluster, "node02");
        let cut = Moment::now();
        for node in ["node01", "node02", "witness"] {
            cluster.cut(node, Cable::Both, Cut::Both).unwrap();
        }
        // The length of the outage is the point of the test.
        std::thread::sleep(Duration::from_secs(80));
        assert!(vigil.runs.so_far().first("vm1", "node02", false, cut.at).is_some(), "it was not paused");
        for node in ["node01", "witness"] {
            cluster.heal(node).unwrap();
        }
        cluster.wait_for_exempt("node01", &["node01"]);
        cluster.heal("node02").unwrap();
        vigil.answers();
        assert_eq!((vigil.boots_since(cut), vigil.home().as_deref()), (0, Some("node02")));
        vigil.is_sound();
    }

    #[test]
    fn a_guest_runs_on_when_the_witness_follows_a_dead_server() {
        let cluster = formed_for_failover(2, true);
        let mut vigil = Vigil::over_new_guest(&cluster, "node02");
        let died = Moment::now();
        cluster.kill("node02").unwrap();
        vigil.moved("node01", died);
        cluster.wait_for_exempt("node01", &["node01"]);
        let (begun, before) = (Moment::now(), lapses(&cluster, "node01"));
        cluster.kill("witness").unwrap();
        wait_for_lapse(&cluster, "node01", before);
        assert_never_paused(&vigil, "node01", begun);
        cluster.start("node02").unwrap();
        cluster.wait_for_sync("node01");
        assert_never_paused(&vigil, "node01", begun);
        vigil.is_sound();
    }

    #[test]
    fn without_a_witness_a_restart_of_the_survivors_daemon_does_not_hang_its_guest() {
        let cluster = formed(2, false);
        let mut vigil = Vigil::over_new_guest(&cluster, "node02");
        let begun = Moment::now();
        cluster.kill("node01").unwrap();
        cluster.at("node02").kill_daemon().unwrap();
        assert_never_paused(&vigil, "node02", begun);
        cluster.start("node01").unwrap();
        eventually("the Raft log records that node01's replica is outdated", || {
            cluster.run("node01", "cardume why vm1").stdout.contains("its replica on node01 fell out of sync")
        });
        cluster.wait_for_sync("node01");
        vigil.is_sound();
        drop(vigil);
        cluster.stop_and_compare("node01", "vm1");
    }
}
