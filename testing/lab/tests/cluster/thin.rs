//! Instances that share their blocks in a pool with reflinks, and resyncs on such a pool when it is full.

use lab::XfsPool;

use crate::backups::{SHARED, add_vm1, assert_holds, write};
use crate::support::*;

const NODES: [&str; 2] = ["node01", "node02"];
const SHARES: &str = "shares the blocks of its source";

/// Returns a cluster whose `vm1` runs on node01, with 12 MiB of data in the pool.
fn with_vm1(cluster: &Cluster) -> XfsPool<'_> {
    let pool = XfsPool::add(cluster, &NODES, 320).unwrap();
    add_vm1(cluster, "-t drbd -n node01:node02");
    cluster.ok("node01", "cardume disk move --pool xfs vm1 0");
    pool
}

/// Returns the data file of an instance's first disk, as a word for the shell.
fn data_of(cluster: &Cluster, instance: &str) -> String {
    let rows = cluster.table("node01", "instance", "name,disk.uuid/0");
    let disk = &rows.iter().find(|row| row[0] == instance).unwrap()[1];
    format!("$(find {} -path '*{disk}*.data' -o -name '{disk}.file.disk0')", XfsPool::DIRECTORY)
}

#[track_caller]
fn assert_replicas_hold(cluster: &Cluster, instance: &str, reference: &str) {
    for node in NODES {
        cluster.ok(node, &format!("cmp -n 16M {SHARED}/{reference} {}", data_of(cluster, instance)));
    }
}

fn damage(cluster: &Cluster, node: &str) {
    let file = data_of(cluster, "vm1");
    cluster.ok(node, &format!("dd if=/dev/urandom of={file} bs=4k seek=256 count=1 conv=notrunc,fsync"));
}

#[test]
fn clones_and_images_share_blocks_on_each_server_unless_they_must_not() {
    let cluster = &formed(2, false);
    let (pool, ok) = (with_vm1(cluster), |line: &str| cluster.ok("node01", &format!("{line} 2>&1")));
    let used_mib = || NODES.map(|node| pool.used_kib(node).unwrap() >> 10);
    let assert_grown = |before: [u64; 2], limit: u64| {
        assert!(
            used_mib().iter().zip(before).all(|(now, before)| *now < before + limit),
            "{before:?} {:?}",
            used_mib()
        );
    };
    ok(&format!("cardume snapshot create vm1 one && cp {SHARED}/now {SHARED}/one"));
    write(cluster, &["write -P 7 1M 20k".into(), "write -P 8 14M 4k".into()]);
    ok(&format!("cp {SHARED}/now {SHARED}/two"));

    let before = used_mib();
    assert!(ok("cardume instance clone --snapshot one vm1 old").contains(SHARES));
    assert!(ok("cardume instance clone --start vm1 new").contains(SHARES));
    assert_grown(before, 8);
    write(cluster, &["write -P 9 0 2M".into()]);
    assert_replicas_hold(cluster, "old", "one");
    assert_replicas_hold(cluster, "new", "two");
    assert_holds(cluster, "new", "two");
    ok("cardume disk verify new");

    ok(&format!("cardume image add --name base {SHARED}/one"));
    let add = "cardume instance add -H fake --disk 0:image=base,pool=xfs,size=20m --no-nics --no-name-check --no-start";
    let before = used_mib();
    for name in ["first", "second"] {
        assert!(ok(&format!("{add} -t drbd -n node01:node02 {name}")).contains(SHARES));
    }
    assert_grown(before, 20);
    assert!(ok(&format!("{add} -t file -n node01 file")).contains(SHARES));
    assert!(ok("cardume instance clone file file2").contains(SHARES));
    ok("cardume image remove -f base");
    let unpacked = format!("find {} -path '*/.images/*'", XfsPool::DIRECTORY);
    eventually("the unpacked copies are gone", || NODES.iter().all(|node| cluster.ok(node, &unpacked).is_empty()));
    assert_replicas_hold(cluster, "second", "one");
    ok(&format!("cmp -n 16M {SHARED}/one {}", data_of(cluster, "file2")));

    // Only the replica that the guest reads is copied.
    damage(cluster, "node02");
    assert_eq!(cluster.run("node01", "cardume disk verify vm1").code(), 1);
    assert!(ok("cardume instance clone vm1 doubtful").contains("may be damaged"));
    assert_replicas_hold(cluster, "doubtful", "now");

    ok("cardume cluster modify -D drbd:sparse=no");
    assert!(!ok("cardume instance clone new reserved").contains(SHARES));
    assert_replicas_hold(cluster, "reserved", "two");
}

mod long {
    use super::*;

    #[test]
    fn a_resync_waits_until_its_full_pool_has_room_for_the_intact_data() {
        let cluster = &formed(2, false);
        let (_pool, filler) = (with_vm1(cluster), format!("{}/filler", XfsPool::DIRECTORY));
        damage(cluster, "node01");
        assert_eq!(cluster.run("node01", "cardume disk verify vm1").code(), 1);
        cluster.ok("node01", &format!("cp {SHARED}/now {SHARED}/intact"));

        // The replica on node02 misses a write to the damaged block, and its pool has 4 MiB left.
        let file = cluster.ok("node02", &format!("echo {}", data_of(cluster, "vm1")));
        let (file, free) = (file.trim(), format!("$(df -m --output=avail {} | tail -1)", XfsPool::DIRECTORY));
        cluster.ok("node02", &format!("fallocate -l $(({free} - 4))M {filler} && mv {file} {file}.away"));
        cluster.at("node02").kill_disks().unwrap();
        write(cluster, &["write -P 7 1M 512".into()]);
        cluster.ok("node02", &format!("mv {file}.away {file}"));
        let status = || cluster.run("node01", "cardume status --json").stdout;
        eventually("the problem", || status().contains("is not resynchronised until"));
        write(cluster, &["write -P 8 2M 4k".into()]);
        cluster.ok("node02", &format!("cmp -n 16M {SHARED}/intact {file}"));

        cluster.ok("node02", &format!("rm {filler}"));
        cluster.wait_for_sync("node01");
        eventually("the advice ends", || !status().contains("is not resynchronised until"));
        cluster
            .ok("node01", "cardume instance clone --start -n node02:node01 --snapshot before-resync-2-node02 vm1 old");
        assert_holds(cluster, "old", "intact");
    }
}
