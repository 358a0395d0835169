//! Exports to another node and to a shared directory, and replicas that are corrupt or can't be opened.

use crate::support::*;

#[test]
fn a_disk_keeps_its_bytes_and_its_holes_from_node_to_node() {
    let cluster = formed(3, false);
    let ok = |line: &str| cluster.ok("node01", line);
    ok(&format!("{ADD_FAKE} -t file -s 128m --no-start -n node01 a"));
    for mib in [0, 11, 127] {
        let disk = "$(echo /srv/ganeti/file-storage/a/*)";
        ok(&format!("dd if=/dev/urandom of={disk} bs=1M count=1 seek={mib} iflag=fullblock conv=notrunc"));
    }
    let digest = |node: &str, dir: &str| cluster.ok(node, &format!("cat /srv/ganeti/{dir}/*.disk0 | sha256sum"));
    let original = digest("node01", "file-storage/a");

    // A job that relayed the data would never get past this.
    let _no_relay = cluster.hold_at("node01", "master.read_file.before").unwrap();
    // The target's daemon loses its task.
    let hold = cluster.hold_at("node02", "node.copying.begun").unwrap();
    let job = cluster.submit("gnt-backup export --submit -n node02 a");
    assert!(hold.reached(WAIT_TIMEOUT, None));
    cluster.at("node02").kill_daemon().unwrap();
    drop(hold);
    ok(&format!("gnt-job wait {job}"));
    ok("gnt-backup import --src-node node02 --src-dir a --no-name-check --no-ip-check -t file -n node03 b");

    for (node, dir) in [("node02", "export/a"), ("node03", "file-storage/b")] {
        assert_eq!(digest(node, dir), original, "{dir}");
        let used_kib = cluster.ok(node, &format!("du -k /srv/ganeti/{dir}/*.disk0 | cut -f1"));
        assert!(used_kib.trim().parse::<u64>().unwrap() < 8192, "{dir} takes {used_kib} KiB");
    }
    for node in ["node01", "node03"] {
        assert_eq!(cluster.ok(node, "find /srv/ganeti/export -type f"), "");
    }
}

#[test]
fn an_export_to_a_shared_directory_survives_and_so_does_an_older_one() {
    let cluster = formed(3, false);
    let ok = |line: &str| cluster.ok("node01", line);
    // node03 keeps a private directory.
    for node in ["node01", "node02"] {
        let share = "d=/srv/ganeti/shared-file-storage/ex; mkdir -p $d && mount --bind $d /srv/ganeti/export";
        cluster.ok(node, share);
    }
    ok(&format!("{ADD_FAKE} -t file -s 16m --no-start -n node01 a"));
    let write = |word: &str| ok(&format!("echo {word} | dd conv=notrunc of=$(echo /srv/ganeti/file-storage/a/*)"));
    let exported = |node: &str| {
        let list = "cd /srv/ganeti/export && ls -A && ls -A a | wc -l && head -n 1 a/*.disk0";
        cluster.run(node, list).stdout
    };

    for (node, word) in [("node03", "first"), ("node01", "second"), ("node02", "third")] {
        write(word);
        ok(&format!("gnt-backup export -n {node} a"));
        assert_eq!(exported(node), format!("a\n2\n{word}\n"));
        assert_eq!(cluster.ok(if node == "node03" { "node01" } else { "node03" }, "ls -A /srv/ganeti/export"), "");
    }

    // The export fails once while the disk is copied and once while it is sent.
    ok("mv /srv/ganeti/file-storage/a /run/a");
    cluster.fails("gnt-backup export -n node02 a", &["is missing"]);
    ok("mv /run/a /srv/ganeti/file-storage/a");
    cluster.ok("node03", "mount -t tmpfs -o size=1m none /srv/ganeti/export");
    cluster.fails("gnt-backup export -n node03 a", &["MiB"]);
    assert_eq!(exported("node02"), "a\n2\nthird\n");

    // An import on another node must not mistake the export for its own temporary copy.
    ok("gnt-backup import --src-node node01 --src-dir a --no-name-check --no-ip-check -t file -n node02 b");
    assert_eq!(cluster.ok("node02", "head -n 1 /srv/ganeti/file-storage/b/*"), "third\n");
    assert_eq!(exported("node01"), "a\n2\nthird\n");

    // Other commands that copy between nodes must not destroy shared files either.
    for node in ["node01", "node02", "node03"] {
        cluster.ok(
            node,
            "d=/srv/ganeti/shared-file-storage/files; mkdir -p $d && mount --bind $d /srv/ganeti/file-storage",
        );
    }
    ok(&format!("{ADD_FAKE} -t file -s 16m --no-start -n node01 c"));
    let sum = "cat /srv/ganeti/file-storage/c/* | sha256sum";
    ok("head -c 3M /dev/urandom | dd conv=notrunc of=$(echo /srv/ganeti/file-storage/c/*)");
    let before = ok(sum);
    ok("gnt-cluster copyfile /srv/ganeti/file-storage/c/* && gnt-instance move -f -n node02 c");
    assert_eq!(cluster.ok("node02", sum), before);
}

#[test]
fn a_corrupt_replica_is_repaired_and_a_guest_leaves_one_that_cannot_be_opened() {
    let cluster = formed(2, true);
    let ok = |line: &str| cluster.ok("witness", line);
    ok(&format!("{ADD_FAKE} -t drbd -s 16m -n node02:node01 vm1"));
    const REPLICA: &str = "/var/lib/cardume/disks/*/*";
    cluster.ok("node02", &format!("echo rot | dd conv=notrunc,fsync bs=4k seek=5 of=$(echo {REPLICA}.data)"));
    cluster.refused("witness", "cardume disk verify --repair --from witness vm1", 1, &["has no replica"]);
    cluster.refused("witness", "cardume disk verify --from node01 vm1", 1, &["give --repair too"]);
    let output = cluster.run("witness", "cardume disk verify --repair --from node01 vm1").stdout;
    assert!(output.contains("4 KiB of 16 MiB differed") && output.contains("copied from node01"), "{output}");
    for node in ["node01", "node02"] {
        cluster.ok(node, &format!("cmp -n 16M /dev/zero {REPLICA}.data"));
    }

    // Simulate a file system that is not mounted when the disk process starts.
    cluster.wait_for_arming("witness").unwrap();
    cluster.ok("node02", "mv /var/lib/cardume/disks /var/lib/cardume/away");
    cluster.at("node02").kill_disks().unwrap();
    eventually("it runs on node01 alone", || {
        cluster.guests("node01") == ["vm1"] && cluster.guests("node02").is_empty()
    });
    let why = ok("cardume why vm1");
    assert!(why.contains("can't be opened") && why.contains(".meta is missing"), "{why}");
    cluster.ok("node02", "cd /var/lib/cardume && mkdir -p disks && mv away/* disks");
    cluster.wait_for_sync("witness");

    for option in ["action=monitor", "action=on", "method=cycle", "missing_as_off=1", "help=1"] {
        let line = format!("cardume ha fence node02 fence_lab port=node02 {option}");
        cluster.refused("witness", &line, 1, &[option, "Nothing was changed"]);
    }
    cluster.refused("witness", "cardume ha fence-test node02", 1, &["has no fence agent"]);
}
