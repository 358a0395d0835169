//! Mounts the drives of pools. They are in no `/etc/fstab`, so an absent one never delays a boot.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use model::Uuid;
use model::pool::Pool;
use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags};
use nix::sys::stat::{major, minor};

use super::pools::has_mount;
use crate::mounts;

/// Below the default timeout of an RPC. A mount replays the file system's journal.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(25);

/// Returns the mount point and the file system, if a node mounts the pool itself.
fn drive<'a>(pool: &'a Pool, node: &str) -> Option<(&'a Path, Uuid)> {
    Some((Path::new(pool.mount_point()?), *pool.drives.get(node)?))
}

/// Checks that the pool's drive is connected. Returns `None` if the node has none.
pub(super) fn check(pool: &Pool, node: &str) -> Option<Result<(), String>> {
    drive(pool, node).map(|(_, file_system)| device_number(file_system).map(drop))
}

fn device_number(file_system: Uuid) -> Result<u64, String> {
    let device = fs::metadata(host_drives::device_of(file_system));
    device.map(|device| device.rdev()).map_err(|_| format!("its drive (UUID {file_system}) is not connected"))
}

/// Returns whether the drive that is mounted on a directory has failed or was unplugged. Blocks.
pub(super) fn is_dead(path: &Path) -> bool {
    match fs::metadata(path).map(|directory| directory.dev()) {
        // As XFS answers once it has shut down.
        Err(error) => error.raw_os_error() == Some(nix::libc::EIO),
        // Until the next write, older kernels serve an unplugged drive from their caches.
        Ok(number) => {
            major(number) != 0 && !Path::new(&format!("/sys/dev/block/{}:{}", major(number), minor(number))).exists()
        }
    }
}

/// Blocks.
fn mount(path: &Path, file_system: Uuid) -> Result<(), String> {
    let failed = |error: io::Error| format!("{}: {error}", path.display());
    if is_dead(path) {
        return Err("its drive has failed, or was unplugged".into());
    }
    let number = device_number(file_system)?;
    let is_mounted = || fs::metadata(path).is_ok_and(|directory| directory.dev() == number);
    if is_mounted() {
        return Ok(());
    }
    fs::create_dir_all(path).map_err(failed)?;
    if has_mount(path).map_err(failed)? {
        return Err(format!("another file system than its drive's is mounted on {}", path.display()));
    }
    let (device, flags) = (host_drives::device_of(file_system), MsFlags::MS_NODEV | MsFlags::MS_NOSUID);
    match nix::mount::mount(Some(&device), path, Some("xfs"), flags, None::<&str>) {
        // A job and the periodic check may both have tried.
        Err(errno) if !is_mounted() => Err(format!("its drive can't be mounted as XFS ({errno}); 'dmesg' may say why")),
        _ => Ok(()),
    }
}

/// Mounts the pool's drive, also in place of a dead one. That is done only on request: a drive that returns may have
/// lost writes, and one that keeps failing would be mounted again and again.
pub(super) async fn prepare(pool: &Pool, node: &str) -> Result<(), String> {
    let Some((path, file_system)) = drive(pool, node) else { return Ok(()) };
    let work = move |path: &Path| {
        if is_dead(path) {
            // Failed replicas may still have it open.
            nix::mount::umount2(path, MntFlags::MNT_DETACH).map_err(|errno| format!("{}: {errno}", path.display()))?;
        }
        mount(path, file_system)
    };
    mounts::probe_within(PREPARE_TIMEOUT, path, work).await.flatten()
}

/// Unmounts the pool's drive, which can then be formatted again.
pub(super) async fn release(pool: &Pool, node: &str) -> Result<(), String> {
    match drive(pool, node) {
        Some((path, _)) => unmount(path).await,
        None => Ok(()),
    }
}

async fn unmount(path: &Path) -> Result<(), String> {
    let work = |path: &Path| match nix::mount::umount(path) {
        Ok(()) | Err(Errno::EINVAL | Errno::ENOENT) => match fs::remove_dir(path) {
            Err(error) if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::DirectoryNotEmpty) => Err(error),
            _ => Ok(()),
        },
        Err(errno) => Err(errno.into()),
    };
    mounts::probe(path, work).await?.map_err(|error| format!("{}: {error}", path.display()))
}

/// Keeps the mounts as the state has them.
#[derive(Default)]
pub(super) struct Reconciler {
    /// The mount points that it has found or made to hold their drives.
    mounted: BTreeSet<String>,
}

impl Reconciler {
    /// Mounts the drive of a pool that the node has.
    pub async fn mount(&mut self, pool: &Pool, node: &str) -> Result<(), String> {
        let Some((path, file_system)) = drive(pool, node) else { return Ok(()) };
        mounts::probe(path, move |path| mount(path, file_system)).await.flatten()?;
        self.mounted.extend(pool.mount_point().map(str::to_owned));
        Ok(())
    }

    /// Unmounts the drives of the pools that the node no longer has. One that is busy is tried again the next time.
    pub async fn unmount_others(&mut self, pools: &[Pool]) {
        for path in self.mounted.clone() {
            if !pools.iter().any(|pool| pool.location() == Some(path.as_str())) && unmount(path.as_ref()).await.is_ok()
            {
                self.mounted.remove(&path);
            }
        }
    }
}
