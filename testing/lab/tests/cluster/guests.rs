//! Guests and the master IP survive daemon and master failures.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::support::*;

/// The number of guest responses to wait for between two faults.
const ANSWERS: usize = 10;

#[test]
fn a_guest_outlives_its_daemon_and_the_master_ip_is_never_on_two_nodes() {
    let cluster = formed(2, true);
    let watch = MasterIpWatch::start(&cluster);
    eventually("the address is on the master", || watch.holders() == ["node01"]);
    cluster.ok("node01", &format!("{ADD} --net 0:ip=10.0.0.10 -n node01 vm1"));
    let guest = cluster.probe(ANSWERS);

    // Kill the guest's daemon, first while it is the master and then while it is not.
    for master in ["node01", "node02"] {
        if cluster.master("node01") != master {
            cluster.ok(master, "gnt-cluster master-failover");
            eventually("the address has followed", || watch.holders() == [master]);
        }
        let before = cluster.at("node01").daemon_pid().unwrap();
        cluster.at("node01").kill_daemon().unwrap();
        cluster.wait_for_master("node01");
        assert_ne!(cluster.at("node01").daemon_pid().unwrap(), before);
        assert_eq!(cluster.status_of("node01", "vm1").as_deref(), Some("running"));
        guest.wait(ANSWERS, WAIT_TIMEOUT).unwrap();
    }

    // The console works through another node's daemon, after the guest's own daemon was replaced.
    let mut console = cluster.at("node02").command(["gnt-instance", "console", "vm1"]).pty().unwrap();
    console.read_until("Connected to the console", WAIT_TIMEOUT).unwrap();
    console.write(b"echo $((6 * 7))-\n").unwrap();
    console.read_until("42-", WAIT_TIMEOUT).unwrap();
    console.write(b"\x1d").unwrap();
    assert!(console.finish(WAIT_TIMEOUT).unwrap().0.success());

    let history = guest.finish();
    assert_eq!(history.violation(), None);
    println!("{} answers, longest gap {:?}", history.0.len(), history.longest_gap());

    // The master is killed, with no chance to release the master IP.
    cluster.ok("node02", "gnt-instance shutdown --timeout=0 vm1");
    let master = cluster.master("witness");
    let other = other_node(&master);
    cluster.kill(&master).unwrap();
    eventually("the address is on the node that is left", || watch.holders() == [other]);
    cluster.start(&master).unwrap();
    cluster.wait_for_master(&master);
    eventually("the address stays where the master is", || watch.holders() == [cluster.master("witness")]);
    assert!(!watch.finish(), "two nodes had the master IP at the same time");
}

#[test]
fn an_idle_sole_voter_keeps_the_master_ip() {
    let cluster = formed(1, false);
    let watch = MasterIpWatch::start(&cluster);
    eventually("the address is on the master", || watch.holders() == ["node01"]);
    // Longer than a master without followers would keep the master IP.
    let end = Instant::now() + Duration::from_secs(4);
    while Instant::now() < end {
        assert_eq!(watch.holders(), ["node01"]);
        thread::sleep(Duration::from_millis(20));
    }
}

/// Continuously checks which nodes have the master IP.
struct MasterIpWatch<'a> {
    cluster: &'a Cluster,
    twice: Arc<AtomicBool>,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

/// Returns whether the network namespace of this process has the master IP.
fn has_master_ip(pid: i32) -> bool {
    fs::read_to_string(format!("/proc/{pid}/net/fib_trie")).is_ok_and(|trie| trie.contains("10.0.0.20\n"))
}

impl<'a> MasterIpWatch<'a> {
    fn start(cluster: &'a Cluster) -> Self {
        let (twice, stop) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
        // The witness can't be master, and a one-node cluster has no node02.
        let nodes = ["node01", "node02"].map(|name| cluster.node(name).ok());
        let (seen, end) = (Arc::clone(&twice), Arc::clone(&stop));
        let thread = thread::spawn(move || {
            while !end.load(Ordering::Relaxed) {
                let [one, two] =
                    nodes.each_ref().map(|node| node.as_ref().and_then(|node| node.pid().ok()).unwrap_or(-1));
                // The checks are sequential: both had it at once if the first has it before and after the second.
                if has_master_ip(one) && has_master_ip(two) && has_master_ip(one) {
                    seen.store(true, Ordering::Relaxed);
                }
                thread::sleep(Duration::from_millis(2));
            }
        });
        Self { cluster, twice, stop, thread: Some(thread) }
    }

    fn holders(&self) -> Vec<&'static str> {
        let has = |name: &&str| self.cluster.node(name).is_ok_and(|node| node.pid().is_ok_and(has_master_ip));
        ["node01", "node02", "witness"].into_iter().filter(has).collect()
    }

    /// Returns whether the master IP was ever on two nodes.
    fn finish(mut self) -> bool {
        self.stop_thread();
        self.twice.load(Ordering::Relaxed)
    }

    fn stop_thread(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl Drop for MasterIpWatch<'_> {
    fn drop(&mut self) {
        self.stop_thread();
    }
}

mod long {
    use super::*;

    #[test]
    fn a_ballooned_guest_migrates_and_grows_again() {
        let cluster = formed(2, false);
        let has =
            |mib| eventually("the balloon has its size", || cluster.table("node01", "instance", "oper_ram") == [[mib]]);
        cluster.ok("node01", &format!("{ADD_MIRRORED} -n node01:node02 vm1"));
        cluster.fails("gnt-instance modify -m 120 vm1", &["between 128 and 128 MiB"]);
        cluster.fails("gnt-instance modify -B maxmem=256 -m 200 vm1", &["after its next start"]);
        cluster.ok("node01", "gnt-instance modify -B minmem=96 -m 120 vm1");
        has("120");
        cluster.ok("node01", "gnt-instance migrate -f vm1");
        has("120");
        cluster.ok("node01", "gnt-instance modify -m 128 vm1");
        has("128");
    }
}
