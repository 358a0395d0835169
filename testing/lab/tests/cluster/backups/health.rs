//! Repositories that are damaged, or have lost backups.

use super::*;
use crate::status::{wait_for_end, wait_for_problem};

#[track_caller]
fn assert_state(cluster: &Cluster, expected: &str) {
    let status = cluster.ok("node01", "cardume backup status");
    assert_eq!(status.split_whitespace().last(), Some(expected), "{status}");
}

#[test]
fn vanished_and_damaged_backups_are_reported_until_they_are_back() {
    let cluster = formed(1, false);
    let repository = format!("{SHARED}/repository");
    let sh = |line: &str| cluster.ok("node01", &format!("cd {repository} && {line}"));
    add_target(&cluster, &repository);
    add_vm1(&cluster, "-t file -n node01");
    let first = back_up(&cluster, "node01").0;

    // A new backup does not hide that the last one has gone.
    sh("mkdir ../away && mv snapshots/* ../away");
    back_up(&cluster, "node01");
    cluster.fails("cardume backup prune", &["vanished", &first[..8], "Nothing was deleted"]);
    sh("mv snapshots/* ../away");
    cluster.fails("cardume backup verify", &["2 backup(s) have vanished"]);
    assert_state(&cluster, "vanished");
    sh("mv ../away/* snapshots && cardume backup verify --quick");
    assert_state(&cluster, "ok");

    let pack = sh("find data -type f -size +2M").trim().to_owned();
    // Zeroes are one short blob, so this is in a chunk of random data.
    sh(&format!("printf damaged | dd of={pack} bs=1 seek=9999 conv=notrunc"));
    sh("cardume backup schedule set --every 1d --tag none --verify-days 1 daily");
    let verified = cluster.run("node01", "cardume backup verify --next-part");
    assert!(!verified.status.success() && verified.stdout.contains(&pack), "{}", verified.stdout);
    assert_state(&cluster, "damaged");
    wait_for_problem(&cluster, "node01", "backup_target_failing");

    assert!(sh("cardume backup history 2>&1").contains("of vm1 is damaged"));
    assert!(sh("cardume backup restore --dry-run vm1").contains("found this backup damaged"));
    cluster.fails("cardume backup restore --as copy vm1", &["--allow-gaps"]);
    let result: Value = serde_json::from_str(&sh("cardume backup restore --as copy --allow-gaps --json vm1")).unwrap();
    assert_eq!(result["bytes_lost"], 1 << 20);
    let (offset, length) = (&result["gaps"][0]["offset"], &result["gaps"][0]["length"]);
    sh(&format!("cp ../now ../gaps && qemu-io -f raw -c 'write -z {offset} {length}' ../gaps"));
    assert_holds(&cluster, "copy", "gaps");

    assert!(sh("cardume backup run vm1").contains("is repaired"));
    sh(&format!("test ! -e {pack} && cardume backup restore --as repaired --id {first} vm1"));
    assert_holds(&cluster, "repaired", &first);
    wait_for_end(&cluster, "node01", "backup_target_failing");

    let last = back_up(&cluster, "node01").0;
    sh(&format!("cardume backup forget --force --id {last} && cardume backup prune && cardume backup verify"));
    assert_state(&cluster, "forgotten");
}

#[test]
fn an_older_backup_that_vanishes_keeps_its_data_until_root_accepts_the_loss() {
    let cluster = formed(1, false);
    let sh = |line: &str| cluster.ok("node01", &format!("cd /run/nas && {line}"));
    add_target(&cluster, "/run/nas");
    add_vm1(&cluster, "-t file -n node01");
    let first = back_up(&cluster, "node01").0;
    write(&cluster, &["write -P 7 0 12M".into()]);
    back_up(&cluster, "node01");

    // As a new cluster finds the backups of an older version.
    sh("cardume backup target remove -f nas && rm -r receipts");
    add_target(&cluster, "/run/nas --min-age 14d");
    eventually("the backups are adopted", || sh("ls receipts | wc -l").trim() == "3");

    sh(&format!("rm snapshots/{first}"));
    for command in ["verify", "verify vm1", "prune"] {
        cluster.fails(&format!("cardume backup {command}"), &["vanished", &first[..8]]);
    }
    wait_for_problem(&cluster, "node01", "backup_target_failing");
    sh(&format!("cp receipts/{first} snapshots && cardume backup restore --as copy --id {first} vm1"));
    assert_holds(&cluster, "copy", &first);
    sh("cardume backup verify");
    wait_for_end(&cluster, "node01", "backup_target_failing");

    sh(&format!("mv snapshots/{first} .. && rm receipts/{first}"));
    cluster.fails("cardume backup prune", &["vanished", &first[..8]]);
    sh(&format!("mv ../{first} snapshots && cardume backup verify"));

    sh(&format!("rm snapshots/{first}"));
    let dialogue = sh("echo y | script -qec 'cardume backup prune --accept-vanished' /dev/null");
    assert!(dialogue.contains(&format!("Lost: the data of backup {}", &first[..8])), "{dialogue}");
    assert!(sh("cardume backup verify").contains("1 backup(s) are intact"));
}

#[test]
fn a_restore_of_a_removed_instance_warns_that_its_newest_backup_may_be_unreadable() {
    let cluster = formed(1, false);
    add_target(&cluster, "/run/nas");
    add_vm1(&cluster, "-t file -n node01");
    back_up(&cluster, "node01");
    let newest = back_up(&cluster, "node01").0;
    cluster.ok("node01", &format!("gnt-instance remove -f vm1 && truncate -s 9 /run/nas/snapshots/{newest}"));
    for command in ["history vm1", "restore -t file -n node01 vm1"] {
        let output = cluster.ok("node01", &format!("cardume backup {command} 2>&1"));
        assert!(output.contains(&format!("among them {}", &newest[..8])), "{command}: {output}");
    }
    cluster.fails("cardume backup restore other", &["has no backup", &newest[..8]]);
    cluster.fails(&format!("cardume backup restore -f --id {newest} vm1"), &["has no backup", "cannot be read"]);

    for names in ["other", "other another"] {
        cluster.fails(&format!("cardume backup history {names}"), &["cannot be read", &newest[..8]]);
    }
    cluster.ok("node01", "truncate -s 9 /run/nas/snapshots/*");
    cluster.fails("cardume backup history", &["cannot be read"]);
}

#[test]
fn a_target_that_fills_is_a_problem_before_a_backup_fails() {
    let cluster = formed(2, false);
    let on_nas = |line: &str| cluster.ok("node02", line);
    on_nas("mkdir /run/nas && mount -t tmpfs -o size=1200M tmpfs /run/nas");
    add_target(&cluster, "/run/nas/cardume --node node02");
    add_vm1(&cluster, "-t file -n node01");
    on_nas("fallocate -l 1020M /run/nas/other");
    back_up(&cluster, "node01");
    wait_for_problem(&cluster, "node01", "backup_target_filling");
    assert!(cluster.ok("node01", "cardume backup target list").contains("of the space is used"));

    on_nas("rm /run/nas/other && cardume backup verify --quick");
    wait_for_end(&cluster, "node01", "backup_target_filling");
}
