//! Backups that vanish, and the space that a prune needs.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use backup::*;
use nix::mount::{MntFlags, MsFlags, mount, umount2};

use crate::fixture::*;

async fn back_up(fixture: &Fixture, content: &[u8]) -> BackupReport {
    fixture.run(Backup { is_accounted: true, ..request(fixture.image("source", content)) }).await
}

fn file(fixture: &Fixture, directory: &str, report: &BackupReport) -> PathBuf {
    fixture.path("repo").join(directory).join(&report.backup.id)
}

async fn missing(fixture: &Fixture) -> Vec<String> {
    fixture.run(Audit {}).await.missing
}

#[tokio::test]
async fn a_vanished_backup_keeps_its_data_and_comes_back_from_its_receipt() {
    let (fixture, content) = (Fixture::new().await, random(1, MIB));
    let (first, second) = (back_up(&fixture, &content).await, back_up(&fixture, &random(2, MIB)).await);
    fs::remove_file(file(&fixture, "snapshots", &first)).unwrap();
    let audit = fixture.run(Audit {}).await;
    assert_eq!((audit.missing, audit.described), (vec![first.backup.id.clone()], vec![first.backup.clone()]));
    assert_eq!(fixture.fails(Prune {}).await.kind, ErrorKind::Vanished);

    fs::copy(file(&fixture, "receipts", &first), file(&fixture, "snapshots", &first)).unwrap();
    fixture.run(Remove { backups: vec![second.backup.id] }).await;
    assert_eq!(missing(&fixture).await, [""; 0]);
    assert!(fixture.run(Prune {}).await.bytes_freed >= MIB as u64);
    fixture.assert_holds(&first, &content).await;
    fixture.restic(&["check", "--read-data"]);
}

#[tokio::test]
async fn a_backup_stays_if_its_receipt_cannot_be_written() {
    let (fixture, content) = (Fixture::new().await, random(1, MIB));
    fs::write(fixture.path("repo/receipts"), "").unwrap();
    let report = back_up(&fixture, &content).await;
    assert_eq!(fixture.run(List {}).await.backups, std::slice::from_ref(&report.backup));
    fixture.assert_holds(&report, &content).await;
}

#[tokio::test]
async fn an_adopted_backup_that_restic_removes_is_missing_until_that_is_accepted() {
    for access in [Access::Full, Access::AppendOnly] {
        let mut fixture = Fixture::new().await;
        let ids = [fixture.back_up(&random(1, MIB)).await.backup.id, fixture.back_up(&random(2, MIB)).await.backup.id];
        fixture.target.access = access;
        assert!(!fixture.run(Audit {}).await.is_begun);
        fixture.run(Adopt { backups: ids.to_vec(), accepts_loss: false }).await;
        assert!(fixture.run(Audit {}).await.is_begun);
        fixture.restic(&["forget", &ids[0]]);
        assert_eq!(missing(&fixture).await, ids[..1]);

        let prefixes = ids.iter().map(|id| id[..8].to_owned()).collect();
        assert_eq!(fixture.run(AcceptLoss { backups: prefixes }).await, ids[..1]);
        assert_eq!(missing(&fixture).await, [""; 0]);
        fixture.target.access = Access::Full;
        assert!(fixture.run(Prune {}).await.bytes_freed >= MIB as u64);
        assert_eq!((fixture.files("receipts").len(), fixture.files("accepted").len()), (2, 0));
    }
}

#[tokio::test]
async fn a_stand_in_keeps_the_data_of_a_backup_that_has_left_no_trace() {
    for access in [Access::Full, Access::AppendOnly] {
        let mut fixture = Fixture::new().await;
        let lost = back_up(&fixture, &random(1, MIB)).await;
        shift(&fixture, &lost, "repo", "away");
        fs::remove_dir_all(fixture.path("repo/rosters")).unwrap();
        let stand_in = WriteStandIn { prefix: "00000000ab".into() };
        // The second time, the first one has been cancelled.
        for _ in 0..2 {
            fixture.target.access = access;
            fixture.run(stand_in.clone()).await;
            fixture.run(stand_in.clone()).await;
            fixture.target.access = Access::Full;
            assert_eq!(fixture.fails(Prune {}).await.kind, ErrorKind::Vanished);
            fixture.target.access = access;
            assert_eq!(fixture.run(AcceptLoss { backups: vec![stand_in.prefix.clone()] }).await.len(), 1);
        }
        fixture.target.access = Access::Full;
        assert!(fixture.run(Prune {}).await.bytes_freed >= MIB as u64);
    }
}

#[tokio::test]
async fn a_target_that_others_have_filled_is_pruned_with_its_reserve() {
    let fixture = Fixture::empty();
    // Only this thread and its workers see the mount.
    nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).unwrap();
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>).unwrap();
    fs::create_dir(fixture.path("repo")).unwrap();
    mount(Some("tmpfs"), &fixture.path("repo"), Some("tmpfs"), MsFlags::empty(), Some("size=160M")).unwrap();
    let fill = |name: &str| assert!(fs::write(fixture.path("repo").join(name), vec![1; 160 * MIB]).is_err());
    fixture.run(Init { create: true }).await;
    // No pack of data can be deleted without a copy of its other half.
    let content = random(1, 8 * MIB);
    let (old, kept) = (back_up(&fixture, &content).await, back_up(&fixture, &content[..4 * MIB]).await);
    fill("other");
    fixture.run(Remove { backups: vec![old.backup.id] }).await;
    fill("more");
    assert_eq!(fixture.run(Prune {}).await.bytes_freed / MIB as u64, 4);
    fixture.assert_holds(&kept, &content[..4 * MIB]).await;
    assert_ne!(fixture.files("reserve"), [] as [&Path; 0]);

    fs::remove_dir_all(fixture.path("repo/reserve")).unwrap();
    fill("rest");
    let error = fixture.fails(Prune {}).await;
    assert!(error.kind == ErrorKind::Full && error.message.contains("free 32 MiB"), "{error}");
    umount2(&fixture.path("repo"), MntFlags::MNT_DETACH).unwrap();
}

/// Moves a backup's snapshot and receipt from one directory of the fixture to another.
fn shift(fixture: &Fixture, report: &BackupReport, from: &str, to: &str) {
    for directory in ["snapshots", "receipts"] {
        let (from, to) = (fixture.path(from).join(directory), fixture.path(to).join(directory));
        fs::create_dir_all(&to).unwrap();
        fs::rename(from.join(&report.backup.id), to.join(&report.backup.id)).unwrap();
    }
}

/// The fixture has no cache, like a cluster that has never seen the target.
#[tokio::test]
async fn a_backup_that_vanishes_with_its_receipt_stops_a_prune_that_has_never_seen_it() {
    for (access, position) in [(Access::Full, 0), (Access::Full, 1), (Access::AppendOnly, 0), (Access::AppendOnly, 1)] {
        let (mut fixture, contents) = (Fixture::new().await, [random(1, MIB), random(2, MIB)]);
        fixture.target.access = access;
        let reports = [back_up(&fixture, &contents[0]).await, back_up(&fixture, &contents[1]).await];
        let lost = &reports[position];
        shift(&fixture, lost, "repo", "away");
        // None of these may make up for it.
        let other = back_up(&fixture, b"other").await;
        fixture.target.access = Access::Full;
        fixture.run(Remove { backups: vec![other.backup.id] }).await;
        fixture.run(Adopt::default()).await;
        assert_eq!(fixture.fails(Prune {}).await.kind, ErrorKind::Vanished);
        assert_eq!(missing(&fixture).await, [lost.backup.id.as_str()]);

        shift(&fixture, lost, "away", "repo");
        fixture.run(Prune {}).await;
        fixture.assert_holds(lost, &contents[position]).await;
        fixture.restic(&["check", "--read-data"]);

        shift(&fixture, lost, "repo", "away");
        fixture.target.access = access;
        assert_eq!(fixture.run(AcceptLoss { backups: vec![lost.backup.id.clone()] }).await.len(), 1);
        fixture.target.access = Access::Full;
        assert!(fixture.run(Prune {}).await.bytes_freed >= MIB as u64);
        assert_eq!(missing(&fixture).await, [""; 0]);
        assert_eq!((fixture.files("rosters").len(), fixture.files("accepted").len()), (1, 0));
    }
}

#[tokio::test]
async fn a_node_remembers_the_roster_of_a_target_that_goes_back_in_time() {
    let mut fixture = Fixture::new().await;
    back_up(&fixture, b"first").await;
    let old = Vec::from_iter(fixture.files("rosters").into_iter().map(|path| (fs::read(&path).unwrap(), path)));
    let lost = back_up(&fixture, &random(1, MIB)).await;
    fixture.runner = fixture.runner.clone().with_cache(fixture.path("cache"), None);
    assert_eq!(missing(&fixture).await, [""; 0]);

    shift(&fixture, &lost, "repo", "away");
    fixture.files("rosters").iter().for_each(|path| fs::remove_file(path).unwrap());
    old.iter().for_each(|(content, path)| fs::write(path, content).unwrap());
    assert_eq!(fixture.fails(Prune {}).await.kind, ErrorKind::Vanished);
    // It tells the nodes that remember nothing.
    fixture.run(Adopt::default()).await;
    fs::remove_dir_all(fixture.path("cache")).unwrap();
    assert_eq!(missing(&fixture).await, [lost.backup.id]);
}

#[tokio::test]
async fn a_lost_or_damaged_roster_stops_prunes_until_the_loss_is_accepted() {
    for is_lost in [true, false] {
        let fixture = Fixture::new().await;
        fixture.run(Adopt::default()).await;
        back_up(&fixture, b"first").await;
        for path in fixture.files("rosters") {
            if is_lost { fs::remove_file(path) } else { fs::write(path, "damaged") }.unwrap();
        }
        back_up(&fixture, b"second").await;
        assert!(!fixture.run(Audit {}).await.is_begun);
        // As by another cluster that adds the target.
        assert_eq!(fixture.fails(Adopt::default()).await.kind, ErrorKind::Vanished);
        assert!(fixture.run(Audit {}).await.has_lost_roster);
        assert_eq!(fixture.fails(Prune {}).await.kind, ErrorKind::Vanished);
        fixture.run(Adopt { accepts_loss: true, ..Adopt::default() }).await;
        fixture.run(Prune {}).await;
    }
}

#[tokio::test]
async fn backups_that_are_made_and_removed_at_the_same_time_are_all_accounted_for() {
    let fixture = Fixture::new().await;
    fixture.run(Adopt::default()).await;
    let start = |name: u8| {
        let disk = fixture.image(&name.to_string(), &[name]);
        fixture.runner.start(&fixture.target, Backup { is_accounted: true, ..request(disk) }).unwrap()
    };
    let mut kept = Vec::new();
    for round in 0..3 {
        let tasks = [1, 2, 3].map(|number| start(3 * round + number));
        fixture.run(Remove { backups: Vec::from_iter(kept.pop().map(|it: BackupReport| it.backup.id)) }).await;
        assert!(fixture.run(Audit {}).await.is_begun);
        for mut task in tasks {
            kept.push(task.wait().await.unwrap());
        }
        assert_eq!(missing(&fixture).await, [""; 0]);
    }
    kept.iter().for_each(|report| shift(&fixture, report, "repo", "away"));
    assert_eq!(missing(&fixture).await.len(), kept.len());
}

#[tokio::test]
async fn a_roster_that_was_written_late_brings_no_pruned_backup_back() {
    let fixture = Fixture::new().await;
    let removed = back_up(&fixture, b"first").await;
    let before = fixture.files("rosters");
    let content = fs::read(&before[0]).unwrap();
    fixture.run(Remove { backups: vec![removed.backup.id] }).await;
    fixture.run(Prune {}).await;
    // As by a process that has read the first roster, and was then suspended.
    fs::write(fixture.path("repo/rosters").join(format!("{:016x}{:048}", 2, 0)), content).unwrap();
    assert_eq!(missing(&fixture).await, [""; 0]);
}

#[tokio::test]
async fn a_roster_with_a_planted_generation_blocks_no_prune() {
    // The last possible one, and the last that counts.
    for generation in ["ffffffffffffffff", "fffeffffffffffc0"] {
        let mut fixture = Fixture::new().await;
        fixture.runner = fixture.runner.clone().with_cache(fixture.path("cache"), None);
        fixture.run(Adopt::default()).await;
        let kept = back_up(&fixture, b"kept").await;
        fs::copy(&fixture.files("rosters")[0], fixture.path("repo/rosters").join(format!("{generation:0<64}")))
            .unwrap();
        for round in 0..2 {
            let removed = back_up(&fixture, &[round]).await;
            fixture.run(Remove { backups: vec![removed.backup.id] }).await;
            fixture.run(Prune {}).await;
            assert_eq!(missing(&fixture).await, [""; 0]);
        }
        assert_eq!(fixture.files("rosters").len(), 1);
        shift(&fixture, &kept, "repo", "away");
        assert_eq!(missing(&fixture).await, [kept.backup.id]);
    }
}

#[tokio::test]
async fn a_backup_on_an_append_only_target_does_not_repeat_the_whole_roster() {
    let mut fixture = Fixture::new().await;
    // Only the names of receipts count.
    fs::create_dir(fixture.path("repo/receipts")).unwrap();
    for id in random(1, 32 * 1000).chunks(32) {
        fs::write(fixture.path("repo/receipts").join(frozen::hex(id)), "").unwrap();
    }
    fixture.target.access = Access::AppendOnly;
    for number in 0..4 {
        back_up(&fixture, &[number]).await;
    }
    let mut sizes = Vec::from_iter(fixture.files("rosters").iter().map(|path| fs::metadata(path).unwrap().len()));
    sizes.sort_unstable();
    assert!(sizes.len() == 4 && sizes[2] < 1000 && sizes[3] > 30_000, "{sizes:?}");
    for directory in ["receipts", "snapshots"] {
        fixture.files(directory).iter().for_each(|path| fs::remove_file(path).unwrap());
    }
    assert_eq!(missing(&fixture).await.len(), 1004);
}

/// The sample has a complete generation, two that add to it, and an acceptance. All else has vanished.
#[tokio::test]
async fn a_frozen_roster_names_its_backups() {
    const SAMPLE: &str = "data/roster.json";
    if let Some(sample) = frozen::to_freeze(SAMPLE) {
        let (mut fixture, mut ids) = (Fixture::new().await, Vec::new());
        fixture.target.access = Access::AppendOnly;
        for number in 0..3 {
            ids.push(back_up(&fixture, &[number]).await.backup.id);
        }
        fixture.target.access = Access::Full;
        fixture.run(Remove { backups: vec![ids.remove(1)] }).await;
        ids.sort();
        let (root, kept) = (fixture.path("repo"), ["keys", "rosters", "accepted"].map(|name| fixture.files(name)));
        let entry = |path: PathBuf| {
            (path.strip_prefix(&root).unwrap().display().to_string(), frozen::hex(&fs::read(&path).unwrap()))
        };
        let files = BTreeMap::from_iter(kept.concat().into_iter().chain([root.join("config")]).map(entry));
        frozen::write(&sample, format!("{:#}\n", serde_json::json!({"files": files, "expected": ids})));
    }
    for sample in frozen::paths(SAMPLE).iter().map(|path| frozen::json(path)) {
        let fixture = Fixture::empty();
        fs::create_dir_all(fixture.path("repo/snapshots")).unwrap();
        for (name, content) in sample["files"].as_object().unwrap() {
            let path = fixture.path("repo").join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, frozen::unhex(content.as_str().unwrap())).unwrap();
        }
        assert_eq!(serde_json::json!(missing(&fixture).await), sample["expected"]);
    }
}
