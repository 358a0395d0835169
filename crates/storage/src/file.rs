//! Disks stored as files, at `<dir>/<instance>/<disk id>.file.disk<index>`.

mod work;

use std::path::{Path, PathBuf};

use async_trait::async_trait;
use fsutil::blocking;
use model::DiskTemplate;

use crate::change::change;
use crate::error::Result;
use crate::{Attachment, DiskSpec, Health, Template};

/// The templates that store disks as sparse files, on one node or in a directory that all nodes share.
#[derive(Clone, Copy, Debug)]
pub struct File {
    shared: bool,
}

impl File {
    /// The `file` template, on one node.
    pub const LOCAL: Self = Self { shared: false };
    /// The `sharedfile` template, in a directory that all nodes share.
    pub const SHARED: Self = Self { shared: true };
}

async fn change_disk<F>(disk: &DiskSpec, work: F) -> Result<()>
where
    F: FnOnce(&DiskSpec) -> Result<()> + Send + 'static,
{
    let owned = disk.clone();
    change(&disk.dir, move || work(&owned)).await
}

#[async_trait]
impl Template for File {
    fn name(&self) -> &'static str {
        if self.shared { DiskTemplate::SharedFile.name() } else { DiskTemplate::File.name() }
    }

    fn mirrored(&self) -> bool {
        self.shared
    }

    async fn create(&self, disk: &DiskSpec) -> Result<()> {
        change_disk(disk, work::create).await
    }

    async fn remove(&self, disk: &DiskSpec) -> Result<()> {
        change_disk(disk, work::remove).await
    }

    async fn rename(&self, disk: &DiskSpec, to: &str) -> Result<()> {
        let renamed = DiskSpec { instance: to.to_owned(), ..disk.clone() };
        change_disk(disk, move |disk| work::rename(disk, &renamed)).await
    }

    async fn grow(&self, disk: &DiskSpec, size_mib: u64) -> Result<()> {
        change_disk(disk, move |disk| work::grow(disk, size_mib)).await
    }

    async fn activate(&self, disk: &DiskSpec) -> Result<Attachment> {
        let owned = disk.clone();
        blocking(move || work::activate(&owned)).await
    }

    async fn deactivate(&self, _disk: &DiskSpec) -> Result<()> {
        Ok(())
    }

    async fn check(&self, disk: &DiskSpec) -> Result<Health> {
        let owned = disk.clone();
        blocking(move || work::check(&owned)).await
    }

    async fn orphans(&self, dir: &Path, known: &[DiskSpec]) -> Result<Vec<PathBuf>> {
        let (owned, known) = (dir.to_owned(), known.to_vec());
        blocking(move || work::orphans(&owned, &known)).await
    }
}
