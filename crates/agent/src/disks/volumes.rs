//! Creates and extends the logical volumes of replicas, and zeroes the new space.

use std::ops::Range;
use std::path::{Path, PathBuf};

use model::{Mirror, ReplicaId};
use protocol::Failure;
use protocol::agent::{DiskRef, StorageUnit};

use super::Disks;
use super::operations::{MIB, mirror_of, own_replica};
use super::zeroing::Zeroing;
use crate::to_failure;

impl Disks {
    /// Creates or extends a replica's volume and zeroes all new space. Returns its device; `None` for a file.
    pub(super) async fn finish_volume(&self, disk: &DiskRef, size_mib: u64) -> Result<Option<PathBuf>, Failure> {
        let Some((zeroing, new)) = self.extend_volume(disk, size_mib).await? else { return Ok(None) };
        while zeroing.advance(new.clone()).await? > 0 {}
        zeroing.end().await?;
        Ok(Some(zeroing.device))
    }

    /// Creates or extends a replica's volume. Returns the bytes that may have to be zeroed; `None` for a replica in a file.
    pub(super) async fn extend_volume(
        &self,
        disk: &DiskRef,
        size_mib: u64,
    ) -> Result<Option<(Zeroing, Range<u64>)>, Failure> {
        let mirror = mirror_of(disk)?;
        let (manager, id) = (self.replica_manager()?, disk.disk.id);
        let (replica, _) = own_replica(&manager, disk, mirror)?;
        let exists = manager.has(id, replica).await.map_err(to_failure)?;
        let dir = match exists {
            true => manager
                .device_of(id, replica)
                .await
                .map_err(to_failure)?
                .as_deref()
                .and_then(Path::parent)
                .map(Path::to_owned),
            false => Some(PathBuf::from(&disk.file_storage_dir)).filter(|_| !disk.file_storage_dir.is_empty()),
        };
        let Some(dir) = dir else { return Ok(None) };
        let zeroing = self.zeroing(&dir, replica);
        let (size, volume_mib) = (zeroing.size().await?, volume_size(mirror, size_mib));
        // The kernel's DRBD has its metadata at the very end of the volume.
        let (begin, new) = match (exists, mirror.kernel.is_some()) {
            (false, true) => (0, 0..u64::MAX),
            (false, false) => (0, 0..size_mib * MIB),
            (true, true) => (size, disk.disk.size_mib * MIB..u64::MAX),
            (true, false) => (0, manager.size(id).await.map_err(to_failure)?..size_mib * MIB),
        };
        if exists && size == 0 {
            return Err(Failure::failed(format!("{} is missing; nothing was changed", zeroing.device.display())));
        }
        let zeroed = zeroing.begin(begin).await?;
        // LVM commands are too slow to run for every batch.
        if size < volume_mib * MIB || (!exists && zeroed == 0) {
            let name = volume_of(replica);
            let extended = match exists {
                true => storage::lvm::grow_replica(&dir, &name, volume_mib).await,
                false => storage::lvm::create_replica(&dir, &name, &disk.instance, volume_mib).await,
            };
            extended.map_err(to_failure)?;
        }
        Ok(Some((zeroing, new)))
    }

    pub(super) fn zeroing(&self, dir: &Path, replica: ReplicaId) -> Zeroing {
        let progress = self.config.run_dir.join("zeroing").join(replica.to_string());
        Zeroing { device: dir.join(volume_of(replica)), progress }
    }
}

/// See [`protocol::agent::Call::PhysicalVolumes`].
pub(crate) async fn physical_volumes(group: &str) -> Result<Vec<StorageUnit>, Failure> {
    let found = storage::lvm::physical_volumes(group).await.map_err(to_failure)?;
    let unit = |storage::lvm::PhysicalVolume { name, space, allocatable }| StorageUnit {
        name,
        size_mib: space.total_mib,
        free_mib: space.free_mib,
        allocatable,
    };
    Ok(found.into_iter().map(unit).collect())
}

/// Returns the name of a replica's logical volume.
pub(super) fn volume_of(replica: ReplicaId) -> String {
    format!("{replica}.replica")
}

/// Returns the volume size for a disk, in MiB.
fn volume_size(mirror: &Mirror, size_mib: u64) -> u64 {
    if mirror.kernel.is_some() { drbd::with_metadata(size_mib) } else { size_mib }
}
