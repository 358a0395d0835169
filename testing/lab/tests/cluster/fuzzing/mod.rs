//! No request takes the cluster down, whether mutated or as large as the limits allow.

mod flood;
mod requests;

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;

use fuzzer::Mutator;
use lab::{Api, Node};
use protocol::upgrade::{StateCheck, UpgradeStatus};
use protocol::wire::Request;

use crate::http::User;
use crate::support::*;
use requests::Generator;

const NODES: [&str; 3] = ["node01", "node02", "witness"];

/// The data size limit of a daemon, in bytes. Beyond it, an allocation fails and the daemon aborts.
const MEMORY_CAP: usize = 1 << 30;

/// A larger request may have its connection closed while it is being sent, which can lose the error response.
const MAX_ANSWERED_SIZE: usize = 16 << 10;

/// A lab's daemons, limited to [`MEMORY_CAP`] and observed from the time of creation.
struct Daemons(Vec<(Node, i32, usize)>);

impl Daemons {
    fn watch(cluster: &Cluster) -> Self {
        let watch = |node: Node| {
            let pid = node.daemon_pid().unwrap().expect("a daemon");
            let capped =
                Command::new("prlimit").args([format!("--pid={pid}"), format!("--data={MEMORY_CAP}")]).status();
            assert!(capped.unwrap().success());
            let logged = fs::read(node.daemon_log()).unwrap().len();
            (node, pid, logged)
        };
        Self(NODES.map(|name| watch(cluster.at(name))).into())
    }

    /// Asserts that no daemon was replaced or panicked, and that no lease expired.
    #[track_caller]
    fn assert_undisturbed(&self) {
        for (node, pid, logged) in &self.0 {
            let log = fs::read(node.daemon_log()).unwrap();
            let log = String::from_utf8_lossy(&log[*logged..]);
            let lines: Vec<&str> = log.lines().collect();
            let signs = ["panicked at", "memory allocation of", "not responding; killing", "has no lease any more"];
            let is_bad = |at: &usize| signs.iter().any(|sign| lines[*at].contains(sign));
            let with_next = |at: usize| format!("{:.300}\n{:.300}\n", lines[at], lines.get(at + 1).unwrap_or(&""));
            let bad: String = (0..lines.len()).filter(is_bad).take(20).map(with_next).collect();
            assert!(bad.is_empty(), "in the log of {}:\n{bad}", node.name);
            assert_eq!(node.daemon_pid().unwrap(), Some(*pid), "the daemon of {} was replaced", node.name);
        }
    }
}

/// Asserts that the cluster commits a job and that all nodes then have the same state.
#[track_caller]
fn assert_commits_and_agrees(cluster: &Cluster) {
    eventually("a job is committed and done", || cluster.run("node01", "gnt-debug delay 0").status.success());
    eventually("all nodes have compared their states", || {
        // `verify` appends the checkpoint whose hashes the status compares. Its findings do not matter here.
        if !cluster.run("node01", "gnt-cluster verify").stdout.contains("Hooks Results") {
            return false;
        }
        let status = Api::of(&cluster.at("node01")).unwrap().call::<UpgradeStatus>(&Request::UpgradeStatus);
        let Ok(UpgradeStatus { nodes, .. }) = status else { return false };
        assert!(nodes.iter().all(|node| matches!(node.state, StateCheck::Same | StateCheck::Unknown)), "{nodes:#?}");
        nodes.iter().filter(|node| node.state == StateCheck::Same).count() == NODES.len()
    });
    for node in NODES {
        assert!(!cluster.daemon_log(node).contains("state was replaced"), "the state of {node} was repaired");
    }
}

/// Returns the commands that create the requests' objects. An earlier batch may remove, rename or prevent them.
fn objects() -> [String; 4] {
    [
        format!("{ADD_FAKE} --ignore-ipolicy -t drbd -s 16m -n node01:node02 vm1"),
        format!("{ADD_FAKE} --ignore-ipolicy -t file -s 16m --no-start -n node02 vm2"),
        "gnt-network add --network=10.0.0.0/24 lan".into(),
        "gnt-group add spare".into(),
    ]
}

fn send_batches(batches: usize, requests: usize) {
    let cluster = up(2, true);
    cluster.form(&["--master-netdev=br0", "--enabled-hypervisors=fake", "--lease=5000"]).unwrap();
    let (admin, servers) = (User::with_role(&cluster, "admin"), [cluster.at("node01"), cluster.at("node02")]);
    let document = cluster.ok("node01", "curl -fsSk https://127.0.0.1:5080/2/openapi.json");
    let (generator, mut mutator) = (Generator::new(&serde_json::from_str(&document).unwrap()), Mutator::new(seed()));
    // More than a reader may send.
    mutator.growth = 512 << 10;
    let mut statuses: BTreeMap<u16, usize> = BTreeMap::new();

    for batch in 0..batches {
        for line in objects() {
            assert!(cluster.run("node01", &line).status.success() || batch > 0, "{line}");
        }
        let daemons = Daemons::watch(&cluster);
        let mut deepest = generator.deepest(&mut mutator);
        for number in 0..deepest.len() + requests {
            let (node, is_local) = (mutator.pick(&servers), !deepest.is_empty() || mutator.once_in(2));
            let generate = if is_local { Generator::local } else { Generator::remote };
            let request = deepest.pop().unwrap_or_else(|| generate(&generator, &mut mutator));
            match if is_local { request.send_locally(node) } else { admin.send(node, &request) } {
                // 501 is the status for Ganeti features that Cardume lacks.
                Ok((status @ (200 | 400..=499 | 501), _)) => *statuses.entry(status).or_default() += 1,
                Err(error) if request.size() > MAX_ANSWERED_SIZE && error.kind() != std::io::ErrorKind::WouldBlock => {}
                response => {
                    daemons.assert_undisturbed();
                    panic!("batch {batch}, request {number}: {}\n{response:?}", request.summary());
                }
            }
        }
        daemons.assert_undisturbed();
        cluster.wait_for_jobs("node01");
        assert_commits_and_agrees(&cluster);
        daemons.assert_undisturbed();

        // Make each daemon reload its store.
        NODES.iter().for_each(|node| cluster.at(node).kill_daemon().unwrap());
        assert_commits_and_agrees(&cluster);
    }

    // The test would prove little if all mutations failed the first check.
    let jobs = cluster.table("node01", "job", "status");
    let done = jobs.iter().filter(|job| job[0] == "success").count();
    println!("statuses: {statuses:?}; {done} of {} jobs succeeded", jobs.len());
    assert!(statuses[&200] > requests / 5 && statuses[&400] > requests / 5 && done > requests / 20);
}

#[test]
fn the_cluster_commits_restarts_and_agrees_after_mutated_requests() {
    send_batches(2, 300);
}

mod long {
    #[test]
    fn the_cluster_commits_restarts_and_agrees_after_each_of_many_batches() {
        super::send_batches(8, 800);
    }
}
