//! Creates and extends the logical volumes of replicas, and zeroes the new space.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mirror::backing::TRAILER_LEN;
use model::{Level, Mirror, ReplicaId, State};
use protocol::Failure;
use protocol::agent::{DiskRef, StorageUnit};

use super::Disks;
use super::checks::own_disks;
use super::operations::{MIB, mirror_of, own_replica};
use super::zeroing::Zeroing;
use crate::member::Member;
use crate::{SharedProbes, to_failure};

const PROBE: &str = "its volumes for a rollback";
/// Two extents of 32 MiB for each of 16 disks: one to round it up, and one for its trailer.
const SPARE_MIB: u64 = 1024;
const LEVEL_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Interval at which volumes are checked for room for a trailer.
const EXTEND_INTERVAL: Duration = Duration::from_secs(600);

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
            false => (!disk.file_storage_dir.is_empty()).then(|| PathBuf::from(&disk.file_storage_dir)),
        };
        let Some(dir) = dir else { return Ok(None) };
        let mut zeroing = self.zeroing(&dir, replica);
        let level = manager.state().level;
        let (size, volume_mib) = (zeroing.size().await?, volume_sizes(mirror, size_mib, level));
        // The kernel's DRBD has its metadata at the very end of the volume.
        let (begin, new) = match (exists, mirror.kernel.is_some()) {
            (false, true) => (0, 0..u64::MAX),
            (false, false) if disk.unzeroed => (0, 0..0),
            (false, false) => (0, 0..size_mib * MIB),
            (true, true) => (size, disk.disk.size_mib * MIB..u64::MAX),
            (true, false) => (0, manager.size(id).await.map_err(to_failure)?..size_mib * MIB),
        };
        if exists && size == 0 {
            return Err(Failure::failed(format!("{} is missing; nothing was changed", zeroing.device.display())));
        }
        let zeroed = zeroing.begin(begin).await?;
        // LVM commands are too slow to run for every batch.
        if size < volume_mib.least * MIB || (zeroed == 0 && (!exists || size < volume_mib.wanted * MIB)) {
            allocate(&dir, replica, disk, &manager.state(), exists, volume_mib).await?;
        }
        if exists && mirror.kernel.is_none() && level >= Level::REPLICA_TRAILERS && !new.is_empty() {
            // A replica whose trailer was zeroed would count as rewound. It stays where it is, since the growth may be
            // cancelled, and a full volume group has no room for it behind the new size.
            let added = manager.add_trailer(id).await;
            let offset =
                added.map_err(|error| Failure::failed(format!("{error}; after an upgrade, restart the guard")))?;
            zeroing.spared = offset..offset + TRAILER_LEN;
        }
        Ok(Some((zeroing, new)))
    }

    /// Fails only if a volume lacks the room and can't be extended. A replica that can't be found has another problem.
    async fn make_room_for_trailer(&self, disk: &DiskRef) -> Result<(), storage::Error> {
        let (Ok(manager), Ok(mirror)) = (self.replica_manager(), mirror_of(disk)) else { return Ok(()) };
        let Ok((replica, _)) = own_replica(&manager, disk, mirror) else { return Ok(()) };
        let device = manager.device_of(disk.disk.id, replica).await.unwrap_or_default();
        let Some(dir) = device.as_deref().and_then(Path::parent) else { return Ok(()) };
        let volume_mib = volume_sizes(mirror, disk.disk.size_mib, Level::REPLICA_TRAILERS).wanted;
        // An inactive volume has no size.
        if (1..volume_mib * MIB).contains(&self.zeroing(dir, replica).size().await.unwrap_or_default()) {
            storage::lvm::grow_replica(dir, &volume_of(replica), volume_mib).await?;
        }
        Ok(())
    }

    pub(super) fn zeroing(&self, dir: &Path, replica: ReplicaId) -> Zeroing {
        let progress = self.config.run_dir.join("zeroing").join(replica.to_string());
        Zeroing { device: dir.join(volume_of(replica)), progress, spared: 0..0 }
    }
}

/// Extends the volumes that have no room for a trailer (B9). Runs while this node is a member.
pub(crate) async fn make_room_for_trailers(member: &Member, disks: &Disks, probes: &SharedProbes) {
    while member.state().level < Level::REPLICA_TRAILERS || disks.replica_manager().is_err() {
        tokio::time::sleep(LEVEL_POLL_INTERVAL).await;
    }
    loop {
        let mut outcome = Ok(());
        for disk in own_disks(member).iter().filter(|disk| disk.disk.mirror.is_some()) {
            if let Err(why) = disks.make_room_for_trailer(disk).await {
                outcome = Err(format!("{}: {why}", disk.instance));
            }
        }
        probes.lock().record(PROBE, outcome);
        tokio::time::sleep(EXTEND_INTERVAL).await;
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

/// The size of a replica's volume, in MiB.
#[derive(Clone, Copy)]
pub(super) struct VolumeSizes {
    pub least: u64,
    /// With room for the trailer.
    wanted: u64,
}

impl VolumeSizes {
    /// Returns the size of a new volume whose instance may need `others_mib` of the same free space. A trailer takes a
    /// whole extent, which must not be the one that the last disk lacks; [`make_room_for_trailers`] adds it later.
    fn beside(self, others_mib: u64, free_mib: u64) -> u64 {
        if self.wanted + others_mib + SPARE_MIB <= free_mib { self.wanted } else { self.least }
    }
}

pub(super) fn volume_sizes(mirror: &Mirror, size_mib: u64, level: Level) -> VolumeSizes {
    let least = if mirror.kernel.is_some() { drbd::with_metadata(size_mib) } else { size_mib };
    let has_trailer = mirror.kernel.is_none() && level >= Level::REPLICA_TRAILERS;
    VolumeSizes { least, wanted: least + if has_trailer { TRAILER_LEN.div_ceil(MIB) } else { 0 } }
}

/// Creates or extends a volume. A disk that fills its volume group gets a replica without a trailer, rather than none.
pub(super) async fn allocate(
    group: &Path,
    replica: ReplicaId,
    disk: &DiskRef,
    state: &State,
    exists: bool,
    sizes: VolumeSizes,
) -> Result<(), Failure> {
    let (name, instance) = (volume_of(replica), &disk.instance);
    let mut size_mib = sizes.wanted;
    let disks = state.instance_by_name(instance).into_iter().flat_map(|instance| &instance.disks);
    let others_mib: u64 = disks.filter(|other| other.id != disk.disk.id).map(|other| other.size_mib).sum();
    if !exists && others_mib > 0 && size_mib > sizes.least {
        let group = group.to_owned();
        let space = fsutil::blocking(move || storage::lvm::group_space(&group)).await.map_err(to_failure)?;
        size_mib = sizes.beside(others_mib, space.free_mib);
    }
    loop {
        let result = match exists {
            true => storage::lvm::grow_replica(group, &name, size_mib).await,
            false => storage::lvm::create_replica(group, &name, instance, size_mib).await,
        };
        if result.is_ok() || size_mib == sizes.least {
            return result.map_err(to_failure);
        }
        size_mib = sizes.least;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trailer_does_not_take_the_space_of_the_next_disk() {
        let sizes = VolumeSizes { least: 50 << 10, wanted: (50 << 10) + 1 };
        assert_eq!(sizes.beside(50 << 10, 100 << 10), sizes.least);
        assert_eq!(sizes.beside(50 << 10, 102 << 10), sizes.wanted);
    }
}
