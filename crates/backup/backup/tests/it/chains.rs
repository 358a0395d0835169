//! Errors that one backup could pass on to the next.

use std::fs;
use std::process::Command;

use backup::*;
use model::backup::{Doubt, Rotation};
use serde_json::{Value, json};

use crate::fixture::*;
use crate::incremental::qemu_nbd;

/// Serves `content` with a bitmap by which nothing has changed.
async fn unchanged(fixture: &Fixture, content: &[u8]) -> (Spawned, Disk) {
    fixture.image("raw", content);
    for args in ["convert -f raw -O qcow2 raw disk.qcow2", "bitmap --add disk.qcow2 b"] {
        output(Command::new("qemu-img").current_dir(fixture.path("")).args(args.split(' ')));
    }
    qemu_nbd(fixture, &["--read-only", "--bitmap=b"], "disk.qcow2").await
}

/// Returns the request for a backup of a disk whose checkpoint is "a".
fn after(parent: Option<&str>, disk: Disk) -> Backup {
    let mut backup = request(disk);
    backup.disks[0].checkpoint = Some("a".into());
    backup.disks[0].changes = parent.map(|id| Changes { parent: id.into(), since: "a".into(), bitmap: "b".into() });
    backup
}

async fn doubts(fixture: &Fixture) -> Vec<Option<Doubt>> {
    fixture.run(List {}).await.backups.iter().map(|backup| backup.doubt).collect()
}

/// Runs `work` while the files in a directory of the repository are missing.
async fn without(fixture: &Fixture, directory: &str, work: impl Future<Output = ()>) {
    let files = Vec::from_iter(fixture.files(directory).into_iter().map(|path| (fs::read(&path).unwrap(), path)));
    files.iter().for_each(|(_, path)| fs::remove_file(path).unwrap());
    work.await;
    files.iter().for_each(|(content, path)| fs::write(path, content).unwrap());
}

/// Removes from all backups the tags that version 0.8.0 did not write.
fn make_old(fixture: &Fixture) {
    let snapshots: Vec<Value> = serde_json::from_slice(&fixture.restic(&["snapshots", "--json"])).unwrap();
    let tags = snapshots.iter().flat_map(|snapshot| snapshot["tags"].as_array().unwrap()).filter_map(Value::as_str);
    let new: Vec<_> = tags.filter(|tag| tag.starts_with("order=") || tag.starts_with("compare-from=")).collect();
    fixture.restic(&["tag", "--remove", &new.join(",")]);
}

#[tokio::test]
async fn a_backup_of_an_older_version_is_no_parent() {
    let (fixture, content) = (Fixture::new().await, random(1, MIB));
    fixture.run(after(None, fixture.image("wrong", &random(2, MIB)))).await;
    make_old(&fixture);
    let parent = fixture.run(List {}).await.backups.remove(0).id;
    let (_server, disk) = unchanged(&fixture, &content).await;
    fixture.assert_holds(&fixture.run(after(Some(&parent), disk)).await, &content).await;
}

#[tokio::test]
async fn old_backups_are_in_doubt_from_the_move_of_a_disk_until_it_is_read_again() {
    let fixture = Fixture::new().await;
    let back_up = async |time: i64, ids: [u128; 2], size: usize| {
        let mut backup = Backup { time, ..request(fixture.image("source", &vec![1; size])) };
        backup.disks.push(DiskSource { name: "disk1.raw".into(), ..backup.disks[0].clone() });
        let disks = ids.map(|id| json!({"id": model::Uuid::from_u128(id)}));
        backup.config = json!({"instance": {"disk_template": "drbd", "disks": disks}}).to_string();
        fixture.run(backup).await;
    };
    // Disk 2 is replaced, then disk 3 moves to the place of disk 1, and at last both disks grow.
    let history = [([1, 2], 512), ([1, 3], 512), ([3, 4], 512), ([3, 4], 512), ([3, 4], 512), ([3, 4], 1024)];
    for (time, (ids, size)) in (1..).zip(history) {
        back_up(time, ids, size).await;
    }
    assert_eq!(doubts(&fixture).await, [None; 6]);
    make_old(&fixture);
    let doubt = Some(Doubt::OtherDisk);
    assert_eq!(doubts(&fixture).await, [None, None, doubt, doubt, doubt, None]);

    // A backup that can't see the old ones, or their manifests, does not clear them.
    for (time, directory) in [(7, "snapshots"), (8, "index")] {
        without(&fixture, directory, back_up(time, [4, 5], 1024)).await;
        assert_eq!(doubts(&fixture).await[..6], [None, None, doubt, doubt, doubt, None], "{directory}");
    }

    back_up(9, [4, 5], 1024).await;
    let evidence = fixture.run(List {}).await.backups.into_iter().take(3).map(|backup| backup.id).collect();
    fixture.run(Remove { backups: evidence }).await;
    assert_eq!(doubts(&fixture).await, [doubt, doubt, None, None, None, None]);
    without(&fixture, "snapshots", back_up(10, [4, 5], 1024)).await;
    assert_eq!(doubts(&fixture).await[..3], [doubt, doubt, None]);
}

#[tokio::test]
async fn an_old_backup_is_in_doubt_if_a_disk_has_grown_to_the_size_of_the_one_whose_index_it_took() {
    let fixture = Fixture::new().await;
    let config = |ids: &[u128]| {
        let disks: Vec<_> = ids.iter().map(|id| json!({"id": model::Uuid::from_u128(*id)})).collect();
        json!({"instance": {"disk_template": "drbd", "disks": disks}}).to_string()
    };
    let disk = fixture.image("source", &random(1, 1024));
    let mut before = Backup { time: 1, config: config(&[1, 2]), ..request(disk.clone()) };
    before.disks.push(DiskSource { name: "disk1.raw".into(), size: Some(512), ..before.disks[0].clone() });
    fixture.run(before).await;
    fixture.run(Backup { time: 2, config: config(&[2]), ..request(disk) }).await;
    make_old(&fixture);
    assert_eq!(doubts(&fixture).await, [None, Some(Doubt::OtherDisk)]);
}

#[tokio::test]
async fn a_difference_in_unchanged_data_is_found_within_the_period_even_if_the_clock_stands_still() {
    let (fixture, mut content) = (Fixture::new().await, [random(1, 3 * MIB), vec![0; MIB]].concat());
    // The oldest backup has other data in both places.
    fixture.run(after(None, fixture.image("source", &random(2, 4 * MIB)))).await;
    let mut last = fixture.run(after(None, fixture.image("source", &content))).await;
    content[2 * MIB] ^= 1;
    content[3 * MIB] = 1;
    let (_server, disk) = unchanged(&fixture, &content).await;
    let rotation = Some(Rotation { interval_s: 100, period_s: 400 });
    for (compare, elapsed_s, read_mib, differing_mib) in [
        (rotation, 0, 1, 0),
        (None, 0, 0, 0),
        (rotation, -1000, 1, 0),
        (rotation, 0, 5, 2),
        // A missed backup is made up for.
        (rotation, 200, 2, 0),
    ] {
        let time = last.backup.time + elapsed_s;
        last = fixture.run(Backup { compare, time, ..after(Some(&last.backup.id), disk.clone()) }).await;
        assert_eq!((last.disks[0].bytes_read >> 20, last.disks[0].bytes_differing >> 20), (read_mib, differing_mib));
    }
    fixture.assert_holds(&last, &content).await;
    let differed = Some(Doubt::Differed);
    assert_eq!(doubts(&fixture).await, [None, differed, differed, differed, differed, None, None]);
}

#[tokio::test]
async fn a_difference_casts_no_doubt_on_the_backups_before_the_last_comparison_of_its_chunk() {
    let (fixture, mut content) = (Fixture::new().await, random(1, 2 * MIB));
    let mut last = fixture.run(after(None, fixture.image("source", &content))).await;
    let compare = Some(Rotation { interval_s: 100, period_s: 200 });
    // In each round, one backup compares the first chunk, and the next one the second.
    for flipped_bit in [0, 1] {
        content[MIB] ^= flipped_bit;
        let (_server, disk) = unchanged(&fixture, &content).await;
        for _ in 0..2 {
            let time = last.backup.time;
            last = fixture.run(Backup { compare, time, ..after(Some(&last.backup.id), disk.clone()) }).await;
        }
    }
    let differed = Some(Doubt::Differed);
    assert_eq!(doubts(&fixture).await, [None, None, differed, differed, None]);
}

#[tokio::test]
async fn a_backup_that_reads_back_reuses_nothing_unreadable() {
    let (fixture, content) = (Fixture::new().await, random(1, 2 * MIB));
    fixture.back_up(&content).await;
    let pack = fixture.files("data").remove(0);
    let mut stored = fs::read(&pack).unwrap();
    stored[MIB / 2] ^= 1;
    fs::write(pack, stored).unwrap();
    let report = fixture.run(Backup { read_back: true, ..request(fixture.image("source", &content)) }).await;
    fixture.assert_holds(&report, &content).await;
    assert!(fixture.run(List {}).await.has_damage);
}
