//! Forced recovery without a majority, also after a wrong claim that a node is off (protocol, 11).

use std::time::Duration;

use lab::{Link, LinkFault};

use crate::support::*;

const ANSWERS: usize = 20;
const FORCE_RECOVERY: &str = "gnt-cluster master-failover --no-voting --off=node02 --yes-do-it";

/// Returns a cluster in which node02 is the master and runs vm1, which is writing.
fn cluster_with_guest_on_master() -> (Cluster, u64) {
    let cluster = formed(2, false);
    let verify = cluster.ok("node01", "gnt-cluster verify");
    assert!(verify.contains("there is no automatic failover: it needs 3 voters and this cluster has 1 voter"));
    cluster.ok("node01", &format!("{ADD_MIRRORED} --net 0:ip=10.0.0.10 -n node02:node01 vm1"));
    let guest = cluster.probe(ANSWERS);
    cluster.ok("node02", "gnt-cluster master-failover");
    let writes = start_workload(&cluster, "node02");
    cluster.wait_for_sync("node02");
    drop(guest);
    (cluster, writes)
}

/// Forces recovery on node01 and fails vm1 over to it.
fn force_recovery(cluster: &Cluster) {
    cluster.ok("node01", FORCE_RECOVERY);
    assert_eq!(cluster.master("node01"), "node01");
    assert_eq!(cluster.status_of("node01", "vm1").as_deref(), Some("ERROR_nodedown"));
    let to_type = "'gnt-node failover --ignore-consistency node02'";
    cluster.fails("gnt-instance failover -f vm1", &["'node02', which has instance 'vm1'", to_type]);
    cluster.ok("node01", "gnt-node failover -f --ignore-consistency node02");
    assert_eq!(cluster.status_of("node01", "vm1").as_deref(), Some("running"));
    cluster.probe(ANSWERS);
}

/// Forces recovery on a node, with the claim that the nodes in `off` are off.
fn recover_alone(cluster: &Cluster, node: &str, off: &str) {
    let alone = format!("gnt-cluster master-failover --no-voting --off={off} --yes-do-it");
    eventually("the node detects its isolation and accepts forced recovery", || {
        cluster.run(node, &alone).status.success()
    });
}

#[test]
fn two_forced_recoveries_stay_separate_and_verify_reports_it() {
    let cluster = formed(2, true);
    cluster.kill("witness").unwrap();
    cluster.cut("node02", Link::Both, LinkFault::Both).unwrap();
    for (node, other) in [("node01", "node02"), ("node02", "node01")] {
        assert_eq!(cluster.run(node, "gnt-cluster master-ping").code(), 1, "on {node}");
        recover_alone(&cluster, node, &format!("{other},witness"));
    }
    cluster.heal("node02").unwrap();
    let finding = "ERROR:ECLUSTERCFG:cluster:cluster01:split brain: node 'node02' has diverged";
    eventually(finding, || cluster.run("node01", "gnt-cluster verify --error-codes").stdout.contains(finding));
    assert_eq!([cluster.master("node01"), cluster.master("node02")], ["node01", "node02"]);
}

mod long {
    use super::*;

    #[test]
    fn forced_recovery_promotes_the_survivor_and_the_dead_node_rejoins() {
        let (cluster, _) = cluster_with_guest_on_master();
        // Forced recovery is refused while the other node responds.
        cluster.fails(FORCE_RECOVERY, &["node02 at its primary address", "node02 at its secondary address"]);
        cluster.kill("node02").unwrap();
        let way_out = ["No master: the last one, 'node02', does not answer", "gnt-cluster master-failover --no-voting"];
        for line in ["gnt-instance list", "gnt-cluster master-failover"] {
            cluster.refused("node01", line, 11, &way_out);
        }
        cluster.fails("gnt-cluster master-failover --no-voting --yes-do-it </dev/null", &["--off=node02"]);
        force_recovery(&cluster);

        cluster.start("node02").unwrap();
        cluster.wait_for_master("node02");
        assert_eq!(cluster.master("node02"), "node01");
        cluster.wait_for_sync("node01");
        assert_eq!(cluster.nodes_running("vm1"), ["node01"]);
        assert!(cluster.ok("node02", "ls /var/lib/cardume").contains("log.1.saved"));
        assert!(cluster.ok("node01", "gnt-cluster verify").contains("this cluster has 1 voter"));
        cluster.stop_and_compare("node01", "vm1");
    }

    /// Its disks are closed, so a lease would only resume its guests and prevent their takeover.
    #[test]
    fn a_node_in_conflict_takes_no_lease_from_the_old_majority() {
        const MAJORITY: [&str; 3] = ["node03", "node04", "node05"];
        let cluster = form(up(5, false), &["--lease=3000"]);
        cluster.wait_for_voters("node01", 5).unwrap();
        cluster.wait_for_arming("node01").unwrap();
        cluster.ok("node01", "cardume ha set --grace 10");
        for node in MAJORITY.into_iter().chain(["node02"]) {
            cluster.cut(node, Link::Both, LinkFault::Both).unwrap();
        }
        recover_alone(&cluster, "node01", "node02,node03,node04,node05");
        cluster.heal("node02").unwrap();
        wait_for_conflict(&cluster, "node02");

        cluster.kill("node01").unwrap();
        MAJORITY.iter().for_each(|node| cluster.heal(node).unwrap());
        cluster.wait_for_death("node03", "node02");
    }

    /// Nobody answers its greeting at its start, and it still remembers its last Raft leader. It must not wait a lease
    /// for its old majority either, which the witness' return would then create.
    #[test]
    fn a_voter_that_boots_without_a_network_rejoins_when_it_is_greeted() {
        const LEASE_DURATION: Duration = Duration::from_secs(30);
        let cluster = form(up(2, true), &[&format!("--lease={}", LEASE_DURATION.as_millis())]);
        cluster.wait_for_failover_readiness();
        ["node02", "witness"].iter().for_each(|node| cluster.kill(node).unwrap());
        recover_alone(&cluster, "node01", "node02,witness");
        cluster.cut("node01", Link::Both, LinkFault::Both).unwrap();
        cluster.start("node02").unwrap();
        cluster.wait_for_status("node02", "its daemon", WAIT_TIMEOUT, |_| true).unwrap();

        cluster.heal("node01").unwrap();
        eventually_within(LEASE_DURATION, "node02 gives up its Raft log", || {
            cluster.ok("node02", "ls /var/lib/cardume").contains("log.1.saved")
        });
        eventually("node02 has rejoined", || cluster.run("node02", "gnt-instance list").status.success());
    }

    #[test]
    fn the_follower_of_a_leader_without_a_quorum_is_in_conflict() {
        let cluster = form(up(5, false), &["--lease=3000"]);
        cluster.wait_for_voters("node01", 5).unwrap();
        cluster.cut("node03", Link::Both, LinkFault::Both).unwrap();
        ["node04", "node05"].iter().for_each(|node| cluster.kill(node).unwrap());
        recover_alone(&cluster, "node03", "node01,node02,node04,node05");
        cluster.heal("node03").unwrap();
        ["node01", "node02"].iter().for_each(|node| wait_for_conflict(&cluster, node));
    }

    /// Follows the runbook "Split brain", and keeps the side that was not recovered.
    #[test]
    fn a_majority_that_outlives_a_forced_recovery_survives_its_restarts() {
        const MAJORITY: [&str; 2] = ["node02", "witness"];
        let cluster = formed(2, true);
        cluster.wait_for_failover_readiness();
        cluster.cut("node01", Link::Both, LinkFault::Both).unwrap();
        cluster.wait_for_death("node02", "node01");
        recover_alone(&cluster, "node01", "node02,witness");
        cluster.heal("node01").unwrap();
        let reports = |node: &str| cluster.daemon_log(node).matches("this peer has diverged").count();
        eventually("the majority reports the split", || MAJORITY.iter().all(|node| reports(node) == 1));
        for node in MAJORITY {
            cluster.at(node).kill_daemon().unwrap();
            eventually("the next daemon reports it too", || reports(node) == 2);
        }

        cluster.stop("node01").unwrap();
        let state_dir = cluster.at("node01").state_dir();
        std::fs::rename(state_dir.join("identity"), state_dir.join("identity.saved")).unwrap();
        cluster.start("node01").unwrap();
        MAJORITY.iter().for_each(|node| cluster.kill(node).unwrap());
        MAJORITY.iter().for_each(|node| cluster.start(node).unwrap());
        eventually("the cluster commits again", || cluster.run("node02", "gnt-debug delay 0").status.success());
        cluster.add_node("node02", "node01", &["--readd", "--reinstalled"]).unwrap();
        cluster.wait_for_failover_readiness();
        assert_eq!(cluster.master("node01"), "node02");
    }

    fn wait_for_conflict(cluster: &Cluster, node: &str) {
        eventually(&format!("{node} learns of the forced recovery"), || {
            let output = cluster.run(node, "gnt-instance list");
            output.code() == 11 && output.stderr.contains("this node has not been off since")
        });
    }

    #[test]
    fn a_node_wrongly_declared_off_stops_and_its_diverged_writes_are_kept() {
        let (cluster, writes) = cluster_with_guest_on_master();
        cluster.cut("node02", Link::Both, LinkFault::Both).unwrap();
        // From node02's side, node01 has failed, and the guest keeps running on one replica.
        eventually("node02 continues with one replica", || {
            let disks = cluster.disk_reports("node02").unwrap_or_default();
            disks.first().is_some_and(|disk| disk.in_sync == ["node02"])
        });
        cluster.ok("node02", "gnt-debug delay 0");
        force_recovery(&cluster);

        cluster.heal("node02").unwrap();
        wait_for_conflict(&cluster, "node02");
        // node02 pauses its guest and leaves the cluster, without disturbing node01.
        let stopped = "for p in /proc/[0-9]*; do grep -q qemu $p/comm && grep -q 'State:.T' $p/status && echo stopped; done; true";
        assert_eq!(cluster.ok("node02", stopped).trim(), "stopped");
        cluster.probe(ANSWERS);
        assert_eq!(cluster.status_of("node01", "vm1").as_deref(), Some("running"));

        // After a restart node02 rejoins, and its diverged data is preserved.
        cluster.kill("node02").unwrap();
        cluster.start("node02").unwrap();
        cluster.wait_for_master("node02");
        assert_eq!(cluster.master("node02"), "node01");
        let kept = "it holds writes that are not part of the disk's history";
        eventually("node02's replica is preserved as diverged", || {
            cluster.ok("node01", "cardume disk status").contains(kept)
        });
        let output = cluster.run("node01", "gnt-cluster verify");
        assert_eq!(output.code(), 1);
        assert!(output.stdout.contains(kept) && output.stdout.contains("log.1.beyond"), "{}", output.stdout);
        let beyond = cluster.ok("node02", "cat /var/lib/cardume/log.1.beyond");
        assert!(beyond.contains("\"outdate\"") && beyond.contains("OP_TEST_DELAY"), "{beyond}");

        // The operator discards the diverged data.
        cluster.ok("node02", "rm /var/lib/cardume/log.1.*");
        cluster.ok("node01", "gnt-instance replace-disks -s vm1");
        cluster.wait_for_sync("node01");
        cluster.in_console("node01", "vm1", "cardume-guest work &", "work &");
        wait_for_writes(&cluster, writes);
        cluster.ok("node01", "gnt-cluster verify");
        cluster.stop_and_compare("node01", "vm1");
    }
}
