//! Private networks, DHCP and virtual services. "The outside" is the lab's client.

pub mod firewall;
mod long;
mod machines;
mod probes;
mod projects;

use crate::support::*;

const ADD_PRIVATE: &str = "cardume network add --private --nameservers 10.0.0.100";

/// Returns the addresses of gateways and services that a node has.
pub fn floating(cluster: &Cluster, node: &str) -> Vec<String> {
    cluster.ok(node, "ip -4 -o address show label cardume | awk '{print $4}' | sort").lines().map(Into::into).collect()
}

/// Returns everything that these features may change in a node's kernel.
fn footprint(cluster: &Cluster, node: &str) -> String {
    // The tap of a start trial comes and goes at any time.
    let forwarding = "grep -s . /proc/sys/net/ipv4/conf/*/forwarding | grep -v starttrial";
    cluster.run(node, &format!("nft list tables; ip -4 -br address; {forwarding}")).stdout
}

/// Has another program listen on a UDP port of all of a node's addresses, until the result is dropped.
fn occupy(cluster: &Cluster, node: &str, port: u16) -> impl Sized + use<> {
    let other = cluster.at(node).command(["socat", "-u", &format!("UDP-RECV:{port}"), "/dev/null"]).spawn().unwrap();
    eventually("it listens", || cluster.ok(node, "ss -lun").contains(&format!(":{port} ")));
    other
}

#[test]
fn conflicts_are_refused_and_removal_leaves_the_nodes_as_they_were() {
    let cluster = formed(2, false);
    let all = || ["node01", "node02"].map(|node| footprint(&cluster, node));
    cluster.ok("node01", "nft add table inet site");
    cluster.ok("node02", "ip route add 10.7.0.0/24 dev br0; ip link set rep mtu 1600");
    let before = all();
    let add = "cardume service add --backends web --address";

    cluster.fails(&format!("{ADD_PRIVATE} --network 10.7.0.0/16 a"), &["node02", "overlaps its route"]);
    cluster.fails(&format!("{add} 10.0.0.100:80 www"), &["in use by a machine on br0"]);
    cluster.fails(&format!("{add} 10.5.0.1:80 www"), &["neither in a subnet of br0"]);
    cluster.ok("node01", "ip route add 10.5.0.0/24 dev br0");
    cluster.fails(&format!("{add} 10.5.0.1:80 www"), &["node02", "neither in a subnet of br0"]);
    // The mount is only in that node's namespace.
    cluster.ok("node02", "mount --bind /dev/null /usr/sbin/nft");
    cluster.fails(&format!("{ADD_PRIVATE} --network 10.9.0.0/24 a"), &["node02", "nft failed"]);
    cluster.ok("node02", "umount /usr/sbin/nft");
    for port in [53, 4789] {
        let _other = occupy(&cluster, "node02", port);
        cluster.fails(&format!("{ADD_PRIVATE} --network 10.9.0.0/24 a"), &["node02", &format!("port {port}")]);
    }
    assert_eq!(all(), before);

    cluster.ok("node01", &format!("{ADD_PRIVATE} --network 10.9.0.0/24 a && {add} 10.0.0.80:80 www"));
    assert_eq!(cluster.table("node01", "network", "mtu,gateway_node"), [["1450", "node01"]]);
    eventually("node01 has the addresses", || floating(&cluster, "node01") == ["10.0.0.80/32", "10.9.0.1/24"]);
    assert_eq!(floating(&cluster, "node02"), [""; 0]);
    eventually("a service without backends refuses connections", || {
        cluster.run("node02", "socat - TCP:10.0.0.80:80,connect-timeout=1").stderr.contains("refused")
    });
    assert!(cluster.run("node01", "cardume status").stdout.contains("Service www selects no instance"));

    cluster.ok("node02", "ip link set rep mtu 1400");
    for command in ["modify --vm-capable=yes", "add --readd"] {
        let output = cluster.ok("node01", &format!("cardume node {command} node02 2>&1"));
        assert!(output.contains("raise the MTU at 10.1.0.6 of node 'node02' by 100"), "{output}");
    }
    let create = "cardume instance add -t file -n node01 --image /run/blank.raw --net 0:network=a";
    let output = cluster.ok("node01", &format!("truncate -s 1M /run/blank.raw && {create} vm1 2>&1"));
    assert!(output.contains("publish its SSH port") && output.contains("default of 128 MiB"), "{output}");
    cluster.ok(
        "node01",
        "cardume service modify --instance vm1 www && cardume instance remove -f --shutdown-timeout=0 vm1",
    );
    eventually("status says so", || cluster.run("node01", "cardume status").stdout.contains("www does not exist"));

    // A removal that fails is repeated.
    cluster.ok("node02", "mount --bind /bin/false /usr/sbin/nft");
    cluster.ok("node01", "cardume service remove www && cardume network remove a");
    eventually("node02 has tried", || !footprint(&cluster, "node02").contains("cdbr"));
    eventually("status says so", || cluster.run("node01", "cardume status").stdout.contains("network_failing"));
    cluster.ok("node02", "umount --lazy /usr/sbin/nft");
    eventually("nothing is left", || all() == before);
}
