//! Exports a disk as a file through FUSE, for OS installation scripts, rescue, and other tools that need a path.
//!
//! `<mountpoint>/<name>` is a regular file that behaves like a block device: its size is the disk's, writes past the
//! end fail with `ENOSPC`, and truncation (as by `dd of=`) does nothing. Nothing is cached, so the file is coherent
//! with NBD. Loop devices work on it, without `--direct-io`.
//!
//! If the mount is dropped while still in use, the mount point is freed at once and all further I/O by its users fails
//! without reaching the disk.
//!
//! The kernel waits for the daemon to serve this file, so the daemon must never wait for a file system on it.

mod files;
mod mounts;

use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use fsutil::blocking;
use fuser::{BackgroundSession, Config, Filesystem, Session, SessionACL};
use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use tokio::runtime::Handle;

use files::{DiskFile, Gate};
use nbd::device::Device;

/// Delay between attempts to unmount a busy mount.
const UNMOUNT_RETRY_DELAY: Duration = Duration::from_millis(10);

/// Why mounting or unmounting failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MountError {
    /// The file name is invalid.
    #[error("invalid file name {name:?} for a disk: it is empty or a path")]
    Name { name: OsString },
    /// Something is already mounted there.
    #[error("{path} is already an active mount point: unmount it first")]
    InUse {
        /// The mount point.
        path: PathBuf,
    },
    /// The file is in use.
    #[error("{path} is in use by a loop device or an open file: detach or close it first")]
    Busy {
        /// The mount point.
        path: PathBuf,
    },
    /// A system call failed.
    #[error("cannot {attempt} {path}")]
    Io {
        attempt: &'static str,
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
}

/// A disk mounted as a file. Dropping this unmounts it and cuts off its users.
#[derive(Debug)]
pub struct Mount {
    mountpoint: PathBuf,
    name: OsString,
    gate: Arc<Gate>,
    session: Option<BackgroundSession>,
}

impl Mount {
    /// Mounts a file system with the single file `name` on `mountpoint`, accessible only to root. A stale mount left by
    /// a previous daemon is removed first.
    ///
    /// Requests run on the calling tokio runtime.
    pub async fn new(
        mountpoint: impl Into<PathBuf>,
        name: impl Into<OsString>,
        device: Arc<dyn Device>,
    ) -> Result<Mount, MountError> {
        let (mountpoint, name, runtime) = (mountpoint.into(), name.into(), Handle::current());
        if Path::new(&name).file_name() != Some(&name) {
            return Err(MountError::Name { name });
        }
        let gate = Arc::new(Gate::default());
        let files = DiskFile::new(name.clone(), device, runtime, gate.clone());
        // Mounting blocks, because the kernel queries the new file system before it returns.
        blocking(move || {
            let mountpoint = mounts::resolve(&mountpoint)?;
            mounts::clear(&mountpoint)?;
            let session = start(&mountpoint, files, Access::Root)?;
            Ok(Mount { mountpoint, name, gate, session: Some(session) })
        })
        .await
    }

    /// Returns the path of the file.
    pub fn path(&self) -> PathBuf {
        self.mountpoint.join(&self.name)
    }

    /// Unmounts, waiting up to `timeout` for the file to be closed; on failure it stays mounted. A loop device may hold
    /// the file briefly after detaching, if another program was probing it.
    pub async fn unmount(&mut self, timeout: Duration) -> Result<(), MountError> {
        let mountpoint = self.mountpoint.clone();
        blocking(move || {
            let start = Instant::now();
            loop {
                match umount2(&mountpoint, MntFlags::empty()) {
                    // `EINVAL`: it is already unmounted.
                    Ok(()) | Err(Errno::EINVAL) => return Ok(()),
                    // Poll, since the kernel has no notification for this.
                    Err(Errno::EBUSY) if start.elapsed() < timeout => std::thread::sleep(UNMOUNT_RETRY_DELAY),
                    Err(Errno::EBUSY) => return Err(MountError::Busy { path: mountpoint }),
                    Err(error) => return Err(failed("unmount", &mountpoint, error.into())),
                }
            }
        })
        .await?;
        self.session = None;
        self.gate.close();
        Ok(())
    }
}

/// Removes a stale mount that a previous daemon left on `mountpoint`, if there is one.
/// Fails with [`MountError::InUse`] if the mount is active or not ours.
pub async fn clear(mountpoint: &Path) -> Result<(), MountError> {
    let mountpoint = mountpoint.to_owned();
    blocking(move || {
        // Nothing can be mounted on a path that does not exist.
        if std::fs::symlink_metadata(&mountpoint).is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
            return Ok(());
        }
        mounts::clear(&mounts::resolve(&mountpoint)?)
    })
    .await
}

impl Drop for Mount {
    fn drop(&mut self) {
        self.gate.close();
        if self.session.take().is_some() {
            match umount2(&self.mountpoint, MntFlags::MNT_DETACH) {
                Ok(()) | Err(Errno::EINVAL) => {}
                Err(error) => tracing::error!(%error, "cannot unmount {}", self.mountpoint.display()),
            }
        }
    }
}

/// Mounts another file system, read-only, and serves it for as long as the result lives. The caller unmounts it.
///
/// Every user may use it, because a confined program is passed its open files. So `mountpoint` must be in a directory
/// that only root can enter.
pub fn mount_read_only(mountpoint: &Path, files: impl Filesystem) -> Result<BackgroundSession, MountError> {
    start(mountpoint, files, Access::ReadOnlyForAll)
}

#[derive(Clone, Copy)]
enum Access {
    Root,
    ReadOnlyForAll,
}

fn start(mountpoint: &Path, files: impl Filesystem, access: Access) -> Result<BackgroundSession, MountError> {
    let device = Path::new("/dev/fuse");
    let fuse = OpenOptions::new().read(true).write(true).open(device).map_err(|e| failed("open", device, e))?;
    attach(mountpoint, &fuse, access).map_err(|e| failed("mount a disk's file on", mountpoint, e))?;
    let users = match access {
        Access::Root => SessionACL::Owner,
        Access::ReadOnlyForAll => SessionACL::All,
    };
    let started = Session::from_fd(files, OwnedFd::from(fuse), users, Config::default());
    started.and_then(Session::spawn).map_err(|source| {
        let _ = umount2(mountpoint, MntFlags::MNT_DETACH);
        failed("serve a disk's file on", mountpoint, source)
    })
}

fn attach(mountpoint: &Path, fuse: &File, access: Access) -> io::Result<()> {
    // Mount here rather than in the FUSE session, which would later unmount whatever is at that path by then.
    let mut options = format!("fd={},rootmode=40000,user_id=0,group_id=0", fuse.as_raw_fd());
    let mut flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC | MsFlags::MS_NOATIME;
    if let Access::ReadOnlyForAll = access {
        options += ",allow_other";
        flags |= MsFlags::MS_RDONLY;
    }
    Ok(mount(Some(mounts::SOURCE), mountpoint, Some(mounts::FS_TYPE), flags, Some(options.as_str()))?)
}

fn failed(attempt: &'static str, path: &Path, source: io::Error) -> MountError {
    MountError::Io { attempt, path: path.to_owned(), source }
}
