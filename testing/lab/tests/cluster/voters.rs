//! Quorum survives the loss of one network, elections succeed with slow disks, and the lease changes at run time.

use std::time::{Duration, Instant};

use lab::{DiskFault, DiskFaults, Link, LinkFault};

use crate::support::*;

const SERVERS: [&str; 2] = ["node01", "node02"];
const LEASE_DURATION: Duration = Duration::from_secs(3);

/// Returns two servers with a direct link and one guest each, and a witness that is only on the public network.
fn with_direct_link() -> Cluster {
    let cluster = formed_for_failover(2, true);
    cluster.cut("witness", Link::Replication, LinkFault::Both).unwrap();
    add_guests(&cluster);
    cluster
}

fn add_guests(cluster: &Cluster) {
    cluster.ok("node01", &format!("{ADD_FAKE} -t drbd -s 16m -n node01:node02 vm1"));
    cluster.ok("node01", &format!("{ADD_FAKE} -t drbd -s 16m -n node02:node01 vm2"));
    cluster.wait_for_sync("node01");
}

/// Returns how often each server's lease has expired.
fn pauses(cluster: &Cluster) -> [usize; 2] {
    SERVERS.map(|node| crate::quorum::lease_expiries(cluster, node))
}

fn guests_by_server(cluster: &Cluster) -> [Vec<String>; 2] {
    SERVERS.map(|node| cluster.guests(node))
}

fn has_master_ip(cluster: &Cluster, node: &str) -> bool {
    cluster.ok(node, "ip -o address").contains("10.0.0.20/")
}

/// Asserts for this long that jobs succeed from both servers and no guest moves.
fn assert_stable_for(cluster: &Cluster, time: Duration) {
    let (since, before) = (Instant::now(), guests_by_server(cluster));
    while since.elapsed() < time {
        for node in SERVERS {
            cluster.ok(node, "gnt-debug delay 0.5");
        }
        assert_eq!(guests_by_server(cluster), before);
    }
}

/// Cuts a server's uplink. Its guests and the master role must move to the other one, with no pause or reboot.
fn cut_uplink(cluster: &Cluster, node: &str, cut: LinkFault) {
    let (before, other) = (pauses(cluster), other_node(node));
    cluster.cut(node, Link::Public, cut).unwrap();
    eventually("both guests are on the other server", || {
        cluster.guests(node).is_empty() && cluster.guests(other) == ["vm1", "vm2"]
    });
    eventually("the master IP has moved", || has_master_ip(cluster, other) && !has_master_ip(cluster, node));
    assert_eq!(cluster.master("witness"), other);
    cluster.wait_for_jobs(other);
    let jobs = cluster.table(other, "job", "status,summary");
    assert!(jobs.iter().all(|job| job[0] == "success"), "{jobs:?}");
    assert!(jobs.iter().any(|job| job[1].contains("INSTANCE_MIGRATE")), "{jobs:?}");
    assert!(!cluster.ok(other, &format!("cardume why {node}")).contains("was declared dead"));
    assert_eq!(pauses(cluster), before);
    eventually("balancing leaves the server out", || crate::balancing::plan(cluster, "").skipped_nodes == [node]);
}

#[test]
fn the_switch_goes_away_and_then_only_the_uplink_of_the_master() {
    let cluster = with_direct_link();
    cluster.ok("node01", "cardume service add --address 10.0.0.80:80 --backends web www");
    let service_addresses = || SERVERS.map(|node| crate::networks::floating(&cluster, node).len());
    let before = pauses(&cluster);
    // Drop frames without loss of carrier.
    for node in SERVERS {
        cluster.cut(node, Link::Public, LinkFault::Out).unwrap();
    }
    assert_stable_for(&cluster, LEASE_DURATION * 2);
    assert_eq!(pauses(&cluster), before);
    assert_eq!(service_addresses(), [1, 0]);
    cluster.heal("node02").unwrap();
    cut_uplink(&cluster, "node01", LinkFault::Out);
    eventually("the service's address has moved", || service_addresses() == [0, 1]);
}

fn slow_down(cluster: &Cluster, node: &str, fsync_ms: u64) {
    let sync = Some(DiskFault::Slow(Duration::from_millis(fsync_ms)));
    cluster.set_disk(node, DiskFaults { sync, ..DiskFaults::default() }).unwrap();
}

/// Kills the master and waits until its guest is started on the other server.
fn kill_master(cluster: &Cluster) {
    assert_eq!(cluster.master("witness"), "node01");
    let died = Instant::now();
    cluster.kill("node01").unwrap();
    eventually("vm1 is taken over", || cluster.status_of("node02", "vm1").as_deref() == Some("running"));
    println!("taken over after {:?}", died.elapsed());
    eventually("node02 has both guests", || cluster.guests("node02") == ["vm1", "vm2"]);
}

#[test]
fn a_slow_witness_is_reported_and_elects_and_the_lease_is_changed() {
    let cluster = formed_with_faulty_disks(2, true);
    add_guests(&cluster);
    cluster.fails("gnt-cluster modify --lease=499", &["not in range [500, 60000]"]);
    let before = pauses(&cluster);
    let output = cluster.ok("node01", "gnt-cluster modify --lease=3000");
    assert!(output.contains("old lease of 5000 ms") && output.contains("witness: fsync"), "{output}");
    assert!(cluster.ok("node02", "gnt-cluster info").contains("lease: 3000 ms"));
    eventually("the second entry", || {
        cluster.daemon_log("node01").contains("all leases of the old duration have expired")
    });
    assert_eq!(pauses(&cluster), before);

    slow_down(&cluster, "witness", 1000);
    let output = cluster.ok("node01", "gnt-cluster verify");
    assert!(output.contains("witness: fsync 1") && output.contains("cardume cluster modify --lease=1"), "{output}");
    kill_master(&cluster);
    assert!(pauses(&cluster)[1] > before[1], "the warning was not true");
}

mod long {
    use super::*;

    /// The master's loops sleep until something changes, so a missed change would never be handled.
    #[test]
    fn each_idle_master_restores_its_ip_arms_nodes_and_hands_over_for_maintenance() {
        let cluster = formed(2, true);
        for node in SERVERS {
            eventually("the master has its IP", || has_master_ip(&cluster, node));
            for _ in 0..2 {
                cluster.ok(node, "cardume ha disarm && cardume ha arm");
                cluster.wait_for_failover_readiness();
                cluster.ok(node, "ip -4 address flush to 10.0.0.20/32");
                eventually("the master IP is restored", || has_master_ip(&cluster, node));
            }
            let other = other_node(node);
            cluster.ok(node, &format!("cardume node maintenance on {node}"));
            eventually("the master IP has moved", || has_master_ip(&cluster, other) && !has_master_ip(&cluster, node));
            cluster.ok(other, &format!("cardume node maintenance off {node}"));
        }
    }

    #[test]
    fn each_network_is_lost_alone_in_each_way() {
        let cluster = with_direct_link();
        let before = pauses(&cluster);
        for (link, cut) in [(Link::Replication, LinkFault::In), (Link::Public, LinkFault::Both)] {
            for node in SERVERS {
                cluster.cut(node, link, cut).unwrap();
            }
            // Longer than a server without an uplink waits before it migrates its guests away.
            assert_stable_for(&cluster, Duration::from_secs(20));
            for node in SERVERS {
                cluster.heal(node).unwrap();
            }
            cluster.wait_for_sync("node01");
        }
        assert_eq!(pauses(&cluster), before);
        cut_uplink(&cluster, "node02", LinkFault::Both);
        cluster.heal("node02").unwrap();
        assert_stable_for(&cluster, Duration::from_secs(15));
        cut_uplink(&cluster, "node01", LinkFault::In);
    }

    /// These tests need the host to themselves: with the default lease, load alone can change the master.
    mod alone {
        use super::*;

        #[test]
        fn the_default_lease_elects_with_a_slow_witness() {
            for fsync_ms in [200, 1000] {
                let cluster = form(up_configured(2, true, |config| config.faulty_disks = true), &[]);
                add_guests(&cluster);
                slow_down(&cluster, "witness", fsync_ms);
                kill_master(&cluster);
            }
        }
    }

    #[test]
    fn with_the_lease_that_verify_names_no_guest_is_paused() {
        let cluster = formed_with_faulty_disks(2, true);
        add_guests(&cluster);
        slow_down(&cluster, "witness", 1000);
        let output = cluster.ok("node01", "gnt-cluster verify");
        let advice = output.split('\'').find(|part| part.starts_with("cardume cluster modify --lease")).expect(&output);
        cluster.ok("node01", advice);
        let before = pauses(&cluster)[1];
        kill_master(&cluster);
        assert_eq!(pauses(&cluster)[1], before);
    }
}
