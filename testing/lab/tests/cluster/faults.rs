//! Faults of the host are reported with their cause.

use std::fs;
use std::time::Duration;

use lab::{DiskFault, DiskFaults};

use crate::support::*;

const INIT: &str = "gnt-cluster init --master-netdev=br0 --enabled-hypervisors=fake cluster01";

#[test]
fn a_taken_port_a_damaged_store_and_a_full_disk_are_named() {
    let cluster = up(1, false);
    let log = || cluster.daemon_log("node01");

    // The port is in use: init leaves nothing behind and can be repeated.
    let mut listener = cluster.at("node01").command(["socat", "-d", "-d", "TCP-LISTEN:5081", "STDOUT"]).pty().unwrap();
    listener.read_until("listening on", WAIT_TIMEOUT).unwrap();
    cluster.fails(INIT, &["cannot listen on 0.0.0.0:5081", "port 5081 is taken by another process"]);
    cluster.refused("node01", "gnt-cluster info", 5, &["This node is not part of a cluster yet"]);
    drop(listener);
    cluster.ok("node01", INIT);
    cluster.ok("node01", "gnt-debug delay 0");

    // The Raft log store is corrupt: the daemon refuses to start, and names the file and the remedy.
    let store = cluster.at("node01").state_dir().join("raft/raft.redb");
    // Rename, do not copy: the daemon still writes to the file, and its successor may start while it is restored.
    let good = store.with_extension("good");
    fs::rename(&store, &good).unwrap();
    fs::write(&store, vec![0x5a; 100_000]).unwrap();
    cluster.at("node01").kill_daemon().unwrap();
    eventually("the damage is in the log", || log().contains("/var/lib/cardume/raft/raft.redb is damaged"));
    let output = cluster.run("node01", "gnt-cluster info");
    assert_eq!(output.code(), 1, "{}", output.stderr);
    assert!(output.stderr.contains("daemon does not answer"), "{}", output.stderr);
    fs::rename(&good, &store).unwrap();
    cluster.wait_for_master("node01");
    cluster.ok("node01", "gnt-debug delay 0");
    cluster.ok("node01", "gnt-cluster destroy --yes-do-it");

    // The disk is full: nothing is acknowledged that is not stored, and the cluster recovers once there is space.
    cluster.ok("node01", "mount -t tmpfs -o size=2m none /var/lib/cardume");
    cluster.at("node01").kill_daemon().unwrap();
    eventually("the daemon is back", || cluster.run("node01", "gnt-cluster getmaster").code() == 5);
    cluster.ok("node01", INIT);
    cluster.ok("node01", "dd if=/dev/zero of=/var/lib/cardume/ballast bs=4k 2>/dev/null; true");
    let full = cluster.run("node01", "for n in $(seq 100); do gnt-debug delay 0 || exit; done");
    // The outcome of the job in progress is unknown; after that there is no master.
    assert!([1, 11].contains(&full.code()) && full.stderr.contains("No space left on device"), "{}", full.stderr);
    assert!(log().contains("can't write /var/lib/cardume/raft/raft.redb"));
    cluster.ok("node01", "rm /var/lib/cardume/ballast");
    // The daemon has exited, and its guard restarts it.
    cluster.wait_for_master("node01");
    cluster.ok("node01", "gnt-debug delay 0");
}

#[test]
fn an_installation_that_runs_out_of_space_leaves_no_instance() {
    let cluster = formed(1, false);
    let before = cluster.configuration("node01");
    // The OS is assembled in /tmp before it is written to the disk.
    cluster.ok("node01", "mount -o remount,size=64k /tmp");
    cluster.fails(&format!("{ADD} -n node01 vm1"), &["Failure", "No space left on device"]);
    assert_eq!(cluster.configuration("node01"), before);
    cluster.assert_healthy("node01");
    cluster.ok("node01", "mount -o remount,size=100m /tmp");
    cluster.ok("node01", &format!("{ADD} -n node01 vm1"));
    cluster.assert_healthy("node01");
}

/// A master with a slow disk delays everything. It steps down, unless the others elect a new master first.
#[test]
fn a_master_with_a_slow_raft_log_steps_down() {
    let cluster = formed_with_faulty_disks(2, true);
    assert_eq!(cluster.master("witness"), "node01");
    let slow = DiskFaults { sync: Some(DiskFault::Slow(Duration::from_millis(1500))), ..DiskFaults::default() };
    cluster.set_disk("node01", slow).unwrap();
    eventually("node02 is master", || {
        // Generate Raft log writes. The job may fail while the master changes.
        cluster.run("witness", "gnt-debug delay 0");
        cluster.master("witness") == "node02"
    });
    cluster.set_disk("node01", DiskFaults::default()).unwrap();
    cluster.ok("witness", "gnt-debug delay 0");
    cluster.assert_healthy("witness");
}
