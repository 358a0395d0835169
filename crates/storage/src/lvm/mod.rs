//! Disks stored as logical volumes, at `/dev/<volume group>/<disk id>.disk`, managed with the `lvm2` tools.
//!
//! Cardume's volumes are tagged with `cardume` and with the name of their instance, as `lvs -o +tags` shows. Volumes
//! without the first tag are foreign, and are neither reported nor changed.

mod volumes;

use std::path::{Path, PathBuf};

use async_trait::async_trait;
use model::DiskTemplate;

use crate::blocking::{blocking, change};
use crate::error::{Error, Result};
use crate::{Attachment, DiskSpec, Health, MIB, Space, Template};
use volumes::{Contents, Group, Volume};

/// The `plain` template, which stores disks as logical volumes on one node.
#[derive(Clone, Copy, Debug)]
pub struct Lvm;

/// Returns the directory that holds the device nodes of a volume group.
pub fn folder(group: &str) -> PathBuf {
    Path::new("/dev").join(group)
}

/// Returns the space of the volume group with this [directory](group_dir).
///
/// # Errors
/// [`Error::NoGroup`], or LVM's error.
pub async fn group_space(folder: &Path) -> Result<Space> {
    let group = Group::of(folder)?;
    blocking(folder, move || group.space()).await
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

/// Returns the physical volumes of a volume group.
///
/// # Errors
/// [`Error::NoGroup`], or LVM's error.
pub async fn physical_volumes(group: &str) -> Result<Vec<PhysicalVolume>> {
    let found = Group::of(&folder(group))?;
    blocking(&folder(group), move || found.devices()).await
}

/// Allows or forbids allocation on a physical volume.
///
/// # Errors
/// LVM's error, also if the setting is unchanged.
pub async fn set_allocatable(device: &str, allocatable: bool) -> Result<()> {
    let (name, how) = (device.to_owned(), if allocatable { "y" } else { "n" });
    change(device.as_ref(), move || volumes::run("pvchange", &["--allocatable", how, "--", &name]).map(drop)).await
}

/// Removes missing physical volumes from a volume group. It never removes a logical volume.
///
/// # Errors
/// LVM's error, which names the logical volumes on a missing device.
pub async fn repair(group: &str) -> Result<()> {
    let found = Group::of(&folder(group))?;
    change(&folder(group), move || volumes::run("vgreduce", &["--removemissing", found.name()]).map(drop)).await
}

/// Checks that an existing volume can be adopted as a disk, and returns its size, rounded down to MiB.
///
/// # Errors
/// [`Error::Missing`]; [`Error::NotAdoptable`] if it is a disk already, or not an ordinary volume.
pub async fn adoptable(folder: &Path, name: &str) -> Result<u64> {
    let volume = Group::of(folder)?.volume(name)?;
    blocking(folder, move || {
        let found = volume.look()?.ok_or_else(|| Error::Missing { path: volume.path() })?;
        if found.ours || !found.ordinary {
            return Err(Error::NotAdoptable { path: volume.path() });
        }
        Ok(found.bytes / MIB)
    })
    .await
}

/// Creates the volume for a replica of a mirrored disk, without wiping it. An existing one is left unchanged.
///
/// # Errors
/// As [`Template::create`].
pub async fn create_replica(folder: &Path, name: &str, instance: &str, size_mib: u64) -> Result<()> {
    let volume = Group::of(folder)?.volume(name)?;
    let instance = instance.to_owned();
    change(folder, move || volume.create(size_mib, 1, &instance, Contents::AsItIs)).await
}

/// Removes the volume of a replica. Succeeds if it does not exist.
///
/// # Errors
/// [`Error::Program`] with LVM's message, for example if the volume is in use.
pub async fn remove_replica(folder: &Path, name: &str) -> Result<()> {
    let volume = Group::of(folder)?.volume(name)?;
    change(folder, move || volume.remove()).await
}

/// Returns the name and the size in bytes of each replica volume.
///
/// # Errors
/// [`Error::NoGroup`], or LVM's error.
pub async fn replicas(folder: &Path) -> Result<Vec<(String, u64)>> {
    let group = Group::of(folder)?;
    blocking(folder, move || {
        let replicas = group.volumes()?.into_iter().filter(|found| found.ours && found.name.ends_with(".replica"));
        Ok(replicas.map(|found| (found.name, found.bytes)).collect())
    })
    .await
}

/// Extends the volume of a replica to at least `size_mib`; a cancelled resize may have left it larger. The added range
/// is not wiped.
///
/// # Errors
/// As [`Template::grow`].
pub async fn grow_replica(folder: &Path, name: &str, size_mib: u64) -> Result<()> {
    let volume = Group::of(folder)?.volume(name)?;
    change(folder, move || match volume.grow(size_mib) {
        Err(Error::Shrink { .. }) => Ok(()),
        outcome => outcome,
    })
    .await
}

fn locate(disk: &DiskSpec) -> Result<Volume> {
    Group::of(&disk.folder)?.volume(&format!("{}.disk", disk.id))
}

#[async_trait]
impl Template for Lvm {
    fn name(&self) -> &'static str {
        DiskTemplate::Plain.name()
    }

    fn mirrored(&self) -> bool {
        false
    }

    /// Wipes only the start and the end of a new volume, where file system and partition table signatures are. Wiping
    /// all of it would take too long.
    async fn create(&self, disk: &DiskSpec) -> Result<()> {
        let (volume, disk) = (locate(disk)?, disk.clone());
        change(&disk.folder.clone(), move || match &disk.adopt {
            Some(name) => Group::of(&disk.folder)?.volume(name)?.adopt(&volume, &disk.instance),
            None => volume.create(disk.size_mib, disk.stripes, &disk.instance, Contents::WithoutLabels),
        })
        .await
    }

    /// An adopted volume is not removed, but released under its old name.
    async fn remove(&self, disk: &DiskSpec) -> Result<()> {
        let (volume, disk) = (locate(disk)?, disk.clone());
        change(&disk.folder.clone(), move || match &disk.adopt {
            Some(name) => volume.give_back(&Group::of(&disk.folder)?.volume(name)?, &disk.instance),
            None => volume.remove(),
        })
        .await
    }

    async fn rename(&self, disk: &DiskSpec, to: &str) -> Result<()> {
        let (volume, from, to) = (locate(disk)?, disk.instance.clone(), to.to_owned());
        change(&disk.folder, move || volume.change_owner(&from, &to)).await
    }

    async fn grow(&self, disk: &DiskSpec, size_mib: u64) -> Result<()> {
        let volume = locate(disk)?;
        change(&disk.folder, move || volume.grow(size_mib)).await
    }

    async fn activate(&self, disk: &DiskSpec) -> Result<Attachment> {
        let (volume, wanted_mib) = (locate(disk)?, disk.size_mib);
        change(&disk.folder, move || {
            let path = volume.path();
            let found = volume.look()?.ok_or_else(|| Error::Missing { path: path.clone() })?;
            if found.bytes < wanted_mib.saturating_mul(MIB) {
                return Err(Error::OtherSize { path, bytes: found.bytes, wanted_mib });
            }
            volume.activate()?;
            Ok(Attachment { path, direct: true })
        })
        .await
    }

    async fn deactivate(&self, _disk: &DiskSpec) -> Result<()> {
        Ok(())
    }

    async fn check(&self, disk: &DiskSpec) -> Result<Health> {
        let (volume, wanted_mib) = (locate(disk)?, disk.size_mib);
        blocking(&disk.folder, move || {
            let path = volume.path();
            Ok(match volume.look()? {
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

    async fn orphans(&self, folder: &Path, known: &[DiskSpec]) -> Result<Vec<PathBuf>> {
        let known = known.iter().map(|disk| locate(disk).map(|volume| volume.path())).collect::<Result<Vec<_>>>()?;
        let group = Group::of(folder)?;
        blocking(folder, move || {
            let disks = group.volumes()?.into_iter().filter(|found| found.ours && found.name.ends_with(".disk"));
            let paths = disks.map(|found| folder_of(&group).join(found.name));
            Ok(paths.filter(|path| !known.contains(path)).collect())
        })
        .await
    }
}

fn folder_of(group: &Group) -> PathBuf {
    folder(group.name())
}
