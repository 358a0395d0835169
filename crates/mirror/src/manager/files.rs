//! The files of a node's replicas, and free-space checks.

use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use fsutil::blocking;
use model::{DiskId, Incarnation, MirrorMode, ReplicaId, Uuid};
use nix::sys::statvfs::statvfs;

use super::ReplicaManagerError;
use crate::backing::{Backing, BackingError, Paths};
use crate::engine::Superblock;

/// The parameters of a new replica.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct NewReplica {
    /// Its disk.
    pub disk: DiskId,
    /// Its ID.
    pub replica: ReplicaId,
    /// Disk size in bytes.
    pub size: u64,
    /// Incarnation of the cluster.
    pub incarnation: Incarnation,
    /// The disk's mode.
    pub mode: MirrorMode,
    /// Whether it is created together with the disk's other replicas, all empty and thus in sync. Otherwise it needs a
    /// full resync.
    pub born_in_sync: bool,
    /// Whether space is allocated on write. Otherwise all of it is reserved now, and discards do not free it.
    pub sparse: bool,
    /// A zeroed block device for the data. Without one, the data is a file.
    pub device: Option<PathBuf>,
}

/// Whether `directory` has a user-space replica of this disk. Kernel DRBD replicas have no meta file and do not count.
pub fn has_replica(directory: &Path, disk: DiskId) -> bool {
    let files = fs::read_dir(ReplicaDir(directory.to_owned()).disk(disk)).into_iter().flatten().flatten();
    files.map(|file| file.path()).any(|path| path.extension().is_some_and(|extension| extension == "meta"))
}

/// Returns a file that this node's replica lacks; `replicas` are those of all nodes. Blocks.
///
/// It reads `directory`, because the manager does not notice that a file which it has open was deleted.
pub fn missing_file(directory: &Path, disk: DiskId, replicas: &[ReplicaId]) -> io::Result<Option<PathBuf>> {
    let directory = ReplicaDir(directory.to_owned());
    let exists = |path: &Path| {
        path.try_exists().map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))
    };
    for replica in replicas {
        let Paths { data, meta } = directory.paths(disk, *replica);
        match (exists(&data)?, exists(&meta)?) {
            (true, true) => return Ok(None),
            (false, true) => return Ok(Some(data)),
            (true, false) => return Ok(Some(meta)),
            // That of another node.
            (false, false) => {}
        }
    }
    Ok(Some(directory.disk(disk).join("*.data")))
}

/// The directory of a node's replicas.
#[derive(Clone, Debug)]
pub(super) struct ReplicaDir(pub PathBuf);

impl ReplicaDir {
    /// Returns the paths of a replica's files.
    pub fn paths(&self, disk: DiskId, replica: ReplicaId) -> Paths {
        let dir = self.disk(disk);
        Paths { data: dir.join(format!("{replica}.data")), meta: dir.join(format!("{replica}.meta")) }
    }

    fn disk(&self, disk: DiskId) -> PathBuf {
        self.0.join(disk.to_string())
    }

    /// Whether a replica exists. Its meta file is created last and removed first.
    pub fn has(&self, disk: DiskId, replica: ReplicaId) -> bool {
        self.paths(disk, replica).meta.exists()
    }

    /// Creates a replica's files, all or none, unless they exist.
    pub async fn create(&self, new: NewReplica) -> Result<(), ReplicaManagerError> {
        let NewReplica { disk, replica, size, incarnation, mode, born_in_sync, sparse, device } = new;
        if self.has(disk, replica) {
            return Ok(());
        }
        self.check_free_space(if device.is_some() { 0 } else { size }).await?;
        create_dir_durably(self.disk(disk)).await?;
        let make = if born_in_sync { Superblock::new_in_sync } else { Superblock::added };
        let superblock = make(disk, replica, size, incarnation, mode);
        let paths = self.paths(disk, replica);
        let failed = |source| ReplicaManagerError::files("make", disk, replica, source);
        // Data without a meta file is the leftover of an interrupted attempt, which never reported success.
        Backing::remove(&paths, false).await.map_err(failed)?;
        if let Some(device) = device {
            link_device(&paths.data, &device).map_err(|source| cannot_make(&paths.data, source))?;
            return Backing::adopt(&paths, &superblock).await.map_err(failed);
        }
        let created = match sparse {
            true => Backing::create(&paths, &superblock).await,
            false => Backing::create_reserved(&paths, &superblock).await,
        };
        created.map_err(failed)
    }

    /// Removes a replica's files, if they exist. Of a block device only the symlink is removed.
    pub async fn remove(&self, disk: DiskId, replica: ReplicaId) -> Result<(), BackingError> {
        let paths = self.paths(disk, replica);
        Backing::remove(&paths, false).await?;
        if paths.data.is_symlink() {
            fs::remove_file(&paths.data).map_err(|source| BackingError::io("remove", &paths.data, source))?;
        }
        // This fails, as it should, if the directory has other replicas of the disk.
        let dir = self.disk(disk);
        let _ = blocking(move || fs::remove_dir(dir)).await;
        Ok(())
    }

    /// Checks that `bytes` more bytes are free. For a sparse file this is no guarantee, since it allocates later.
    pub async fn check_free_space(&self, bytes: u64) -> Result<(), ReplicaManagerError> {
        let dir = self.0.clone();
        create_dir_durably(dir.clone()).await?;
        let failed = |source| ReplicaManagerError::Io { attempt: "query the free space of", path: dir.clone(), source };
        let path = dir.clone();
        let stat = blocking(move || statvfs(&path).map_err(io::Error::from)).await.map_err(failed)?;
        let available = stat.blocks_available().saturating_mul(stat.fragment_size());
        if bytes > available {
            let (needed_mib, available_mib) = (bytes.div_ceil(1 << 20), available >> 20);
            return Err(ReplicaManagerError::NoSpace { path: self.0.clone(), needed_mib, available_mib });
        }
        Ok(())
    }
}

/// Creates a symlink to a device, replacing one left by an interrupted attempt.
fn link_device(link: &Path, device: &Path) -> io::Result<()> {
    if link.is_symlink() {
        fs::remove_file(link)?;
    }
    std::os::unix::fs::symlink(device, link)?;
    fsutil::sync_parent(link)
}

/// Creates a directory durably.
async fn create_dir_durably(path: PathBuf) -> Result<(), ReplicaManagerError> {
    let dir = path.clone();
    let make = move || {
        fs::DirBuilder::new().recursive(true).mode(0o750).create(&dir)?;
        fsutil::sync_parent(&dir)
    };
    blocking(make).await.map_err(|source| cannot_make(&path, source))
}

/// Creates a directory for files that do not survive a reboot.
pub(super) fn create_run_dir(path: &Path) -> Result<(), ReplicaManagerError> {
    fs::DirBuilder::new().recursive(true).mode(0o755).create(path).map_err(|source| cannot_make(path, source))
}

fn cannot_make(path: &Path, source: io::Error) -> ReplicaManagerError {
    ReplicaManagerError::Io { attempt: "make", path: path.to_owned(), source }
}

/// Derives a UUID from a boot ID, which may be any string.
pub(super) fn boot_uuid(name: &str) -> Uuid {
    let digest = ring::digest::digest(&ring::digest::SHA256, name.as_bytes());
    let mut half = [0; 16];
    half.copy_from_slice(&digest.as_ref()[..16]);
    Uuid::from_bytes(half)
}
