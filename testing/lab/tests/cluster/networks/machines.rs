//! On emulated nodes: Debian's kernel, whose modules load on demand, and the package's systemd unit on node01.

use super::firewall::{Connections, add_vm1, is_open, wait_for_tables};
use super::long::{add_guest, ask, connect, dhcp, expect, guest, pings, wait_for_backends};
use super::{ADD_PRIVATE, floating};
use crate::support::*;

#[test]
fn a_private_network_and_a_service_outlive_restarts_of_the_firewall_and_of_the_unit() {
    let cluster = &emulated(false);
    cluster.ok("node01", &format!("{ADD_PRIVATE} --network 10.9.0.0/24 a"));
    add_guest(cluster, "vm1", "node02:node01", "network=a");
    assert!(dhcp(cluster, "vm1").contains("got vm1 10.9.0.2/24"));
    guest(cluster, "vm1", "touch /tmp/ok; httpd -p 88 -h /tmp");
    let add = "cardume service add --address 10.0.0.80:80 --backends web --backend-port 7000";
    cluster.ok("node01", &format!("{add} --sticky --check http:88/ok www"));
    wait_for_backends(cluster, "www", "vm1");

    for unit in ["nftables", "cardume"] {
        cluster.ok("node01", &format!("systemctl restart {unit}"));
        eventually("the service answers", || connect(cluster, 80).and_then(|it| ask(&it)).is_some());
        wait_for_backends(cluster, "www", "vm1");
        assert_eq!(floating(cluster, "node01"), ["10.0.0.80/32", "10.9.0.1/24"]);
        assert!(pings(cluster, "vm1", "10.0.0.100"), "after {unit}");
        expect(cluster, "vm1", "nslookup -type=a vm1.a.internal", "10.9.0.2");
    }
    guest(cluster, "vm1", "rm /tmp/ok");
    eventually("status says so", || cluster.run("node01", "cardume status").stdout.contains("no backend that is up"));
}

#[test]
fn a_guests_firewall_follows_a_migration_and_outlives_restarts_of_the_units() {
    let cluster = &emulated_with_kvm();
    add_vm1(cluster);
    let connections = Connections::open(cluster);
    for _ in 0..2 {
        connections.check_after("cardume instance migrate -f vm1");
    }
    // The unit is active before its daemon runs.
    connections.check_after("systemctl restart cardume && until cardume instance list; do sleep 1; done");
    cluster.ok("node01", "systemctl restart nftables");
    wait_for_tables(cluster, "node01", true);
    eventually("the allowed port is open", || is_open(cluster, 7000));
    assert!(!is_open(cluster, 7003));
}
