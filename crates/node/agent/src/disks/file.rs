//! The driver of `file` and `sharedfile` disks.

use std::path::PathBuf;

use async_trait::async_trait;
use hypervisor::DiskSource;
use model::RunId;
use protocol::Failure;
use protocol::agent::DiskRef;
use storage::{Attachment, DiskSpec, File, Health};

use super::driver::Driver;
use super::pools::mounted_pool;
use super::{Exporting, MIB};
use crate::{chain, mounts, to_failure};

pub(super) struct FileDisk<'a> {
    pub disk: &'a DiskRef,
    pub spec: DiskSpec,
}

#[async_trait]
impl Driver for FileDisk<'_> {
    /// The new space of a file is a hole.
    async fn zero(&self, _size_mib: u64) -> Result<u64, Failure> {
        Ok(0)
    }

    async fn create(&self) -> Result<(), Failure> {
        mounted_pool(self.disk).await?;
        File.create(&self.spec).await.map_err(to_failure)
    }

    async fn remove(&self) -> Result<(), Failure> {
        mounted_pool(self.disk).await?;
        File.remove(&self.spec).await.map_err(to_failure)
    }

    async fn rename(&self, to: &str) -> Result<(), Failure> {
        File.rename(&self.spec, to).await.map_err(to_failure)
    }

    async fn grow(&self, size_mib: u64) -> Result<(), Failure> {
        File.grow(&self.spec, size_mib).await.map_err(to_failure)
    }

    async fn measure(&self) -> Result<u64, Failure> {
        mounted_pool(self.disk).await?;
        Ok(match File.check(&self.spec).await.map_err(to_failure)? {
            Health::WrongSize { bytes, .. } => bytes.div_ceil(MIB),
            _ => self.spec.size_mib,
        })
    }

    async fn check(&self) -> Result<Health, String> {
        // A disk that is not mounted must not count as lost.
        mounted_pool(self.disk).await.map_err(|failure| failure.text)?;
        // A hung mount is reported, instead of blocking another thread.
        drop(mounts::probe(&self.spec.dir, storage::space).await?);
        File.check(&self.spec).await.map_err(|error| chain(&error))
    }

    async fn allocated(&self) -> Option<u64> {
        let spec = self.spec.clone();
        mounts::probe(&self.spec.dir, move |_| File.allocated(&spec)).await.ok()?.ok()
    }

    async fn source(&self, _run: RunId, _how: Exporting) -> Result<DiskSource, Failure> {
        let Attachment { path, direct } = File.activate(&self.spec).await.map_err(to_failure)?;
        Ok(DiskSource::File { path, direct, aio: Default::default() })
    }

    async fn attach(&self, _run: Option<RunId>) -> Result<PathBuf, Failure> {
        Ok(File.activate(&self.spec).await.map_err(to_failure)?.path)
    }

    fn monitored_path(&self) -> Option<PathBuf> {
        Some(self.spec.dir.clone())
    }
}
