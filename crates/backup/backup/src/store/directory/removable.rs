//! Removable disks, which udev lists by the UUIDs of their file systems.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use model::Uuid;
use nix::errno::Errno;
use nix::mount::MsFlags;

use super::detached::{self, MOUNT_POINT, NONE, RESTRICTIONS};
use crate::error::{ErrorKind, Result};

const DISKS_BY_UUID: &str = "/dev/disk/by-uuid";
/// File systems that stay consistent when their disk is unplugged.
pub const REMOVABLE_TYPES: [&str; 3] = ["ext4", "xfs", "btrfs"];

fn device(disk: Uuid) -> PathBuf {
    Path::new(DISKS_BY_UUID).join(disk.to_string())
}

/// Returns whether the disk with a file system is connected to this node. It does not wake the disk.
pub fn is_connected(disk: Uuid) -> bool {
    device(disk).exists()
}

/// Returns the block device that has a disk's file system, if it is connected. It does not wake the disk.
pub fn block_device(disk: Uuid) -> Option<PathBuf> {
    device(disk).canonicalize().ok()
}

/// Mounts a disk, and returns its root directory.
pub(super) fn mount(disk: Uuid, is_read_only: bool) -> Result<File> {
    if !is_connected(disk) {
        return Err(ErrorKind::Unreachable
            .because(format!("the disk with the UUID {disk} is not connected, or is encrypted and still locked")));
    }
    detached::mount(|| attach(&device(disk), is_read_only))
        .map_err(|error| ErrorKind::Unreachable.because(format!("cannot mount the disk with the UUID {disk}: {error}")))
}

fn attach(device: &Path, is_read_only: bool) -> io::Result<()> {
    let mut flags = RESTRICTIONS | MsFlags::MS_SILENT;
    flags.set(MsFlags::MS_RDONLY, is_read_only);
    let mut failure = io::Error::other("the kernel refuses it as ext4, XFS and btrfs, and 'dmesg' may say why");
    for kind in REMOVABLE_TYPES {
        let mount = |flags| nix::mount::mount(Some(device), MOUNT_POINT, Some(kind), flags, NONE);
        let mounted = match mount(flags) {
            // A disk that is write-protected still serves restores.
            Err(Errno::EACCES | Errno::EROFS) => mount(flags | MsFlags::MS_RDONLY),
            // It is mounted already, and the kernel insists on the same mode.
            Err(Errno::EBUSY) => mount(flags ^ MsFlags::MS_RDONLY),
            mounted => mounted,
        };
        match mounted {
            Ok(()) => return Ok(()),
            Err(Errno::EINVAL | Errno::ENODEV) => {}
            Err(errno) => failure = errno.into(),
        }
    }
    Err(failure)
}
