//! Backup repositories that released builds wrote (`frozen/README.md`).

use std::fs;

use serde_json::json;

use super::*;

const REPOSITORY: &str = "data/repository.tar.gz";
const HISTORY: &str = "data/history.json";
/// The content of disk 0 in each backup. Disk 1 always has `other`.
const BACKED_UP: [&str; 2] = ["first", "second"];
/// A file that the test and node01 both reach.
const TRANSFER: &str = "/var/lib/cardume/transfer";

fn upload(cluster: &Cluster, level: u32, sample: &str) {
    let content = ::frozen::bytes(&::frozen::path(level, sample));
    fs::write(cluster.at("node01").state_dir().join("transfer"), content).unwrap();
}

#[test]
fn a_released_repository_is_listed_verified_and_restored() {
    for level in ::frozen::levels(REPOSITORY) {
        let cluster = formed(1, false);
        upload(&cluster, level, REPOSITORY);
        cluster.ok("node01", &format!("tar -xf {TRANSFER} -C {SHARED}"));
        add_target(&cluster, &format!("{SHARED}/repository"));

        let backups = history(&cluster, "node01");
        assert_eq!(::frozen::missing(&::frozen::json(&::frozen::path(level, HISTORY)), &json!(backups)), [""; 0]);
        assert_eq!(backups.len(), BACKED_UP.len());
        assert!(cluster.ok("node01", "cardume backup verify").contains("2 backup(s) are intact"));

        for (backup, name) in backups.iter().zip(BACKED_UP) {
            cluster
                .ok("node01", &format!("cardume backup restore --id {} --as {name} -t file -n node01 vm1", backup.id));
            for (index, image) in [name, "other"].into_iter().enumerate() {
                upload(&cluster, level, &format!("data/{image}.raw.gz"));
                cluster.ok("node01", &format!("cmp {TRANSFER} /srv/ganeti/file-storage/{name}/*.disk{index}"));
            }
        }
        assert_eq!(cluster.table("node01", "instance", "be/maxmem,disk.name/1"), [["77", "logs"]; 2]);
        cluster.ok("node01", "cardume backup restore-config --force");
        assert_eq!(cluster.table("node01", "network", "name,network"), [["lan", "192.0.2.0/24"]]);
    }
}

/// The images come from `qemu-io` on plain files, so they do not depend on the product.
#[test]
#[ignore = "makes the repository and the replica of a release"]
fn freeze_data() {
    let cluster = formed(2, true);
    let freeze = |sample: &str, line: &str| {
        cluster.ok("node01", &format!("cd {SHARED} && ({line}) >{TRANSFER}"));
        let path = ::frozen::to_freeze(sample).expect("CARDUME_FREEZE names a level without data");
        ::frozen::write(&path, fs::read(cluster.at("node01").state_dir().join("transfer")).unwrap());
    };
    add_target(&cluster, &format!("{SHARED}/repository"));
    cluster.ok("node01", "gnt-network add --network=192.0.2.0/24 lan");
    let disks = "--disk 0:size=16m --disk 1:size=3m,name=logs";
    cluster.ok("node01", &format!("{ADD_FAKE} -t drbd {disks} -B memory=77 -n node01:node02 vm1"));
    cluster.wait_for_sync("node01");
    cluster.ok("node01", &format!("cd {SHARED} && truncate -s 16M now && truncate -s 3M other && seq 999 >text"));
    let uuids = cluster.table("node01", "instance", "disk.uuid/0,disk.uuid/1").remove(0);
    for disk in [disk_of(&cluster, "vm1").1.replace(&uuids[0], &uuids[1]), format!("{SHARED}/other")] {
        cluster.ok("node01", &format!("qemu-io -f raw -c 'write -s {SHARED}/text 3000k 72k' -c flush {disk}"));
    }
    freeze("data/other.raw.gz", "cat other");

    for (name, writes) in [
        ("first", [&*format!("-s {SHARED}/text 0 1100k"), "-P 1 5M 256k", "-P 2 8M 8M"]),
        ("second", ["-P 3 4k 512", "-z 5M 64k", "-P 4 9M 4k"]),
        ("last", ["-P 5 8k 4k", "-z 1M 64k", "-P 6 12M 4k"]),
    ] {
        write(&cluster, &writes.map(|arguments| format!("write {arguments}")));
        freeze(&format!("data/{name}.raw.gz"), "cat now");
        if BACKED_UP.contains(&name) {
            cluster.ok("node01", &format!("cardume snapshot create vm1 {name}"));
            let (_, read) = back_up(&cluster, "node01");
            assert!(name == "first" || read < SIZE / 2, "not incremental: {read} bytes were read");
        }
    }
    cluster.ok("node01", "gnt-instance shutdown vm1");
    freeze(REPOSITORY, "tar -c repository");
    freeze(HISTORY, "cardume backup history --json");
    freeze("data/replica.tar.gz", &format!("cd /var/lib/cardume/disks/{} && tar -c --sparse *", uuids[0]));
}
