//! Append-only and read-only repositories, and locks that can't be removed.

use std::path::PathBuf;
use std::process::Command;

use backup::*;

use crate::fixture::*;

/// A directory from which not even root can remove a file, until this is dropped.
struct Undeletable(PathBuf);

impl Undeletable {
    fn new(directory: PathBuf) -> Self {
        output(Command::new("chattr").arg("+a").arg(&directory));
        Self(directory)
    }
}

impl Drop for Undeletable {
    fn drop(&mut self) {
        let _ = Command::new("chattr").arg("-a").arg(&self.0).status();
    }
}

#[tokio::test]
async fn a_read_only_repository_is_verified_and_restored_and_never_changes() {
    let (mut fixture, content) = (Fixture::new().await, random(1, MIB));
    let (intact, damaged) = (fixture.back_up(&content).await, fixture.back_up(&random(2, 2 * MIB)).await);
    std::fs::remove_file(&fixture.files("data")[0]).unwrap();
    let (before, _locks) = (fixture.files(""), Undeletable::new(fixture.path("repo/locks")));
    for access in [Access::AppendOnly, Access::ReadOnly] {
        fixture.target.access = access;
        assert_eq!(fixture.fails(Prune {}).await.kind, ErrorKind::Invalid);
        assert_eq!(fixture.fails(Remove { backups: vec![intact.backup.id.clone()] }).await.kind, ErrorKind::Invalid);
    }
    assert_eq!(fixture.fails(request(fixture.image("source", &content))).await.kind, ErrorKind::Invalid);
    assert_eq!(fixture.damaged().await, [damaged.backup.id]);
    fixture.assert_holds(&intact, &content).await;
    assert_eq!(fixture.files(""), before);
}

#[tokio::test]
async fn locks_that_stay_neither_block_nor_grow_and_a_backup_without_one_notices_a_prune() {
    let (mut fixture, content) = (Fixture::new().await, random(1, 2 * MIB));
    let (owner, locks) = (fixture.target.clone(), Undeletable::new(fixture.path("repo/locks")));
    fixture.run(Prune {}).await;
    assert_eq!(fixture.files("locks").len(), 1, "the prune has left its exclusive lock");
    fixture.target.access = Access::AppendOnly;
    for _ in 0..16 {
        assert!(fixture.damaged().await.is_empty());
    }
    let left = fixture.files("locks");
    let old = fixture.back_up(&content).await;
    fixture.assert_holds(&old, &content).await;

    // The running backup relies on data that the prune deletes.
    let held = HeldDisk::new(&fixture, &content);
    let mut task = held.start(&fixture).await;
    assert_eq!(fixture.files("locks"), left);
    drop(locks);
    fixture.runner.run(&owner, Remove { backups: vec![old.backup.id] }).await.unwrap();
    assert!(fixture.runner.run(&owner, Prune {}).await.unwrap().bytes_freed >= 2 * MIB as u64);
    held.release(Ok(()));
    let error = task.wait().await.unwrap_err();
    assert!(error.message.contains("no backup was made"), "{error}");
    assert_eq!(fixture.run(List {}).await.backups, []);
    fixture.assert_holds(&fixture.back_up(&content).await, &content).await;
}

#[tokio::test]
async fn a_withdrawn_backup_that_cannot_be_removed_is_listed_as_damaged_even_after_a_prune() {
    let mut fixture = Fixture::new().await;
    fixture.target.access = Access::AppendOnly;
    fixture.back_up(&random(1, MIB)).await;
    let unsound = fixture.back_up(&random(2, MIB)).await.backup.id;
    fixture.run(Withdraw { backups: vec![unsound] }).await;
    fixture.target.access = Access::Full;
    fixture.run(Prune {}).await;
    let listing = fixture.run(List {}).await;
    assert!(listing.has_damage);
    let doubts: Vec<_> = listing.backups.iter().map(|backup| backup.doubt).collect();
    assert_eq!(doubts, [None, Some(model::backup::Doubt::Damaged)]);
}

#[tokio::test]
async fn opening_a_repository_for_a_new_target_tries_a_write() {
    let fixture = Fixture::new().await;
    assert_eq!(fixture.run(Init { create: true }).await.write_error, None);
    std::fs::remove_dir(fixture.path("repo/locks")).unwrap();
    std::fs::write(fixture.path("repo/locks"), "").unwrap();
    assert!(fixture.run(Init { create: true }).await.write_error.unwrap().starts_with("cannot write"));
}

#[tokio::test]
async fn a_probe_tries_a_write_unless_the_target_is_read_only_and_leaves_no_file() {
    let mut fixture = Fixture::new().await;
    fixture.run(Probe {}).await;
    assert_eq!(std::fs::read_dir(fixture.path("repo/tmp")).unwrap().count(), 0);
    let changed = |fixture: &Fixture| std::fs::metadata(fixture.path("repo/tmp")).unwrap().modified().unwrap();
    let before = changed(&fixture);
    fixture.target.access = Access::AppendOnly;
    fixture.run(Probe {}).await;
    assert_eq!(changed(&fixture), before);
    std::fs::remove_dir(fixture.path("repo/tmp")).unwrap();
    std::fs::write(fixture.path("repo/tmp"), "").unwrap();
    fixture.target.access = Access::Full;
    assert!(fixture.fails(Probe {}).await.to_string().contains("cannot write in"));
    fixture.target.access = Access::ReadOnly;
    fixture.run(Probe {}).await;
}
