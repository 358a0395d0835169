//! Replicas on logical volumes that take longer to zero than the RPC timeout. `lvm.sh` stands in for LVM, which needs
//! device-mapper; `volumes.rs` tests the real one.

use std::time::Duration;

use lab::{DiskFault, DiskFaults};

use crate::support::*;

#[test]
fn a_slow_volume_is_created_and_grown_with_progress_and_can_be_cancelled() {
    let cluster = up_configured(2, true, |config| config.faulty_disks = true);
    for node in ["node01", "node02"] {
        // The fault-injecting file system has no symbolic links, but a replica needs one to its volume.
        let elsewhere = format!("/srv/ganeti/shared-file-storage/{node}");
        let replicas = "/var/lib/cardume/disks";
        cluster.ok(node, &format!("mkdir -p {elsewhere} {replicas} && mount --bind {elsewhere} {replicas}"));
        let script = include_str!("lvm.sh");
        let private = "mount -t tmpfs none /dev/shm && mount -t tmpfs none /usr/local/sbin && cd /usr/local/sbin";
        let links = "for name in vgs lvs lvcreate lvextend lvremove lvchange; do ln -s lvm $name; done";
        cluster.ok(node, &format!("{private} && cat >lvm <<'END' && chmod +x lvm && {links}\n{script}END"));
    }
    let cluster = form(cluster, &["--lease=10000", "--vg-name=shm"]);
    let ok = |line: &str| cluster.ok("node01", line);
    // At 300 ms per 16 MiB, 2 GiB take 38 s.
    let write = Some(DiskFault::Slow(Duration::from_millis(300)));
    cluster.set_disk("node02", DiskFaults { write, only_replicas: true, ..DiskFaults::default() }).unwrap();
    let add = format!("{ADD_FAKE} -t drbd -n node01:node02 --no-start");
    let cancel = |line: &str| {
        let job = cluster.submit(&format!("{line} --submit"));
        eventually("progress", || ok(&format!("gnt-job info {job}")).contains("on node02: "));
        ok(&format!("gnt-job cancel --kill {job}"));
        cluster.fails(&format!("gnt-job wait {job}"), &["was ended by request"]);
    };

    // Counts the non-zero bytes in a range of MiB, at the places where lvm.sh has put old data.
    let old_bytes = |node: &str, first: u32, last: u32| {
        let read =
            format!("for at in $(seq {first} 256 {last}); do dd bs=1M skip=$at count=1 if=$(echo /dev/shm/*); done");
        cluster.ok(node, &format!("{read} | tr -d '\\0' | wc -c"))
    };

    cancel(&format!("{add} -s 4g vm1"));
    for node in ["node01", "node02"] {
        assert_eq!(cluster.ok(node, "ls -A /dev/shm /run/cardume/zeroing | grep -c . "), "2\n", "something is left");
    }

    let output = ok(&format!("{add} -s 2g vm1"));
    assert!(output.matches("% zeroed").count() >= 3, "{output}");
    assert_eq!(old_bytes("node02", 0, 2047), "0\n");

    cluster.ok("node02", "echo data | dd bs=1M seek=2047 conv=notrunc of=$(echo /dev/shm/*.replica)");
    // The volume stays extended, and the next growth may be smaller.
    cancel("gnt-instance grow-disk vm1 0 2g");
    assert_eq!(cluster.table("node01", "instance", "disk.sizes"), [["2048"]]);
    ok("gnt-instance grow-disk vm1 0 1g");
    for node in ["node01", "node02"] {
        assert_eq!(old_bytes(node, 2048, 3071), "0\n");
    }
    assert_eq!(old_bytes("node02", 3840, 3840), "4\n", "the cancelled growth has not come this far");
    assert_eq!(cluster.ok("node02", "dd bs=1M skip=2047 count=1 if=$(echo /dev/shm/*.replica) | head -n 1"), "data\n");
}
