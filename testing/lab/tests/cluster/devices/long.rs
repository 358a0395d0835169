//! With booted guests.

use std::collections::BTreeSet;

use lab::Guests;

use super::{add_drivers, guest};
use crate::backups::{SHARED, add_target};
use crate::support::*;

const GUEST_FILES: &str = "/var/cache/cardume/guest";
const UUID: &str = "564d1a2b-3c4d-4e5f-8a9b-0c1d2e3f4a5b";
const NAMES: &str = "cat /sys/class/dmi/id/product_uuid /sys/block/vd?/serial";

fn with_drivers(cluster: &Cluster, nodes: &[&str], modules: &str) {
    for node in nodes {
        add_drivers(cluster, node, &format!("{GUEST_FILES}/initrd.img {GUEST_FILES}/unpacked {modules}"));
    }
}

/// Returns the generation ID in a guest's memory, where Windows reads it, after comparing it with the parameter.
#[track_caller]
fn generation_id(cluster: &Cluster, node: &str, name: &str) -> String {
    let address = r#"hexdump -n 4 -e '"%u"' /sys/firmware/qemu_fw_cfg/by_name/etc/vmgenid_addr/raw"#;
    let read = format!("a=$({address}) && devmem $a 64 && devmem $((a + 8)) 64");
    let words = guest(cluster, node, name, &format!("test -d /sys/bus/acpi/devices/QEMUVGID:00 && {read}"));
    let bytes = words
        .split(' ')
        .flat_map(|word| u64::from_str_radix(word.trim_start_matches("0x"), 16).expect(&words).to_le_bytes());
    let seen = model::Uuid::from_slice_le(&Vec::from_iter(bytes)).unwrap().to_string();
    assert_eq!(
        seen,
        cluster.ok(node, &format!("cardume instance list --no-headers -o hv/generation_id {name}")).trim()
    );
    seen
}

#[test]
fn the_generation_id_changes_exactly_when_the_disks_go_back_and_the_other_names_stay() {
    let cluster = &form(up(2, true), &["--lease=10000"]);
    let ok = |command: &str| cluster.ok("node01", &format!("cardume {command} 2>&1"));
    with_drivers(cluster, &["node01", "node02"], "qemu_fw_cfg");
    add_target(cluster, &format!("{SHARED}/repository"));
    cluster.ok(
        "node01",
        &format!("{ADD_MIRRORED} -H kvm:initrd_path=/run/initrd.img,smbios_uuid={UUID} -n node01:node02 vm1"),
    );
    let first = generation_id(cluster, "node01", "vm1");
    ok("instance modify --disk add:size=1m,serial=007 vm1");
    guest(cluster, "node01", "vm1", "until test -e /dev/vdb; do sleep 1; done; sync");
    let serials = format!("{}007", &cluster.table("node01", "instance", "disk.uuid/0")[0][0].replace('-', "")[..20]);
    let names = format!("{UUID} {serials}");
    let identity = || (generation_id(cluster, "node01", "vm1"), guest(cluster, "node01", "vm1", NAMES));

    // A migrating guest keeps what it was started with.
    ok("instance modify --disk 1:serial=later vm1");
    cluster.wait_for_sync("node01");
    ok("instance migrate -f vm1");
    assert_eq!(identity(), (first.clone(), names.clone()));
    ok("instance modify --disk 1:serial=007 vm1");
    cluster.wait_for_sync("node01");
    cluster.kill("node02").unwrap();
    eventually("it is taken over", || {
        cluster.guests("node01") == ["vm1"] && cluster.status_of("node01", "vm1").as_deref() == Some("running")
    });
    assert_eq!(identity(), (first.clone(), names.clone()));
    cluster.start("node02").unwrap();
    with_drivers(cluster, &["node02"], "qemu_fw_cfg");
    cluster.wait_for_sync("node01");

    ok("instance shutdown vm1 && cardume snapshot create vm1 before && cardume backup run vm1");
    let mut seen = BTreeSet::from([first]);
    ok("instance clone vm1 vm2 && cardume instance startup vm2");
    assert!(seen.insert(generation_id(cluster, "node01", "vm2")));
    let own = ok("instance list --no-headers -o uuid vm2");
    assert_eq!(guest(cluster, "node01", "vm2", NAMES), format!("{} {serials}", own.trim()));
    ok("instance remove -f --shutdown-timeout=0 vm2");
    for command in ["snapshot rollback -f vm1 before", "backup restore -f vm1", "backup restore -f vm1"] {
        ok(&format!("{command} && cardume instance startup vm1"));
        let (id, now) = identity();
        assert!(seen.insert(id) && now == names, "after {command}: {now}");
        ok("instance shutdown --timeout=0 vm1");
    }
}

#[test]
fn an_import_and_a_promotion_keep_the_names_and_renew_the_generation_id() {
    let cluster = &up(2, false);
    with_drivers(cluster, &["node01", "node02"], "qemu_fw_cfg");
    let boot = Guests::find().unwrap().parameters().replace(&format!("{GUEST_FILES}/initrd"), "/run/initrd");
    for (node, name) in [("node01", "cluster01"), ("node02", "cluster02")] {
        cluster.ok(node, &format!("cardume cluster init --lease=10000 --master-netdev=br0 -H '{boot}' {name}"));
        cluster.ok(
            node,
            &format!("echo {UUID} >/run/key; cardume backup target add --key-file /run/key nas {SHARED}/nas"),
        );
    }
    let ok = |line: &str| cluster.ok("node01", line);
    ok("gnt-instance add -t file -s 128m -o busybox+default -B memory=128 -n node01 vm1");
    let names = guest(cluster, "node01", "vm1", NAMES);
    let mut seen = BTreeSet::from([generation_id(cluster, "node01", "vm1")]);
    ok("gnt-backup export --remove-instance -n node01 vm1 && gnt-backup import -n node01 vm1");
    assert!(seen.insert(generation_id(cluster, "node01", "vm1")));
    assert_eq!(guest(cluster, "node01", "vm1", NAMES), names);
    ok(
        "cardume instance shutdown vm1 && cardume instance modify -H usb_devices=ffff:fffe vm1 && cardume backup run vm1",
    );
    assert!(cluster.ok("node02", "cardume standby add vm1 2>&1").contains("allowed-path add USB=ffff:fffe"));
    // A test boot of the copy would see this one.
    assert!(seen.insert(cluster.table("node02", "instance", "hv/generation_id").concat().concat()));
    cluster.ok("node02", "cardume standby promote -f vm1 && cardume instance startup vm1");
    assert!(seen.insert(generation_id(cluster, "node02", "vm1")));
    assert_eq!(guest(cluster, "node02", "vm1", NAMES), names);
}

#[test]
fn a_windows_machine_has_one_socket_current_certificates_and_no_vnc_port() {
    let cluster = &formed(1, false);
    let ok = |line: &str| cluster.ok("node01", line);
    let doctor = || ok("cardume doctor | grep ' uefi '");
    with_drivers(cluster, &["node01"], "efivarfs");
    // The lab's nodes share /etc with the host, but not their mounts.
    ok("cp -a /etc /run/etc && mount --bind /run/etc /etc");
    ok("install -D -m 644 /usr/share/OVMF/OVMF_VARS_4M.fd /etc/cardume/secure-boot-vars.fd");
    assert!(doctor().contains("platform key"));
    let linux = format!("disk_type=paravirtual,kernel_path={GUEST_FILES}/vmlinuz,initrd_path=/run/initrd.img");
    let add = "gnt-instance add -t file -s 128m -o busybox+default -B memory=384,vcpus=2 --no-nics --no-start";
    ok(&format!("{add} -H kvm:guest_os=windows,cpu_max=4,{linux} -n node01 vm1"));
    cluster.fails("cardume instance startup vm1", &["platform key"]);
    ok("cardume instance shutdown --timeout=0 vm1");
    ok("cp /usr/share/OVMF/OVMF_VARS_4M.snakeoil.fd /etc/cardume/secure-boot-vars.fd");
    assert!(doctor().contains("Windows UEFI CA 2023"));

    let manual = include_str!("../../../../../docs/operating/firmware.md");
    ok(manual.lines().find(|line| line.starts_with("virt-fw-vars ")).unwrap());
    assert!(doctor().starts_with("ok"));
    ok("cardume instance startup vm1");
    let ask = |line| guest(cluster, "node01", "vm1", line);
    let enrolled = ask(
        "cd /sys/firmware/efi; mount -t efivarfs none efivars; cat efivars/db-* efivars/KEK-* | strings | grep 'CA 20'",
    );
    for subject in ["Windows UEFI CA 2023", "Microsoft UEFI CA 2023", "KEK 2K CA 2023", "Production PCA 2011"] {
        assert!(enrolled.contains(subject), "{enrolled}");
    }
    assert_eq!(ask("tail -c 1 /sys/firmware/efi/efivars/SecureBoot-* | xxd -p"), "01");
    assert_eq!(ask("cat /sys/devices/system/cpu/cpu?/topology/physical_package_id"), "0 0");
    assert!(!ok("ss -tlnp").contains("qemu"));
}

#[test]
fn guests_that_ignore_the_mtu_can_talk_and_the_gateway_keeps_its_mac_address() {
    let cluster = &form(up(2, true), &["--lease=10000"]);
    let ok = |line: &str| cluster.ok("node02", line);
    let ask = |name, line| guest(cluster, "node02", name, line);
    ok("cardume network add --private --nameservers 10.0.0.100 --network 10.9.0.0/24 a");
    // A NIC that is moved into the network while its guest runs stays at 1500.
    for (name, nodes, address) in [("vm1", "node01:node02", "10.9.0.2"), ("vm2", "node02:node01", "10.9.0.3")] {
        ok(&format!("{ADD_MIRRORED} -n {nodes} {name} && gnt-instance modify --net 0:network=a,ip={address} {name}"));
        let configure = format!("ip address add {address}/24 dev eth0; cat /sys/class/net/eth0/mtu");
        assert_eq!(guest(cluster, "node02", name, &configure), "1500");
    }
    ask("vm1", "head -c 1450 /dev/zero >/tmp/page; httpd -p 88 -h /tmp");
    assert_eq!(ask("vm2", "timeout 60 wget -qO- http://10.9.0.2:88/page | wc -c"), "1450");
    ok("cardume network add --private --nameservers 10.0.0.100 --network 10.8.0.0/24 b");
    ok("gnt-instance modify --net add:network=b vm1");
    assert_eq!(ask("vm1", "until cat /sys/class/net/eth1/mtu; do sleep 1; done"), "1450");

    let gateway = |name| {
        ask(name, "until ping -c1 -W1 10.9.0.1 >/dev/null; do :; done; awk '/^10.9.0.1 / {print $4}' /proc/net/arp")
    };
    let mac = gateway("vm2");
    let holders = || ["node01", "node02"].map(|node| cluster.ok(node, "ip link").contains(&mac));
    assert_eq!(holders(), [true, false]);
    cluster.wait_for_sync("node02");
    ok("cardume node maintenance -f on node01");
    eventually("the gateway has moved", || holders() == [false, true]);
    assert_eq!(gateway("vm2"), mac);
    ok("cardume node maintenance off node01");
    assert_eq!(cluster.nodes_running("vm1"), ["node01"]);
    assert_eq!(gateway("vm1"), mac);
    assert_eq!(ask("vm1", "cat /sys/class/net/eth?/mtu"), "1500 1450");
}

/// The nodes share a kernel, so the guest's features stand for a migration to Debian 12's.
#[test]
fn a_guest_of_debian_13s_qemu_needs_no_new_kernel_and_gains_no_device_when_it_migrates() {
    let cluster = up_configured(2, false, |config| config.daemon.push("--qemu=/run/qemu".into()));
    cluster.ok("node01", "ln -s /var/cache/cardume/qemu/qemu-system-x86_64 /run/qemu");
    cluster.ok("node02", "ln -s /usr/bin/qemu-system-x86_64 /run/qemu");
    let cluster = &form(cluster, &["--lease=10000"]);
    let ok = |line: &str| cluster.ok("node01", line);
    ok(&format!("{ADD_MIRRORED} -H kvm:generation_id= -n node01:node02 --net 0:ip=10.0.0.10 vm1"));
    // VIRTIO_NET_F_GUEST_USO4, GUEST_USO6 and HOST_USO are the bits 54 to 56, which a driver reads as 22 to 24 of the
    // second word. Older drivers never accept them, so ask the device.
    let offered = "a=$(sed -n '5s/ .*//p' /sys/class/net/eth0/device/../resource); d=$(basename $(realpath \
        /sys/class/net/eth0/device/..)); cd /sys/bus/pci/drivers/virtio-pci; echo $d >unbind; devmem $a 32 1; \
        echo $(($(devmem $((a + 4))) >> 22 & 7)); echo $d >bind";
    guest(cluster, "node01", "vm1", "true");
    ok("gnt-instance modify -H generation_id=auto,virtio_net_uso=true vm1");
    for node in ["node02", "node01"] {
        cluster.wait_for_sync("node01");
        ok("gnt-instance migrate -f vm1");
        eventually("it answers", || cluster.run(node, "ping -c1 -W1 10.0.0.10").status.success());
        let arguments = cluster.run(node, "cat /proc/[0-9]*/cmdline").stdout;
        assert!(arguments.contains("guest=vm1") && !arguments.contains("vmgenid"));
    }
    assert_eq!(guest(cluster, "node01", "vm1", offered), "0");
    ok("gnt-instance reboot --shutdown-timeout=0 vm1");
    let has_uso = cluster.run("node01", "dpkg --compare-versions $(uname -r) ge 6.2").status.success();
    assert_eq!(guest(cluster, "node01", "vm1", offered), if has_uso { "7" } else { "0" });
}

#[test]
fn fault_tolerance_between_cpu_vendors_has_to_be_allowed() {
    let cluster = super::of_two_vendors("/var/cache/cardume/qemu/qemu-system-x86_64", true);
    let ok = |command: &str| cluster.ok("node01", &format!("cardume {command}"));
    ok("instance add -t drbd -s 1m --no-install --no-nics -B memory=64 -H kvm:kernel_path= -n node01:node02 vm1");
    cluster.fails("cardume instance modify -H ft=on vm1", &["from GenuineIntel to AuthenticAMD"]);
    ok("instance modify -H ft=on,migration_cross_vendor=allow vm1");
    ok("instance modify -H migration_cross_vendor=warn vm1 && cardume instance startup vm1");
    eventually("the backup node refuses", || ok("instance info vm1").contains("from GenuineIntel to AuthenticAMD"));
}
