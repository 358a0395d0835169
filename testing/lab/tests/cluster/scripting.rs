//! A script that sets a cluster up can be run twice, and reads JSON from every command.

use serde_json::{Value, json};

use crate::support::*;

const ADD_VM: &str =
    "instance add -H fake -o noop --no-name-check --no-ip-check --no-nics -t drbd -s 4m -n node01:node02";

fn json_of(cluster: &Cluster, line: &str) -> Value {
    let printed = cluster.ok("node01", &format!("cardume {line} --json"));
    serde_json::from_str(&printed).unwrap_or_else(|error| panic!("{line}: {error}: {printed}"))
}

#[test]
fn each_addition_can_be_repeated_and_each_object_is_shown_as_json() {
    let cluster = formed(2, false);
    for node in ["node01", "node02"] {
        cluster.ok(node, "mkdir -p /var/log/cardume/fast && mount -t tmpfs fast /var/log/cardume/fast");
    }
    for line in [
        &format!("{ADD_VM} --tags class vm1"),
        "group add rack",
        "network add --network 10.7.0.0/24 lan",
        "network add --private --network 10.8.0.0/24 backend",
        "pool add --directory /var/log/cardume/fast fast",
        "service add --address 10.0.0.40:80 --backends class web",
        "firewall add open",
        "alert add --command /bin/true quiet",
        "user add --no-password alice",
        "user-group add --member alice staff",
        "token create alice laptop",
        "snapshot create vm1 monday",
        "backup target add --key-file /run/cardume/key --generate-key local /var/log/cardume/backups --node node01",
    ] {
        assert_ne!(json_of(&cluster, &format!("{line} --if-missing")), json!({"exists": true}), "{line}");
        assert_eq!(json_of(&cluster, &format!("{line} --if-missing")), json!({"exists": true}), "{line}");
        if !line.starts_with("backup") {
            cluster.refused("node01", &format!("cardume {line} --json"), 1, &[r#""reason":"name_in_use""#]);
        }
    }
    for _ in 0..2 {
        assert_eq!(json_of(&cluster, "network connect lan")["jobs"][0]["status"], "success");
    }
    for (line, pointer, value) in [
        ("instance info vm1", "/0/values/beparams/vcpus", json!(1)),
        ("instance info --static --tag class", "/0/values/disk.sizes", json!([4])),
        ("instance list-tags vm1", "", json!(["class"])),
        ("node info node02", "/0/values/sinst_cnt", json!(1)),
        ("cluster info", "/values/beparams/default/vcpus", json!(1)),
        ("cluster queue info", "/drain_flag", json!(false)),
        ("group info rack", "/0/values/node_list", json!([])),
        ("network info lan", "/0/network", json!("10.7.0.0/24")),
        ("pool info fast", "/0/name", json!("fast")),
        ("service info web", "/0/name", json!("web")),
        ("snapshot info vm1 monday", "/0/name", json!("monday")),
        ("alert info quiet", "/targets/0/name", json!("quiet")),
        ("backup target info local", "/0/name", json!("local")),
        ("os info noop", "/0/valid", json!(true)),
    ] {
        assert_eq!(json_of(&cluster, line).pointer(pointer), Some(&value), "{line}");
    }
    let warned = cluster.ok("node01", "cardume instance modify -B memory=10t --ignore-ipolicy vm1");
    assert!(warned.contains("can't start on node01"), "{warned}");
}

#[test]
fn a_tag_selects_the_instances_and_a_protected_one_stays() {
    let cluster = formed(2, false);
    for rest in ["--tags class s1", "--tags class s2", "--tags class -B deletion_protection=yes teacher", "other"] {
        cluster.ok("node01", &format!("cardume {ADD_VM} {rest}"));
    }
    let snapshots = json_of(&cluster, "snapshot create --tag class monday");
    assert_eq!(Vec::from_iter(snapshots.as_object().unwrap().keys()), ["s1", "s2", "teacher"]);
    assert_eq!(json_of(&cluster, "instance modify -B vcpus=2 s1 s2")["jobs"].as_array().unwrap().len(), 2);
    cluster.ok("node01", "cardume instance shutdown -f --tag class");
    cluster.refused("node01", "cardume instance remove -f --tag class", 1, &["'teacher' is protected"]);
    let left = cluster.table("node01", "instance", "name,status");
    assert_eq!(left, [["other", "running"], ["teacher", "ADMIN_down"]]);
}
