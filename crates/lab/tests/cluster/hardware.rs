//! What guests' machines are made of, as the guests and their viewers see it.

use crate::support::*;

/// What a line says in vm1.
fn inside(cluster: &Cluster, line: &str) -> String {
    cluster.in_console("node01", "vm1", &format!("echo said-$((40+2)); {line}"), "said-42")
}

/// Gives the guest's interface with that hardware address an address, as soon as it is there.
fn configure(cluster: &Cluster, mac: &str, address: &str) {
    let find =
        format!("until f=$(grep -l {mac} /sys/class/net/*/address); do sleep 0.1; done; d=$(basename ${{f%/*}})");
    inside(cluster, &format!("{find}; ip link set $d up; ip address add {address}/24 dev $d"));
}

#[test]
fn interfaces_come_and_go_under_a_guest_which_migrates_as_it_is_whatever_is_configured() {
    let cluster = formed(2, false);
    let ok = |line: &str| cluster.ok("node01", line);
    let plug = |change: &str| {
        let said = ok(&format!("gnt-instance modify --net {change} vm1"));
        assert!(said.contains("hotplug -> done"), "{said}");
    };
    let reaches = |node, address| cluster.run(node, &format!("ping -c1 -W1 {address}")).status.success();
    let machine = "kvm:cpu_sockets=2,vnc_bind_address=127.0.0.1,kvm_extra='-smbios type=1\\,serial=ours'";
    ok(&format!("{ADD_MIRRORED},vcpus=2 -H {machine} -n node01:node02 --net 0:ip=10.0.0.10 vm1"));
    let seen =
        inside(&cluster, "KEPT=remembered; grep physical.id /proc/cpuinfo; cat /sys/class/dmi/id/product_serial");
    assert!(seen.contains(": 1") && seen.contains("ours"), "{seen}");

    let bridge =
        "ip link add br7 up type bridge && ip address add 10.7.0.1/24 dev br7 && ip address add 10.8.0.1/32 dev lo";
    ok(bridge);
    for (nic, why) in [
        ("link=br7", "'node02': Missing bridges br7"),
        ("vlan=7", "vlan_filtering"),
        ("mode=routed", "needs an address"),
    ] {
        cluster.refused("node01", &format!("gnt-instance modify --net add:{nic} vm1"), 1, &[why]);
    }
    cluster.ok("node02", bridge);
    plug("add:mac=aa:00:00:00:00:07");
    configure(&cluster, "aa:00:00:00:00:07", "10.7.0.2");
    assert!(!reaches("node01", "10.7.0.2"));
    plug("1:link=br7");
    plug("add:mac=aa:00:00:00:00:08,mode=routed,link=main,ip=10.8.0.2");
    configure(&cluster, "aa:00:00:00:00:08", "10.8.0.2");
    // The others stay in their slots, which are not those of a new start.
    plug("0:remove");
    assert!(!inside(&cluster, "ls /sys/class/net").contains("eth0"));
    let is_on = |node| {
        eventually("it is bridged and routed", || reaches(node, "10.7.0.2") && reaches(node, "-I 10.8.0.1 10.8.0.2"))
    };
    is_on("node01");

    ok(
        "gnt-instance modify --no-hotplug --net add -H nic_type=e1000,vnc_bind_address=,migration_caps=auto-converge,migration_bandwidth=200 vm1",
    );
    for (from, to) in [("node01", "node02"), ("node02", "node01")] {
        ok("gnt-instance migrate -f vm1");
        is_on(to);
        assert!(!cluster.ok(from, "ip route").contains("10.8.0.2"));
    }
    assert!(inside(&cluster, "echo $KEPT").contains("remembered"));
    cluster.assert_whole("node01");
}

#[test]
fn uefi_tries_the_cd_first_on_a_screen_that_only_its_owner_sees() {
    let cluster = formed(1, false);
    let ok = |line: &str| cluster.ok("node01", line);
    let view = |password: &str| {
        let port = &cluster.table("node01", "instance", "network_port")[0][0];
        let viewer = cluster.at("node01").command(["sh", "-c", &format!("/usr/bin/python3 - {port} {password}")]);
        let seen = viewer.input(include_str!("../viewer.py")).output().unwrap();
        seen.stdout + &seen.stderr
    };
    ok(include_str!("screen.sh"));
    let screen =
        "vnc_bind_address=0.0.0.0,vnc_password_file=/run/screen/password,vnc_tls,vnc_x509_path=/run/screen,keymap=pt";
    ok(&format!(
        "gnt-instance add -t file -s 16m -o none --no-install --no-start -B memory=256 -H kvm:kernel_path=,{screen} -n node01 vm1"
    ));
    for (disk, seen_as) in [("ide", "QEMU HARDDISK"), ("scsi-hd", "Scsi(0x0,0x0)")] {
        let once = format!("boot_order=cdrom,cdrom_image_path=/run/screen/empty.iso,disk_type={disk},disk_aio=native");
        ok(&format!("gnt-instance startup -H {once},uefi_firmware_path=/usr/share/ovmf/OVMF.fd vm1"));
        // The firmware says what it tries, in this order.
        let mut console = cluster.at("node01").command(["gnt-instance", "console", "vm1"]).pty().unwrap();
        console.read_until("QEMU DVD-ROM", PATIENCE).unwrap();
        console.read_until(seen_as, PATIENCE).unwrap();
        assert_eq!([view("sesame"), view("barley")], ["QEMU (vm1)\n", "refused\n"]);
        ok("gnt-instance shutdown --timeout=0 vm1");
    }
}
