//! Finds the file or block device of a Proxmox VE volume, such as `local-lvm:vm-100-disk-0`.

use std::fs;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use crate::package::{Package, image_at};
use crate::text::quoted;
use crate::{Error, Image, Result, chain};

const FORMATS: [&str; 3] = ["raw", "qcow2", "vmdk"];

/// Where a configuration's volumes are.
pub(super) enum Volumes<'a> {
    Files(&'a Package),
    Backup { archive: Image, disks: &'a [String] },
}

impl Volumes<'_> {
    /// Returns the image of `drive`, with its parents.
    pub fn image(&self, drive: &str, volume: &str, format: Option<&str>) -> Result<Image> {
        let member = format!("drive-{drive}");
        match self {
            Self::Files(package) => chain::follow(package, locate(package, drive, volume, format)?),
            // A backup has what the guest saw, whatever the volume's format was.
            Self::Backup { archive, disks } if disks.contains(&member) => {
                Ok(Image { member: Some(member), format: Some("raw"), ..archive.clone() })
            }
            Self::Backup { .. } => Err(Error::new(format!("the volume {} was left out of the backup", quoted(volume)))),
        }
    }
}

/// Looks for the volume of `drive` beside the configuration, and then where Proxmox VE keeps it by default.
fn locate(package: &Package, drive: &str, volume: &str, format: Option<&str>) -> Result<Image> {
    // The default places are this node's, and a host says itself where its volumes are.
    if let Package::Host(_) = package {
        return Ok(Image { format: Some(format_of(volume, format)), ..package.require(volume)? });
    }
    // A linked clone in a file is "STORAGE:ID/BASE/ID/NAME", and is stored as "ID/NAME".
    let (storage, path) = volume.split_once(':').unwrap_or_default();
    match path.split('/').collect::<Vec<_>>()[..] {
        [_, _, id, name] => find(package, drive, &format!("{storage}:{id}/{name}"), format).map_err(Error::of_snapshot),
        _ => find(package, drive, volume, format),
    }
}

fn format_of(name: &str, declared: Option<&str>) -> &'static str {
    let by_extension = FORMATS.into_iter().find(|format| name.ends_with(&format!(".{format}")));
    by_extension.or(FORMATS.into_iter().find(|format| Some(*format) == declared)).unwrap_or("raw")
}

fn find(package: &Package, drive: &str, volume: &str, format: Option<&str>) -> Result<Image> {
    let refused = |why: &str| Error::new(format!("the volume {} {why}", quoted(volume)));
    if volume.starts_with('/') {
        return Err(refused("is a device or a file of the host"));
    }
    let is_name = |name: &str| {
        name.starts_with(|it: char| it.is_ascii_alphanumeric())
            && name.chars().all(|it| it.is_ascii_alphanumeric() || "-_.+".contains(it))
    };
    let Some((storage, path)) = volume.split_once(':').filter(|(it, path)| is_name(it) && path.split('/').all(is_name))
    else {
        return Err(refused("is not of the form STORAGE:NAME"));
    };
    // A linked clone on LVM or ZFS is "BASE/NAME", and a complete disk.
    let name = path.rsplit('/').next().unwrap_or(path);
    let with_format = |image: Image, name: &str| Image { format: Some(format_of(name, format)), ..image };

    // The last name is that which 'vma extract' gives to a disk.
    let beside = [
        format!("{storage}/{name}"),
        name.to_owned(),
        format!("{name}.raw"),
        format!("{name}.qcow2"),
        path.to_owned(),
        format!("images/{path}"),
        format!("disk-drive-{drive}.raw"),
    ];
    for candidate in beside {
        if let Some(image) = package.find(&candidate)? {
            return Ok(with_format(image, &candidate));
        }
    }
    // As restored from a Proxmox Backup Server.
    if let Some(image) = package.find(&format!("drive-{drive}.img"))? {
        return Ok(Image { format: Some("raw"), ..image });
    }
    for place in default_places(storage, path, name) {
        let Ok(kind) = fs::metadata(&place).map(|it| it.file_type()) else { continue };
        if if place.starts_with("/dev") { kind.is_block_device() } else { kind.is_file() } {
            return Ok(with_format(image_at(&place.canonicalize()?)?, name));
        }
    }
    Err(refused(&format!(
        "is neither beside the configuration, as {}, nor in Proxmox VE's default place for its storage",
        quoted(name)
    )))
}

/// Returns where a volume is if its storage was set up with the defaults. These are outside the package, so only the
/// names that Proxmox VE gives to guests' disks qualify.
fn default_places(storage: &str, path: &str, name: &str) -> Vec<PathBuf> {
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let parts: Vec<&str> = name.splitn(4, '-').collect();
    let ["vm" | "base", id, "disk", _] = parts[..] else { return Vec::new() };
    let directories = match (storage, path == format!("{id}/{name}")) {
        _ if !is_number(id) => Vec::new(),
        ("local", true) => vec![format!("/var/lib/vz/images/{id}")],
        (_, true) => vec![format!("/mnt/pve/{storage}/images/{id}")],
        ("local-lvm", false) => vec!["/dev/pve".to_owned()],
        ("local-zfs", false) => vec!["/dev/zvol/rpool/data".to_owned()],
        (_, false) => vec![format!("/dev/{storage}"), format!("/dev/zvol/{storage}")],
    };
    directories.iter().map(|directory| Path::new(directory).join(name)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_guest_disks_are_looked_for_outside_the_package() {
        for (storage, path, expected) in [
            ("local", "100/vm-100-disk-0.qcow2", &["/var/lib/vz/images/100/vm-100-disk-0.qcow2"][..]),
            ("nas", "100/vm-100-disk-1.raw", &["/mnt/pve/nas/images/100/vm-100-disk-1.raw"]),
            ("local-lvm", "vm-100-disk-0", &["/dev/pve/vm-100-disk-0"]),
            ("local-zfs", "base-9-disk-0/vm-100-disk-0", &["/dev/zvol/rpool/data/vm-100-disk-0"]),
            ("tank", "vm-100-disk-0", &["/dev/tank/vm-100-disk-0", "/dev/zvol/tank/vm-100-disk-0"]),
            ("local-lvm", "root", &[]),
            ("mapper", "vm-root-disk-0", &[]),
            ("local", "100/notes.raw", &[]),
        ] {
            let expected: Vec<PathBuf> = expected.iter().map(PathBuf::from).collect();
            assert_eq!(default_places(storage, path, path.rsplit('/').next().unwrap()), expected);
        }
    }
}
