//! Troubles that the owners of other clusters have reported, and that Cardume once missed.

use crate::status::{wait_for_end, wait_for_health, wait_for_problem};
use crate::support::*;

/// A QEMU without an operating system. The caller appends its parameters and its name.
const ADD_EMPTY: &str = "cardume instance add -t drbd -s 16m -o noop -B memory=32m --no-name-check --no-nics";

#[test]
fn a_machine_with_the_mac_and_ip_address_of_a_guest_is_named() {
    let cluster = &formed(2, true);
    cluster.ok("node01", &format!("{ADD_MIRRORED} --net 0:ip={VM1} -n node01:node02 vm1"));
    let mac = &cluster.table("node01", "instance", "nic.mac/0")[0][0];
    let twin = format!("ip link add twin link br0 up address {mac} type macvlan; ip address add {VM1}/24 dev twin");
    // Otherwise the witness would answer for that address with its own MAC address too.
    cluster.ok("witness", "echo 1 >/proc/sys/net/ipv4/conf/all/arp_ignore");
    cluster.ok("witness", &format!("{twin} noprefixroute; echo 0 | tee /proc/sys/net/ipv4/conf/*/rp_filter"));
    let problem = wait_for_problem(cluster, "node01", "mac_conflict");
    assert_eq!(problem.text, "node01 receives frames from outside that have the MAC address of instance 'vm1' on br0.");
    cluster.ok("witness", "ip link del twin");
    wait_for_health(cluster, "node01");
}

#[test]
fn a_guest_that_panics_before_it_has_a_driver_to_say_so_is_named() {
    let cluster = &formed(1, false);
    // Without its initramfs, the kernel has no driver for its disk.
    cluster.ok("node01", &format!("{ADD} -H kvm:initrd_path= --net 0:ip={VM1} -n node01 vm1"));
    assert_eq!(wait_for_problem(cluster, "node01", "guest_halted").text, "vm1 has panicked.");
    cluster.at("node01").kill_daemon().unwrap();
    cluster.wait_for_master("node01");
    wait_for_problem(cluster, "node01", "guest_halted");
    cluster.ok("node01", "cardume instance shutdown --timeout=0 vm1");
    wait_for_end(cluster, "node01", "guest_halted");
}

#[test]
fn two_servers_with_one_mac_address_are_named() {
    let cluster = &form(up(2, true), &["--lease=10000"]);
    let mac_of = |node| cluster.ok(node, "cat /sys/class/net/br0/address");
    let own = mac_of("node02");
    cluster.ok("node02", &format!("ip link set br0 address {}", mac_of("node01")));
    let problem = wait_for_problem(cluster, "node01", "link_failing");
    assert!(problem.advice.contains("different MAC addresses"), "{problem:?}");
    cluster.ok("node02", &format!("ip link set br0 address {own}"));
    wait_for_health(cluster, "node01");
}

#[test]
fn deleted_sockets_come_back_and_serve_the_next_daemon_and_disk_process() {
    let cluster = &formed(2, true);
    cluster.ok("node01", &format!("{ADD_FAKE} -t drbd -s 16m -n node02:node01 vm1"));
    let sockets = "/run/cardume/*.sock /run/cardume/disk-process/*.sock";
    let before = cluster.ok("node02", &format!("ls {sockets} && rm {sockets}"));
    eventually("the sockets are back", || cluster.run("node02", &format!("ls {sockets}")).stdout == before);
    cluster.ok("node02", "cardume instance list");
    cluster.at("node02").kill_daemon().unwrap();
    cluster.wait_for_master("node02");
    cluster.at("node02").kill_part(&lab::Part::Disks).unwrap();
    wait_for_health(cluster, "node01");
    cluster.ok("node02", "cardume instance reboot vm1");
}

#[test]
fn a_node_that_would_not_start_again_is_named() {
    let cluster = &formed(2, true);
    for file in ["raft/raft.redb", "identity/node.key"] {
        cluster.ok("node02", &format!("cd /var/lib/cardume; mv {file} moved"));
        let problem = wait_for_problem(cluster, "node01", "state_files_lost");
        assert!(problem.text.starts_with("node02 would not come back") && problem.text.contains(file), "{problem:?}");
        cluster.ok("node02", &format!("cd /var/lib/cardume; mv moved {file}"));
        wait_for_end(cluster, "node01", "state_files_lost");
    }
    cluster.ok("node02", "touch /run/empty; mount --bind /run/empty $(realpath $(command -v cardume))");
    assert!(wait_for_problem(cluster, "node01", "state_files_lost").text.contains("cardume cannot be run"));
}

#[test]
fn a_gateway_that_loses_its_default_route_is_named() {
    let cluster = &formed(1, false);
    cluster.ok("node01", "ip route add default via 10.0.0.100");
    cluster.ok("node01", "cardume network add --private --network 10.9.0.0/24 backend");
    eventually("it is the gateway", || cluster.ok("node01", "ip -o address").contains("10.9.0.1/24"));
    cluster.ok("node01", "ip route del default");
    assert!(wait_for_problem(cluster, "node01", "network_failing").text.contains("its default route is gone"));
    cluster.ok("node01", "ip route add default via 10.0.0.100");
    wait_for_end(cluster, "node01", "network_failing");
}

#[test]
fn a_taken_vnc_port_refuses_a_move_and_keeps_no_guest_down() {
    let cluster = &formed_for_failover(2, true);
    let parameters = "-H kvm:kernel_path=,initrd_path=,vnc_bind_address=127.0.0.1";
    cluster.ok("node01", &format!("{ADD_EMPTY} {parameters} -n node02:node01 vm1"));
    // The guest's own port is no obstacle.
    cluster.ok("node01", "cardume instance reboot --shutdown-timeout=0 vm1");
    let listen = format!("TCP-LISTEN:{}", cluster.table("node01", "instance", "network_port")[0][0]);
    let mut squatter = cluster.at("node01").command(["socat", "-d", "-d", &listen, "STDOUT"]).pty().unwrap();
    squatter.read_until("listening on", WAIT_TIMEOUT).unwrap();
    for verb in ["migrate", "failover"] {
        cluster.fails(&format!("cardume instance {verb} -f vm1"), &["VNC server can't listen on 127.0.0.1"]);
    }
    eventually("the plan says so", || cluster.ok("node01", "cardume ha plan node02").contains("without its VNC port"));
    cluster.wait_for_failover_readiness();
    cluster.kill("node02").unwrap();
    eventually("vm1 is taken over", || cluster.table("node01", "instance", "pnode,status") == [["node01", "running"]]);
    assert!(cluster.run("node01", "cardume cluster verify").stdout.contains("VNC server can't listen"));
}
