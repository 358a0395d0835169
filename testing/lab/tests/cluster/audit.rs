//! The audit trail on a real cluster: what it records, who reads it, and what it survives.

use protocol::audit::{AuditPage, Kind, Outcome, Record};
use serde_json::json;

use crate::support::*;

const DIRECTORY: &str = "/var/lib/cardume/audit";

fn records(cluster: &Cluster, node: &str, options: &str) -> Vec<Record> {
    let lines = cluster.ok(node, &format!("cardume audit --json --since 30d {options}"));
    lines.lines().rev().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Returns `USER OUTCOME ACTION` of each record, the oldest first.
fn lines(cluster: &Cluster, node: &str, options: &str) -> Vec<String> {
    let line = |it: &Record| format!("{} {} {}", it.user, it.outcome.as_str(), it.action);
    records(cluster, node, options).iter().map(line).collect()
}

/// Sends a request to node02's remote API, and returns the status and the body.
fn curl(cluster: &Cluster, options: &str, path: &str) -> (u16, String) {
    let curl = "curl -sk --noproxy '*' -w '%{http_code}' -H 'Content-Type: application/json'";
    let mut body = cluster.ok("node02", &format!("{curl} {options} 'https://127.0.0.1:5080{path}'"));
    (body.split_off(body.len() - 3).parse().unwrap(), body)
}

#[test]
fn changes_and_sign_ins_are_recorded_for_admins_without_secrets() {
    let cluster = form_with_defaults(up(2, true), &["--lease=10000"]);
    let run = |line: &str| cluster.ok("node01", line);
    run("echo hush-password | cardume user add alice --role admin");
    run("echo hush-password | cardume user add bob --role operate");
    let token = run("cardume token create alice ci");
    let alice = format!("-H 'Authorization: Bearer {}'", token.trim());
    run(&format!("{ADD_FAKE} -t diskless --no-install --no-start -n node01 old"));
    run("cardume instance rename --no-name-check --no-ip-check old new");
    run("cardume cluster command echo hush-command");
    run("cardume alert add --webhook http://127.0.0.1:9/hush-url pager");
    assert_eq!(curl(&cluster, &format!("{alice} -X DELETE"), "/2/alerts/targets/pager?reason=noisy").0, 200);
    assert_eq!(curl(&cluster, "-u bob:hush-password -X DELETE", "/2/instances/new").0, 403);
    let (status, job) = curl(&cluster, &format!("{alice} -X DELETE"), "/2/instances/new");
    assert_eq!(status, 200, "{job}");
    run(&format!("cardume job wait {}", job.trim()));
    for (user, password, status) in [("bob", "hush-wrong", 401), ("hush-name", "x", 401), ("bob", "hush-password", 200)]
    {
        let body = format!("-d '{}'", json!({"user": user, "password": password}));
        assert_eq!(curl(&cluster, &body, "/2/session").0, status);
    }

    let of_instance = [
        "root success INSTANCE_CREATE(old)",
        "root success INSTANCE_RENAME(old)",
        "rapi:bob refused DELETE /2/instances/new",
        "rapi:alice success INSTANCE_REMOVE(new)",
    ];
    let sign_ins = ["rapi:bob refused sign in", "unknown refused sign in", "rapi:bob success user bob: signed in"];
    for node in ["node01", "node02"] {
        assert_eq!(lines(&cluster, node, "--object old"), of_instance);
        assert_eq!(lines(&cluster, node, "--object new"), of_instance);
        assert_eq!(lines(&cluster, node, "--kind sign_in"), sign_ins);
        assert_eq!(cluster.run(node, &format!("grep -rl -e hush- -e {} {DIRECTORY}", token.trim())).stdout, "");
    }
    let [alert, removal] = records(&cluster, "node01", "--user alice").try_into().unwrap();
    assert_eq!((alert.kind, alert.outcome, alert.reason.as_deref()), (Kind::Request, Outcome::Success, Some("noisy")));
    let origin = json!({"node": "node02", "address": "127.0.0.1", "token": "ci"});
    assert_eq!(json!([alert.origin, removal.origin]), json!([origin, origin]));
    assert!(run("cardume instance history new").contains("INSTANCE_REMOVE(new)"));

    let page = |query: &str| {
        let (status, body) = curl(&cluster, &alice, &format!("/2/audit?user=alice&since=1d&limit=1{query}"));
        assert_eq!(status, 200, "{body}");
        serde_json::from_str::<AuditPage>(&body).unwrap()
    };
    let first = page("");
    let second = page(&format!("&before={}", first.next.unwrap()));
    assert_eq!(([first.records, second.records].concat(), second.next), (vec![removal, alert], None));
    assert_eq!(curl(&cluster, "-u bob:hush-password", "/2/audit").0, 403);
    cluster.refused("witness", "cardume audit", 1, &["Run this on a server"]);
    assert!(!cluster.at("witness").state_dir().join("audit").exists());

    let (status, body) = curl(&cluster, &format!(r#"{alice} -X PUT -d '{{"audit_days": 7}}'"#), "/2/modify");
    assert!(status != 200 || !cluster.run("node01", &format!("cardume job wait {}", body.trim())).status.success());
    cluster.fails("cardume cluster modify --audit-days=1", &["7 to 3660 days"]);
    assert_eq!(page("").retention_days, 365);
    cluster.refused("node01", "setsid -w cardume cluster modify --audit-days=30", 13, &["will be deleted"]);
    run("cardume cluster modify -f --audit-days=30");
    assert_eq!(page("").retention_days, 30);
}

#[test]
fn the_trail_survives_a_full_disk_and_the_loss_of_each_copy() {
    let cluster = up(2, true);
    // This copy is lost with the node's power.
    cluster.ok("node01", &format!("mkdir -p {DIRECTORY} && mount -t tmpfs -o size=96m audit {DIRECTORY}"));
    let cluster = form(cluster, &["--lease=3000"]);
    let add = |node: &str, user: &str| cluster.ok(node, &format!("cardume user add {user} --no-password"));
    let users = |node: &str| -> Vec<String> {
        let added = records(&cluster, node, "--kind user").into_iter().filter(|it| it.outcome == Outcome::Success);
        added.map(|record| record.objects[0].name.clone()).collect()
    };
    let is_failing = || cluster.run("node01", "cardume status --json").stdout.contains("audit_failing");
    add("witness", "first");

    cluster.ok("node01", &format!("fallocate -l 64m {DIRECTORY}/filler"));
    add("node01", "second");
    eventually("the full disk is reported", is_failing);
    assert_eq!(users("node01"), ["first", "second"]);
    cluster.ok("node01", &format!("rm {DIRECTORY}/filler"));
    eventually("the disk is written again", || !is_failing());

    add("node01", "third");
    cluster.kill("node01").unwrap();
    cluster.wait_for_master("node02");
    add("node02", "fourth");
    let all = ["first", "second", "third", "fourth"];
    assert_eq!(users("node02"), all);
    assert!(cluster.run("node02", "cardume audit").stderr.contains("Records that only node01 has are missing"));

    cluster.start("node01").unwrap();
    eventually("node01 has a whole copy again", || {
        let output = cluster.run("node01", "cardume audit");
        output.status.success() && output.stderr.is_empty()
    });
    cluster.kill("node02").unwrap();
    assert_eq!(users("node01"), all);
    let of_cluster = records(&cluster, "node01", "--kind cluster --object node02");
    assert!(!of_cluster.is_empty(), "the change of master is missing");
}
