//! The OpenAPI document describes the real replies, and a client can be generated from it.

use crate::support::*;

/// A cluster with an object of most kinds, and the user `tester`.
fn populated() -> Cluster {
    let cluster = formed(2, true);
    cluster.ok("node01", "echo 'correct horse' | cardume user add tester --role admin");
    for line in [
        "network add --network 10.7.0.0/24 --gateway 10.7.0.1 lan",
        "network connect lan",
        "instance add -H fake -o noop --no-name-check --no-ip-check -t drbd -s 4m -n node01:node02 --tags web \
         --net 0:ip=pool,network=lan vm1",
        "service add --address 10.0.0.40:80 --backends web web",
        "firewall add --rule 'in allow tcp 80' open",
        "rule set --apart web",
        "filter add",
        "alert add --command /bin/true quiet",
        "token create tester laptop",
        "user add --no-password --role none student",
        "user grant --role operate --instance vm1 student",
        "user-group add --member student class",
        "user-group grant --role read --tag web --expires 90d class",
        "project add --networks lan --members student --max-instances 3 --ends 2099-01-01 class",
        "project assign --member student vm1 class",
        "snapshot create vm1 monday",
        "backup target add --key-file /run/cardume/key --generate-key --node node01 local /var/log/cardume/backups",
        "backup schedule set --every 1d nightly",
        "backup run vm1",
    ] {
        cluster.ok("node01", &format!("cardume {line}"));
    }
    cluster.ok(
        "node01",
        "head -c 1048576 /dev/urandom >/run/cardume/disk.raw && cardume image add --name disk /run/cardume/disk.raw",
    );
    cluster
}

/// Runs a Python program on the client.
fn run(cluster: &Cluster, python: &str, program: &str) {
    let ca = cluster.at("node01").state_dir().join("identity/ca.crt");
    let client = cluster.client().unwrap().command([python, "-"]).input(program);
    let output = client.env("CA", std::fs::read_to_string(ca).unwrap()).timeout(WAIT_TIMEOUT).output().unwrap();
    assert!(output.status.success(), "{}{}", output.stdout, output.stderr);
}

#[test]
fn real_replies_have_their_schemas() {
    run(&populated(), "/usr/bin/python3", include_str!("../openapi_replies.py"));
}

mod long {
    #[test]
    fn a_generated_client_creates_backs_up_and_removes_an_instance() {
        let python = "/var/cache/cardume/openapi-client/bin/python";
        super::run(&super::populated(), python, include_str!("../openapi_client.py"));
    }
}
