//! Quorum survives the loss of one of two networks, elections succeed with slow disks, and the lease can be changed at
//! run time.

use std::fs;
use std::time::{Duration, Instant};

use lab::{Cable, Cut, DiskFault, DiskFaults};

use crate::support::*;

const SERVERS: [&str; 2] = ["node01", "node02"];
const LEASE: Duration = Duration::from_secs(3);

/// Returns two servers with a direct link and one guest each, and a witness that is only on the public network.
fn with_direct_cable() -> Cluster {
    let cluster = formed_for_failover(2, true);
    cluster.cut("witness", Cable::Replication, Cut::Both).unwrap();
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
    SERVERS.map(|node| log(cluster, node).matches("no lease any more").count())
}

fn log(cluster: &Cluster, node: &str) -> String {
    fs::read_to_string(cluster.at(node).daemon_log()).unwrap()
}

fn places(cluster: &Cluster) -> [Vec<String>; 2] {
    SERVERS.map(|node| cluster.guests(node))
}

fn has_master_ip(cluster: &Cluster, node: &str) -> bool {
    cluster.ok(node, "ip -o address").contains("10.0.0.20/")
}

/// Asserts for this long that jobs succeed from both servers and no guest moves.
fn stays_in_place(cluster: &Cluster, time: Duration) {
    let (since, before) = (Instant::now(), places(cluster));
    while since.elapsed() < time {
        for node in SERVERS {
            cluster.ok(node, "gnt-debug delay 0.5");
        }
        assert_eq!(places(cluster), before);
    }
}

/// Cuts a server's uplink. Its guests and the master role must move to the other server, without any guest being paused
/// or rebooted.
fn loses_uplink(cluster: &Cluster, node: &str, cut: Cut) {
    let (before, other) = (pauses(cluster), crate::vigil::other(node));
    cluster.cut(node, Cable::Public, cut).unwrap();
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
}

#[test]
fn the_switch_goes_away_and_then_only_the_uplink_of_the_master() {
    let cluster = with_direct_cable();
    let before = pauses(&cluster);
    // Drop frames without loss of carrier.
    for node in SERVERS {
        cluster.cut(node, Cable::Public, Cut::Out).unwrap();
    }
    stays_in_place(&cluster, LEASE * 2);
    assert_eq!(pauses(&cluster), before);
    cluster.heal("node02").unwrap();
    loses_uplink(&cluster, "node01", Cut::Out);
}

fn slow_down(cluster: &Cluster, node: &str, fsync_ms: u64) {
    let sync = Some(DiskFault::Slow(Duration::from_millis(fsync_ms)));
    cluster.set_disk(node, DiskFaults { sync, ..DiskFaults::default() }).unwrap();
}

/// Kills the master and waits until its guest is started on the other server.
fn master_dies(cluster: &Cluster) {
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
    cluster.refused("node01", "gnt-cluster modify --lease=499", 1, &["not in range [500, 60000]"]);
    let before = pauses(&cluster);
    let said = cluster.ok("node01", "gnt-cluster modify --lease=3000");
    assert!(said.contains("old lease of 5000 ms") && said.contains("witness: fsync"), "{said}");
    assert!(cluster.ok("node02", "gnt-cluster info").contains("lease: 3000 ms"));
    eventually("the second entry", || log(&cluster, "node01").contains("all leases of the old duration have expired"));
    assert_eq!(pauses(&cluster), before);

    slow_down(&cluster, "witness", 1000);
    let said = cluster.ok("node01", "gnt-cluster verify");
    assert!(said.contains("witness: fsync 1") && said.contains("gnt-cluster modify --lease=1"), "{said}");
    master_dies(&cluster);
    assert!(pauses(&cluster)[1] > before[1], "the warning was not true");
}

mod long {
    use super::*;

    #[test]
    fn each_network_is_lost_alone_in_each_way() {
        let cluster = with_direct_cable();
        let before = pauses(&cluster);
        for (cable, cut) in [(Cable::Replication, Cut::In), (Cable::Public, Cut::Both)] {
            for node in SERVERS {
                cluster.cut(node, cable, cut).unwrap();
            }
            // Longer than a server without an uplink waits before it migrates its guests away.
            stays_in_place(&cluster, Duration::from_secs(20));
            for node in SERVERS {
                cluster.heal(node).unwrap();
            }
            cluster.wait_for_sync("node01");
        }
        assert_eq!(pauses(&cluster), before);
        loses_uplink(&cluster, "node02", Cut::Both);
        cluster.heal("node02").unwrap();
        stays_in_place(&cluster, Duration::from_secs(15));
        loses_uplink(&cluster, "node01", Cut::In);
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
                master_dies(&cluster);
            }
        }
    }

    #[test]
    fn with_the_lease_that_verify_names_no_guest_is_paused() {
        let cluster = formed_with_faulty_disks(2, true);
        add_guests(&cluster);
        slow_down(&cluster, "witness", 1000);
        let said = cluster.ok("node01", "gnt-cluster verify");
        let advice = said.split('\'').find(|part| part.starts_with("gnt-cluster modify")).expect(&said);
        cluster.ok("node01", advice);
        let before = pauses(&cluster)[1];
        master_dies(&cluster);
        assert_eq!(pauses(&cluster)[1], before);
    }
}
