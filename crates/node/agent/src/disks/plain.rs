//! The driver of `plain` disks. It zeroes their new space, whose extents may hold the data of a removed instance.
//!
//! A tag on the volume says what is to be zeroed. It is set before the space exists, and removed before anything uses
//! the disk. Only tagged space is zeroed, so a late or repeated RPC can't touch a guest's data or an adopted volume.

use std::ops::Range;
use std::path::PathBuf;

use async_trait::async_trait;
use hypervisor::DiskSource;
use model::{ErrorReason, RunId};
use protocol::{ErrorCode, Failure};
use storage::{Attachment, DiskSpec, Health, Lvm, lvm};
use tokio::sync::Mutex;

use super::driver::Driver;
use super::zeroing::Zeroing;
use super::{Exporting, MIB};
use crate::config::Config;
use crate::{chain, to_failure};

/// Held from reading a tag to the end of the batch, so that no batch acts on a tag that was removed meanwhile.
static BATCH_LOCK: Mutex<()> = Mutex::const_new(());

pub(super) struct PlainDisk<'a> {
    pub config: &'a Config,
    pub spec: DiskSpec,
}

#[async_trait]
impl Driver for PlainDisk<'_> {
    async fn zero(&self, size_mib: u64) -> Result<u64, Failure> {
        if self.spec.adopt.is_some() {
            return Ok(0);
        }
        let _batch = BATCH_LOCK.lock().await;
        let range = match lvm::allocate(&self.spec, size_mib).await {
            Ok(Some(range)) => range,
            Ok(None) => return Ok(0),
            Err(error @ storage::Error::NoSpace { .. }) => {
                return Err(Failure::refused(ErrorCode::InsufficientResources, error.to_string())
                    .because(ErrorReason::NotEnoughDiskSpace));
            }
            Err(error) => return Err(to_failure(error)),
        };
        let unallocated_mib = size_mib.saturating_sub(range.end / MIB);
        Ok(self.zero_batch(range).await?.div_ceil(MIB) + unallocated_mib)
    }

    async fn create(&self) -> Result<(), Failure> {
        Lvm.create(&self.spec).await.map_err(to_failure)
    }

    async fn remove(&self) -> Result<(), Failure> {
        // A later volume of the same disk must not inherit the progress of this one.
        self.zeroing()?.end().await?;
        Lvm.remove(&self.spec).await.map_err(to_failure)
    }

    async fn rename(&self, to: &str) -> Result<(), Failure> {
        Lvm.rename(&self.spec, to).await.map_err(to_failure)
    }

    async fn grow(&self, size_mib: u64) -> Result<(), Failure> {
        Lvm.grow(&self.spec, size_mib).await.map_err(to_failure)
    }

    async fn measure(&self) -> Result<u64, Failure> {
        lvm::usable_mib(&self.spec).await.map_err(to_failure)
    }

    async fn check(&self) -> Result<Health, String> {
        Lvm.check(&self.spec).await.map_err(|error| chain(&error))
    }

    /// A logical volume is allocated in full.
    async fn allocated(&self) -> Option<u64> {
        Some(self.spec.size_mib * MIB)
    }

    async fn source(&self, _run: RunId, _how: Exporting) -> Result<DiskSource, Failure> {
        let Attachment { path, direct } = self.activate().await?;
        Ok(DiskSource::File { path, direct, aio: Default::default() })
    }

    async fn attach(&self, _run: Option<RunId>) -> Result<PathBuf, Failure> {
        Ok(self.activate().await?.path)
    }

    fn monitored_path(&self) -> Option<PathBuf> {
        lvm::device_of(&self.spec).ok()
    }
}

impl PlainDisk<'_> {
    /// Activates the volume, after zeroing what a failed growth has added to it.
    async fn activate(&self) -> Result<Attachment, Failure> {
        // The first look takes no lock, so that a start does not wait for other disks' batches.
        while lvm::unzeroed(&self.spec).await.map_err(to_failure)?.is_some() {
            let _batch = BATCH_LOCK.lock().await;
            if let Some(range) = lvm::unzeroed(&self.spec).await.map_err(to_failure)? {
                self.zero_batch(range).await?;
            }
        }
        Lvm.activate(&self.spec).await.map_err(to_failure)
    }

    /// Returns the bytes of the tagged range that are left.
    async fn zero_batch(&self, range: Range<u64>) -> Result<u64, Failure> {
        let zeroing = self.zeroing()?;
        zeroing.begin(range.start).await?;
        let left = zeroing.advance(range.clone()).await?;
        if left == 0 {
            zeroing.end().await?;
            lvm::mark_zeroed(&self.spec, range.start).await.map_err(to_failure)?;
        }
        Ok(left)
    }

    fn zeroing(&self) -> Result<Zeroing, Failure> {
        let progress = self.config.run_dir.join("zeroing").join(self.spec.id.to_string());
        Ok(Zeroing { device: lvm::device(&self.spec).map_err(to_failure)?, progress, spared: 0..0 })
    }
}
