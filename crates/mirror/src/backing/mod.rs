//! The medium of a replica: where its data, its superblock and its bitmaps are.
//!
//! - The *data* file or block device is a plain raw image of the disk: the guest's first byte is its first byte.
//! - The *meta* file beside it has the superblock, the activity log and the bitmaps. Its format, with room to grow, is
//!   described in `docs/internals/disk-format.md`.
//! - The *boot* file on a tmpfs has what outlives the daemon but not the kernel.
//!
//! All are read and written with O_DIRECT but the boot file, so an error is the medium's answer to this very request and
//! never that of somebody else's cached write. Both durable files stay locked until the last I/O has ended, also one
//! whose future was dropped.

mod activity;
mod boot;
mod digest;
mod error;
mod layout;
mod marks;
mod medium;
mod meta;
mod pool;
mod sys;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

pub use boot::{BootFile, BootPlace};
pub use error::{BackingError, Failure};
use tokio::sync::watch;

use crate::engine::{Activity, MarkRecord, Stored, Superblock};
use crate::wire::{Content, Digest, Range};
use medium::{Medium, Space};
use meta::Meta;
use pool::Pool;

/// The durable files of a replica.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Paths {
    /// A file or a block device.
    pub data: PathBuf,
    /// A file.
    pub meta: PathBuf,
}

impl Paths {
    /// A data file with its meta file beside it: `<data>.meta`.
    pub fn beside(data: impl Into<PathBuf>) -> Self {
        let data = data.into();
        let mut meta = data.clone().into_os_string();
        meta.push(".meta");
        Self { data, meta: meta.into() }
    }
}

/// How a backing is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// I/Os that run at one time; more wait.
    pub concurrency: usize,
    /// How long to wait at open for the lock, which an older process keeps until the end of its last I/O.
    pub lock: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self { concurrency: 16, lock: Duration::from_secs(5) }
    }
}

/// What [`Backing::open`] finds.
#[derive(Debug)]
pub struct Opened {
    /// The durable files.
    pub backing: Backing,
    /// The boot-scoped file.
    pub boot: BootFile,
    /// What all of them hold.
    pub stored: Stored,
}

/// The open medium of a replica. Clones are the same.
///
/// Operations run at the same time. They have no order between them but that an overlap of two *writes* is for the caller
/// to avoid (rule W2). Their futures end when the I/O has ended, never before, however long that takes: it is the
/// engine that times them. To drop a future does not stop its I/O.
///
/// A failed write or sync fails the backing for good: nothing more is begun, nothing is ever tried again
/// (rule S7), and [`Backing::failure`] tells. A failed read fails only itself.
#[derive(Clone, Debug)]
pub struct Backing {
    pool: Arc<Pool>,
}

impl Backing {
    /// Makes the files of a new replica: a sparse data file of zeroes, and the meta
    /// file, which comes last and as a whole. A data file that is there already is refused.
    pub async fn create(paths: &Paths, superblock: &Superblock) -> Result<(), BackingError> {
        Self::make(paths, superblock, Space::Sparse).await
    }

    /// As [`Self::create`], with a data file that has all of its space from now on: no write to it, and no growth that was
    /// granted, fails for want of space, and nothing gives the space back before the file is removed.
    ///
    /// # Errors
    /// [`BackingError::Io`] if there is not enough space, or the file system can't reserve it: nothing was made then.
    pub async fn create_reserved(paths: &Paths, superblock: &Superblock) -> Result<(), BackingError> {
        Self::make(paths, superblock, Space::Reserved).await
    }

    async fn make(paths: &Paths, superblock: &Superblock, space: Space) -> Result<(), BackingError> {
        let (paths, superblock) = (paths.clone(), superblock.clone());
        pool::blocking(move || {
            Meta::absent(&paths.meta)?;
            medium::create(&paths.data, superblock.size, space)?;
            Meta::create(&paths.meta, &superblock)
        })
        .await
    }

    /// Makes the meta file for data that is there already, with at least the superblock's size.
    pub async fn adopt(paths: &Paths, superblock: &Superblock) -> Result<(), BackingError> {
        let (paths, superblock) = (paths.clone(), superblock.clone());
        pool::blocking(move || {
            Meta::absent(&paths.meta)?;
            let medium = Medium::open(&paths.data, Duration::ZERO)?;
            medium.has(superblock.size)?;
            medium.sync().map_err(|source| BackingError::io("sync", &paths.data, source))?;
            Meta::create(&paths.meta, &superblock)
        })
        .await
    }

    /// Removes the files of a replica that nobody has open; a block device stays, without its meta file. What is gone
    /// already is no error. The data file is kept with `keep_data`.
    pub async fn remove(paths: &Paths, keep_data: bool) -> Result<(), BackingError> {
        let paths = paths.clone();
        pool::blocking(move || {
            let _unused = match Medium::open(&paths.data, Duration::ZERO) {
                Ok(medium) => Some(medium),
                Err(error) if error.is_not_found() => None,
                Err(error) => return Err(error),
            };
            let is_file = std::fs::metadata(&paths.data).is_ok_and(|found| found.is_file());
            Meta::remove(&paths.meta)?;
            if is_file && !keep_data { medium::remove(&paths.data) } else { Ok(()) }
        })
        .await
    }

    /// Locks and opens a replica's files and reads what they hold (protocol, section 6).
    pub async fn open(paths: &Paths, boot: &BootPlace, limits: Limits) -> Result<Opened, BackingError> {
        let (paths, boot) = (paths.clone(), boot.clone());
        pool::blocking(move || {
            let medium = Medium::open(&paths.data, limits.lock)?;
            let (meta, mut stored) = Meta::open(&paths.meta, limits.lock)?;
            let Superblock { disk, rid, size, .. } = stored.superblock;
            medium.has(size)?;
            let (boot, record) = BootFile::open(&boot, disk, rid)?;
            stored.boot = record;
            Ok(Opened { backing: Backing { pool: Arc::new(Pool::new(medium, meta, size, limits)) }, boot, stored })
        })
        .await
    }

    /// Bytes of the disk.
    pub fn size(&self) -> u64 {
        self.pool.size()
    }

    /// Where the data is.
    pub fn data_path(&self) -> &Path {
        &self.pool.medium.path
    }

    /// Reads a range; a hole is [`Content::Zeroes`].
    pub async fn read(&self, range: Range) -> Result<Content, BackingError> {
        self.pool.check(range)?;
        self.pool.read("read", move |pool| pool.medium.read(range)).await
    }

    /// The digest of a range's content.
    pub async fn digest(&self, range: Range) -> Result<Digest, BackingError> {
        self.pool.check(range)?;
        self.pool.read("read", move |pool| Ok(digest::digest(&pool.medium.read(range)?, range.len))).await
    }

    /// Writes a range. Zeroes are written as a hole, unless the space is reserved. With `fua` it is durable at its end.
    pub async fn write(&self, range: Range, content: Content, fua: bool) -> Result<(), BackingError> {
        self.pool.check(range)?;
        if let Content::Data(data) = &content
            && data.len() as u64 != range.len
        {
            return Err(self.pool.wrong_range(range));
        }
        self.pool
            .change("write", move |pool| {
                match &content {
                    Content::Data(data) => pool.medium.write(range.offset, data)?,
                    Content::Zeroes => pool.medium.zero(range, true)?,
                }
                if fua { pool.medium.sync() } else { Ok(()) }
            })
            .await
    }

    /// Makes a range read as zeroes; with `may_unmap` its space is given back where the medium can do that, unless it is
    /// reserved.
    pub async fn write_zeroes(&self, range: Range, may_unmap: bool, fua: bool) -> Result<(), BackingError> {
        self.pool.check(range)?;
        self.pool
            .change("write zeroes to", move |pool| {
                pool.medium.zero(range, may_unmap)?;
                if fua { pool.medium.sync() } else { Ok(()) }
            })
            .await
    }

    /// Whether zeroes give space back and cost no writes (rule W8): the data is a sparse file that can have holes.
    pub fn punches_holes(&self) -> bool {
        self.pool.medium.punches_holes()
    }

    /// Whether the data is a file, and not a block device.
    pub fn is_file(&self) -> bool {
        self.pool.medium.is_file()
    }

    /// Makes every write that ended before this call durable.
    pub async fn sync(&self) -> Result<(), BackingError> {
        self.pool.change("sync", |pool| pool.medium.sync()).await
    }

    /// The parts of a range that are not holes, ascending. On a block device that is all of it.
    pub async fn allocated(&self, within: Range) -> Result<Vec<Range>, BackingError> {
        self.pool.check(within)?;
        self.pool.read("map", move |pool| pool.medium.allocated(within)).await
    }

    /// Makes room for a disk of `size` bytes, and reserves it if the disk has all of its space; if there is not enough,
    /// nothing changes. The superblock, which says how large the disk is, is for the caller to store afterwards.
    pub async fn grow(&self, size: u64) -> Result<(), BackingError> {
        if size < self.size() {
            return Err(BackingError::Shrink { path: self.pool.medium.path.clone(), from: self.size(), to: size });
        }
        self.pool.medium.can_grow(size)?;
        // Before anything that would fail the backing.
        self.pool.read("reserve space for", move |pool| pool.medium.reserve(size)).await?;
        self.pool
            .change("grow", move |pool| {
                pool.medium.grow(size)?;
                pool.set_size(size);
                Ok(())
            })
            .await
    }

    /// Stores the superblock durably, in the slot that has the older one.
    pub async fn store_superblock(&self, superblock: &Superblock) -> Result<(), BackingError> {
        let superblock = superblock.clone();
        self.pool.change_meta("store the superblock in", move |meta| meta.store_superblock(&superblock)).await
    }

    /// Stores the activity log durably, in the slot that has the older one.
    pub async fn store_activity(&self, activity: Activity) -> Result<(), BackingError> {
        self.pool.change_meta("store the activity log in", move |meta| meta.store_activity(&activity)).await
    }

    /// Stores the bitmaps of the other slots durably; those stored before count until these are whole.
    pub async fn store_marks(&self, marks: Vec<(u8, MarkRecord)>) -> Result<(), BackingError> {
        self.pool.change_meta("store the bitmaps in", move |meta| meta.store_marks(&marks)).await
    }

    /// Waits until no I/O runs or waits. Others may be begun meanwhile: it is for the caller to stop them.
    pub async fn drained(&self) {
        self.pool.drained().await;
    }

    /// Why the backing failed, as soon as it has.
    pub fn failure(&self) -> watch::Receiver<Option<Failure>> {
        self.pool.failure()
    }
}

fn invalid(what: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}
