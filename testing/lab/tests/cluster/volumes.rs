//! LVM and kernel DRBD on emulated nodes, without guests. `machines` has the tests with guests.

use lab::{Link, LinkFault};

use crate::status::{wait_for_end, wait_for_problem};
use crate::support::*;

/// Returns the names of a node's logical volumes.
pub fn volumes(cluster: &Cluster, node: &str) -> Vec<String> {
    cluster.ok(node, "lvs --noheadings -o lv_name xenvg").lines().map(|line| line.trim().to_owned()).collect()
}

/// Runs a command on node01, with the disk of a stopped instance as its last argument.
#[track_caller]
pub fn with_disk(cluster: &Cluster, instance: &str, command: &str) {
    let disk = format!("$(cardume instance activate-disks {instance} | sed 's/.*://')");
    cluster.ok("node01", &format!("{command} {disk} && cardume instance deactivate-disks {instance}"));
}

/// Tests the disk template `plain`.
fn plain(cluster: &Cluster) {
    cluster.ok("node01", LEAVE_OLD_DATA);
    crate::plain::only_new_space_is_zeroed(cluster, "xenvg");

    let add = "gnt-instance add -t plain -B memory=128 -n node01 --no-start";
    cluster.ok("node01", &format!("{add} -s 64m -o busybox+default vm2"));
    let disk = volumes(cluster, "node01");
    assert!(disk.len() == 1 && disk[0].ends_with(".disk"), "{disk:?}");
    // On node01 udev creates the links, which are then relative. node02 has no udev.
    let udev = |node| cluster.ok(node, "lvmconfig activation/udev_sync activation/udev_rules").replace('\n', " ");
    assert_eq!([udev("node01"), udev("node02")], ["udev_sync=1 udev_rules=1 ", "udev_sync=0 udev_rules=0 "]);
    assert!(cluster.ok("node01", "readlink /dev/xenvg/*").starts_with("../dm-"));
    assert!(cluster.ok("node01", "lvs --noheadings -o lv_tags xenvg").contains("cardume,vm2"));
    cluster.ok("node01", "gnt-instance grow-disk vm2 0 36m");
    assert_eq!(cluster.ok("node01", "lvs --noheadings --units m --nosuffix -o lv_size xenvg").trim(), "100.00");
    let used = "gnt-node list-storage -t lvm-vg --no-headers --separator=: -o name,used node01";
    eventually("the group's space is listed", || cluster.ok("node01", used) == "xenvg:100\n");

    // An existing volume is adopted as a disk and keeps its data.
    cluster.ok("node01", "lvcreate --yes -Wn -Zn -L 32m -n old xenvg && echo precious >/dev/xenvg/old");
    cluster.fails(&format!("{add} --disk 0:adopt=older vm3"), &["/dev/xenvg/older is missing"]);
    cluster.ok("node01", &format!("{add} --disk 0:adopt=old vm3"));
    let path = cluster.ok("node01", "gnt-instance info vm3 | sed -n 's/.*on primary: \\([^ ]*\\) .*/\\1/p'");
    assert_eq!(cluster.ok("node01", &format!("head -c 8 {}", path.trim())), "precious");

    // One volume is missing and one is orphaned.
    cluster.ok("node01", &format!("lvremove --yes {}", path.trim()));
    cluster.ok("node01", "lvcreate --yes -Wn -Zn -L 4m --addtag cardume -n orphan.disk xenvg");
    cluster.ok("node02", "vgrename xenvg other && date -s '10 minutes'");
    let verify = cluster.run("node01", "gnt-cluster verify --error-codes");
    cluster.ok("node02", "vgrename other xenvg && date -s '10 minutes ago'");
    // Clocks are compared with the master's, which may be either node.
    for code in ["ENODELVM:node:node02", "ENODETIME:node:node0"] {
        assert!(verify.stdout.contains(code), "{}", verify.stdout);
    }
    assert_ne!(verify.code(), 0);
    assert!(verify.stdout.contains("volume /dev/xenvg/orphan.disk is unknown"), "{}", verify.stdout);
    assert!(verify.stdout.contains(&format!("{} is missing", path.trim())), "{}", verify.stdout);
    cluster.ok("node01", "lvremove --yes xenvg/orphan.disk");
    for name in ["vm2", "vm3"] {
        cluster.ok("node01", &format!("gnt-instance remove -f {name}"));
    }
    assert_eq!(volumes(cluster, "node01"), Vec::<String>::new());
}

/// Fills the extents that the next volume gets.
pub const LEAVE_OLD_DATA: &str =
    "lvcreate --yes -Wn -Zn -L 64m -n old xenvg && yes | head -c 64M >/dev/xenvg/old && lvremove --yes xenvg/old";

/// Writes a sparse image to a disk on node01, whose holes must not show the volume's old data.
fn image(cluster: &Cluster, template_and_nodes: &str) {
    let ok = |line: &str| cluster.ok("node01", &format!("cd /run && {line}"));
    ok(LEAVE_OLD_DATA);
    ok("truncate -s 12M image.raw && echo data | dd of=image.raw bs=1M seek=5 conv=notrunc");
    ok("qemu-img convert -f raw -O qcow2 image.raw image.qcow2");
    ok(&format!(
        "cardume instance add {template_and_nodes} -H fake -s 16m --image image.qcow2 --no-cloud-init --no-start vm2"
    ));
    let disk = ok("cardume instance activate-disks vm2");
    ok(&format!("qemu-img compare -f raw -F raw image.raw {}", disk.trim().rsplit(':').next().unwrap()));
    ok("cardume instance deactivate-disks vm2 && cardume instance remove -f vm2");
}

/// Tests replicas of the built-in mirror on volumes that contain old data.
fn mirrored(cluster: &Cluster) {
    cluster.ok("node01", LEAVE_OLD_DATA);
    cluster.ok("witness", "gnt-instance add -t drbd -s 30m -H fake -o none --no-install -n node01:node02 vm2");
    cluster.ok("witness", "gnt-instance grow-disk vm2 0 30m");
    cluster.ok("node01", "cmp -n 60M /dev/zero /dev/xenvg/*.replica");
    cluster.ok("witness", "gnt-instance remove -f vm2");
    assert_eq!([volumes(cluster, "node01").len(), volumes(cluster, "node02").len()], [0, 0]);
}

/// Adds `/dev/loop5` to a node's volume group.
pub const SECOND_DEVICE: &str = "truncate -s 16M /run/pv && losetup /dev/loop5 /run/pv && vgextend xenvg /dev/loop5";

/// Lists node02's physical volumes and whether each is allocatable.
pub fn devices_of_node02(cluster: &Cluster) -> String {
    cluster.ok("witness", "gnt-node list-storage -t lvm-pv --no-headers --separator=: -o name,allocatable node02")
}

/// Makes a second physical volume unallocatable, then removes it and repairs the group.
fn devices(cluster: &Cluster) {
    let listed = || devices_of_node02(cluster);
    cluster.ok("node02", SECOND_DEVICE);
    let striped =
        "gnt-cluster modify -D plain:stripes=2 && gnt-instance add -t plain -s 8m -o none --no-install -n node02 vm2";
    cluster.ok("witness", striped);
    assert_eq!(cluster.ok("node02", "lvs --noheadings -o stripes xenvg").trim(), "2");
    cluster.ok("witness", "gnt-instance remove -f vm2");
    cluster.ok("witness", "gnt-node modify-storage --allocatable=no node02 lvm-pv /dev/loop5");
    assert_eq!(listed(), "/dev/vdb:Y\n/dev/loop5:N\n");
    cluster.ok("node02", "losetup -d /dev/loop5");
    cluster.ok("witness", "gnt-node repair-storage node02 lvm-vg xenvg");
    assert_eq!(listed(), "/dev/vdb:Y\n");
}

/// The emulated kernels support VLAN filtering, which the host's may not.
fn vlans(cluster: &Cluster) {
    let ok = |line: &str| cluster.ok("node01", line);
    let show = "bridge vlan show dev $(ls /sys/class/net/br7/brif)";
    let of_tap = || ok(show).split_whitespace().skip(3).collect::<Vec<_>>().join(" ");
    ok("ip link add br7 up type bridge vlan_filtering 1");
    ok("gnt-instance add -t diskless -o none --no-install --no-start --net 0:link=br7,vlan=.7:8 -n node01 vm2");
    ok("gnt-instance startup --paused vm2");
    assert_eq!(of_tap(), "7 PVID Egress Untagged 8");
    ok("gnt-instance modify --net 0:vlan=:9 vm2");
    assert_eq!(of_tap(), "9");
    ok("ip link add far up type veth peer name near && ip link set near up master br7");
    let problem = wait_for_problem(cluster, "node01", "bridge_failing");
    assert_eq!(problem.text, "The bridge br7 on node01 has no uplink for VLAN 9.");
    ok("bridge vlan add dev near vid 8-10");
    wait_for_end(cluster, "node01", "bridge_failing");
    ok("gnt-instance remove -f --shutdown-timeout=0 vm2");
}

/// Gives one node a foreign DRBD device, and makes the other appear to have DRBD 9.
fn check_foreign_drbd(cluster: &Cluster) {
    let connect = "drbdsetup connect theirs ipv4:127.0.0.1:7700 ipv4:127.0.0.1:7701 --protocol=C";
    cluster.ok("node01", &format!("drbdsetup new-resource theirs && drbdsetup new-minor theirs 7 0 && {connect}"));
    // A freshly forked child has the daemon's name too, hence `--oldest`.
    let in_daemons_view = "nsenter -m -t $(pgrep --oldest -f '^[^ ]*cardume daemon')";
    cluster.ok(
        "node02",
        &format!("echo 'version: 9.2.0' >/run/nine && {in_daemons_view} mount --bind /run/nine /proc/drbd"),
    );
    let output = cluster.run("witness", "gnt-cluster verify --error-codes").stdout;
    assert!(output.contains("ENODEDRBD:node:node01:unallocated drbd minor 7 is in use"), "{output}");
    assert!(output.contains("ENODEDRBDVERSION:node:node02:this kernel has DRBD 9.2.0"), "{output}");
    cluster.ok("node01", "drbdsetup down theirs");
    cluster.ok("node02", &format!("{in_daemons_view} umount /proc/drbd"));
}

/// Unplugs node02's replication link and waits until node01 continues alone with vm1's disk.
pub fn cut_replication(cluster: &Cluster) {
    cluster.cut("node02", Link::Replication, LinkFault::Both).unwrap();
    eventually("node02 is outdated", || cluster.disk_reports("witness").is_some_and(|it| it[0].in_sync == ["node01"]));
}

/// Writes to the outdated replica on node02, bypassing the cluster.
fn force_split_brain(cluster: &Cluster) {
    let by_force = "drbdsetup disk-options 0 --fencing=dont-care && drbdsetup primary 0 --force";
    let write = "echo theirs | dd of=/dev/drbd0 bs=4k seek=3000 conv=sync,fsync";
    // Pause the disk process, which would otherwise demote the replica at once.
    let disks = "pkill -f '^[^ ]*cardume disk-process'";
    let undo = "drbdsetup secondary 0 && drbdsetup disk-options 0 --fencing=resource-and-stonith";
    cluster.ok("node02", &format!("{disks} --signal STOP && {by_force} && {write} && {undo} && {disks} --signal CONT"));
    cluster.heal("node02").unwrap();
    eventually("both histories are shown", || {
        let output = cluster.run("witness", "cardume disk status").stdout;
        output.contains("split brain") && output.matches("its generation identifiers").count() == 2
    });
    let theirs = "dd if=$(echo /dev/xenvg/*) bs=4k skip=3000 count=1 iflag=direct | head -c 6";
    assert_eq!(cluster.ok("node02", theirs), "theirs");
    cluster.ok("node01", "gnt-instance replace-disks -s vm1");
    assert_ne!(cluster.ok("node02", theirs), "theirs");
}

/// Checks that both kernels get the new secret without disconnecting.
fn rotate_shared_secret(cluster: &Cluster) {
    let secret = |node| cluster.ok(node, "drbdsetup show all | grep shared-secret");
    let old = secret("node01");
    cluster.ok("witness", "gnt-cluster renew-crypto --new-cluster-key");
    eventually("both have a new secret", || secret("node01") != old && secret("node02") == secret("node01"));
    assert!(cluster.ok("node01", "cat /proc/drbd").contains("cs:Connected"));
}

#[test]
fn kernel_drbd_volumes_migrate_survive_a_node_and_preserve_a_split_brain() {
    let cluster = emulated(false);
    plain(&cluster);
    mirrored(&cluster);
    image(&cluster, "-t plain -n node01");
    image(&cluster, "-t drbd -n node01:node02");
    devices(&cluster);
    let write = |node, word| cluster.ok(node, &format!("echo {word} | dd of=/dev/drbd0 bs=4k conv=sync,fsync"));
    let read = |node| cluster.run(node, "dd if=/dev/drbd0 bs=4k count=1 iflag=direct | head -n 1").stdout;

    cluster.ok("witness", "gnt-cluster modify -D drbd:driver=kernel");
    check_foreign_drbd(&cluster);
    image(&cluster, "-t drbd -n node01:node02");
    cluster.ok("witness", "gnt-instance add -t drbd -s 32m -H fake -o none --no-install -n node01:node02 vm1");
    cluster.ok("witness", "gnt-instance startup vm1");
    cluster.wait_for_sync("witness");
    cluster.refused("witness", "gnt-instance replace-disks -s vm1", 1, &["has no split brain"]);
    let mib = |node| cluster.ok(node, "blockdev --getsize64 /dev/drbd0").trim().parse::<f64>().unwrap() / 1048576.0;
    assert_eq!(mib("node01"), 32.0);
    cut_replication(&cluster);
    write("node01", "ours");
    force_split_brain(&cluster);

    cluster.ok("witness", "gnt-instance migrate -f vm1");
    assert_eq!(read("node02"), "ours\n");
    eventually("node01 is secondary", || cluster.ok("node01", "cat /proc/drbd").contains("ro:Secondary/Primary"));
    cluster.ok("witness", "gnt-instance grow-disk vm1 0 16m");
    eventually("it has grown, and by no more", || mib("node02") == 48.0);
    cluster.wait_for_sync("witness");
    assert_eq!(cluster.ok("witness", "gnt-node list-drbd --no-headers -o minor node02").trim(), "0");
    rotate_shared_secret(&cluster);
    write("node02", "last");
    cluster.kill("node02").unwrap();
    eventually("node01 has taken over", || read("node01") == "last\n");
    write("node01", "missed");
    cluster.start("node02").unwrap();
    cluster.wait_for_sync("witness");
    cluster.ok("witness", "gnt-instance failover -f vm1");
    assert_eq!(read("node02"), "missed\n");
    cluster.stop_and_compare("witness", "vm1");
}

#[test]
fn vlans_are_watched_and_kernel_drbd_falls_back_to_the_primary_network() {
    let cluster = emulated(false);
    vlans(&cluster);
    cluster.ok("witness", "gnt-cluster modify -D drbd:driver=kernel,fallback-unencrypted=yes");
    cluster.ok("witness", "gnt-instance add -t drbd -s 32m -H fake -o none --no-install -n node01:node02 vm1");
    cluster.ok("witness", "gnt-instance startup vm1");
    cluster.wait_for_sync("witness");
    let write_and_sync_to = |address: &str, rate: &str| {
        cluster.ok("node01", "dd if=/dev/urandom of=/dev/drbd0 bs=64k count=8 conv=fsync");
        eventually(&format!("DRBD is connected to {address}"), || {
            let shown = cluster.ok("node01", "sleep 2; drbdsetup show all; cat /proc/drbd");
            [address, rate, "ds:UpToDate/UpToDate"].iter().all(|part| shown.contains(part))
        });
        cluster.wait_for_sync("witness");
    };
    cut_replication(&cluster);
    write_and_sync_to("10.0.0.6", "32768k");
    assert!(!cluster.ok("node02", "drbdsetup show all").contains("4194304k"));
    cluster.heal("node02").unwrap();
    write_and_sync_to("10.1.0.6", "4194304k");
    cluster.stop_and_compare("witness", "vm1");
}

/// Follows "With LVM" in `docs/runbooks/disk-failed.md`: for one of a group's devices, and then for its only device.
#[test]
fn replicas_on_a_lost_physical_volume_are_recreated_by_the_runbook() {
    let cluster = emulated(false);
    let ok = |line: &str| cluster.ok("node01", line);
    let attach = |device: &str| format!("truncate -s 64M /run/{device} && losetup /dev/{device} /run/{device}");
    let add = "cardume instance add -t drbd -s 8m -H fake -o none --no-install --no-start -n node01:node02";
    let write = "head -c 8M /dev/urandom >/run/data && qemu-img convert -n -f raw -O raw /run/data";
    let add_replica_and_compare = |instance: &str| {
        ok(&format!("cardume disk add-replica {instance} node02"));
        let output = ok(&format!("cardume disk verify {instance}"));
        assert!(output.contains("identical"), "{output}");
    };

    // On node02, only vm1 is on the device that fails.
    ok(&format!("{add} vm2"));
    with_disk(&cluster, "vm2", write);
    cluster.ok("node02", &format!("{} && vgextend xenvg /dev/loop5 && pvchange -x n /dev/vdb", attach("loop5")));
    ok(&format!("{add} vm1"));
    cluster.ok("node02", "truncate -s 0 /run/loop5 && losetup --set-capacity /dev/loop5");
    with_disk(&cluster, "vm1", write);

    let listed = cluster.ok("node02", "lvs -o +devices,tags");
    let lost: Vec<_> = listed.lines().filter(|line| line.contains("[unknown]")).collect();
    assert!(lost.len() == 1 && lost[0].contains("vm1"), "{listed}");
    let repair = "cardume node repair-storage node02 lvm-vg xenvg";
    cluster.fails(repair, &[lost[0].split_whitespace().next().unwrap()]);
    ok("cardume disk remove-replica --force vm1 node02");
    ok(repair);
    cluster.ok("node02", &format!("{} && vgextend xenvg /dev/loop6", attach("loop6")));
    add_replica_and_compare("vm1");
    with_disk(&cluster, "vm1", "qemu-img compare -f raw -F raw /run/data");

    cluster.ok("node02", "pvchange -x y /dev/vdb && pvmove -i 1 /dev/loop6 && vgreduce xenvg /dev/loop6");
    cluster.ok("node02", "dd if=/dev/zero of=/dev/vdb bs=1M count=64 oflag=direct");
    for instance in ["vm1", "vm2"] {
        let output = ok(&format!("cardume disk remove-replica --force {instance} node02"));
        assert!(lab::warnings(&output).any(|line| line.contains("Can't remove")), "{output}");
    }
    cluster.kill("node02").unwrap();
    cluster.start("node02").unwrap();
    cluster.wait_for_master("node02");
    cluster.ok("node02", "vgcreate xenvg /dev/vdb");
    add_replica_and_compare("vm1");
    add_replica_and_compare("vm2");
    with_disk(&cluster, "vm1", "qemu-img compare -f raw -F raw /run/data");
    assert_eq!(volumes(&cluster, "node02").len(), 2);
    ok("cardume disk remove-orphans --force node02");
    let output = ok("cardume cluster verify-disks && cardume cluster verify");
    assert!(!output.contains("belongs to no instance"), "{output}");
}
