//! Disks stored as logical volumes, at `/dev/<volume group>/<disk id>.disk`, managed with the `lvm2` tools.
//!
//! Cardume's volumes are tagged with `cardume` and with the name of their instance, as `lvs -o +tags` shows. Volumes
//! without the first tag are foreign, and are neither reported nor changed.

mod volumes;

use std::ops::Range;
use std::path::{Path, PathBuf};

use fsutil::blocking;

use crate::change::change;
use crate::error::{Error, Result};
use crate::{Attachment, DiskSpec, Health, MIB, Space};
use volumes::{Contents, Group, Volume, VolumeInfo};

/// How much [`allocate`] adds at a time. It bounds the zeroing that a guest's start waits for after a failed growth.
const GROWTH_STEP_MIB: u64 = 2048;

/// The `plain` template, which stores disks as logical volumes on one node.
#[derive(Clone, Copy, Debug)]
pub struct Lvm;

/// Returns the directory that holds the device nodes of a volume group.
pub fn group_dir(group: &str) -> PathBuf {
    Path::new("/dev").join(group)
}

/// Returns the space of the group with this [directory](group_dir). Fails with [`Error::NoGroup`] or LVM's error.
/// Blocks.
pub fn group_space(dir: &Path) -> Result<Space> {
    Group::of(dir)?.space()
}

/// A physical volume of a volume group.
#[derive(Clone, Debug)]
pub struct PhysicalVolume {
    /// Its path, or `[unknown]` if the device is missing.
    pub name: String,
    /// Its total and free space.
    pub space: Space,
    /// Whether new logical volumes may be allocated on it.
    pub allocatable: bool,
}

/// Returns the physical volumes of a volume group. Fails with [`Error::NoGroup`], or LVM's error.
pub async fn physical_volumes(group: &str) -> Result<Vec<PhysicalVolume>> {
    let found = Group::of(&group_dir(group))?;
    blocking(move || found.devices()).await
}

/// Allows or forbids allocation on a physical volume. Fails with LVM's error, also if the setting is unchanged.
pub async fn set_allocatable(device: &str, allocatable: bool) -> Result<()> {
    let (name, how) = (device.to_owned(), if allocatable { "y" } else { "n" });
    change(device.as_ref(), move || volumes::run("pvchange", &["--allocatable", how, "--", &name]).map(drop)).await
}

/// Removes missing physical volumes from a volume group. It never removes a logical volume. Fails with LVM's error,
/// which names the logical volumes on a missing device.
pub async fn repair(group: &str) -> Result<()> {
    let found = Group::of(&group_dir(group))?;
    change(&group_dir(group), move || volumes::run("vgreduce", &["--removemissing", found.name()]).map(drop)).await
}

/// Checks that an existing volume can be adopted as a disk, and returns its size, rounded down to MiB. Fails with
/// [`Error::Missing`]; [`Error::NotAdoptable`] if it is a disk already, or not an ordinary volume.
pub async fn adoptable(dir: &Path, name: &str) -> Result<u64> {
    let volume = Group::of(dir)?.volume(name)?;
    blocking(move || {
        let found = volume.info()?.ok_or_else(|| Error::Missing { path: volume.path() })?;
        if found.is_tagged || !found.is_ordinary {
            return Err(Error::NotAdoptable { path: volume.path() });
        }
        Ok(found.bytes / MIB)
    })
    .await
}

/// Creates the volume for a replica of a mirrored disk, without wiping it. An existing one is left unchanged. Fails as
/// [`Lvm::create`] does.
pub async fn create_replica(dir: &Path, name: &str, instance: &str, size_mib: u64) -> Result<()> {
    let volume = Group::of(dir)?.volume(name)?;
    let instance = instance.to_owned();
    change(dir, move || volume.create(size_mib, 1, &instance, Contents::Unchanged)).await
}

/// Removes the volume of a replica. Succeeds if it does not exist. Fails if the volume is in use, for example.
pub async fn remove_replica(dir: &Path, name: &str) -> Result<()> {
    let volume = Group::of(dir)?.volume(name)?;
    change(dir, move || volume.remove()).await
}

/// Returns the name and the size in bytes of each replica volume. Fails with [`Error::NoGroup`], or LVM's error.
pub async fn replicas(dir: &Path) -> Result<Vec<(String, u64)>> {
    let group = Group::of(dir)?;
    blocking(move || {
        let replicas = group.volumes()?.into_iter().filter(|found| found.is_tagged && found.name.ends_with(".replica"));
        Ok(replicas.map(|found| (found.name, found.bytes)).collect())
    })
    .await
}

/// Extends the volume of a replica to at least `size_mib`; a cancelled resize may have left it larger. The added range
/// is not wiped. Fails as [`Lvm::grow`] does.
pub async fn grow_replica(dir: &Path, name: &str, size_mib: u64) -> Result<()> {
    let volume = Group::of(dir)?.volume(name)?;
    change(dir, move || match volume.grow(size_mib) {
        Err(Error::Shrink { .. }) => Ok(()),
        outcome => outcome,
    })
    .await
}

/// Creates a disk's volume, or extends it by one step towards `size_mib`, unless it has space left to zero. Returns the
/// bytes to zero, which stay tagged until [`mark_zeroed`]; `None` if the volume is ready. Fails as [`Lvm::grow`].
pub async fn allocate(disk: &DiskSpec, size_mib: u64) -> Result<Option<Range<u64>>> {
    let (volume, spec) = (locate(disk)?, disk.clone());
    change(&disk.dir, move || {
        match volume.info()?.filter(|found| found.is_tagged) {
            None if size_mib > spec.size_mib => return Err(Error::Missing { path: volume.path() }),
            None => volume.create(size_mib, spec.stripes, &spec.instance, Contents::Unzeroed)?,
            Some(found) if found.unzeroed.is_some() || found.bytes / MIB >= size_mib => {
                return tagged_range(&volume, Some(found));
            }
            Some(found) => {
                // No step can be undone, so all of them must fit.
                let (needed_mib, available_mib) =
                    (size_mib - found.bytes / MIB, Group::of(&spec.dir)?.space()?.free_mib);
                if available_mib < needed_mib {
                    return Err(Error::NoSpace { path: volume.path(), needed_mib, available_mib });
                }
                // LVM has rounded the disk's size up, and the guest may have written to all of it. The tag comes first,
                // so that no crash leaves old data without one.
                volume.mark_unzeroed(found.bytes)?;
                volume.grow(size_mib.min(found.bytes / MIB + GROWTH_STEP_MIB))?;
            }
        }
        tagged_range(&volume, volume.info()?)
    })
    .await
}

/// Returns the bytes that [`allocate`] has left to zero. Fails with LVM's error.
pub async fn unzeroed(disk: &DiskSpec) -> Result<Option<Range<u64>>> {
    let volume = locate(disk)?;
    change(&disk.dir, move || tagged_range(&volume, volume.info()?)).await
}

/// Returns the size of a disk's volume, without what is still to be zeroed, which no guest has seen. Fails with
/// [`Error::Missing`] or LVM's error.
pub async fn usable_mib(disk: &DiskSpec) -> Result<u64> {
    let volume = locate(disk)?;
    blocking(move || {
        let found = volume.info()?.ok_or_else(|| Error::Missing { path: volume.path() })?;
        Ok(found.unzeroed.unwrap_or(found.bytes) / MIB)
    })
    .await
}

/// Records that the range which begins at `offset` is durably zeroed. Fails with LVM's error.
pub async fn mark_zeroed(disk: &DiskSpec, offset: u64) -> Result<()> {
    let volume = locate(disk)?;
    change(&disk.dir, move || volume.unmark_unzeroed(offset)).await
}

/// Returns the path of a disk's device. Fails with [`Error::BadVolumeName`].
pub fn device(disk: &DiskSpec) -> Result<PathBuf> {
    Ok(locate(disk)?.path())
}

/// Returns the bytes to zero, and activates the volume if there are any.
fn tagged_range(volume: &Volume, found: Option<VolumeInfo>) -> Result<Option<Range<u64>>> {
    let range = found.and_then(|found| Some(found.unzeroed?..found.bytes));
    if range.is_some() && !volume.path().exists() {
        volume.activate()?;
    }
    Ok(range)
}

fn locate(disk: &DiskSpec) -> Result<Volume> {
    Group::of(&disk.dir)?.volume(&format!("{}.disk", disk.id))
}

/// Returns the block device that a disk has while it is active.
pub fn device_of(disk: &DiskSpec) -> Result<PathBuf> {
    Ok(locate(disk)?.path())
}

impl Lvm {
    /// Creates the disk. An existing disk of the right size is left unchanged. Fails with `NoSpace` before anything is
    /// created, or with `OtherSize`.
    ///
    /// Unless [`allocate`] has made the volume, as it does from feature level 9, only its start and its end are wiped,
    /// where file system and partition table signatures are.
    pub async fn create(&self, disk: &DiskSpec) -> Result<()> {
        let (volume, disk) = (locate(disk)?, disk.clone());
        change(&disk.dir.clone(), move || match &disk.adopt {
            Some(name) => Group::of(&disk.dir)?.volume(name)?.adopt(&volume, &disk.instance),
            None => volume.create(disk.size_mib, disk.stripes, &disk.instance, Contents::SignaturesWiped),
        })
        .await
    }

    /// Removes the disk and its content. Succeeds if the disk does not exist.
    ///
    /// An adopted volume is not removed, but released under its old name.
    pub async fn remove(&self, disk: &DiskSpec) -> Result<()> {
        let (volume, disk) = (locate(disk)?, disk.clone());
        change(&disk.dir.clone(), move || match &disk.adopt {
            Some(name) => volume.release(&Group::of(&disk.dir)?.volume(name)?, &disk.instance),
            None => volume.remove(),
        })
        .await
    }

    /// Moves the disk to the instance name `to`. Succeeds if it has been moved already.
    pub async fn rename(&self, disk: &DiskSpec, to: &str) -> Result<()> {
        let (volume, from, to) = (locate(disk)?, disk.instance.clone(), to.to_owned());
        change(&disk.dir, move || volume.change_owner(&from, &to)).await
    }

    /// Grows the disk to `size_mib` MiB. Fails with `Shrink` if it is larger already. The added range is not wiped.
    pub async fn grow(&self, disk: &DiskSpec, size_mib: u64) -> Result<()> {
        let volume = locate(disk)?;
        change(&disk.dir, move || volume.grow(size_mib)).await
    }

    /// Makes the disk ready for a guest or a script. Fails with `Missing`, or with `OtherSize` if it is too small.
    pub async fn activate(&self, disk: &DiskSpec) -> Result<Attachment> {
        let (volume, wanted_mib) = (locate(disk)?, disk.size_mib);
        change(&disk.dir, move || {
            let path = volume.path();
            let found = volume.info()?.ok_or_else(|| Error::Missing { path: path.clone() })?;
            if found.bytes < wanted_mib.saturating_mul(MIB) {
                return Err(Error::OtherSize { path, bytes: found.bytes, wanted_mib });
            }
            volume.activate()?;
            Ok(Attachment { path, direct: true })
        })
        .await
    }

    /// Checks that the disk exists and has the expected size. Changes nothing.
    pub async fn check(&self, disk: &DiskSpec) -> Result<Health> {
        let (volume, wanted_mib) = (locate(disk)?, disk.size_mib);
        blocking(move || {
            let path = volume.path();
            Ok(match volume.info()? {
                None => Health::Missing { path },
                // LVM rounds sizes up to whole extents.
                Some(found)
                    if (wanted_mib * MIB..found.extent.saturating_add(wanted_mib * MIB)).contains(&found.bytes) =>
                {
                    Health::Good
                }
                Some(found) => Health::WrongSize { path, bytes: found.bytes, wanted_mib },
            })
        })
        .await
    }

    /// Returns the paths under `dir` that look like disks but are not in `known`. The caller must include disks that jobs
    /// are still creating, which the replicated state does not have yet.
    pub async fn orphans(&self, dir: &Path, known: &[DiskSpec]) -> Result<Vec<PathBuf>> {
        let known = known.iter().map(|disk| locate(disk).map(|volume| volume.path())).collect::<Result<Vec<_>>>()?;
        let group = Group::of(dir)?;
        blocking(move || {
            let disks = group.volumes()?.into_iter().filter(|found| found.is_tagged && found.name.ends_with(".disk"));
            let paths = disks.map(|found| group_dir(group.name()).join(found.name));
            Ok(paths.filter(|path| !known.contains(path)).collect())
        })
        .await
    }
}
