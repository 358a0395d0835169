//! The manual's recipes for a fence agent and a UPS, with the real programs and simulated hardware.

use lab::{Link, LinkFault};

use crate::monitor::GuestMonitor;
use crate::power::is_off;
use crate::support::*;

const FENCING: &str = include_str!("../../../../../docs/operating/ha-and-fencing.md");
const MAINTENANCE: &str = include_str!("../../../../../docs/operating/maintenance.md");
const INSTALL: &str = include_str!("power_recipes/install.sh");
const SERVERS: [&str; 2] = ["node01", "node02"];

#[test]
fn fence_ipmilan_powers_a_partitioned_node_off_for_a_takeover() {
    let cluster = formed(2, true);
    cluster.ok("client", INSTALL);
    cluster.ok("client", include_str!("power_recipes/bmc.sh"));
    eventually("the BMC listens", || cluster.ok("client", "ss -Huln").contains("10.0.9.1:623"));
    for node in SERVERS {
        cluster.ok(node, INSTALL);
        cluster.ok(node, "ip route add 10.0.9.1 dev br0");
    }
    let commands = recipe(FENCING, "fence_ipmilan");
    let wrong = cluster.run("node01", &format!("set -e; echo wrong >/root/ipmi\n{commands}"));
    assert!(wrong.code() == 1 && wrong.stdout.contains("Failed: "), "{}{}", wrong.stdout, wrong.stderr);
    let output = cluster.ok("node01", &format!("set -e; echo 'a$ecret' >/root/ipmi\n{commands}"));
    assert!(output.contains("node01: on, says fence_ipmilan on node02"), "{output}");

    cluster.ok("node01", &format!("{ADD_FAKE} -t diskless -n node01 vm1"));
    cluster.cut("node01", Link::Both, LinkFault::Both).unwrap();
    let list = "cardume instance list --no-headers --separator=: -o pnode,status";
    eventually("vm1 is taken over", || cluster.run("node02", list).stdout == "node02:running\n");
    assert!(is_off(&cluster, "node01"));
    let history = cluster.ok("node02", "cardume why node01");
    assert!(history.contains("fence_ipmilan"), "{history}");

    // The default action has switched the power on again. Without that, the agent must report the node as off.
    cluster.ok("client", "rm /run/bmc/on");
    let output = cluster.run("node02", "cardume ha fence-test").stdout;
    assert!(output.contains("node01: off, says fence_ipmilan on node02"), "{output}");
}

#[test]
fn a_low_battery_shuts_the_cluster_down_and_its_guests_return_with_the_power() {
    run_out_of_battery(true);
}

#[test]
fn a_low_battery_shuts_the_cluster_down_after_the_witness_has_lost_power() {
    run_out_of_battery(false);
}

fn run_out_of_battery(feeds_witness: bool) {
    let cluster = formed_with_defaults();
    let mut monitor = GuestMonitor::create_guest(&cluster, "node02");
    cluster.ok("node01", &format!("{ADD_FAKE} -t drbd -s 16m -n node01:node02 vm2"));
    for (node, mode) in SERVERS.into_iter().zip(["MODE=netserver", "MODE=netclient"]) {
        cluster.ok(node, INSTALL);
        let own = recipe(MAINTENANCE, mode).replace("usbhid-ups\nport = auto", "dummy-ups\nport = ups.seq");
        cluster.ok(node, &format!("set -e\n{own}{}", recipe(MAINTENANCE, "SHUTDOWNCMD")));
    }
    let report = |status: &str| cluster.ok("node01", &format!("echo 'ups.status: {status}' >/etc/nut/ups.seq"));
    report("OL");
    cluster.ok("node01", "upsdrvctl start && upsd");
    for node in SERVERS {
        eventually("the UPS answers", || cluster.run(node, "upsc ups@10.0.0.5 ups.status").stdout == "OL\n");
        cluster.ok(node, "setsid upsmon -F </dev/null >/var/log/cardume/upsmon.log 2>&1 &");
    }
    eventually("both are logged in", || cluster.ok("node01", "upsc -c ups@10.0.0.5").lines().count() == 2);

    if !feeds_witness {
        cluster.kill("witness").unwrap();
    }
    report("OB LB");
    eventually("the servers are off", || SERVERS.iter().all(|node| is_off(&cluster, node)));
    if feeds_witness {
        cluster.kill("witness").unwrap();
    }
    for node in ["witness", "node01", "node02"] {
        cluster.start(node).unwrap();
    }
    eventually("the guests are back", || cluster.guests("node01") == ["vm2"] && cluster.guests("node02") == ["vm1"]);
    monitor.assert_sound();
    // NUT's secondaries shut down first.
    let log = cluster.ok("node02", "cat /var/log/cardume/upsmon.log");
    assert!(log.contains("All guests are shut down"), "{log}");
}
