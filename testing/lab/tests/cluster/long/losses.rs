//! Power failures that lose unsynced writes: a guest keeps every write that was acknowledged to it, and a
//! snapshot its content.

use std::process::Command;
use std::thread;
use std::time::Duration;

use lab::probe::Continuity;
use lab::torture::STEPS;
use lab::{DiskFault, DiskFaults};
use protocol::disks::DiskReport;
use seeded::Rng;

use crate::migration::{self, wait_for_recovery};
use crate::support::*;

const ANSWERS: usize = 10;

/// The number of power failures, unless `CARDUME_TEST_LOSSES` is set.
const LOSSES: usize = 3;
/// The longest outage. A random one may or may not be long enough for a takeover.
const MAX_OUTAGE_DURATION: Duration = Duration::from_secs(10);
/// The longest time from the kill of a disk process to the power failure.
const MAX_RESTART_DURATION: Duration = Duration::from_millis(500);

/// The workload for the guest's file system: direct writes, and files that are created and removed.
const WORKLOAD_SCRIPT: [&str; 5] = [
    "echo 'cardume-guest work &' >/root/load",
    "echo 'while usleep 50000; do n=$((n+1))' >>/root/load",
    "echo 'cp -r /etc /root/$((n%9))' >>/root/load",
    "echo 'rm -rf /root/$(((n+4)%9)); done' >>/root/load",
    "sync",
];

/// What is in progress when the power fails.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Activity {
    /// The guest is writing to two replicas.
    Writing,
    /// One replica is being resynchronised.
    Resync,
    /// The guest is migrating.
    Migration,
}

const CASES: [Activity; 3] = [Activity::Writing, Activity::Resync, Activity::Migration];

#[test]
fn after_a_loss_of_power_the_guest_has_all_that_it_acknowledged() {
    let losses =
        std::env::var("CARDUME_TEST_LOSSES").map_or(LOSSES, |count| count.parse().expect("a number of losses"));
    let mut rng = Rng::new(seed());
    let cluster = formed_with_faulty_disks(2, true);
    cluster.ok("node01", &format!("{ADD_MIRRORED} --net 0:ip=10.0.0.10 -n node01:node02 vm1"));
    let mut guest = cluster.probe(ANSWERS);
    cluster.in_console("node01", "vm1", &WORKLOAD_SCRIPT.join("\n"), "sync");
    for (number, activity) in (1..=losses).zip(CASES.into_iter().cycle()) {
        let primary = cluster.nodes_running("vm1").remove(0);
        cluster.in_console(&primary, "vm1", "[ -e /run/load ] || sh /root/load >/run/load 2>&1 &", "2>&1 &");
        let snapshot = (number % 2 == 1).then(|| {
            cluster.ok("witness", "cardume snapshot create vm1 before");
            snapshot_checksum(&cluster, &primary)
        });
        wait_for_writes(&cluster, 0);
        let peer = other_node(&primary);
        let nodes = [vec![primary.as_str()], vec![peer], vec![&primary, peer], vec![peer, &primary]];
        let victims = &nodes[rng.below(nodes.len())];
        println!("--- loss {number} of {losses}: {victims:?}, vm1 on {primary}, {activity:?}");
        let cut_power = |rng: &mut Rng| {
            // Half of the failures strike while a disk process restarts, or soon after.
            if let Some(node) = rng.one_of([Some(primary.as_str()), Some(peer), None, None]) {
                cluster.at(node).kill_disks().unwrap();
                thread::sleep(MAX_RESTART_DURATION.mul_f64(rng.fraction()));
            }
            for node in victims {
                cluster.kill_torn(node, rng.below(1 << 30) as u64).unwrap();
            }
            // This sleep is the outage, not a wait for an event.
            thread::sleep(MAX_OUTAGE_DURATION.mul_f64(rng.fraction()));
            for node in victims {
                cluster.start(node).unwrap();
            }
        };
        match activity {
            Activity::Writing => cut_power(&mut rng),
            Activity::Resync => {
                cluster.kill_torn(peer, 0).unwrap();
                wait_for_writes(&cluster, 0);
                // Slow the resync down so that it can be observed.
                let slow = Some(DiskFault::Slow(Duration::from_millis(200)));
                cluster
                    .set_disk(peer, DiskFaults { write: slow, only_replicas: true, ..DiskFaults::default() })
                    .unwrap();
                cluster.start(peer).unwrap();
                eventually("a resync", || {
                    cluster.disk_reports("witness").is_some_and(|it| it.iter().any(is_resyncing))
                });
                cut_power(&mut rng);
                cluster.set_disk(peer, DiskFaults::default()).unwrap();
            }
            Activity::Migration => {
                let step = rng.below(STEPS.len());
                migration::at_step(&cluster, &primary, STEPS[step], || cut_power(&mut rng));
            }
        }
        wait_for_recovery(&cluster);
        guest = assert_no_write_lost(&cluster, guest);
        cluster.wait_for_sync("witness");
        if let Some(before) = snapshot {
            for node in ["node01", "node02"] {
                assert_eq!(snapshot_checksum(&cluster, node), before, "the snapshot on {node}");
            }
            cluster.ok("witness", "cardume snapshot remove -f vm1 before");
        }
    }
    drop(guest);
    cluster.stop_and_compare("witness", "vm1");
    assert_file_systems_clean(&cluster);
    cluster.assert_healthy("witness");
}

/// Asserts that all acknowledged writes are on the guest's disk, and returns a new probe.
#[track_caller]
fn assert_no_write_lost(cluster: &Cluster, guest: Continuity) -> Continuity {
    guest.wait(ANSWERS, WAIT_TIMEOUT).unwrap();
    let history = guest.finish();
    assert_eq!(history.lost_write(), None);
    cluster.assert_on_disk(&cluster.nodes_running("vm1")[0], "vm1", &history);
    cluster.probe(ANSWERS)
}

fn snapshot_checksum(cluster: &Cluster, node: &str) -> String {
    let uri = crate::snapshots::snapshot_uris(cluster, node, "before").remove(0);
    let checksum = cluster.ok(node, &format!("nbdcopy '{uri}' - | cksum"));
    assert!(checksum.ends_with(&format!(" {}\n", 128 << 20)), "not all of it was read: {checksum}");
    checksum
}

/// Returns whether one of the disk's replicas is being resynchronised.
fn is_resyncing(disk: &DiskReport) -> bool {
    disk.replicas.iter().any(|replica| replica.report.as_ref().is_some_and(|report| report.state == "Inconsistent"))
}

/// Asserts that the stopped guest's file system is clean on both nodes.
#[track_caller]
fn assert_file_systems_clean(cluster: &Cluster) {
    for node in ["node01", "node02"] {
        for file in cluster.at(node).replicas().unwrap() {
            let check = Command::new("e2fsck").arg("-fn").arg(&file).output().unwrap();
            assert!(check.status.success(), "{}: {}", file.display(), String::from_utf8_lossy(&check.stdout));
        }
    }
}
