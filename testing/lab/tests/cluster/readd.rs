//! One of two servers returns with orphaned replicas, at a new address, or reinstalled.

use std::fs;

use crate::support::*;

/// Changes node02's address on its bridge and in every node's hosts file.
fn renumber(cluster: &Cluster, from: &str, to: &str) {
    cluster.ok("node02", &format!("ip address del {from}/24 dev br0 && ip address add {to}/24 dev br0"));
    for node in ["node01", "node02", "witness"] {
        cluster.ok(node, &format!("hosts=$(sed 's/^{from}\\b/{to}/' /etc/hosts) && echo \"$hosts\" >/etc/hosts"));
    }
}

#[test]
fn a_server_loses_its_orphans_changes_its_address_and_is_reinstalled() {
    let cluster = &formed_for_failover(2, true);
    let add = |options: &str| cluster.ok("node01", &format!("{ADD_FAKE} -s 16m {options}"));
    add("-t drbd -n node01:node02 db");
    add("-t drbd -n node01:node02 gone");
    add("-t drbd -n node02:node01 --no-start idle");
    let replicas = || cluster.at("node02").replicas().unwrap();

    cluster.stop("node02").unwrap();
    cluster.ok("node01", "gnt-instance remove -f --ignore-failures gone");
    cluster.start("node02").unwrap();
    cluster.wait_for_master("node02");
    cluster.wait_for_sync("node01");
    let verify = cluster.ok("node01", "gnt-cluster verify --error-codes");
    let orphan = "WARNING:ENODEORPHANLV:node:node02:replica /var/lib/cardume/disks/";
    assert_eq!(verify.matches(orphan).count(), 1, "{verify}");
    assert!(cluster.ok("node01", "cardume disk remove-orphans --dry-run node02").contains("(16 MiB)"));
    assert_eq!(replicas().len(), 3);
    cluster.ok("node01", "cardume disk remove-orphans -f node02");
    let kept = replicas();
    assert_eq!(kept.len(), 2);

    let readd = "gnt-node add --readd";
    cluster.fails(&format!("{readd} --primary-ip=10.0.0.5 node02"), &["already used by node 'node01'"]);
    cluster.fails(&format!("{readd} --primary-ip=10.0.0.66 node02"), &["keeps the address 10.0.0.6."]);
    renumber(cluster, "10.0.0.6", "10.0.0.66");
    let output = cluster.ok("node01", &format!("{readd} node02"));
    assert!(output.contains("has the address 10.0.0.66") && !output.contains("WARNING"), "{output}");
    // The witness has no second network, so its vote proves that Raft uses the new address.
    cluster.ok("node02", "gnt-cluster master-failover");
    cluster.ok("witness", "gnt-cluster redist-conf");
    cluster.ok("node01", "gnt-cluster master-failover");
    cluster.wait_for_sync("node01");
    assert_eq!(replicas(), kept);
    add("-t file -n node02 local");
    cluster.assert_healthy("node01");

    cluster.kill("node02").unwrap();
    let state = cluster.at("node02").state_dir();
    fs::remove_dir_all(&state).and_then(|()| fs::create_dir(&state)).unwrap();
    fs::remove_dir_all(cluster.at("node02").disks_dir().join("local")).unwrap();
    cluster.start("node02").unwrap();
    cluster.wait_for_daemon("node02").unwrap();
    let remove = "gnt-instance remove --ignore-failures local";
    cluster.fails(&format!("{readd} --reinstalled node02"), &["nothing was changed", remove]);
    cluster.ok("node01", &format!("{remove} -f"));
    // The restart has restored the node's original address.
    cluster.add_node("node01", "node02", &["--readd", "--reinstalled", "--primary-ip=10.0.0.6"]).unwrap();
    let rows = cluster.table("node01", "instance", "name,pnode,snodes,status");
    assert_eq!(rows, [["db", "node01", "node02", "running"], ["idle", "node01", "node02", "ADMIN_down"]]);
    assert_eq!(replicas().len(), 2);
    cluster.wait_for_voters("node01", 3).unwrap();
    cluster.ok("node01", "gnt-instance migrate -f db");
}

/// Follows "Rejoining with a damaged store" in `docs/runbooks/daemon-wont-start.md`.
#[test]
fn a_server_with_a_damaged_store_rejoins_without_a_reboot() {
    let cluster = formed_for_failover(2, true);
    let node = cluster.at("node02");
    let add = "gnt-instance add -t drbd -s 16m -o noop -B memory=32 --no-name-check --no-ip-check --no-nics";
    cluster.ok("node01", &format!("{add} -n node02:node01 db"));
    cluster.wait_for_sync("node01");
    cluster.ok("node02", "cd /var/lib/cardume/raft && echo damaged >damaged && mv damaged raft.redb");
    node.kill_daemon().unwrap();
    eventually("db is taken over", || cluster.guests("node01") == ["db"]);
    assert_eq!(cluster.guests("node02"), ["db"]);

    cluster.ok("node02", "mv /var/lib/cardume/identity /run/identity.old");
    node.kill_guard().unwrap();
    cluster.wait_for_daemon("node02").unwrap();
    cluster.add_node("node01", "node02", &["--readd", "--reinstalled"]).unwrap();
    cluster.wait_for_failover_readiness();
    eventually("the paused guest is killed", || cluster.guests("node02").is_empty());

    let log_before = cluster.daemon_log("node02");
    cluster.ok("node01", "cardume disk remove-orphans -f node02 && gnt-instance migrate -f db");
    eventually("the status is OK", || cluster.run("node01", "cardume status").status.success());
    cluster.assert_healthy("node01");
    let log = cluster.daemon_log("node02").split_off(log_before.len());
    assert!(!log.contains("ERROR"), "{log}");
}
