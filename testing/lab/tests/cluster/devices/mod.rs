//! What a Linux guest sees of its identity, of the hardware for Windows, and of servers that differ.

mod emulated;
mod long;

use crate::support::*;

/// Runs a command in a guest, and returns its output as one line.
fn guest(cluster: &Cluster, node: &str, name: &str, line: &str) -> String {
    let output = cluster.in_console(node, name, &format!("echo begin$((1)) $({line}) end$((1))"), "begin1");
    output.split("end1").next().unwrap().trim().to_owned()
}

/// Runs `add-drivers.sh` on a node.
fn add_drivers(cluster: &Cluster, node: &str, arguments: &str) {
    let script = cluster.at(node).command(["sh", "-c", &format!("sh -s {arguments}")]);
    let output = script.input(include_str!("add-drivers.sh")).output().unwrap();
    assert!(output.status.success(), "{}", output.stderr);
}

/// Returns a cluster whose servers run this QEMU, and report different CPU vendors.
fn of_two_vendors(qemu: &str, witness: bool) -> Cluster {
    let cluster = up_configured(2, witness, |config| config.daemon.push("--qemu=/run/qemu".into()));
    for (node, vendor) in [("node01", "GenuineIntel"), ("node02", "AuthenticAMD")] {
        let script = format!(r#"#!/bin/sh\nexec {qemu} -global x86_64-cpu.vendor={vendor} "$@""#);
        cluster.ok(node, &format!("printf '{script}' >/run/qemu && chmod 755 /run/qemu"));
    }
    form(cluster, &["--lease=10000"])
}

#[test]
fn a_guest_migrates_between_cpu_vendors_only_if_its_owner_allows_it() {
    let cluster = of_two_vendors("qemu-system-x86_64", false);
    let says = |command: &str, words: &str| {
        let output = cluster.ok("node01", &format!("cardume {command} 2>&1"));
        assert!(output.contains(words), "{command}: {output}");
        output
    };
    says("job list -o oplog", "is AuthenticAMD, and that of node");
    let add = "cardume instance add -t drbd -s 1m --no-install --no-nics -B memory=64 -H kvm:kernel_path=";
    cluster.ok("node01", &format!("{add} -n node01:node02 vm1 && cardume instance startup --paused vm1"));
    says("instance list -o hv/cpu_type", "+avx2");
    cluster.fails("cardume instance migrate -f vm1", &["from GenuineIntel to AuthenticAMD", "instance failover vm1"]);
    eventually("maintenance announces the restart", || {
        // That refreshes the nodes' reports.
        cluster.run("node01", "cardume ha plan");
        let output = cluster.run("node01", "cardume node maintenance --dry-run --ignore-quorum on node01 2>&1");
        output.stdout.contains("vm1 will be restarted on another node")
    });
    cluster.fails("cardume node evacuate -f -p node01", &[]);
    says("node maintenance -f on node01 --ignore-quorum --shutdown-timeout=0", "");
    says("node maintenance off node01", "stays where it is");
    assert_eq!(cluster.nodes_running("vm1"), ["node02"]);

    // The setting of an upgraded cluster.
    says("cluster modify -H kvm:migration_cross_vendor=default", "");
    says("cluster verify", "vm1 can be migrated here, but a guest may crash");
    cluster.wait_for_sync("node01");
    says("instance migrate -f vm1", "is migrated, although a guest may crash");
    says("instance modify -H migration_cross_vendor=allow vm1", "");
    assert!(!says("instance migrate -f vm1", "* done").contains("may crash"));
}

#[test]
fn wrong_identities_are_refused_and_a_missing_usb_device_is_reported() {
    let cluster = formed(1, false);
    let ok = |command: &str| cluster.ok("node01", &format!("cardume {command} 2>&1"));
    ok("instance add -t file -s 1m --no-install --no-nics -B memory=64 -H kvm:usb_devices=ffff:fffe -n node01 vm1");
    for (command, why) in [
        ("cluster modify -H kvm:generation_id=auto", "only for an instance"),
        ("instance startup -H generation_id=auto vm1", "has to be stored"),
        ("instance modify -H smbios_uuid=1 vm1", "expected a UUID"),
        ("instance modify -H usb_devices=tablet vm1", "as lsusb prints"),
        ("instance modify --disk 0:serial=a/b vm1", "Invalid serial"),
        ("instance modify --disk add:size=1m,wwn=5 vm1", "16 hexadecimal digits"),
    ] {
        cluster.fails(&format!("cardume {command}"), &[why]);
    }
    assert!(ok("instance clone vm1 vm2").contains("does not get usb_devices"));
    assert!(ok("instance modify --disk 0:wwn=5000c500a1b2c3d4 vm2").contains("is a virtio disk"));
    let start = "01234567890123456789";
    for (change, collides) in [
        (&*format!("--disk 0:serial={start}a"), false),
        (&*format!("--disk add:size=1m,serial={start}b"), true),
        ("--disk 1:device_id=b", true),
        ("-H disk_type=scsi-hd", false),
        ("--disk 1:device_id=none", true),
    ] {
        let log = ok(&format!("instance modify {change} vm2"));
        assert_eq!(log.contains(&format!("Disks 0 and 1 both have the ID {start} ")), collides, "{change}: {log}");
    }

    let uuid = "5b1e6c1a-0f3d-4c57-9a41-7d2e8b90c3f6";
    ok(&format!("instance modify -H smbios_uuid={uuid} vm1"));
    assert!(ok(&format!("instance modify -H smbios_uuid={uuid} vm2")).contains("has the same SMBIOS UUID"));
    ok("backup target add --generate-key --key-file /run/key nas /run/nas");
    ok("backup run vm1");
    ok("backup restore -f vm1");
    assert!(ok("instance info vm1").contains(uuid));
    assert!(ok("instance startup --paused vm1").contains("started without the USB device ffff:fffe"));
}
