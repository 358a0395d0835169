//! Feature levels and the comparison of states, with this build alone: the stores of stopped nodes are edited. The tests with
//! the released program are in `long::upgrade`.

use std::fs;

use redb::{Database, ReadableTable as _, TableDefinition};
use serde_json::{Value, json};

use crate::support::*;

const NODES: [&str; 3] = ["node01", "node02", "witness"];
const LOG: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("log");
const META: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("meta");

/// Replaces a text in the Raft log of a stopped node, and stamps its store with a level.
fn edit_store(cluster: &Cluster, node: &str, (from, to): (&str, &str), stamp: u32) {
    let db = Database::open(cluster.at(node).state_dir().join("raft/raft.redb")).unwrap();
    let txn = db.begin_write().unwrap();
    {
        let mut log = txn.open_table(LOG).unwrap();
        let rows = log.iter().unwrap().map(Result::unwrap);
        let rows = rows.map(|(index, json)| (index.value(), String::from_utf8(json.value().to_vec()).unwrap()));
        let found: Vec<_> = rows.filter(|(_, json)| json.contains(from)).collect();
        assert!(!found.is_empty(), "no entry on {node} has {from}");
        for (index, json) in found {
            log.insert(index, json.replace(from, to).as_bytes()).unwrap();
        }
        txn.open_table(META).unwrap().insert("format", stamp.to_string().as_bytes()).unwrap();
    }
    txn.commit().unwrap();
}

fn start(cluster: &Cluster, nodes: &[&str]) {
    nodes.iter().for_each(|node| cluster.start(node).unwrap());
    nodes.iter().for_each(|node| cluster.wait_for_master(node));
}

fn status(cluster: &Cluster, node: &str) -> Value {
    serde_json::from_str(&cluster.ok(node, "cardume cluster upgrade status --json")).unwrap()
}

/// One key of each node in the status.
fn column(cluster: &Cluster, key: &str) -> Value {
    status(cluster, "node01")["nodes"].as_array().unwrap().iter().map(|node| node[key].clone()).collect()
}

#[test]
fn an_upgrade_is_finished_when_all_nodes_answer_and_no_job_is_in_progress() {
    let cluster = formed(2, true);
    let finish = "cardume cluster upgrade finish";
    assert!(cluster.ok("node02", finish).contains("no upgrade to finish: the cluster is at feature level 4"));

    // As if the released program had founded it.
    for node in NODES {
        cluster.stop(node).unwrap();
        edit_store(&cluster, node, (r#"{"set_level":{"level":4,"stamped":[1]}}"#, r#"{"pause_watcher":null}"#), 1);
    }
    start(&cluster, &NODES[..2]);
    cluster.refused("node02", finish, 1, &["Nothing was changed", "Node witness does not answer"]);
    assert_eq!(column(&cluster, "stamped"), json!([1, 1, null]));

    start(&cluster, &NODES[2..]);
    assert!(cluster.ok("node01", "gnt-cluster verify --error-codes").contains("WARNING:ECLUSTERUPGRADE"));
    let job = cluster.ok("node01", "gnt-debug delay --submit 600").trim().trim_start_matches("JobID: ").to_owned();
    eventually("the job is in progress", || status(&cluster, "node02")["blockers"] != json!([]));
    cluster.refused("node02", finish, 1, &[&format!("Jobs are in progress ({job})")]);
    cluster.ok("node01", &format!("gnt-job cancel --kill --yes-do-it {job}"));
    cluster.wait_for_jobs("node01");
    assert_eq!(column(&cluster, "stamped"), json!([1, 1, 1]));

    eventually("nothing is left to do", || status(&cluster, "witness")["blockers"] == json!([]));
    let said = cluster.ok("witness", "gnt-cluster upgrade status");
    assert!(said.starts_with("Feature level: 1\n") && said.contains("'cardume cluster upgrade finish'"), "{said}");
    assert!(cluster.ok("witness", finish).contains("The upgrade is finished: the cluster is at feature level 4"));
    assert_eq!(column(&cluster, "stamped"), json!([4, 4, 4]));
    assert!(!cluster.ok("node01", "gnt-cluster verify --error-codes").contains("ECLUSTERUPGRADE"));
}

#[test]
fn a_master_whose_state_differs_steps_down_and_gets_the_majoritys() {
    let cluster = formed(2, true);
    cluster.ok("node01", "gnt-cluster add-tags right");
    cluster.ok("node01", "gnt-cluster redist-conf");
    cluster.stop("node02").unwrap();
    edit_store(&cluster, "node02", (r#""add_tags":["right"]"#, r#""add_tags":["wrong"]"#), 2);
    start(&cluster, &["node02"]);
    // No checkpoint has shown it yet; the first comes a minute after a master's election.
    cluster.ok("node02", "gnt-cluster master-failover");
    assert_eq!(cluster.ok("node01", "gnt-cluster list-tags"), "wrong\n");

    // Whatever it says of the moment in which the master changes, its checkpoint does the rest.
    cluster.run("node01", "gnt-cluster verify");
    eventually("the master has stepped down", || cluster.master("witness") == "node01");
    eventually("all states are the same", || column(&cluster, "state") == json!(["same", "same", "same"]));
    eventually("the repair is on record", || {
        cluster.run("node01", "gnt-cluster verify");
        cluster.ok("node01", "cardume why node02").contains("differed from the majority's")
    });

    // The repair is on its disk, and it may be master again.
    cluster.stop("node02").unwrap();
    start(&cluster, &["node02"]);
    cluster.ok("node02", "gnt-cluster master-failover");
    assert_eq!(cluster.ok("node01", "gnt-cluster list-tags"), "right\n");
}

#[test]
fn a_node_that_meets_something_newer_says_so() {
    let cluster = formed(2, true);
    cluster.ok("node01", "gnt-cluster watcher pause 1h");
    cluster.ok("node01", "gnt-cluster redist-conf");
    cluster.stop("node02").unwrap();
    edit_store(&cluster, "node02", (r#"{"pause_watcher":"#, r#"{"teleport":"#), 2);
    cluster.start("node02").unwrap();
    eventually("it says why it follows no more", || {
        let said = cluster.run("node02", "gnt-node list").stderr;
        said.contains("newer version of Cardume") && said.contains("teleport")
    });
    cluster.refused("node02", "gnt-cluster master-failover", 1, &["newer version of Cardume"]);
    let verify = cluster.run("node01", "gnt-cluster verify --error-codes").stdout;
    assert!(verify.contains("ERROR:ENODESTATE:node:node02:the cluster runs a newer version"), "{verify}");

    cluster.stop("node02").unwrap();
    edit_store(&cluster, "node02", (r#"{"teleport":"#, r#"{"pause_watcher":"#), 99);
    cluster.start("node02").unwrap();
    let log = || fs::read_to_string(cluster.at("node02").daemon_log()).unwrap();
    eventually("it says why it does not start", || {
        log().contains("written by a newer version of Cardume (feature level 99")
    });
    assert!(!log().contains("damaged"), "{}", log());
}
