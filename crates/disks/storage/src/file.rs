//! Disks stored as files, at `<dir>/<instance>/<disk id>.file.disk<index>`.

mod work;

use std::path::{Path, PathBuf};

use fsutil::blocking;

use crate::change::change;
use crate::error::Result;
use crate::{Attachment, DiskSpec, Health};

/// Stores disks as sparse files, on one node or in a directory that all nodes share.
#[derive(Clone, Copy, Debug)]
pub struct File;

async fn change_disk<F>(disk: &DiskSpec, work: F) -> Result<()>
where
    F: FnOnce(&DiskSpec) -> Result<()> + Send + 'static,
{
    let owned = disk.clone();
    change(&disk.dir, move || work(&owned)).await
}

impl File {
    /// Creates the disk. An existing disk of the right size is left unchanged. Fails with `NoSpace` before anything is
    /// created, or with `OtherSize`.
    pub async fn create(&self, disk: &DiskSpec) -> Result<()> {
        change_disk(disk, work::create).await
    }

    /// Removes the disk and its content. Succeeds if the disk does not exist.
    pub async fn remove(&self, disk: &DiskSpec) -> Result<()> {
        change_disk(disk, work::remove).await
    }

    /// Moves the disk to the instance name `to`. Succeeds if it has been moved already.
    pub async fn rename(&self, disk: &DiskSpec, to: &str) -> Result<()> {
        let renamed = DiskSpec { instance: to.to_owned(), ..disk.clone() };
        change_disk(disk, move |disk| work::rename(disk, &renamed)).await
    }

    /// Grows the disk to `size_mib` MiB. Fails with `Shrink` if it is larger already. The added range reads as zeroes.
    pub async fn grow(&self, disk: &DiskSpec, size_mib: u64) -> Result<()> {
        change_disk(disk, move |disk| work::grow(disk, size_mib)).await
    }

    /// Makes the disk ready for a guest or a script. Fails with `Missing`, or with `OtherSize` if it is too small.
    pub async fn activate(&self, disk: &DiskSpec) -> Result<Attachment> {
        let owned = disk.clone();
        blocking(move || work::activate(&owned)).await
    }

    /// Checks that the disk exists and has the expected size. Changes nothing.
    pub async fn check(&self, disk: &DiskSpec) -> Result<Health> {
        let owned = disk.clone();
        blocking(move || work::check(&owned)).await
    }

    /// Returns the bytes that the disk takes in its file system. Blocks, but reads no map of the file.
    pub fn allocated(&self, disk: &DiskSpec) -> Result<u64> {
        work::allocated(disk)
    }

    /// Returns the paths under `dir` that look like disks but are not in `known`. The caller must include disks that jobs
    /// are still creating, which the replicated state does not have yet.
    pub async fn orphans(&self, dir: &Path, known: &[DiskSpec]) -> Result<Vec<PathBuf>> {
        let (owned, known) = (dir.to_owned(), known.to_vec());
        blocking(move || work::orphans(&owned, &known)).await
    }
}
