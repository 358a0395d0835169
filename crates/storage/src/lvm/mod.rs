//! Disks that are logical volumes: `/dev/<volume group>/<disk's id>.disk`, by Debian's `lvm2`.
//!
//! A volume of ours has the tag `cardume`, and as a second one the name of its instance: `lvs -o +tags` shows whose it is.
//! Volumes without that tag are somebody else's; they are neither reported nor touched.

mod volumes;

use std::path::{Path, PathBuf};

use async_trait::async_trait;
use model::DiskTemplate;

use crate::blocking::{blocking, change};
use crate::error::{Error, Result};
use crate::{Attachment, DiskSpec, Health, MIB, Space, Template};
use volumes::{Contents, Group, Volume};

/// Disks that are logical volumes of one node.
#[derive(Clone, Copy, Debug)]
pub struct Lvm;

/// The folder in which the devices of a volume group are.
pub fn folder(group: &str) -> PathBuf {
    Path::new("/dev").join(group)
}

/// The space of the volume group with this [folder].
///
/// # Errors
/// [`Error::NoGroup`]; what LVM says.
pub async fn group_space(folder: &Path) -> Result<Space> {
    let group = Group::of(folder)?;
    blocking(folder, move || group.space()).await
}

/// A device of a volume group.
#[derive(Clone, Debug)]
pub struct PhysicalVolume {
    /// Its path; `[unknown]` if it is lost.
    pub name: String,
    /// Its size, and what is free.
    pub space: Space,
    /// Whether new volumes may be put on it.
    pub allocatable: bool,
}

/// The devices of a volume group.
///
/// # Errors
/// [`Error::NoGroup`]; what LVM says.
pub async fn physical_volumes(group: &str) -> Result<Vec<PhysicalVolume>> {
    let found = Group::of(&folder(group))?;
    blocking(&folder(group), move || found.devices()).await
}

/// Opens or closes one of them for new volumes.
///
/// # Errors
/// What LVM says, also if it is so already.
pub async fn set_allocatable(device: &str, allocatable: bool) -> Result<()> {
    let (name, how) = (device.to_owned(), if allocatable { "y" } else { "n" });
    change(device.as_ref(), move || volumes::run("pvchange", &["--allocatable", how, "--", &name]).map(drop)).await
}

/// Takes lost devices out of a volume group. No volume is removed for that.
///
/// # Errors
/// What LVM says: which volumes are on a lost device.
pub async fn repair(group: &str) -> Result<()> {
    let found = Group::of(&folder(group))?;
    change(&folder(group), move || volumes::run("vgreduce", &["--removemissing", found.name()]).map(drop)).await
}

/// The size of a volume that is there, MiB, for it to become a disk; a part of a MiB at its end isn't used.
///
/// # Errors
/// [`Error::Missing`]; [`Error::NotAdoptable`] for a volume that is a disk already, or not an ordinary one.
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

/// Makes a volume for a replica of a mirrored disk. It holds what was there before. One that exists is left as it is.
///
/// # Errors
/// As [`Template::create`].
pub async fn create_replica(folder: &Path, name: &str, instance: &str, size_mib: u64) -> Result<()> {
    let volume = Group::of(folder)?.volume(name)?;
    let instance = instance.to_owned();
    change(folder, move || volume.create(size_mib, 1, &instance, Contents::AsItIs)).await
}

/// Removes the volume of a replica. One that isn't there is as good as removed.
///
/// # Errors
/// [`Error::Program`] with what LVM says, for one that is in use for instance.
pub async fn remove_replica(folder: &Path, name: &str) -> Result<()> {
    let volume = Group::of(folder)?.volume(name)?;
    change(folder, move || volume.remove()).await
}

/// The names and sizes in bytes of the volumes that hold replicas.
///
/// # Errors
/// [`Error::NoGroup`]; what LVM says.
pub async fn replicas(folder: &Path) -> Result<Vec<(String, u64)>> {
    let group = Group::of(folder)?;
    blocking(folder, move || {
        let replicas = group.volumes()?.into_iter().filter(|found| found.ours && found.name.ends_with(".replica"));
        Ok(replicas.map(|found| (found.name, found.bytes)).collect())
    })
    .await
}

/// Extends the volume of a replica to at least that size; a growth that was cancelled may have left it larger. The new part
/// holds what was there before.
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

    /// What an earlier volume had in the same place is gone only at the beginning and the end, where file systems and
    /// partition tables are found. Writing all of a disk would take as long as that takes.
    async fn create(&self, disk: &DiskSpec) -> Result<()> {
        let (volume, disk) = (locate(disk)?, disk.clone());
        change(&disk.folder.clone(), move || match &disk.adopt {
            Some(name) => Group::of(&disk.folder)?.volume(name)?.adopt(&volume, &disk.instance),
            None => volume.create(disk.size_mib, disk.stripes, &disk.instance, Contents::WithoutLabels),
        })
        .await
    }

    /// A disk that was adopted and is to be given back has its old name again.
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
                // Volumes end with whole extents.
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
