//! Requests that arrive while the master changes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use lab::{Link, LinkFault, Part};
use protocol::events::EventReport;

use crate::support::*;

const SERVERS: [&str; 2] = ["node02", "node01"];
const HANDOVERS: usize = 20;
/// For each client. More jobs would be archived before they are counted.
const MAX_COMMANDS: usize = 500;
/// Longer than the master waits for one read barrier, and a third of what Raft tolerates with the longest lease.
const VOTER_DELAY: Duration = Duration::from_secs(5);

/// Repeats a command on both servers while the master role moves between them. Returns how often it has run.
fn run_during_handovers(cluster: &Cluster, line: &str) -> usize {
    let is_over = &AtomicBool::new(false);
    thread::scope(|scope| {
        let clients = SERVERS.map(|node| {
            scope.spawn(move || {
                let mut count = 0;
                while count < MAX_COMMANDS && !is_over.load(Ordering::Relaxed) {
                    cluster.ok(node, line);
                    count += 1;
                }
                count
            })
        });
        // In a thread, so that the clients also stop after a panic.
        let handovers = scope.spawn(|| {
            for next in SERVERS.into_iter().cycle().take(HANDOVERS) {
                cluster.ok(next, "cardume cluster master-failover");
                eventually("the old master knows the new one", || cluster.master(other_node(next)) == next);
            }
        });
        let outcome = handovers.join();
        is_over.store(true, Ordering::Relaxed);
        outcome.unwrap();
        clients.into_iter().map(|client| client.join().unwrap()).sum()
    })
}

#[test]
fn no_query_fails_during_a_handover() {
    assert!(run_during_handovers(&formed(2, true), "cardume cluster info") > 0);
}

#[test]
fn each_job_that_is_submitted_during_a_handover_is_queued_once() {
    let cluster = formed(2, true);
    let submitted = run_during_handovers(&cluster, "gnt-debug delay --submit 0");
    let jobs = cluster.table("node01", "job", "summary");
    assert_eq!(jobs.iter().filter(|job| job[0].contains("TEST_DELAY")).count(), submitted);
}

#[test]
fn a_request_waits_for_the_slow_election_of_a_long_lease() {
    let cluster = form(up(3, false), &["--lease=30000"]);
    kill_master(&cluster);
    assert!(!cluster.ok("node02", "cardume cluster info").contains("Master node: node01"));
}

#[test]
fn a_master_failover_waits_for_the_election_after_the_master_has_failed() {
    // The long lease lets the command begin before the election.
    let cluster = form(up(3, false), &["--lease=30000"]);
    kill_master(&cluster);
    cluster.ok("node02", "cardume cluster master-failover");
    assert_eq!(cluster.master("node02"), "node02");
}

#[test]
fn a_request_waits_for_voters_that_are_slow_within_a_long_lease() {
    let cluster = form(up(3, false), &["--lease=60000"]);
    let followers = ["node02", "node03"].map(|name| cluster.at(name));
    followers.iter().for_each(|node| node.stop_part(&Part::Daemon).unwrap());
    thread::scope(|scope| {
        let query = scope.spawn(|| cluster.ok("node01", "cardume cluster info"));
        thread::sleep(VOTER_DELAY);
        followers.iter().for_each(|node| node.continue_part(&Part::Daemon).unwrap());
        assert!(query.join().unwrap().contains("Master node: node01"));
    });
}

#[test]
fn a_node_that_lacks_an_event_waits_for_the_election() {
    let cluster = form(up(3, false), &["--lease=30000"]);
    cluster.cut("node02", Link::Both, LinkFault::Both).unwrap();
    cluster.ok("node01", "cardume user add --role read --no-password ana");
    let newest: EventReport = serde_json::from_str(&cluster.ok("node01", "cardume events --json --last 1")).unwrap();
    cluster.kill("node01").unwrap();
    cluster.heal("node02").unwrap();
    let later = cluster.ok("node02", &format!("cardume events --json --after {}", newest.id));
    assert!(!later.contains("reset"), "{later}");
}

/// Kills node01, and waits until node02 has no connection to it, on which a request would have an unknown outcome.
fn kill_master(cluster: &Cluster) {
    cluster.kill("node01").unwrap();
    eventually("the connections are closed", || {
        cluster.ok("node02", "ss -Htn state established dst node01").is_empty()
    });
}
