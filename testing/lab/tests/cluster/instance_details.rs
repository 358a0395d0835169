//! Pending changes and notes.

use serde_json::{Value, json};

use crate::support::*;

fn field(cluster: &Cluster, name: &str, instance: &str) -> Value {
    let listed = cluster.ok("node01", &format!("cardume instance list --json -o {name} {instance}"));
    listed.parse::<Value>().unwrap()[0][name].take()
}

#[test]
fn a_change_is_pending_until_the_guest_is_started_with_it() {
    let cluster = formed(2, false);
    cluster.ok("node01", &format!("{ADD_FAKE} -t drbd -s 8m -n node01:node02 --user ana vm1"));
    for (command, pending) in [
        ("instance modify --notes text vm1", json!([])),
        ("instance modify -B memory=256 --user bia vm1", json!(["be/maxmem", "cloud_init"])),
        ("instance migrate -f vm1", json!(["be/maxmem", "cloud_init"])),
        ("instance modify -B memory=128 vm1", json!(["cloud_init"])),
        ("instance reboot vm1", json!([])),
        ("cluster modify -B vcpus=2", json!(["be/vcpus"])),
    ] {
        cluster.ok("node01", &format!("cardume {command}"));
        // A node that is slow to answer leaves the field empty.
        eventually(&format!("{pending} is pending after {command}"), || field(&cluster, "pending", "vm1") == pending);
    }
    eventually("info shows it", || cluster.ok("node01", "cardume instance info vm1").contains("Pending changes"));
    let other = field(&cluster, "uuid", "vm1");
    cluster.fails(&format!("cardume instance grow-disk --uuid {other} vm1 0 8m"), &["not the expected one"]);
}

#[test]
fn notes_are_kept_by_clones_exports_and_backups() {
    let cluster = formed(1, false);
    cluster.ok("node01", &format!("{ADD_FAKE} --no-start -t file -s 4m --notes '- one\n\ntwo' vm1"));
    cluster.fails("cardume instance modify --notes \"$(printf '\\033[2J')\" vm1", &["control character"]);
    cluster.ok(
        "node01",
        "set -e; cardume instance clone vm1 cloned
         cardume backup export -n node01 vm1
         cardume backup import --no-name-check --no-ip-check -n node01 --src-dir vm1 imported
         echo 'a key of some length' >/tmp/key
         cardume backup target add --key-file /tmp/key nas /srv/ganeti/shared-file-storage/nas
         cardume backup run --target nas vm1
         cardume instance modify --notes newer vm1
         cardume backup restore --target nas --as restored vm1
         cardume backup restore --target nas -f vm1",
    );
    for copy in ["cloned", "imported", "restored"] {
        assert_eq!(field(&cluster, "notes", copy), json!(["- one", "", "two"]), "{copy}");
    }
    assert_eq!(field(&cluster, "notes", "vm1"), json!(["newer"]));
}
