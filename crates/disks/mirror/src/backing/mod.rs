//! The backing storage of a replica: its data, superblock and bitmaps.
//!
//! - The *data* file or block device is a plain raw image of the disk, starting at offset 0. A *trailer* follows it.
//! - The *meta* file holds the superblock, the activity log and the bitmaps. `docs/internals/disk-format.md` describes
//!   its format.
//! - Each *cut* file holds what a snapshot or a baseline needs: the chunks that have changed since, and their old data.
//! - The *snapshot log* holds old data that several snapshots share.
//! - The *digests*, *zeroes* and *unwritten* files hold what the members last agreed on, for self-repair.
//! - The *boot* file, on a tmpfs, holds the state that survives a daemon restart but not a reboot.
//!
//! The data and meta files use O_DIRECT, so an error always belongs to the request that reports it, never to an earlier
//! cached write. Both stay locked until the last I/O has completed, even if its future was dropped.
//!
//! Aligned reads and writes of the data, and its syncs, use the io_uring of a [`ReplicaThread`]. All other I/O runs on
//! blocking threads.

mod activity;
mod bit_array;
mod boot;
mod boot_bitmap;
mod boot_map;
mod cuts;
mod data;
mod error;
mod kept_digests;
mod layout;
mod marks;
mod meta;
mod polling;
mod pool;
mod relocation;
mod syncs;
mod sys;
mod thin;
mod thread;
mod trailer;
mod uring;
mod write_log;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

pub use boot::{BootFile, BootLocation};
use bytes::Bytes;
pub(crate) use cuts::NO_SPACE;
pub use cuts::{CHUNK, ChunkSet, CutState, Holds, Sharing, Tracked, space_for_cuts};
pub use error::{BackingError, Failure};
use nbd::buffer::{Buffer, is_zero};
pub use relocation::Relocated;
pub use thin::ThinTarget;
pub use thread::ReplicaThread;
use tokio::sync::watch;
pub use trailer::TRAILER_LEN;

use crate::digest;
use crate::engine::{Activity, MarkRecord, Stored, Superblock};
use crate::wire::{Content, Digest, Range};
use cuts::Cuts;
use data::{BackingDevice, Space};
use meta::Meta;
use pool::{InFlightGuard, Pool};
use uring::{Op, Queue};

/// The durable files of a replica.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Paths {
    /// A file or a block device.
    pub data: PathBuf,
    /// A file.
    pub meta: PathBuf,
}

impl Paths {
    /// Returns the paths for a data file whose meta file is `<data>.meta`.
    pub fn beside(data: impl Into<PathBuf>) -> Self {
        let data: PathBuf = data.into();
        Self { meta: with_suffix(&data, ".meta"), data }
    }
}

/// Limits on the use of a backing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of concurrent I/Os on blocking threads.
    pub concurrency: usize,
    /// How long opening waits for the file lock, which a previous process holds until its last I/O completes.
    pub lock_timeout: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self { concurrency: 16, lock_timeout: Duration::from_secs(5) }
    }
}

/// The result of [`Backing::open`].
#[derive(Debug)]
pub struct Opened {
    /// The durable files.
    pub backing: Backing,
    /// The boot-scoped file.
    pub boot: BootFile,
    /// The state read from these files.
    pub stored: Stored,
}

/// The open backing storage of a replica. Clones share it.
///
/// Operations run concurrently and are unordered; the caller must avoid overlapping *writes* (rule W2). A future
/// resolves only when its I/O has completed, however long that takes: timeouts are the engine's job. Dropping a future
/// does not cancel the I/O.
///
/// A failed write or sync fails the backing permanently: no further I/O is started, nothing is retried (rule S7), and
/// [`Backing::failure`] reports the cause. A failed read affects only that request.
#[derive(Clone, Debug)]
pub struct Backing {
    pool: Arc<Pool>,
    ring: Option<Queue>,
}

impl Backing {
    /// Creates a new replica: a sparse data file, then the meta file, atomically. Fails if the data file exists.
    pub async fn create(paths: &Paths, superblock: &Superblock) -> Result<(), BackingError> {
        Self::create_with_space(paths, superblock, Space::Sparse).await
    }

    /// Like [`Self::create`], but preallocates the data file: neither a write nor an accepted resize can run out of
    /// space, which is held until the file is removed. Creates nothing if the space cannot be reserved.
    pub async fn create_reserved(paths: &Paths, superblock: &Superblock) -> Result<(), BackingError> {
        Self::create_with_space(paths, superblock, Space::Reserved).await
    }

    async fn create_with_space(paths: &Paths, superblock: &Superblock, space: Space) -> Result<(), BackingError> {
        let (paths, superblock) = (paths.clone(), superblock.clone());
        fsutil::blocking(move || {
            Meta::check_absent(&paths.meta)?;
            data::create(&paths.data, superblock.size, space)?;
            Meta::create(&paths.meta, &superblock)
        })
        .await
    }

    /// Creates the meta file for existing data, which must be at least as large as the superblock says.
    pub async fn adopt(paths: &Paths, superblock: &Superblock) -> Result<(), BackingError> {
        let (paths, superblock) = (paths.clone(), superblock.clone());
        fsutil::blocking(move || {
            Meta::check_absent(&paths.meta)?;
            let device = BackingDevice::open(&paths.data, Duration::ZERO)?;
            device.check_size(superblock.size)?;
            device.sync().map_err(|source| BackingError::io("sync", &paths.data, source))?;
            Meta::create(&paths.meta, &superblock)
        })
        .await
    }

    /// Removes the files of a replica that is not open. Missing files are ignored. The data is kept if it is a block
    /// device or `keep_data` is set.
    pub async fn remove(paths: &Paths, keep_data: bool) -> Result<(), BackingError> {
        let paths = paths.clone();
        fsutil::blocking(move || {
            let _unused = match BackingDevice::open(&paths.data, Duration::ZERO) {
                Ok(device) => Some(device),
                Err(error) if error.is_not_found() => None,
                Err(error) => return Err(error),
            };
            let is_file = std::fs::metadata(&paths.data).is_ok_and(|found| found.is_file());
            Meta::remove(&paths.meta)?;
            Cuts::remove_all(&paths.meta)?;
            kept_digests::remove(&paths.meta)?;
            if is_file && !keep_data { data::remove(&paths.data) } else { Ok(()) }
        })
        .await
    }

    /// Locks and opens a replica's files and loads their state (protocol, section 6).
    pub async fn open(paths: &Paths, boot: &BootLocation, limits: Limits) -> Result<Opened, BackingError> {
        let (paths, boot) = (paths.clone(), boot.clone());
        fsutil::blocking(move || {
            let device = BackingDevice::open(&paths.data, limits.lock_timeout)?;
            let (mut meta, mut stored) = Meta::open(&paths.meta, limits.lock_timeout)?;
            let Superblock { disk, rid, size, .. } = stored.superblock;
            device.check_size(size)?;
            stored.older_data = meta.anchor.and_then(|anchor| anchor.find_older(&device, rid));
            // The caller has the rewind committed before it stores anything (B2). A new trailer follows.
            meta.anchor.take_if(|_| stored.older_data.is_some());
            let (boot, record) = BootFile::open(&boot, disk, rid)?;
            stored.boot = record;
            stored.unwritten = kept_digests::load_unwritten(&paths.meta, &stored.superblock).unwrap_or_default();
            let cuts = Cuts::open(&paths.meta, &stored)?;
            let pool = Arc::new(Pool::new(device, meta, cuts, size, limits));
            Ok(Opened { backing: Backing { pool, ring: None }, boot, stored })
        })
        .await
    }

    /// Makes the backing use the io_uring of `thread`, if that has one.
    pub fn on(self, thread: &ReplicaThread) -> Self {
        Self { ring: thread.queue.clone(), ..self }
    }

    /// Runs an operation, which transfers `range`, on the ring. Returns `None` if a blocking thread has to do it.
    async fn on_ring(&self, range: Range, op: impl FnOnce() -> Op) -> uring::Outcome {
        let Some(ring) = &self.ring else { return Ok(None) };
        let guard = InFlightGuard::new(&self.pool).await;
        if self.pool.device().is_aligned(range) { ring.run(guard, op()).await } else { Ok(None) }
    }

    /// Returns the disk size in bytes.
    pub fn size(&self) -> u64 {
        self.pool.size()
    }

    /// Reads a range. Zeroes in a file are [`Content::Zeroes`], so that the copy of a hole is a hole.
    pub async fn read(&self, range: Range) -> Result<Content, BackingError> {
        self.pool.check(range)?;
        let read = || Op::Read(range.offset, Buffer::new(range.len as usize));
        let data = if let Some(Op::Read(_, buffer)) = self.on_ring(range, read).await? {
            buffer.freeze()
        } else {
            self.pool.read("read", move |pool| pool.device().read(range)).await?
        };
        Ok(if self.is_file() && is_zero(&data) { Content::Zeroes } else { Content::Data(data) })
    }

    /// Returns the digest of a range's content.
    pub async fn digest(&self, range: Range) -> Result<Digest, BackingError> {
        self.pool.check(range)?;
        // A comparison begins here. It could not tell which replica has the older data.
        if range.offset == 0 {
            self.check_trailer().await?;
        }
        let digest = move |pool: &Pool| {
            let device = pool.device();
            let content = if device.is_hole(range)? { Content::Zeroes } else { Content::Data(device.read(range)?) };
            Ok(digest::digest(&content, range.len))
        };
        self.pool.read("read", digest).await
    }

    /// Returns how many bytes at the beginning of a range are a hole. A block device has none.
    pub async fn hole(&self, range: Range) -> Result<u64, BackingError> {
        self.pool.check(range)?;
        // A comparison may begin here instead.
        if range.offset == 0 {
            self.check_trailer().await?;
        }
        self.pool.read("map", move |pool| pool.device().hole(range)).await
    }

    /// Writes a range, durably if `fua` is set. Zeroes become a hole unless the space is reserved.
    pub async fn write(&self, range: Range, content: Content, fua: bool) -> Result<(), BackingError> {
        self.pool.check(range)?;
        let _writing = self.before_write(range).await?;
        let written = if self.is_rolling_back_shared() {
            Box::pin(self.write_differences(range, content.clone())).await
        } else {
            self.write_content(range, content.clone()).await
        };
        match written {
            Err(BackingError::NoSpace) => Box::pin(self.write_without_sharing(range, content)).await?,
            written => written?,
        }
        if fua { self.sync().await } else { Ok(()) }
    }

    /// Writes without keeping the old data for cuts.
    async fn write_content(&self, range: Range, content: Content) -> Result<(), BackingError> {
        match content {
            Content::Data(data) if data.len() as u64 != range.len => Err(self.pool.wrong_range(range)),
            Content::Data(data) => self.write_data(range, data).await,
            Content::Zeroes => self.pool.write(move |device| device.zero(range, true)).await,
        }
    }

    async fn write_data(&self, range: Range, data: Bytes) -> Result<(), BackingError> {
        let write = || Op::Write(range.offset, data::aligned_copy(&data).unwrap_or_else(|| data.clone()));
        if self.on_ring(range, write).await?.is_some() {
            return Ok(());
        }
        self.pool.write(move |device| device.write(range.offset, &data)).await
    }

    /// Makes a range read as zeroes. With `may_unmap` it is deallocated, if the device supports that and the space is
    /// not reserved.
    pub async fn write_zeroes(&self, range: Range, may_unmap: bool, fua: bool) -> Result<(), BackingError> {
        self.pool.check(range)?;
        let _writing = self.before_write(range).await?;
        self.pool.change("write zeroes to", move |pool| pool.device().zero(range, may_unmap)).await?;
        if fua { self.sync().await } else { Ok(()) }
    }

    /// Whether zeroing deallocates space instead of writing (rule W8), as in a sparse file that supports holes.
    pub fn punches_holes(&self) -> bool {
        self.pool.device().punches_holes()
    }

    /// Whether the data is a regular file rather than a block device.
    pub fn is_file(&self) -> bool {
        self.pool.device().is_file
    }

    /// Makes every write that completed before this call durable.
    pub async fn sync(&self) -> Result<(), BackingError> {
        let sync = async {
            match self.on_ring(Range::new(0, 0), || Op::Sync).await? {
                Some(_) => Ok(()),
                None => self.pool.change("sync", |pool| pool.device().sync()).await,
            }
        };
        self.pool.syncs.run(sync).await
    }

    /// Returns the allocated parts of a range in ascending order. On a block device that is the whole range.
    pub async fn allocated(&self, within: Range) -> Result<Vec<Range>, BackingError> {
        self.pool.check(within)?;
        self.pool.read("map", move |pool| pool.device().allocated(within)).await
    }

    /// Grows the data to `size` bytes, reserving the space if the disk is preallocated. If there is not enough space,
    /// nothing changes. The caller must then store a superblock with the new size.
    pub async fn grow(&self, size: u64) -> Result<(), BackingError> {
        if size < self.size() {
            return Err(BackingError::Shrink { path: self.pool.device().path.clone(), from: self.size(), to: size });
        }
        self.pool.device().can_grow(size)?;
        // Reserve first, in a way that does not fail the backing if space runs out.
        let reserve = move |pool: &Pool| {
            let _trailer = pool.trailer.lock.lock();
            pool.device().reserve(size)
        };
        self.pool.read("reserve space for", reserve).await?;
        let grow = move |pool: &Pool| {
            let _trailer = pool.trailer.lock.lock();
            let has_space = pool.clear_trailer_below(size)?;
            if has_space {
                pool.device().grow(size)?;
                pool.set_size(size);
            }
            Ok(has_space)
        };
        if self.pool.change("grow", grow).await? { Ok(()) } else { Err(BackingError::NoSpace) }
    }

    /// Stores the superblock durably, overwriting the older slot.
    pub async fn store_superblock(&self, superblock: &Superblock) -> Result<(), BackingError> {
        self.store_changes(None).await?;
        self.update_trailer(superblock).await?;
        let superblock = superblock.clone();
        self.pool.change_meta("store the superblock in", move |meta| meta.store_superblock(&superblock)).await
    }

    /// Stores the activity log durably, overwriting the older slot.
    pub async fn store_activity(&self, activity: Activity) -> Result<(), BackingError> {
        self.store_changes(Some(&activity)).await?;
        self.pool.change_meta("store the activity log in", move |meta| meta.store_activity(&activity)).await
    }

    /// Stores the peers' bitmaps durably. The previous bitmaps stay valid until the new ones are complete.
    pub async fn store_marks(&self, marks: Vec<(u8, MarkRecord)>) -> Result<(), BackingError> {
        let is_stored = self.pool.change_meta("store the bitmaps in", move |meta| meta.store_marks(&marks)).await?;
        if is_stored { Ok(()) } else { Err(BackingError::NoSpace) }
    }

    /// Waits until no I/O is running or queued. The caller must stop submitting new I/O.
    pub async fn drained(&self) {
        self.pool.drained().await;
    }

    /// Returns a channel that reports the cause as soon as the backing fails.
    pub fn failure(&self) -> watch::Receiver<Option<Failure>> {
        self.pool.failure()
    }
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

fn invalid(what: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}
