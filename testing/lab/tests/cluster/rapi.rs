//! Tests RAPI with Ganeti's own client.

use std::time::Duration;

use crate::power::{install_power_cycle_agent, is_off};
use crate::support::*;

/// The client's requests and expected results.
const SCRIPT: &str = include_str!("../rapi_client.py");

#[test]
fn ganetis_client_works_unchanged() {
    let cluster = up(2, true);
    let init = ["--master-netdev=br0", "--enabled-hypervisors=fake", "--lease=5000"];
    cluster.form(&init).unwrap();
    for node in ["node01", "node02", "witness"] {
        cluster.ok(node, "echo 'correct horse' | cardume rapi-user tester --role admin");
    }
    cluster.ok("node01", &format!("{ADD_FAKE} -t file -s 8m --no-install -n node01 lost"));
    cluster.ok("node01", "rm /srv/ganeti/file-storage/lost/*.disk0");
    install_power_cycle_agent(&cluster, "node02");
    // This job uses no node and takes no locks, so it affects nothing else.
    let delay = cluster.submit("gnt-debug delay --submit --no-locks 3600");
    let ca = std::fs::read_to_string(cluster.at("node01").state_dir().join("identity/ca.crt")).unwrap();

    let client = cluster.client().unwrap().command(["/usr/bin/python3", "-"]).input(SCRIPT);
    let client =
        client.env("CA", ca).env("DELAY", delay).env("RAPI_USER", "tester").env("RAPI_PASSWORD", "correct horse");
    let output = client.timeout(Duration::from_secs(240)).output().unwrap();
    assert!(output.status.success(), "{}{}", output.stdout, output.stderr);
    println!("{}", output.stdout);
    assert!(is_off(&cluster, "node02"));

    let log = cluster.daemon_log("node02");
    let is_audited = |line: &str| ["audit", "tester", "INSTANCE_REMOVE(vm1)"].iter().all(|word| line.contains(word));
    assert!(log.lines().any(is_audited), "{log}");
}
