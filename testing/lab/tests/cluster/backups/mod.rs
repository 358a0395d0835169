//! Backups to a directory, and restores that are compared with a reference image.

mod boot_tests;
mod chains;
mod differing;
mod emulated;
mod files;
mod frozen;
mod health;
mod interrupted;
pub mod long;
mod protection;
mod restores;
mod retrieval;
mod site;
pub mod standby;
mod start_now;
mod targets;

use protocol::backups::BackupEntry;
use serde_json::Value;

use crate::support::*;

/// A directory that the lab's nodes share.
pub const SHARED: &str = "/srv/ganeti/shared-file-storage";
const KEY: &str = "5b0e6c1f7d3a49e2b8c4f1a7d9e3b6c0aa17";
const SIZE: u64 = 16 << 20;

/// Adds the target `nas` in a directory.
pub fn add_target(cluster: &Cluster, directory: &str) -> lab::Output {
    let line = format!("cardume backup target add --key-file /dev/stdin nas {directory}");
    let output = cluster.at("node01").command(["sh", "-c", &format!("cat | {line}")]).input(KEY).output().unwrap();
    assert!(output.status.success(), "{}", output.stderr);
    output
}

/// Returns the node of a running instance, and its first disk there as QEMU's tools name it.
pub fn disk_of(cluster: &Cluster, instance: &str) -> (String, String) {
    let on = if cluster.node("witness").is_ok() { "witness" } else { "node01" };
    let rows = cluster.table(on, "instance", "name,pnode,disk_template,disk.uuid/0");
    let [_, node, template, disk] = &rows.iter().find(|row| row[0] == instance).unwrap()[..] else { panic!() };
    if template == "file" {
        return (node.clone(), format!("/srv/ganeti/file-storage/{instance}/{disk}.file.disk0"));
    }
    const SOCKET: &str = "/run/cardume/mirror/disks.nbd";
    let mut export = None;
    eventually(&format!("the disk of {instance} is served"), || {
        let listed = cluster.run(node, &format!("qemu-nbd -L -k {SOCKET}")).stdout;
        export =
            listed.split('\'').find(|name| name.contains(disk) && !name.starts_with("snapshot")).map(str::to_owned);
        export.is_some()
    });
    (node.clone(), format!("'nbd+unix:///{}?socket={SOCKET}'", export.unwrap()))
}

/// Adds `vm1`, and fills its disk and the reference image `now` with the same random data.
pub fn add_vm1(cluster: &Cluster, options: &str) {
    cluster.ok("node01", &format!("{ADD_FAKE} -s 16m {options} vm1"));
    let (node, disk) = disk_of(cluster, "vm1");
    let fill = format!("qemu-io -f raw -c 'write -s now 0 12M' -c flush {disk}");
    cluster.ok(&node, &format!("cd {SHARED} && head -c 12M /dev/urandom >now && {fill} && truncate -s {SIZE} now"));
}

/// Runs commands of `qemu-io` on the disk of `vm1` and on the reference image.
pub fn write(cluster: &Cluster, commands: &[String]) {
    let (node, disk) = disk_of(cluster, "vm1");
    let script: String = commands.iter().map(|command| format!("-c '{command}' ")).collect();
    cluster.ok(&node, &format!("for it in {disk} {SHARED}/now; do qemu-io -f raw {script} -c flush $it || exit; done"));
}

/// Backs `vm1` up, and keeps the reference image under the backup's ID. Returns the ID and the bytes that were read.
pub fn back_up(cluster: &Cluster, on: &str) -> (String, u64) {
    let results: Value = serde_json::from_str(&cluster.ok(on, "cardume backup run --target nas --json vm1")).unwrap();
    let (id, read) = (results[0]["result"]["backup"].as_str().unwrap(), &results[0]["result"]["bytes_read"]);
    cluster.ok(on, &format!("cp {SHARED}/now {SHARED}/{id}"));
    (id.to_owned(), read.as_u64().unwrap())
}

#[track_caller]
pub fn assert_holds(cluster: &Cluster, instance: &str, reference: &str) {
    let (node, disk) = disk_of(cluster, instance);
    cluster.ok(&node, &format!("qemu-img compare -f raw -F raw {SHARED}/{reference} {disk}"));
}

pub fn history(cluster: &Cluster, on: &str) -> Vec<BackupEntry> {
    serde_json::from_str(&cluster.ok(on, "cardume backup history --json")).unwrap()
}

#[test]
fn a_running_instance_is_backed_up_incrementally_and_restored_beside_itself_and_in_place() {
    let cluster = formed(2, true);
    let local = format!("echo {KEY} >/run/key; cardume backup target add --key-file /run/key nas /run/repository");
    cluster.fails(&local, &["On node 'node02'", "one shared file system", "No target was added"]);
    assert!(add_target(&cluster, &format!("{SHARED}/repository")).stderr.contains("outside this cluster"));
    add_vm1(&cluster, "-t drbd -n node01:node02");

    let (first, _) = back_up(&cluster, "node01");
    write(&cluster, &["write -P 7 5M 64k".into()]);
    let (second, read) = back_up(&cluster, "node02");
    assert!(read < SIZE / 2, "{read} bytes were read");
    assert_eq!(Vec::from_iter(history(&cluster, "witness").into_iter().map(|it| it.id)), [&*first, &*second]);

    cluster.ok("node01", "cardume backup restore --target nas --as copy -t file -n node02 --start vm1");
    assert_holds(&cluster, "copy", &second);
    cluster.ok("node01", "gnt-instance modify -B memory=77 vm1");
    cluster.refused("node01", "setsid -w cardume backup restore vm1", 13, &["--force"]);
    cluster.ok("node01", &format!("cardume backup restore --force --id {first} vm1"));
    assert_holds(&cluster, "vm1", &first);
    assert_ne!(cluster.table("node01", "instance", "be/maxmem")[1], ["77"]);
    assert!(cluster.ok("node01", "cardume backup verify").contains("2 backup(s) are intact"));

    let listed = cluster.ok("node01", "gnt-job list -o ops,opresult,oplog; cardume backup status --json");
    assert!(!listed.contains(KEY));
    for node in ["node01", "node02", "witness"] {
        let search = format!("grep -rl {KEY} /var/lib/cardume /var/log/cardume /run/cardume");
        assert_eq!(cluster.run(node, &search).stdout, "", "on {node}");
    }
    cluster.assert_healthy("node01");
}
