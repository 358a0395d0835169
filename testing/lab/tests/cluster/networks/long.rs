//! Real guests and their traffic.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpStream, UdpSocket};
use std::time::{Duration, Instant};

use lab::{Link, LinkFault, Part};

use super::{ADD_PRIVATE, floating, occupy};
use crate::support::*;

const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// The time after which a dead backend gets no new connection.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs a command in a guest, and returns its output.
pub(super) fn guest(cluster: &Cluster, name: &str, line: &str) -> String {
    cluster.in_console("node02", name, &format!("echo begin$((1)); {line}"), "begin1")
}

#[track_caller]
pub(super) fn expect(cluster: &Cluster, name: &str, line: &str, wanted: &str) {
    let output = guest(cluster, name, line);
    assert!(output.contains(wanted), "{name}: '{line}' lacks '{wanted}': {output}");
}

pub(super) fn pings(cluster: &Cluster, name: &str, arguments: &str) -> bool {
    guest(cluster, name, &format!("ping -c 1 -W 2 {arguments}")).contains("1 packets received")
}

pub(super) fn add_guest(cluster: &Cluster, name: &str, nodes: &str, nic: &str) {
    let options = "--no-name-check --no-ip-check --tags web";
    cluster.ok("node01", &format!("{ADD_MIRRORED} -n {nodes} --net 0:{nic} {options} {name}"));
}

/// Replaces a guest's static configuration by what DHCP says, and returns that.
pub(super) fn dhcp(cluster: &Cluster, name: &str) -> String {
    let script = r"#!/bin/sh\n[ $1 = bound ] || exit 0\necho got $hostname $ip/$mask $router $dns $domain $mtu.
ifconfig eth0 $ip netmask $subnet mtu ${mtu:-1500}; route add default gw $router; echo nameserver $dns >/etc/resolv.conf";
    let write = format!("printf '{}' >/tmp/s; chmod +x /tmp/s", script.replace('\n', "; "));
    guest(cluster, name, &format!("{write}; ip address flush eth0; udhcpc -nq -t 3 -T 1 -O mtu -s /tmp/s"))
}

pub(super) fn on_client<T: Send>(cluster: &Cluster, work: impl FnOnce() -> T + Send) -> T {
    cluster.client().unwrap().network().unwrap().run(work).unwrap()
}

pub(super) fn connect(cluster: &Cluster, port: u16) -> Option<TcpStream> {
    let stream =
        on_client(cluster, || TcpStream::connect_timeout(&([10, 0, 0, 80], port).into(), REPLY_TIMEOUT)).ok()?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    Some(stream)
}

/// Returns the boot ID of the guest whose continuity service is at the other end.
pub(super) fn ask(mut stream: &TcpStream) -> Option<String> {
    stream.write_all(b"\n").ok()?;
    Some(BufReader::new(stream).lines().next()?.ok()?.split_once(' ')?.0.to_owned())
}

#[track_caller]
pub(super) fn wait_for_backends(cluster: &Cluster, service: &str, up: &str) {
    let line = format!("cardume service list --no-headers -o up {service}");
    eventually(&format!("{service} has {up}"), || cluster.run("node02", &line).stdout.trim() == up);
}

/// Returns the number of packets that the first counter in one of a node's chains has seen.
fn dropped(cluster: &Cluster, node: &str, chain: &str) -> u32 {
    let text = cluster.ok(node, &format!("nft list chain {chain}"));
    text.split_whitespace().skip_while(|word| *word != "packets").nth(1).unwrap().parse().unwrap()
}

#[test]
fn guests_get_addresses_names_and_a_way_out_and_are_isolated() {
    let cluster = &form(up(2, false), &["--lease=10000"]);
    let client = cluster.client().unwrap();
    let _outside = client.command(["python3", "-c", include_str!("outside.py")]).spawn().unwrap();
    cluster.ok("node01", &format!("{ADD_PRIVATE} --network 10.9.0.0/24 a && {ADD_PRIVATE} --network 10.8.0.0/24 b"));
    add_guest(cluster, "vm1", "node01:node02", "network=a");
    add_guest(cluster, "vm2", "node02:node01", "network=a");
    for (name, host) in [("vm1", 2), ("vm2", 3)] {
        let told = dhcp(cluster, name);
        assert!(told.contains(&format!("got {name} 10.9.0.{host}/24 10.9.0.1 10.9.0.1 a.internal 1450.")), "{told}");
    }
    assert!(pings(cluster, "vm2", "-s 1422 10.9.0.2"), "a packet of the full MTU crosses the nodes");
    expect(cluster, "vm2", "nslookup vm1.a.internal", "10.9.0.2");
    expect(cluster, "vm2", "nslookup 10.9.0.2", "vm1.a.internal");
    expect(cluster, "vm2", "nslookup -type=a outside.test", "10.0.0.100");
    expect(cluster, "vm2", "sleep 2 | nc 10.0.0.100 8000", "you are 10.0.0.5");

    // A service inside the network, whose only client is also its backend.
    cluster.ok("node01", "cardume service add --address 10.9.0.80:7000 --instance vm2 --check auto inner");
    wait_for_backends(cluster, "inner", "vm2");
    expect(cluster, "vm2", "nslookup -type=a inner.a.internal", "10.9.0.80");
    let inner = "(echo; sleep 2) | nc -w 2 10.9.0.80 7000 | echo words=$(wc -w)";
    expect(cluster, "vm2", inner, "words=2");

    // With a second NIC, the backend has a shorter way to the client than through the gateway.
    cluster.ok("node01", "cardume service add --address 10.0.0.80:7000 --instance vm2 --check auto outer");
    cluster.ok("node01", "cardume instance modify --hotplug --net add:link=br0 vm2");
    guest(cluster, "vm2", "until ifconfig eth1 10.0.0.11 netmask 255.255.255.0; do sleep 1; done");
    wait_for_backends(cluster, "outer", "vm2");
    eventually("the port answers", || connect(cluster, 7000).and_then(|it| ask(&it)).is_some());
    guest(cluster, "vm2", "ip link set eth1 down");

    // Only the first NIC gets a default route.
    cluster.ok("node01", "cardume instance modify --hotplug --net add:network=b,ip=10.8.0.9 vm2");
    let third = "sed -i s/eth0/eth2/ /tmp/s; until ip link set eth2 up; do sleep 1; done; udhcpc -nq -i eth2 -s /tmp/s";
    expect(cluster, "vm2", third, "got vm2 10.8.0.9/24 10.8.0.1 b.internal");
    guest(cluster, "vm2", "ip link set eth2 down");

    guest(cluster, "vm2", "ip address add 10.9.0.99/24 dev eth0");
    assert!(!pings(cluster, "vm2", "-I 10.9.0.99 10.9.0.2"), "an address outside the lease");
    for address in ["10.0.0.5", "10.0.0.6", "10.8.0.1"] {
        assert!(!pings(cluster, "vm2", address), "{address}");
    }
    client.exec(["ip", "route", "add", "10.9.0.0/24", "via", "10.0.0.5"]).unwrap();
    assert_eq!(client.exec(["ping", "-c1", "-W2", "10.9.0.2"]).unwrap().code(), 1, "the outside has no way in");
    assert_eq!(dropped(cluster, "node01", "ip cardume vxlan_in"), 0);
    let vxlan = [8, 0, 0, 0, 0xcd, 0, 0, 0];
    on_client(cluster, || UdpSocket::bind("10.0.0.100:0")?.send_to(&vxlan, "10.0.0.5:4789")).unwrap();
    eventually("foreign VXLAN is dropped", || dropped(cluster, "node01", "ip cardume vxlan_in") == 1);

    cluster.ok("node01", "nft flush ruleset");
    eventually("the tables are back", || cluster.ok("node01", "nft list tables").lines().count() == 3);

    cluster.ok("node01", "cardume instance modify --net 0:network=b vm1");
    assert!(dhcp(cluster, "vm1").contains("10.8.0.2/24"));
    assert!(pings(cluster, "vm1", "10.0.0.100") && !pings(cluster, "vm1", "10.9.0.3"));
    expect(cluster, "vm1", inner, "words=0");

    cluster.ok("node01", "cardume network add --network 10.0.0.0/24 --gateway 10.0.0.100 lan");
    cluster.ok("node01", "cardume network connect lan && cardume instance modify --net 0:network=lan,ip=10.0.0.10 vm1");
    assert!(dhcp(cluster, "vm1").contains("no lease"), "DHCP is never on by itself");
    cluster.ok("node01", "cardume network modify --dhcp --nameservers 10.0.0.100 lan");
    assert!(dhcp(cluster, "vm1").contains("got vm1 10.0.0.10/24 10.0.0.100 10.0.0.100 ."));

    // A guest on the site's bridge sends UDP from one server's endpoint to the other's.
    assert_eq!(dropped(cluster, "node01", "bridge cardume guest"), 0);
    let route = "ip address add 10.1.0.6/32 dev eth0; ip route add 10.1.0.5 via 10.0.0.5 src 10.1.0.6";
    guest(cluster, "vm1", &format!("ping -c 1 10.0.0.5; {route}; timeout 2 nslookup x 10.1.0.5:4789"));
    assert!(dropped(cluster, "node01", "bridge cardume guest") > 0);
}

#[test]
fn a_service_outlives_a_migration_a_daemon_a_backend_and_its_node() {
    let cluster = &form(up(2, true), &["--lease=8000"]);
    cluster.ok("node01", &format!("{ADD_PRIVATE} --network 10.9.0.0/24 a"));
    add_guest(cluster, "vm1", "node01:node02", "network=a");
    add_guest(cluster, "vm2", "node01:node02", "network=a");
    let add = "cardume service add --backend-port 7000 --address";
    cluster.ok("node01", &format!("{add} 10.0.0.80:80 --backends web --weights vm2=3 www"));
    cluster.ok("node01", &format!("{add} 10.0.0.80:81 --backends web --sticky sticky"));
    cluster.ok("node01", &format!("{add} 10.0.0.80:82 --instance vm2 --check auto port"));
    for (service, up) in [("www", "vm1,vm2"), ("sticky", "vm1,vm2"), ("port", "vm2")] {
        wait_for_backends(cluster, service, up);
    }
    let open = connect(cluster, 82).unwrap();
    let vm2 = ask(&open).unwrap();
    expect(cluster, "vm2", "netstat -tn", "10.0.0.100:");
    let to_vm2 = |port| (0..8).filter(|_| ask(&connect(cluster, port).unwrap()).unwrap() == vm2).count();
    assert_eq!(to_vm2(80), 6);
    assert!([0, 8].contains(&to_vm2(81)));

    cluster.ok("node01", "cardume instance migrate -f vm2");
    assert_eq!(ask(&open).as_ref(), Some(&vm2));
    assert!(pings(cluster, "vm1", "10.9.0.3"));

    let monitor = cluster.at("node01").command(["ip", "-o", "monitor", "address"]).spawn().unwrap();
    cluster.wait_for_stable_daemons();
    cluster.at("node01").kill_daemon().unwrap();
    assert_eq!(to_vm2(82), 8);
    wait_for_backends(cluster, "www", "vm1,vm2");
    assert_eq!(ask(&open).as_ref(), Some(&vm2));
    monitor.signal(nix::sys::signal::Signal::SIGTERM).unwrap();
    let changes = monitor.finish(WAIT_TIMEOUT).unwrap().stdout;
    assert!(changes.contains("cardume"), "{changes}");
    assert!(!changes.lines().any(|line| line.starts_with("Deleted") && line.contains("cardume")), "{changes}");

    guest(cluster, "vm1", "ip link set eth0 down");
    std::thread::sleep(EVICTION_TIMEOUT);
    assert_eq!([to_vm2(80), to_vm2(81)], [8, 8]);
    let status = cluster.run("node02", "cardume status").stdout;
    assert!(
        status.contains("backend_down") && status.contains("Service www has backends that are down: vm1"),
        "{status}"
    );
    println!("{status}{}", cluster.ok("node02", "cardume service list; cardume network info a"));

    cluster.wait_for_sync("node02");
    cluster.kill("node01").unwrap();
    let died = Instant::now();
    eventually("node02 has the addresses", || floating(cluster, "node02").len() == 2);
    println!("the addresses moved after {:?}", died.elapsed());
    eventually("the port answers", || connect(cluster, 82).and_then(|it| ask(&it)).as_ref() == Some(&vm2));
    println!("the port answered after {:?}", died.elapsed());
    assert!(pings(cluster, "vm2", "10.0.0.100"));
    expect(cluster, "vm2", "nslookup vm1.a.internal 10.9.0.1", "10.9.0.2");
    wait_for_backends(cluster, "www", "vm1,vm2");
}

#[test]
fn a_udp_client_leaves_a_dead_backend_and_http_checks_follow_the_status() {
    let cluster = &form(up(2, false), &["--lease=10000"]);
    add_guest(cluster, "vm1", "node01:node02", "ip=10.0.0.10");
    add_guest(cluster, "vm2", "node02:node01", "ip=10.0.0.11");
    cluster.ok("node01", "cardume service add --udp --address 10.0.0.80:7000 --backends web udp");
    wait_for_backends(cluster, "udp", "vm1,vm2");
    let clients = [(); 2].map(|()| on_client(cluster, || UdpSocket::bind("10.0.0.100:0")).unwrap());
    let ask = |socket: &UdpSocket| {
        let mut boot_id = [0; 36];
        socket.set_read_timeout(Some(REPLY_TIMEOUT)).unwrap();
        socket.send_to(b"?", "10.0.0.80:7000").unwrap();
        socket.recv(&mut boot_id).unwrap();
        String::from_utf8(boot_id.into()).unwrap()
    };
    let backends = clients.each_ref().map(ask);
    assert_ne!(backends[0], backends[1]);
    assert_eq!(ask(&clients[1]), backends[1]);

    // While a stateful firewall has replaced the tables, a flow begins without translation.
    let late = on_client(cluster, || UdpSocket::bind("10.0.0.100:0")).unwrap();
    let firewall = "table ip site { chain input { type filter hook input priority 0; ct state new accept; }; }";
    cluster.ok("node01", &format!("nft 'flush ruleset; {firewall}'"));
    late.set_nonblocking(true).unwrap();
    eventually("the flow recovers", || late.send_to(b"?", "10.0.0.80:7000").is_ok() && late.recv(&mut [0]).is_ok());

    // It is a new daemon that finds the backend dead.
    cluster.wait_for_stable_daemons();
    let tap = cluster.ok("node01", "ip -br link | grep -o '^gnt[^ ]*'");
    cluster.at("node01").stop_part(&Part::Daemon).unwrap();
    cluster.ok("node01", &format!("ip link set down {tap}"));
    cluster.at("node01").kill_daemon().unwrap();
    wait_for_backends(cluster, "udp", "vm2");
    for client in &clients {
        expect(cluster, "vm2", "cat /proc/sys/kernel/random/boot_id", &ask(client));
    }

    // A closed port stays down after the guest has used up its burst of ICMP errors.
    cluster.ok("node01", "cardume service add --udp --address 10.0.0.80:99 --instance vm2 --check auto closed");
    let since = Instant::now();
    while since.elapsed() < Duration::from_secs(12) {
        assert!(!cluster.ok("node01", "cardume service list -o up closed").contains("vm2"), "{:?}", since.elapsed());
    }
    cluster.ok("node01", &format!("cardume service remove closed && ip link set up {tap}"));

    guest(cluster, "vm1", "touch /tmp/ok; httpd -p 88 -h /tmp");
    cluster.ok("node01", "cardume service modify --check http:88/ok udp");
    wait_for_backends(cluster, "udp", "vm1");
    guest(cluster, "vm1", "rm /tmp/ok");
    eventually("status says so", || cluster.run("node01", "cardume status").stdout.contains("no backend that is up"));
}

#[test]
fn a_backend_behind_another_interface_is_reached_and_maintenance_moves_the_address() {
    let cluster = &formed(2, true);
    // A process stands in for the guest. The gateway node reaches it through another interface than its NIC's link.
    cluster.ok("node01", "cardume instance add -n node02 -t diskless -H fake -o noop --net 0:ip=10.1.0.99 vm1");
    cluster.ok("node02", "ip address add 10.1.0.99/32 dev rep");
    let _server =
        cluster.at("node02").command(["socat", "TCP-LISTEN:80,fork", "SYSTEM:read _; echo a b"]).spawn().unwrap();
    cluster.ok("node01", "cardume service add --address 10.0.0.80:80 --instance vm1 --check auto www");
    wait_for_backends(cluster, "www", "vm1");
    assert_eq!(connect(cluster, 80).and_then(|it| ask(&it)).as_deref(), Some("a"));

    cluster.ok("node01", "cardume node maintenance on node01");
    eventually("the address moves", || ["node01", "node02"].map(|node| floating(cluster, node).len()) == [0, 1]);
}

#[test]
fn the_gateways_leave_a_server_that_has_lost_its_default_route() {
    let cluster = &formed(2, true);
    cluster.ok("node01", "ip route add default via 10.0.0.100");
    cluster.ok("node01", &format!("{ADD_PRIVATE} --network 10.9.0.0/24 a"));
    eventually("node01 has the address", || floating(cluster, "node01").len() == 1);
    cluster.ok("node01", "ip route del default");
    eventually("the address moves", || ["node01", "node02"].map(|node| floating(cluster, node).len()) == [0, 1]);
}

#[test]
fn a_partitioned_node_gives_up_the_addresses() {
    let cluster = &formed(2, true);
    cluster.ok("node01", "cardume service add --address 10.0.0.80:80 --backends web www");
    eventually("node01 has the address", || floating(cluster, "node01").len() == 1);
    cluster.cut("node01", Link::Both, LinkFault::Both).unwrap();
    eventually("node02 has the address", || floating(cluster, "node02").len() == 1);
    assert_eq!(floating(cluster, "node01"), [""; 0]);
    cluster.heal("node01").unwrap();
    let is_without = |code| {
        let status = cluster.run("node02", "cardume status").stdout;
        status.contains("www") && !status.contains(code)
    };
    eventually("node01 is back", || is_without("node_down") && is_without("no_automatic_failover"));
    assert_eq!([floating(cluster, "node01").len(), floating(cluster, "node02").len()], [0, 1]);

    cluster.ok("node01", &format!("{ADD_PRIVATE} --network 10.9.0.0/24 a"));
    eventually("node02 has the addresses", || floating(cluster, "node02").len() == 2);
    let other = occupy(cluster, "node01", 53);
    cluster.wait_for_exempt("node01", &[]);
    for part in [Part::Guard, Part::Daemon] {
        cluster.at("node02").stop_part(&part).unwrap();
    }
    eventually("node01 has the addresses", || floating(cluster, "node01").len() == 2);
    eventually("the kernel of the hung node removes them", || floating(cluster, "node02").is_empty());

    // The gateway node can't serve DNS where another program has the port.
    let status = || cluster.run("node01", "cardume status").stdout;
    eventually("it is reported", || status().contains("network_failing"));
    drop(other);
    eventually("it recovers", || {
        Some(status()).is_some_and(|it| it.contains("www") && !it.contains("network_failing"))
    });
}

#[test]
fn a_private_network_uses_the_primary_network_only_if_that_is_allowed() {
    let cluster = formed(2, true);
    cluster.ok("node01", &format!("{ADD_PRIVATE} --network 10.9.0.0/24 a"));
    add_guest(&cluster, "one", "node02:node01", "network=a");
    let reaches_gateway = || pings(&cluster, "one", "10.9.0.1");
    eventually("it has booted", reaches_gateway);
    cluster.cut("node02", Link::Replication, LinkFault::Both).unwrap();
    eventually("the mirror falls back", || cluster.ok("node02", "cardume events").contains("carries nothing"));
    assert!(!reaches_gateway());
    cluster.ok("node01", "cardume cluster modify -D drbd:fallback-unencrypted=yes");
    eventually("the private network falls back", reaches_gateway);
    cluster.heal("node02").unwrap();
    eventually("it returns", || cluster.ok("node02", "ip -d link show type vxlan").contains("local 10.1.0.6"));
    eventually("it works there", reaches_gateway);
}

mod alone {
    use super::*;

    /// Longer than the default lease, and shorter than the time after which the guard replaces its daemon.
    const STALL_DURATION: Duration = Duration::from_millis(1800);

    #[test]
    fn a_gateway_node_whose_daemon_stalls_keeps_the_addresses() {
        let cluster = form(up(2, true), &[]);
        cluster.ok("node01", &format!("{ADD_PRIVATE} --network 10.9.0.0/24 a"));
        cluster.ok("node02", "cardume cluster master-failover");
        eventually("node01 has the address", || floating(&cluster, "node01") == ["10.9.0.1/24"]);
        let node = cluster.at("node01");
        let _monitor = node.command(["sh", "-c", "exec ip -4 -o monitor address >/run/addresses"]).spawn().unwrap();
        let changes = || cluster.run("node01", "grep 10.9.0.1/24 /run/addresses").stdout;
        let wait_for_refresh = || {
            let before = changes().lines().count();
            eventually("the address is refreshed", || changes().lines().count() > before + 1);
        };
        wait_for_refresh();
        for _ in 0..3 {
            node.stop_part(&Part::Daemon).unwrap();
            std::thread::sleep(STALL_DURATION);
            node.continue_part(&Part::Daemon).unwrap();
            wait_for_refresh();
        }
        assert!(!changes().contains("Deleted"), "{}", changes());
    }
}
