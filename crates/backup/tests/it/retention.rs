//! Forgetting and pruning.

use std::collections::BTreeMap;

use backup::*;

use crate::fixture::*;

#[tokio::test]
async fn retention_keeps_the_last_of_each_period_for_the_named_subjects_and_labels() {
    let fixture = Fixture::new().await;
    let labels = BTreeMap::from([("schedule".to_owned(), "nightly".to_owned())]);
    let add = async |day_and_hour: &str, subject: &str, labels: &BTreeMap<String, String>| {
        let time = format!("2026-{day_and_hour}:00Z").parse::<jiff::Timestamp>().unwrap().as_second();
        let mut backup = Backup { time, labels: labels.clone(), disks: Vec::new(), ..request(Disk::File("/".into())) };
        backup.subject.id = subject.into();
        fixture.run(backup).await.backup
    };
    let mut backups = Vec::new();
    // 16 March is a Monday.
    for time in
        ["01-31T01", "02-27T01", "02-28T01", "03-14T01", "03-15T01", "03-16T01", "03-17T01", "03-17T02", "03-18T01"]
    {
        backups.push(add(time, "uuid-1", &labels).await);
    }
    add("01-01T01", "uuid-1", &BTreeMap::new()).await;
    add("01-01T01", "uuid-2", &labels).await;

    let forget = |keep, dry_run| Forget { subjects: vec!["uuid-1".into()], labels: labels.clone(), keep, dry_run };
    let keep = Retention { last: 0, daily: 2, weekly: 2, monthly: 2 };
    let expired = [0, 1, 3, 5, 6].map(|index| backups[index].clone());
    assert_eq!(fixture.run(forget(Retention::default(), false)).await, []);
    assert_eq!(fixture.run(forget(keep, true)).await, expired);
    assert_eq!(fixture.run(forget(keep, false)).await, expired);
    assert_eq!(fixture.run(List {}).await.backups.len(), 6);
}

#[tokio::test]
async fn a_prune_leaves_a_running_backup_alone() {
    let (fixture, content) = (Fixture::new().await, random(1, 4 * MIB));
    // The running backup relies on data that no snapshot uses.
    let old = fixture.back_up(&content).await;
    fixture.run(Remove { backups: vec![old.backup.id] }).await;
    let held = HeldDisk::new(&fixture, &content);
    let mut task = held.start(&fixture).await;
    assert_eq!(fixture.fails(Prune {}).await.kind, ErrorKind::Busy);
    held.release(Ok(()));
    let report = task.wait().await.unwrap();
    fixture.run(Prune {}).await;
    fixture.assert_holds(&report, &content).await;
}

#[tokio::test]
async fn a_backup_whose_lock_was_broken_is_not_listed() {
    let (fixture, content) = (Fixture::new().await, random(1, 4 * MIB));
    let held = HeldDisk::new(&fixture, &content);
    let mut task = held.start(&fixture).await;
    fixture.restic(&["unlock", "--remove-all"]);
    held.release(Ok(()));
    assert_eq!(task.wait().await.unwrap_err().kind, ErrorKind::Busy);
    assert_eq!(fixture.run(List {}).await.backups, []);
}

/// Returns a backup and its content. Of the data in the repository, 6 MiB are unused, partly in packs that it needs.
pub async fn with_garbage(fixture: &Fixture) -> (BackupReport, Vec<u8>) {
    let content = random(1, 2 * MIB);
    let mut removed = Vec::new();
    for (seed, part) in [(2, &content[..MIB]), (3, &content[MIB..]), (4, &[][..])] {
        removed.push(fixture.back_up(&[part, &random(seed, 2 * MIB)].concat()).await.backup.id);
    }
    let kept = fixture.back_up(&content).await;
    fixture.run(Remove { backups: removed }).await;
    (kept, content)
}

#[tokio::test]
async fn a_backup_waits_for_a_prune() {
    let fixture = Fixture::new().await;
    let (_, content) = with_garbage(&fixture).await;
    let mut prune = fixture.runner.start(&fixture.target, Prune {}).unwrap();
    let pid = nix::unistd::Pid::from_raw(prune.pid().unwrap() as i32);
    until("the prune has its lock", || !fixture.files("locks").is_empty()).await;
    nix::sys::signal::kill(pid, nix::sys::signal::SIGSTOP).unwrap();

    // Its data is what the prune is about to delete.
    let content = [content, random(4, 2 * MIB)].concat();
    let mut backup = fixture.runner.start(&fixture.target, request(fixture.image("source", &content))).unwrap();
    backup.progress().wait_for(|progress| progress.phase == Phase::Waiting).await.unwrap();
    nix::sys::signal::kill(pid, nix::sys::signal::SIGCONT).unwrap();
    assert!(prune.wait().await.unwrap().bytes_freed >= 6 * MIB as u64);
    fixture.assert_holds(&backup.wait().await.unwrap(), &content).await;
}
