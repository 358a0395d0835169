//! A restarted daemon that has applied less of the Raft log than its predecessor (protocol, L9).

use std::cell::RefCell;

use lab::{Link, LinkFault, Part};
use serde_json::Value;

use crate::support::*;
use crate::upgrade::edit_store;

/// Restarts node02's daemon with the commit index of the entry `distance` before the node's death. The index is stored
/// without a sync, so a daemon that is killed on a slow disk can lose it.
fn restart_with_old_commit_index(cluster: &Cluster, distance: usize) {
    let node = cluster.at("node02");
    // The daemon would replace a paused guard, and a running guard would start the next daemon too early.
    node.stop_part(&Part::Daemon).unwrap();
    node.stop_part(&Part::Guard).unwrap();
    node.kill_daemon().unwrap();
    let entries = RefCell::new(Vec::new());
    let collect = |json: &str| {
        entries.borrow_mut().push(json.to_owned());
        json.to_owned()
    };
    edit_store(cluster, "node02", collect, |meta| {
        let entries = entries.borrow();
        let death = entries.iter().position(|json| json.contains(r#""node_dead""#)).unwrap();
        let entry: Value = serde_json::from_str(&entries[death - distance]).unwrap();
        meta.insert("committed", entry["log_id"].to_string().as_bytes()).unwrap();
    });
    node.continue_part(&Part::Guard).unwrap();
}

#[test]
fn a_daemon_whose_state_predates_its_guest_neither_kills_nor_pauses_it() {
    let cluster = formed(2, true);
    cluster.wait_for_failover_readiness();
    cluster.cut("node02", Link::Both, LinkFault::Both).unwrap();
    cluster.wait_for_death("node01", "node02");
    cluster.heal("node02").unwrap();
    eventually("node02 has rejoined", || cluster.daemon_log("node02").matches("started a new generation").count() > 1);
    cluster.wait_for_failover_readiness();
    // Without a kernel, the guest waits in its firmware.
    let add = "cardume instance add -t drbd -s 16m -o noop -B memory=128 -H kvm:kernel_path=,initrd_path=";
    cluster.ok("node01", &format!("{add} -n node02:node01 vm1"));
    let guest = || cluster.at("node02").pid_of(&Part::Guest("vm1".into())).unwrap();
    let (before, logged) = (guest().expect("it runs"), cluster.daemon_log("node02").len());

    // In the first state the node is dead. In the second, its previous generation is still alive.
    for distance in [0, 1] {
        cluster.wait_for_stable_daemons();
        restart_with_old_commit_index(&cluster, distance);
        cluster.wait_for_master("node02");
        cluster.wait_for_stable_daemons();
        let log = cluster.daemon_log("node02").split_off(logged);
        assert_eq!(guest(), Some(before), "{log}");
        assert!(!log.contains("guests are paused"), "{log}");
    }
}
