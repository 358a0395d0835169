//! Makes an XFS file system on one drive, or on a RAID1 of two.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use uuid::Uuid;

use crate::erase::unchanged;
use crate::{Drive, Error, Scope, erase, partition, read, settle, write};

const DISKS_BY_UUID: &str = "/dev/disk/by-uuid";
const LINK_TIMEOUT: Duration = Duration::from_secs(30);
const LINK_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Returns udev's link to a file system. It exists while the drive is connected, and does not wake the drive.
pub fn device_of(file_system: Uuid) -> PathBuf {
    Path::new(DISKS_BY_UUID).join(file_system.to_string())
}

/// Returns the name of the array that has a file system. Its members show that even while it does not run.
pub fn array_name(file_system: Uuid) -> String {
    format!("cardume-{:08x}", file_system.as_fields().0)
}

/// Erases the drives, and makes the file system. After an interruption, it can be called again with the same arguments.
pub fn format(scope: &Scope, seen: &[Drive], file_system: Uuid, label: &str) -> Result<(), Error> {
    let table_id = |index: usize| Uuid::from_u128(file_system.as_u128() ^ ((index as u128 + 1) << 96));
    let is_pair = seen.len() > 1;
    // Nothing is erased unless all of it can be done.
    read(&["mkfs.xfs", "-V"])?;
    read(&["sfdisk", "--version"])?;
    if is_pair {
        read(&["mdadm", "--version"])?;
        if read(&["modprobe", "raid1"]).is_err() && !Path::new("/proc/mdstat").exists() {
            return Err(Error::Refused("the kernel has no software RAID".into()));
        }
    }
    let checked = seen.iter().enumerate().map(|(index, drive)| unchanged(scope, drive, table_id(index)));
    let drives = checked.collect::<Result<Vec<_>, _>>()?;

    // All first: a member that is left would make udev assemble its old array again.
    drives.iter().try_for_each(erase)?;
    let size_mib = partition_mib(&drives);
    let mut members = Vec::new();
    for (index, drive) in drives.iter().enumerate() {
        let (id, kind) = (table_id(index), if is_pair { "raid" } else { "linux" });
        let script =
            format!("label: gpt\nlabel-id: {id}\nstart=1MiB, size={size_mib}MiB, type={kind}, name=cardume-data\n");
        members.extend(partition(&drive.device, &script)?);
    }
    let device = match &members[..] {
        [only] if !is_pair => only.clone(),
        [first, second] => create_array(file_system, first, second)?,
        _ => return Err(Error::Program("partx".into(), "the kernel does not show the new partitions".into())),
    };
    // Discarding can take an hour on a large SSD.
    write(&["mkfs.xfs", "-q", "-f", "-K", "-L", label, "-m", &format!("reflink=1,uuid={file_system}"), &device])?;
    wait_for_link(&device, file_system)
}

/// A pair leaves a hundredth, or 1 GiB, unused: a replacement of the same nominal size may be a little smaller.
fn partition_mib(drives: &[Drive]) -> u64 {
    let mib = drives.iter().map(|drive| drive.size >> 20).min().unwrap_or_default();
    let spare = if drives.len() > 1 { (mib / 100).min(1024) } else { 0 };
    // A GPT is at both ends.
    mib.saturating_sub(spare + 2)
}

fn create_array(file_system: Uuid, first: &str, second: &str) -> Result<String, Error> {
    let device = format!("/dev/md/{}", array_name(file_system));
    // Any host assembles it, so a reinstalled server needs no entry in mdadm.conf.
    let options = ["--level=1", "--raid-devices=2", "--metadata=1.2", "--bitmap=internal", "--homehost=any"];
    write(&[&["mdadm", "--create", &device, "--run"][..], &options[..], &[first, second][..]].concat())?;
    settle();
    Ok(device)
}

/// Pools and backup targets find the file system only by its link.
fn wait_for_link(device: &str, file_system: Uuid) -> Result<(), Error> {
    write(&["udevadm", "trigger", "--action=change", device])?;
    settle();
    let (link, began) = (device_of(file_system), Instant::now());
    while !link.exists() {
        if began.elapsed() > LINK_TIMEOUT {
            return Err(Error::Program("udev".into(), format!("it has not created {}", link.display())));
        }
        std::thread::sleep(LINK_CHECK_INTERVAL);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pair_fits_its_smaller_drive_with_room_for_a_smaller_replacement() {
        let mib = |sizes: &[u64]| {
            partition_mib(&Vec::from_iter(sizes.iter().map(|mib| Drive { size: mib << 20, ..Drive::default() })))
        };
        assert_eq!([mib(&[2000]), mib(&[3000, 2000]), mib(&[15 << 20, 15 << 20])], [1998, 1978, (15 << 20) - 1026]);
    }
}
