//! Lists and removes backups. Removing needs no lock, since it deletes no data.

use std::collections::BTreeSet;

use rustic_core::KeepOptions;

use crate::error::{Result, internal};
use crate::repository::Repository;
use crate::repository::snapshot::{self, Snapshot};
use crate::store::FileKind;
use crate::{BackupInfo, Forget, Listing, Retention};

pub(crate) fn list(repository: &Repository) -> Result<Listing> {
    let (snapshots, damaged) = Snapshot::all(&repository.files)?;
    Ok(Listing {
        backups: snapshots.iter().map(Snapshot::info).collect(),
        unreadable: damaged.iter().map(|id| id.to_hex().to_string()).collect(),
    })
}

pub(crate) fn remove(repository: &Repository, backups: &[String]) -> Result<()> {
    let all = repository.files.ids(FileKind::Snapshot)?;
    let ids = backups.iter().map(|prefix| snapshot::resolve(&all, prefix)).collect::<Result<Vec<_>>>()?;
    ids.into_iter().try_for_each(|id| repository.files.store.remove(FileKind::Snapshot.file(id)))
}

pub(crate) fn forget(repository: &Repository, request: &Forget) -> Result<Vec<BackupInfo>> {
    if request.keep == Retention::default() {
        return Ok(Vec::new());
    }
    let count = |count: u32| (count > 0).then(|| i32::try_from(count).unwrap_or(i32::MAX));
    let mut policy = KeepOptions::default();
    policy.keep_last = count(request.keep.last.max(1));
    policy.keep_daily = count(request.keep.daily);
    policy.keep_weekly = count(request.keep.weekly);
    policy.keep_monthly = count(request.keep.monthly);

    let (mut snapshots, _) = Snapshot::all(&repository.files)?;
    snapshots.retain(|snapshot| request.labels.iter().all(|(key, value)| snapshot.labels.get(key) == Some(value)));
    let mut expired = BTreeSet::new();
    for subject in &request.subjects {
        let files = snapshots.iter().filter(|snapshot| snapshot.subject.id == *subject).map(|snapshot| {
            let mut file = snapshot.to_file();
            file.id = snapshot.id.into();
            file
        });
        let verdicts = policy.apply(files.collect(), &jiff::Zoned::now()).map_err(internal)?;
        expired.extend(verdicts.into_iter().filter(|it| !it.keep).map(|it| it.snapshot.id.into_inner()));
    }
    snapshots.retain(|snapshot| expired.contains(&snapshot.id));
    if !request.dry_run {
        snapshots.iter().try_for_each(|it| repository.files.store.remove(FileKind::Snapshot.file(it.id)))?;
    }
    Ok(snapshots.iter().map(Snapshot::info).collect())
}
