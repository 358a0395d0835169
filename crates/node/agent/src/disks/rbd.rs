//! The driver of `rbd` disks.

use std::path::PathBuf;

use async_trait::async_trait;
use hypervisor::DiskSource;
use model::RunId;
use protocol::Failure;
use protocol::agent::DiskRef;
use storage::Health;

use super::driver::Driver;
use super::{Disks, Exporting, MIB};
use crate::ceph::Image;

pub(super) struct RbdDisk<'a> {
    pub disks: &'a Disks,
    pub disk: &'a DiskRef,
    pub image: Image,
}

#[async_trait]
impl Driver for RbdDisk<'_> {
    /// The new space of an image is a hole.
    async fn zero(&self, _size_mib: u64) -> Result<u64, Failure> {
        Ok(0)
    }

    async fn create(&self) -> Result<(), Failure> {
        self.image.create(self.disk.disk.size_mib).await
    }

    async fn remove(&self) -> Result<(), Failure> {
        self.detach(None, true).await?;
        self.image.remove().await
    }

    /// An image's name has only the disk's ID.
    async fn rename(&self, _to: &str) -> Result<(), Failure> {
        Ok(())
    }

    async fn grow(&self, size_mib: u64) -> Result<(), Failure> {
        self.image.grow(size_mib).await
    }

    async fn measure(&self) -> Result<u64, Failure> {
        Ok(self.image.size().await?.unwrap_or_default().div_ceil(MIB))
    }

    async fn check(&self) -> Result<Health, String> {
        // Each disk would wait for its own timeout.
        self.disks.ceph.pool_state(self.disk.disk.pool).transpose()?;
        let (path, wanted_mib) = (self.image.to_string().into(), self.disk.disk.size_mib);
        let is_rolled_back = || self.disks.ceph.state().ceph.rollbacks.contains_key(&self.disk.disk.id);
        Ok(match self.image.size().await.map_err(|failure| failure.text)? {
            None => Health::Missing { path },
            Some(bytes) if bytes == wanted_mib * MIB || is_rolled_back() => Health::Good,
            Some(bytes) => Health::WrongSize { path, bytes, wanted_mib },
        })
    }

    /// An image shares its objects with its snapshots, so these count too. The object maps have 64 KiB for each TiB.
    async fn allocated(&self) -> Option<u64> {
        // Each disk would wait for its own timeout.
        self.disks.ceph.pool_state(self.disk.disk.pool).transpose().ok()?;
        self.image.used_bytes().await.ok()
    }

    async fn source(&self, run: RunId, _how: Exporting) -> Result<DiskSource, Failure> {
        self.disks.ceph.confirm_access().await?;
        match self.disk.disk.role {
            None => Ok(DiskSource::Rbd(self.image.source())),
            Some(_) => self.disks.ceph.state_disk_source(&self.disk.disk, run),
        }
    }

    async fn attach(&self, run: Option<RunId>) -> Result<PathBuf, Failure> {
        if self.disks.ceph.opened(self.disk.disk.id, run).is_some_and(|image| !image.remote().is_running()) {
            self.detach(run, true).await?;
        }
        // Opened first: the other disks' mounts must not wait for Ceph.
        let image = self.disks.ceph.open(&self.disk.disk, run).await?;
        self.disks.mount(self.disk, run.unwrap_or_default(), async { Ok(image as _) }).await
    }

    async fn detach(&self, run: Option<RunId>, force: bool) -> Result<(), Failure> {
        let image = self.disks.ceph.opened(self.disk.disk.id, run);
        self.disks.unmount(self.disk.disk.id, run, force).await?;
        if let Some(image) = image {
            image.remote().close().await;
        }
        Ok(())
    }

    fn monitored_path(&self) -> Option<PathBuf> {
        None
    }
}
