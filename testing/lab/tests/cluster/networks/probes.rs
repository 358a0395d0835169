//! What the nodes find by trying: addresses that are in use, blocked ports, and guests that have fallen silent.

use super::ADD_PRIVATE;
use crate::status::{report, wait_for_end, wait_for_health, wait_for_problem};
use crate::support::*;

/// Adds a fake instance, with the check of its addresses. The caller appends its NIC and its name.
const ADD_CHECKED: &str = "cardume instance add -H fake -o noop --no-name-check -t diskless -n node01 --net";

fn on_client(cluster: &Cluster, script: &str) {
    let output = cluster.client().unwrap().command(["sh", "-ec", script]).output().unwrap();
    assert!(output.status.success(), "{script}: {}", output.stderr);
}

/// Has the lab's client take or release an address.
fn change_client(cluster: &Cluster, verb: &str, address: &str) {
    on_client(
        cluster,
        &format!("ip address {verb} {address}/24 dev $(ip -o address show to 10.0.0.100 | cut -d' ' -f2)"),
    );
}

#[track_caller]
fn wait_for_text(cluster: &Cluster, code: &str, words: &str) {
    eventually(words, || {
        let problems = report(cluster, "node01").map(|report| report.problems).unwrap_or_default();
        problems.iter().any(|problem| problem.code == code && problem.text.contains(words))
    });
}

#[test]
fn an_address_is_given_out_once_and_a_later_conflict_is_named() {
    let cluster = &formed(2, true);
    change_client(cluster, "add", "10.0.0.2");
    let mac = cluster.ok("node01", "ping -c 1 10.0.0.100 >/dev/null; ip neigh show 10.0.0.100 | cut -d' ' -f5");
    let mac = mac.trim();
    cluster.fails(&format!("{ADD_CHECKED} 0:ip=10.0.0.6 a"), &["in use by node 'node02'"]);
    cluster.fails(&format!("{ADD_CHECKED} 0:ip=10.0.0.20 a"), &["in use by the master"]);
    cluster.fails(&format!("{ADD_CHECKED} 0:ip=10.0.0.2 a"), &[&format!("MAC address {mac} on br0"), "--no-ip-check"]);
    cluster.ok("node01", "cardume network add --network=10.0.0.0/24 --gateway=10.0.0.1 lan");
    cluster.ok("node01", "cardume network connect -N link=br0 lan default");
    cluster.ok("node01", &format!("{ADD_CHECKED} 0:ip=pool,network=lan a && {ADD_CHECKED} 0:ip=10.0.0.50 b"));
    assert_eq!(cluster.table("node01", "instance", "nic.ip/0"), [["10.0.0.3"], ["10.0.0.50"]]);

    let rename = |address| format!("cardume cluster rename -f --master-ip={address} cluster01");
    cluster.fails(&rename("10.0.0.50"), &["in use by instance 'b'"]);
    cluster.fails(&rename("10.0.0.1"), &["in use by the gateway of network 'lan'"]);
    cluster.fails(&rename("10.0.0.2"), &[&format!("MAC address {mac} on br0")]);

    let modify = "cardume instance modify --net 0:modify,ip";
    cluster.fails(&format!("{modify}=10.0.0.7 b"), &["in use by node 'witness'"]);
    cluster.ok("node01", &format!("{modify}=10.0.0.7 --no-ip-check b"));
    wait_for_text(cluster, "address_conflict", "10.0.0.7 is used twice: by node 'witness', and by instance 'b'");
    cluster.ok("node01", &format!("{modify}=10.0.0.50 b"));
    wait_for_end(cluster, "node01", "address_conflict");

    change_client(cluster, "add", "10.0.0.20");
    wait_for_text(cluster, "address_conflict", &format!("by the master, and by the machine with MAC address {mac}"));
    change_client(cluster, "del", "10.0.0.20");
    wait_for_health(cluster, "node01");
}

#[test]
fn a_firewall_that_blocks_a_port_is_named() {
    let cluster = &formed(2, true);
    cluster.ok("node01", &format!("{ADD_PRIVATE} --network 10.9.0.0/24 backend"));
    cluster.ok("node01", &format!("{ADD_CHECKED} 0:network=backend vm1"));
    cluster.ok("node01", "cardume service add --address 10.0.0.80:7000 --instance vm1 app");
    let list = "cardume service list --no-headers --separator='|' -o up,unknown";
    eventually("the backend is unknown", || cluster.ok("node01", list).trim().trim_start_matches('-') == "|vm1");
    assert!(cluster.run("node01", "cardume status").stdout.contains("unknown (no check)"));

    let accept_only = |node, ports: &str| {
        let rules = format!("iif lo accept; ct state established accept; ip protocol icmp accept; {ports} accept");
        let chain = format!("chain input {{ type filter hook input priority 0; policy drop; {rules}; }}");
        cluster.ok(node, &format!("nft 'add table ip site; delete table ip site; table ip site {{ {chain}; }}'"));
    };
    accept_only("node01", "tcp dport { 22, 5080-5082 }");
    accept_only("node02", "tcp dport { 22, 5080-5082 }");
    let vxlan = "node01 cannot reach UDP port 4789 of node02 at 10.1.0.6, for the private network backend";
    wait_for_text(cluster, "port_blocked", vxlan);

    accept_only("node01", "th dport { 53, 4789, 5080-5082 }");
    accept_only("node02", "th dport { 4789, 5081 }");
    wait_for_text(
        cluster,
        "port_blocked",
        "node01 cannot reach TCP port 5082 of node02 at 10.1.0.6, for disk replication",
    );
    let problem = wait_for_problem(cluster, "node01", "port_blocked");
    assert!(problem.text.contains("TCP port 5080") && !problem.text.contains("4789"), "{problem:?}");
    accept_only("node02", "tcp dport 5082 reject with tcp reset; th dport { 4789, 5080-5082 }");
    wait_for_text(cluster, "port_blocked", "for disk replication: a firewall rejects it");

    // The path passes small datagrams only.
    accept_only("node02", "udp dport 4789 ip length > 1000 drop; th dport { 4789, 5080-5082 }");
    wait_for_text(cluster, "port_blocked", vxlan);

    // Only traffic shows that, because the table names the port.
    for protocol in ["UDP", "TCP"] {
        for node in ["node01", "node02"] {
            accept_only(
                node,
                &format!("{} dport 53 drop; th dport {{ 53, 4789, 5080-5082 }}", protocol.to_lowercase()),
            );
        }
        let text = format!("A guest cannot reach {protocol} port 53 of node0");
        eventually(&text, || cluster.run("node01", "cardume cluster verify").stdout.contains(&text));
    }
    for node in ["node01", "node02"] {
        accept_only(node, "th dport { 53, 4789, 5080-5082 }");
    }
    wait_for_end(cluster, "node01", "port_blocked");

    // The client has no name server, which matters only while a guest runs in the network.
    wait_for_text(cluster, "target_unreachable", "network backend: no answer from UDP port 53 of 10.0.0.100");
    cluster.ok("node01", "cardume service remove app && cardume instance shutdown --timeout=0 vm1");
    wait_for_health(cluster, "node01");
}

mod long {
    use super::*;

    #[test]
    fn a_guest_that_stops_answering_is_named_without_any_configuration() {
        let cluster = &formed(2, true);
        // Its address is in no configuration but its own.
        cluster.ok("node01", &format!("{ADD_MIRRORED} -n node01:node02 vm1"));
        let in_guest = |line: &str| cluster.in_console("node01", "vm1", &format!("{line}; echo done$?"), "done0");
        in_guest("ip address replace 10.0.0.10/24 dev eth0; ip link set eth0 up; ping -c 1 10.0.0.100");
        let is_asked_by_node02 = || in_guest("echo done0; cat /proc/net/arp").contains("10.0.0.6 ");
        eventually("the other server asks it", is_asked_by_node02);

        change_client(cluster, "add", "10.0.0.10");
        wait_for_text(cluster, "address_conflict", "by instance 'vm1', and by the machine with MAC address");
        change_client(cluster, "del", "10.0.0.10");
        wait_for_health(cluster, "node01");

        // As a switch that lacks the guest's VLAN.
        let mac = &cluster.table("node01", "instance", "nic.mac/0")[0][0];
        let chain = format!("chain forward {{ type filter hook forward priority 0; ether saddr {mac} drop; }}");
        cluster.ok("node01", &format!("nft 'table bridge site {{ {chain}; }}'"));
        wait_for_text(cluster, "guest_silent", "node02 gets no ARP reply from 10.0.0.10");
        cluster.ok("node01", "nft delete table bridge site");
        wait_for_health(cluster, "node01");

        // As a switch that has learnt a wrong port for the guest: broadcasts still reach it.
        let chain = format!("chain forward {{ type filter hook forward priority 0; ether daddr {mac} drop; }}");
        cluster.ok("node01", &format!("nft 'table bridge site {{ {chain}; }}'"));
        wait_for_text(cluster, "guest_silent", "node02 gets no ARP reply from 10.0.0.10");
        cluster.ok("node01", "nft delete table bridge site");
        wait_for_health(cluster, "node01");

        in_guest("ip link set eth0 down");
        wait_for_text(cluster, "guest_silent", "node01 gets no ARP reply from 10.0.0.10");
        // It was not restarted.
        assert!(in_guest("echo done0; cat /sys/class/net/eth0/operstate").contains("down"));

        let memory = "grep -q '\"is_reported\":true' /var/lib/cardume/neighbours.json";
        eventually("its server remembers the warning", || cluster.run("node01", memory).status.success());
        for node in ["node02", "node01"] {
            cluster.at(node).kill_daemon().unwrap();
            cluster.wait_for_master(node);
        }
        cluster.ok("node01", "cardume instance shutdown --timeout=0 vm1");
        wait_for_end(cluster, "node01", "guest_silent");
        cluster.ok("node01", "cardume instance startup vm1");
        wait_for_text(cluster, "guest_silent", "gets no ARP reply from 10.0.0.10");
        cluster.ok("node01", "cardume instance modify -H network_watch=false vm1");
        wait_for_health(cluster, "node01");
    }
}
