//! Nodes that are whole machines, with what the machine below lacks: logical volumes and KVM. One has systemd, the other has not.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use lab::probe::Continuity;
use lab::{Cable, Cut};

use crate::hardware::{configure, hotplug};
use crate::long::systems::{SIZE, log_in};
use crate::support::*;
use crate::vigil::Moment;
use crate::volumes::{SECOND_DEVICE, devices_of_node02, part_the_disks, volumes};

/// Answers that are waited for before and after something.
const ANSWERS: usize = 10;
/// Longer than a lease and the time for which a guard keeps stopped guests together: it has ordered their end by then.
const LONG_PARTITION: Duration = Duration::from_secs(120);

/// The guest of a node that loses its power is booted on the other one; the dead node comes back with all that it missed.
fn outlives(cluster: &Cluster, guest: &Continuity, home: &str) {
    cluster.wait_for_sync("witness");
    let died = Moment::now();
    cluster.kill(home).unwrap();
    eventually("it was booted on the other node", || guest.boots_since(died.at) > 0);
    guest.wait(ANSWERS, PATIENCE).unwrap();
    cluster.start(home).unwrap();
    cluster.wait_for_sync("witness");
}

/// Ganeti's client closes a device of the group, which is then lost, has the group repaired, and adopts a volume.
fn devices_by_rapi(cluster: &Cluster) {
    let ask = |call: &str| {
        let client =
            "GanetiRapiClient('node01', username='u', password='correct horse', curl_config_fn=GenericCurlConfig())";
        let script = format!(
            "from ganeti.rapi.client import *\nc = {client}\nassert c.WaitForJobCompletion(c.{call}, period=0.5)"
        );
        let said = cluster.client().unwrap().command(["/usr/bin/python3", "-"]).input(script).output().unwrap();
        assert!(said.status.success(), "{call}: {}", said.stderr);
        devices_of_node02(cluster)
    };
    cluster.ok("node01", "echo 'correct horse' | cardume rapi-user u --role admin");
    cluster.ok("node02", SECOND_DEVICE);
    assert_eq!(ask("ModifyNodeStorageUnits('node02', 'lvm-pv', '/dev/loop5', False)"), "/dev/vdb:Y\n/dev/loop5:N\n");
    cluster.ok("node02", "losetup -d /dev/loop5");
    assert_eq!(ask("RepairNodeStorageUnits('node02', 'lvm-vg', 'xenvg')"), "/dev/vdb:Y\n");
    assert_eq!(cluster.ok("node02", "vgs --noheadings -o pv_count xenvg").trim(), "1");

    cluster.ok("node02", "lvcreate --yes -Wn -Zn -L 12m -n old xenvg");
    ask("CreateInstance('create', 'vm2', 'plain', [{'adopt': 'old'}], [], pnode='node02', no_install=True)");
    assert_eq!(cluster.table("node01", "instance", "disk.size/0"), [["12"]]);
    ask("DeleteInstance('vm2')");
}

/// vm1, on node02, is reached from the VLAN that its interface is in, and from no other.
fn vlans(cluster: &Cluster) {
    const MAC: &str = "aa:00:00:00:00:07";
    let bridge = "ip link add br7 up type bridge vlan_filtering 1";
    cluster.ok("node01", bridge);
    cluster.ok("node02", bridge);
    hotplug(cluster, &format!("--net add:mac={MAC},link=br7,vlan=7"));
    for vlan in [7, 8] {
        let port = format!("ip link add v{vlan} up type veth peer name p{vlan} && ip link set p{vlan} up master br7");
        cluster.ok("node02", &format!("{port} && bridge vlan add dev p{vlan} vid {vlan} pvid untagged"));
        cluster.ok("node02", &format!("ip address add 10.{vlan}.0.1/24 dev v{vlan}"));
        configure(cluster, MAC, &format!("10.{vlan}.0.2"));
    }
    let is_only_in = |own: u8, other: u8| {
        let reaches = |vlan: u8| cluster.run("node02", &format!("ping -c1 -W3 10.{vlan}.0.2")).status.success();
        eventually("it answers in its VLAN", || reaches(own));
        assert!(!reaches(other));
    };
    is_only_in(7, 8);
    hotplug(cluster, "--net 1:vlan=8");
    is_only_in(8, 7);
}

/// The page cache of a machine is lost with its power; in other labs it survives.
#[test]
fn emulated_nodes_have_volumes_and_kvm_and_lose_their_page_cache_and_nothing_else() {
    let cluster = emulated(false);
    devices_by_rapi(&cluster);
    let address = Ipv4Addr::new(10, 0, 0, 10);
    cluster.ok("node01", &format!("{ADD_MIRRORED} -n node02:node01 --net 0:ip={address} vm1"));
    for node in ["node01", "node02"] {
        let replicas = volumes(&cluster, node);
        assert!(replicas.len() == 1 && replicas[0].ends_with(".replica"), "{replicas:?} on {node}");
    }
    let qemu =
        cluster.run("node02", "cat /proc/[0-9]*/cmdline | tr '\\0' ' '; grep accelerator /var/log/cardume.log").stdout;
    assert!(qemu.contains("-accel kvm"), "{qemu}");
    let guest = Continuity::start(&cluster.client().unwrap(), address).unwrap();
    guest.wait(ANSWERS, PATIENCE).unwrap();
    vlans(&cluster);

    outlives(&cluster, &guest, "node02");
    let history = guest.finish();
    assert_eq!(history.forgotten(), None);
    cluster.assert_on_disk("node01", "vm1", &history);
    cluster.stop_and_compare("witness", "vm1");
    cluster.ok("node01", "gnt-instance remove -f vm1");
    assert_eq!([volumes(&cluster, "node01"), volumes(&cluster, "node02")], [Vec::<String>::new(), Vec::new()]);
}

/// vm1 runs on node01.
fn booted(cluster: &Cluster, address: Ipv4Addr) -> Continuity {
    cluster.ok("node01", &format!("{ADD_MIRRORED} -n node01:node02 --net 0:ip={address} vm1"));
    assert!(cluster.ok("node01", "xl list").contains("vm1"));
    let guest = Continuity::start(&cluster.client().unwrap(), address).unwrap();
    guest.wait(ANSWERS, PATIENCE).unwrap();
    cluster.wait_for_sync("witness");
    guest
}

/// It goes to node02 without noticing.
fn moves(cluster: &Cluster, guest: &Continuity) {
    let moved = Moment::now();
    let said = cluster.ok("node01", "gnt-instance migrate -f vm1");
    assert!(!said.contains("WARNING"), "{said}");
    guest.wait(ANSWERS, PATIENCE).unwrap();
    assert_eq!(guest.boots_since(moved.at), 0, "it did not notice");
    assert_eq!(cluster.table("node01", "instance", "pnode"), [["node02"]]);
    let left = cluster.ok("node01", "xl list");
    assert!(!left.contains("vm1"), "{said}{left}");
}

/// Waits until `backup` has a checkpoint of vm1 that was made after now.
fn checkpointed(cluster: &Cluster, backup: &str) {
    // One may be on its way already, and the next one be begun.
    for _ in 0..3 {
        let since = Instant::now();
        eventually(&format!("{backup} has a new checkpoint"), || {
            let waited = since.elapsed().as_millis();
            let said = cluster.run("witness", "gnt-instance info vm1").stdout;
            let age =
                said.split_once(&format!(" ms ago on {backup}")).and_then(|(before, _)| before.rsplit(' ').next());
            age.is_some_and(|age| age.parse::<u128>().unwrap() < waited)
        });
    }
}

/// A guest of Xen on our own mirror. What its shell remembers is nowhere but in its memory.
#[test]
fn a_guest_of_xen_outlives_its_node_without_a_boot_unless_its_disk_is_newer_than_its_checkpoint() {
    let cluster = emulated(true);
    let address = Ipv4Addr::new(10, 0, 0, 10);
    let guest = booted(&cluster, address);
    let typed =
        |line: &str| cluster.in_console("witness", "vm1", &format!("{line}; echo done-$((40+2)) $KEPT"), "done-42");

    for mib in ["112", "128"] {
        cluster.ok("witness", &format!("gnt-instance modify -B minmem=96 -m {mib} vm1"));
        eventually("the balloon has its size", || cluster.table("witness", "instance", "oper_ram") == [[mib]]);
    }

    // Its kernel would talk into the shell's answers at each checkpoint.
    typed("dmesg -n1");
    cluster.ok("witness", "gnt-instance modify -H ft=on,ft_interval=3000 vm1");
    checkpointed(&cluster, "node02");

    // Checkpoints begin again by themselves: the other way after a migration, and after the death of who sends them.
    moves(&cluster, &guest);
    assert_eq!(guest.finish().forgotten(), None);
    checkpointed(&cluster, "node01");
    cluster.ok("node02", "pkill -KILL --oldest -f '^[^ ]*cardume daemon'");
    checkpointed(&cluster, "node01");

    typed("KEPT=remembered; sync");
    checkpointed(&cluster, "node01");
    cluster.kill("node02").unwrap();
    eventually("it runs on node01", || {
        cluster.run("witness", "gnt-instance list --separator=: -o pnode,status").stdout.contains("node01:running")
    });
    assert!(typed("sync").contains("remembered"));
    assert!(cluster.run("witness", "gnt-cluster verify --error-codes").stdout.contains("EINSTANCENOCHECKPOINT"));

    // Protected again by itself; but with so rare checkpoints its disk is ahead of them.
    cluster.ok("witness", "gnt-instance modify -H ft_interval=10000 vm1");
    cluster.start("node02").unwrap();
    eventually("node02 has a checkpoint", || {
        cluster.run("witness", "gnt-instance info vm1").stdout.contains("ago on node02")
    });
    let guest = Continuity::start(&cluster.client().unwrap(), address).unwrap();
    guest.wait(ANSWERS, PATIENCE).unwrap();
    outlives(&cluster, &guest, "node01");
    let why = cluster.ok("node02", "grep 'boots although' /var/log/cardume.log");
    assert!(why.contains("it wrote to a disk after its last checkpoint"), "{why}");
    assert_eq!(guest.finish().forgotten(), None);
    cluster.stop_and_compare("witness", "vm1");
}

/// Each node installs one, side by side. An interface is connected by a script of the administrator's.
#[test]
fn debootstrap_installs_guests_of_xen_on_a_volume_and_on_the_kernels_drbd() {
    let cluster = emulated(true);
    cluster.ok("witness", "gnt-cluster modify -D drbd:driver=kernel");
    let script = r#"echo "$1" >>/run/asked; exec /etc/xen/scripts/vif-bridge "$@""#;
    cluster.ok("node01", &format!("printf '#!/bin/sh\\n%s\\n' '{script}' >/root/vif && chmod 755 /root/vif"));
    let install = |name: &str, how: &str, address: &str| {
        let add = format!("gnt-instance add -o debootstrap+default {SIZE} {how} --net 0:ip={address} {name}");
        let witness = cluster.at("witness");
        let added = witness.command(add.split(' ')).timeout(3 * PATIENCE).output().unwrap();
        assert!(added.status.success(), "{}{}", added.stdout, added.stderr);
        let said = log_in(&witness, name, "cat /etc/hostname /etc/debian_version");
        assert!(said.contains(&format!("{name}\r\n12.")), "{said}");
        cluster.ok("witness", &format!("ping -c 1 -w 60 {address}"));
    };
    std::thread::scope(|scope| {
        scope.spawn(|| install("vm1", "-t plain -n node01 -H xen-pvm:vif_script=/root/vif", "10.0.0.10"));
        install("vm2", "-t drbd -n node02:node01", "10.0.0.11");
    });
    assert!(cluster.ok("node01", "cat /run/asked").contains("online"));
}

/// The driver's own tests, which need a control domain: all types of domains, the ends of a guest, adoption, failed migrations.
#[test]
fn the_driver_for_xen_passes_its_tests() {
    let tests =
        std::env::var("CARDUME_XEN_TESTS").expect("the program with these tests; 'make test-emulated' builds it");
    let cluster = machines(1, true);
    let node = cluster.at("node01");
    let copy =
        node.command(["sh", "-c", "cat >/root/tests && chmod 755 /root/tests"]).input(std::fs::read(tests).unwrap());
    assert!(copy.timeout(PATIENCE).output().unwrap().status.success());
    let run = node.command(["sh", "-ec", include_str!("xen-tests.sh")]).timeout(7 * PATIENCE).output().unwrap();
    assert!(run.status.success(), "{}{}", run.stdout, run.stderr);
}

/// As in the thesis: Xen on DRBD over LVM. DRBD alone would have two primaries after a partition, and two histories.
#[test]
fn the_kernels_drbd_has_two_primaries_during_a_migration_and_at_no_other_time() {
    let cluster = emulated(true);
    cluster.ok("node01", "gnt-cluster modify -D drbd:driver=kernel");
    let guest = booted(&cluster, Ipv4Addr::new(10, 0, 0, 10));
    moves(&cluster, &guest);
    let roles = |node: &str| cluster.ok(node, "grep -o 'ro:[A-Za-z]*' /proc/drbd").trim().to_owned();
    eventually("node01 is secondary", || roles("node01") == "ro:Secondary");
    assert_eq!(roles("node02"), "ro:Primary");

    let cut = Moment::now();
    cluster.cut("node02", Cable::Both, Cut::Both).unwrap();
    eventually("it was booted on the other node", || guest.boots_since(cut.at) > 0);
    // Who is cut off stands still, with all that it was writing, however long that lasts: a domain that is destroyed with
    // requests under way keeps its disk open for ever.
    std::thread::sleep(LONG_PARTITION.saturating_sub(cut.at.elapsed()));
    let still = cluster.ok("node02", "cat /proc/drbd; xl list");
    assert!(still.contains(" s---") && still.contains("vm1"), "{still}");
    cluster.heal("node02").unwrap();
    cluster.wait_for_sync("witness");
    guest.wait(ANSWERS, PATIENCE).unwrap();
    assert_eq!([roles("node01"), roles("node02")], ["ro:Primary", "ro:Secondary"]);

    // The cable for replication, then the public one, too: the guest goes on, and only where it is.
    let parted = Moment::now();
    part_the_disks(&cluster);
    guest.wait(ANSWERS, PATIENCE).unwrap();
    cluster.cut("node02", Cable::Public, Cut::Both).unwrap();
    guest.wait(ANSWERS, PATIENCE).unwrap();
    assert_eq!(guest.boots_since(parted.at), 0);
    assert!(!cluster.ok("node02", "xl list").contains("vm1"));
    cluster.heal("node02").unwrap();
    cluster.wait_for_sync("witness");
    let history = guest.finish();
    assert_eq!(history.forgotten(), None);
    cluster.assert_on_disk("node01", "vm1", &history);
    cluster.stop_and_compare("witness", "vm1");
    cluster.ok("node01", "gnt-instance remove -f vm1");
    assert_eq!([volumes(&cluster, "node01"), volumes(&cluster, "node02")], [Vec::<String>::new(), Vec::new()]);
}
