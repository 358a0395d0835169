//! Zeroes the new space of `plain` disks, whose extents may hold the data of a removed instance.
//!
//! A tag on the volume says what is to be zeroed. It is set before the space exists, and removed before anything uses
//! the disk. Only tagged space is zeroed, so a late or repeated RPC can't touch a guest's data or an adopted volume.

use std::ops::Range;

use model::ErrorReason;
use model::capabilities::StorageKind;
use protocol::agent::DiskRef;
use protocol::{ErrorCode, Failure};
use storage::{Attachment, DiskSpec, lvm};
use tokio::sync::Mutex;

use super::operations::MIB;
use super::zeroing::Zeroing;
use super::{Disks, storage_of};
use crate::to_failure;

/// Held from reading a tag to the end of the batch, so that no batch acts on a tag that was removed meanwhile.
static BATCH_LOCK: Mutex<()> = Mutex::const_new(());

impl Disks {
    /// Allocates and zeroes a part of a `plain` disk. Returns the MiB that are left.
    pub(super) async fn zero_plain(&self, disk: &DiskRef, size_mib: u64) -> Result<u64, Failure> {
        if disk.adopt.is_some() {
            return Ok(0);
        }
        let (spec, _) = storage_of(disk)?;
        let _batch = BATCH_LOCK.lock().await;
        let range = match lvm::allocate(&spec, size_mib).await {
            Ok(Some(range)) => range,
            Ok(None) => return Ok(0),
            Err(error @ storage::Error::NoSpace { .. }) => {
                return Err(Failure::refused(ErrorCode::InsufficientResources, error.to_string())
                    .because(ErrorReason::NotEnoughDiskSpace));
            }
            Err(error) => return Err(to_failure(error)),
        };
        let unallocated_mib = size_mib.saturating_sub(range.end / MIB);
        Ok(self.zero_batch(&spec, range).await?.div_ceil(MIB) + unallocated_mib)
    }

    /// Activates an unmirrored disk, after zeroing what a failed growth has added to it.
    pub(super) async fn activate_unmirrored(&self, disk: &DiskRef) -> Result<Attachment, Failure> {
        let (spec, template) = storage_of(disk)?;
        // The first look takes no lock, so that a start does not wait for other disks' batches.
        while disk.template.is_stored_in(StorageKind::Volumes)
            && lvm::unzeroed(&spec).await.map_err(to_failure)?.is_some()
        {
            let _batch = BATCH_LOCK.lock().await;
            if let Some(range) = lvm::unzeroed(&spec).await.map_err(to_failure)? {
                self.zero_batch(&spec, range).await?;
            }
        }
        template.activate(&spec).await.map_err(to_failure)
    }

    /// Removes an unmirrored disk. A later volume of the same disk must not inherit the progress of this one.
    pub(super) async fn remove_unmirrored(&self, disk: &DiskRef) -> Result<(), Failure> {
        let (spec, template) = storage_of(disk)?;
        if disk.template.is_stored_in(StorageKind::Volumes) {
            self.plain_zeroing(&spec)?.end().await?;
        }
        template.remove(&spec).await.map_err(to_failure)
    }

    /// Returns the bytes of the tagged range that are left.
    async fn zero_batch(&self, spec: &DiskSpec, range: Range<u64>) -> Result<u64, Failure> {
        let zeroing = self.plain_zeroing(spec)?;
        zeroing.begin(range.start).await?;
        let left = zeroing.advance(range.clone()).await?;
        if left == 0 {
            zeroing.end().await?;
            lvm::mark_zeroed(spec, range.start).await.map_err(to_failure)?;
        }
        Ok(left)
    }

    fn plain_zeroing(&self, spec: &DiskSpec) -> Result<Zeroing, Failure> {
        let progress = self.config.run_dir.join("zeroing").join(spec.id.to_string());
        Ok(Zeroing { device: lvm::device(spec).map_err(to_failure)?, progress })
    }
}
