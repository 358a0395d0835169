//! Storage of instances' disks on a node.
//!
//! A [`Template`] creates, checks and removes the disks of one disk template; [`template`] returns it. Every operation
//! is idempotent, because an interrupted job step is run again.

mod change;
mod diskless;
mod error;
mod file;
pub mod lvm;
mod space;

use std::fmt;
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use model::{DiskId, DiskTemplate};

pub use diskless::Diskless;
pub use error::{Error, Result};
pub use file::File;
pub use lvm::Lvm;
pub use space::{Space, space};

const MIB: u64 = 1 << 20;

/// The description of a disk that its node needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskSpec {
    /// The name of its instance, which is part of its path.
    pub instance: String,
    /// Its index in the instance, from 0.
    pub index: usize,
    /// Its id. Unlike the index, it does not change when another disk of the instance is removed.
    pub id: DiskId,
    /// Its size, MiB.
    pub size_mib: u64,
    /// The absolute storage directory of a file disk, or `/dev/<volume group>` for a logical volume.
    pub dir: PathBuf,
    /// The number of physical volumes across which it is striped.
    pub stripes: u32,
    /// The name of an existing logical volume to adopt as this disk. If the job fails, the volume is released instead
    /// of removed.
    pub adopt: Option<String>,
}

impl fmt::Display for DiskSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "disk {} of instance {}", self.index, self.instance)
    }
}

/// A disk that is ready for use on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attachment {
    /// The file or block device with the disk's raw content. OS scripts get it as `DISK_0_PATH`.
    pub path: PathBuf,
    /// Whether it can be opened with `O_DIRECT`.
    pub direct: bool,
}

/// The result of checking a disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Health {
    /// It exists and has the expected size.
    Good,
    /// There is no such disk.
    Missing {
        /// The expected path.
        path: PathBuf,
    },
    /// It has the wrong size.
    WrongSize {
        /// Its path.
        path: PathBuf,
        /// The actual size, in bytes.
        bytes: u64,
        /// The expected size, in MiB.
        wanted_mib: u64,
    },
    /// Its path holds something that is not a disk.
    NotADisk {
        /// The path.
        path: PathBuf,
    },
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Health::Good => f.write_str("good"),
            Health::Missing { path } => write!(f, "{} is missing", path.display()),
            Health::WrongSize { path, bytes, wanted_mib } => {
                write!(f, "{} has {} instead of {wanted_mib} MiB", path.display(), error::size(*bytes))
            }
            Health::NotADisk { path } => write!(f, "{} is not a regular file", path.display()),
        }
    }
}

/// The implementation of a disk template.
///
/// If a future is dropped, its work may run to completion in the background. The next operation on a disk of the same
/// template waits for it.
#[async_trait]
pub trait Template: Send + Sync {
    /// Returns the template's name in commands and in the API.
    fn name(&self) -> &'static str;

    /// Returns whether other nodes can access the disk's content, so that the instance can move there.
    fn mirrored(&self) -> bool;

    /// Creates the disk, without a file system or partition table. A new file reads as zeroes. An existing disk of the
    /// right size is left unchanged.
    ///
    /// # Errors
    /// [`Error::NoSpace`] before anything is created; [`Error::OtherSize`] if it exists with another size;
    /// [`Error::BadInstanceName`], [`Error::RelativeDirectory`], [`Error::Io`].
    async fn create(&self, disk: &DiskSpec) -> Result<()>;

    /// Removes the disk and its content. Succeeds if the disk does not exist. Fails with [`Error::NotADisk`],
    /// [`Error::Io`].
    async fn remove(&self, disk: &DiskSpec) -> Result<()>;

    /// Moves the disk to the instance name `to`. Succeeds if it has been moved already. Fails with [`Error::Missing`],
    /// [`Error::BadInstanceName`], [`Error::Io`].
    async fn rename(&self, disk: &DiskSpec, to: &str) -> Result<()>;

    /// Grows the disk to `size_mib` MiB. The added range reads as zeroes in a file, but is not wiped in a logical
    /// volume. Running guests are not notified. Fails with [`Error::Shrink`] if it is larger already;
    /// [`Error::Missing`], [`Error::NoSpace`], [`Error::Io`].
    async fn grow(&self, disk: &DiskSpec, size_mib: u64) -> Result<()>;

    /// Makes the disk ready for a guest or a script on this node. Idempotent. Fails with [`Error::Missing`];
    /// [`Error::OtherSize`] if it is smaller than expected; [`Error::Io`].
    async fn activate(&self, disk: &DiskSpec) -> Result<Attachment>;

    /// Undoes [`activate`](Self::activate). The disk must no longer be in use.
    async fn deactivate(&self, disk: &DiskSpec) -> Result<()>;

    /// Checks that the disk exists and has the expected size. Changes nothing.
    async fn check(&self, disk: &DiskSpec) -> Result<Health>;

    /// Returns the paths under `dir` that look like disks of this template but are not in `known`. The caller must
    /// include disks that jobs are still creating, which the cluster state does not have yet. Fails with [`Error::Io`]
    /// if the directory exists but cannot be read.
    async fn orphans(&self, dir: &Path, known: &[DiskSpec]) -> Result<Vec<PathBuf>>;
}

/// Returns the implementation of a disk template, or `None` if this crate does not implement it.
pub fn template(kind: DiskTemplate) -> Option<&'static dyn Template> {
    match kind {
        DiskTemplate::Diskless => Some(&Diskless),
        DiskTemplate::File => Some(&File::LOCAL),
        DiskTemplate::SharedFile => Some(&File::SHARED),
        DiskTemplate::Plain => Some(&Lvm),
        DiskTemplate::Drbd => None,
    }
}
