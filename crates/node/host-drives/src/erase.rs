//! Erases and partitions a drive that nothing uses.

use std::fs::{self, File};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::time::Duration;

use nix::libc::{EBUSY, O_EXCL};
use uuid::Uuid;

use crate::listing::{Device, tree};
use crate::{Drive, Error, Scope, WRITE_TIMEOUT, list, read, run, settle, write};

const CONFIRMATION_DELAY: Duration = Duration::from_secs(2);

/// Lists a drive again before it is erased. It has to be as it was seen, or empty, or have the partition table that an
/// interrupted attempt has written.
pub(crate) fn unchanged(scope: &Scope, seen: &Drive, own_table: Uuid) -> Result<Drive, Error> {
    let is_it = |now: &Drive| (&now.device, &now.serial, now.size) == (&seen.device, &seen.serial, seen.size);
    let now = list(scope)?.into_iter().find(is_it).ok_or_else(|| Error::Refused(format!("{seen} is gone")))?;
    refuse_if_used(&now)?;
    let has_own_table = || {
        let id = read(&["blkid", "--probe", "--match-tag=PTUUID", "--output=value", &now.device]).unwrap_or_default();
        // An MBR has only the first 32 bits.
        !id.trim().is_empty() && own_table.to_string().starts_with(id.trim())
    };
    if now.contents == seen.contents || now.is_empty() || has_own_table() {
        return Ok(now);
    }
    Err(Error::Refused(format!("{now} has changed since it was checked, and now holds {}", now.summary())))
}

/// Asks the kernel and the processes, which know of users that a listing does not show.
fn refuse_if_used(drive: &Drive) -> Result<(), Error> {
    settle();
    let tree = tree(&drive.device)?;
    let all = tree.all();
    // An array claims its members, so only the claims of what is on top tell anything.
    let has_arrays = all.iter().any(|device| device.is_array());
    let is_on_top = |device: &&&Device| !has_arrays || device.children.is_empty();
    let is_claimed = |device: &&Device| {
        let opened = File::options().read(true).custom_flags(O_EXCL).open(&device.kname);
        opened.is_err_and(|error| error.raw_os_error() == Some(EBUSY))
    };
    let claim = || all.iter().filter(is_on_top).any(is_claimed).then(|| "claimed by the kernel or a program".into());
    // A listing, or a monitor of drives, has it open only for a moment.
    let lasting_opener = || {
        opener(&all)?;
        std::thread::sleep(CONFIRMATION_DELAY);
        opener(&all)
    };
    match tree.user().or_else(claim).or_else(lasting_opener) {
        Some(user) => Err(Error::Refused(format!("{drive} is in use: {user}"))),
        None => Ok(()),
    }
}

/// QEMU opens a device without claiming it.
fn opener(devices: &[&Device]) -> Option<String> {
    let is_one = |path: &Path| devices.iter().any(|device| path == Path::new(&device.kname));
    fs::read_dir("/proc").ok()?.flatten().find_map(|process| {
        let id: u32 = process.file_name().to_str()?.parse().ok()?;
        // Only the links are read: a `stat` of a file on a hung share would not return.
        let mut files = fs::read_dir(process.path().join("fd")).ok()?.flatten();
        files
            .any(|file| fs::read_link(file.path()).is_ok_and(|path| is_one(&path)))
            .then(|| format!("open in process {id}"))
    })
}

/// Removes every signature from a drive and from what is on it, and stops its arrays. Refuses a drive that is in use.
pub fn erase(drive: &Drive) -> Result<(), Error> {
    refuse_if_used(drive)?;
    let tree = tree(&drive.device)?;
    // An array is stopped and not wiped, because its other members may be kept.
    for array in tree.all().into_iter().rev().filter(|device| device.is_array()) {
        write(&["mdadm", "--stop", &array.kname])?;
    }
    // A signature in an old partition would come back with a new one that begins in the same place.
    let partitions = tree.children.iter().filter(|device| device.is_partition());
    for device in partitions.chain([&tree]) {
        settle();
        write(&["wipefs", "--all", "--quiet", &device.kname])?;
    }
    settle();
    Ok(())
}

/// Writes the partition table that a script of `sfdisk` describes. Returns the partitions, which have no signatures.
pub fn partition(device: &str, script: &str) -> Result<Vec<String>, Error> {
    // The lock keeps udev from reading a table that is half written.
    run(WRITE_TIMEOUT, &["sfdisk", "--quiet", "--lock", "--wipe=always", "--wipe-partitions=always", device], script)?;
    settle();
    // Not every kernel can read a GPT itself.
    write(&["partx", "--update", device])?;
    settle();
    Ok(partitions(device)?.into_iter().map(|(_, partition)| partition.kname).collect())
}

/// Returns the partitions of a drive, in the order of their numbers.
pub(crate) fn partitions(device: &str) -> Result<Vec<(u32, Device)>, Error> {
    let found = tree(device)?.children.into_iter().filter(Device::is_partition);
    let mut numbered = Vec::from_iter(found.map(|partition| (number(&partition.kname), partition)));
    numbered.sort_by_key(|(number, _)| *number);
    Ok(numbered)
}

/// Returns the number with which the name of a partition ends.
fn number(partition: &str) -> u32 {
    partition.rsplit(|c: char| !c.is_ascii_digit()).next().and_then(|digits| digits.parse().ok()).unwrap_or_default()
}
