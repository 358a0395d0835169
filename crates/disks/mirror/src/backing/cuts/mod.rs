//! The cuts of a replica: copy-before-write and change tracking, beneath every write to its data (protocol, section 17).
//!
//! # Invariants
//! - A chunk that is not in a cut's bitmap has the content that it had at the cut (C2). No role, link or epoch matters
//!   for this, so cuts outlive takeovers, migrations and resyncs.
//! - The old data of a user's snapshot, or its end, is durable before the chunk is overwritten (C3).
//! - The bits of a cut without durable data are stored before the activity log stops covering their chunks (C4).
//! - A temporary cut ends with its process, and a read of what it has discarded fails (C14).

mod chunks;
mod copies;
mod cut;
mod file;
mod log;
mod read;
mod reflink;
mod relocation;
mod temporary;
mod tracked;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
pub use chunks::{CHUNK, ChunkSet};
use cut::Cut;
pub use file::Holds;
use log::SnapshotLog;
use model::snapshot::Keeps;
use model::{ReplicaId, SnapshotId};
use parking_lot::Mutex;
pub(super) use relocation::CutCopies;
use tokio::sync::{Notify, RwLock, RwLockReadGuard};
pub use tracked::{Sharing, Tracked};

use super::pool::{InFlightGuard, Pool};
use super::{Backing, BackingError};
use crate::engine::{Activity, Stored};
use crate::wire::{Content, Range};

const EXTENSION: &str = "cut";
const TEMPORARY_EXTENSION: &str = "temporary";
/// After this many copies of consecutive ranges, a user's snapshot copies at least `COPY_AHEAD_BYTES` with each sync.
const SEQUENTIAL_COPIES: u64 = 8;
const COPY_AHEAD_BYTES: u64 = 512 << 10;
/// The reason for giving a cut up when its file system is nearly full.
pub(crate) const NO_SPACE: &str = "the file system of the replicas ran out of space";

/// The state of a cut on one replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CutState {
    /// It is being taken or fetched, and would not survive a restart.
    Incomplete,
    /// It can be read.
    Complete,
    /// It was given up, for this reason.
    Lost(String),
}

/// The content of a range before a write, and the cuts that lacked it when it was read.
#[derive(Debug)]
struct OldData {
    range: Range,
    data: Bytes,
    cuts: Vec<Arc<Cut>>,
}

#[derive(Debug)]
pub(super) struct Cuts {
    /// The meta file, after which the cuts' files are named.
    meta: Mutex<PathBuf>,
    replica: ReplicaId,
    /// Has every cut that has a file.
    all: Mutex<BTreeMap<SnapshotId, Arc<Cut>>>,
    /// Whether `all` is not empty.
    any: AtomicBool,
    /// Shared by the writes in flight.
    writes: RwLock<()>,
    queue: Mutex<Vec<OldData>>,
    /// Held by the write that stores the queue for all.
    turn: tokio::sync::Mutex<()>,
    log: SnapshotLog,
    /// The ranges of the activity log that was last stored, while there are cuts.
    logged: Mutex<Option<Vec<Range>>>,
    /// Held during a removal, or a second one could unlink the file of a new cut with that ID.
    removing: Mutex<()>,
    begun: Notify,
    /// Where the last copy for a user's snapshot ended, and how many in a row began at the end of the one before.
    sequence: Mutex<(u64, u64)>,
    /// See [`Backing::pin_cut`].
    pinned: Mutex<Option<SnapshotId>>,
    /// See [`Backing::protect_cuts`].
    protected: Mutex<Vec<SnapshotId>>,
}

impl Cuts {
    /// Opens the cuts of a replica whose files are locked.
    pub fn open(meta: &Path, stored: &Stored) -> Result<Self, BackingError> {
        let superblock = &stored.superblock;
        let active = if superblock.clean { Vec::new() } else { stored.activity.ranges(superblock.size) };
        // The copies of a resync are not in the activity log.
        let unrecorded = (superblock.clean || superblock.consistent).then_some(active.as_slice());
        let mut all = BTreeMap::new();
        for (id, path) in files(meta)? {
            let failed = |source| BackingError::io("open", &path, source);
            if path.extension().is_some_and(|extension| extension == EXTENSION) {
                all.insert(id, Arc::new(Cut::load(meta, superblock.rid, id, unrecorded).map_err(failed)?));
            } else {
                remove_file(&path).map_err(failed)?;
            }
        }
        let log = SnapshotLog::open(meta, &Vec::from_iter(all.values().cloned()));
        let log = log.map_err(|source| BackingError::io("open the snapshot log beside", meta, source))?;
        let (writes, queue, turn, logged, removing, begun, sequence, pinned, protected) = Default::default();
        let (meta, replica, any) = (Mutex::new(meta.to_owned()), superblock.rid, AtomicBool::new(!all.is_empty()));
        Ok(Self {
            meta,
            replica,
            all: all.into(),
            any,
            writes,
            queue,
            turn,
            log,
            logged,
            removing,
            begun,
            sequence,
            pinned,
            protected,
        })
    }

    /// Removes the cuts of a replica that is not open.
    pub fn remove_all(meta: &Path) -> Result<(), BackingError> {
        files(meta)?
            .iter()
            .try_for_each(|(_, it)| remove_file(it).map_err(|why| BackingError::io("remove", it, why)))?;
        SnapshotLog::remove_all(meta).map_err(|why| BackingError::io("remove the snapshot log beside", meta, why))
    }

    pub fn meta_path(&self) -> PathBuf {
        self.meta.lock().clone()
    }

    pub fn is_any_incomplete(&self) -> bool {
        self.all.lock().values().any(|cut| cut.state().0 == CutState::Incomplete)
    }

    /// Starts a cut now, unless its ID has been used.
    fn begin(&self, id: SnapshotId, size: u64, keeps: Keeps) -> Result<Arc<Cut>, BackingError> {
        let mut all = self.all.lock();
        if all.contains_key(&id) {
            return Err(BackingError::Cut { id, why: "it was taken before".into() });
        }
        let cut = Arc::new(Cut::new(self.meta_path(), self.replica, id, size, keeps));
        if keeps == Keeps::TemporaryData {
            for (other, baseline) in all.iter() {
                let tracked = baseline.tracked.lock();
                if tracked.state == CutState::Complete && tracked.keeps == Keeps::Changes {
                    cut.earlier_changes.lock().insert(*other, tracked.changed.clone());
                }
            }
        }
        all.insert(id, cut.clone());
        self.any.store(true, Ordering::SeqCst);
        self.begun.notify_one();
        Ok(cut)
    }

    fn get(&self, id: SnapshotId) -> Result<Arc<Cut>, BackingError> {
        self.all.lock().get(&id).cloned().ok_or_else(|| BackingError::Cut { id, why: "it has no file".into() })
    }

    fn is_protected(&self, cut: &Cut) -> bool {
        self.protected.lock().contains(&cut.id)
    }

    /// Records a write. Returns the chunks that must be preserved first, and the cuts that need them.
    fn mark(&self, range: Range) -> Option<(Range, Vec<Arc<Cut>>)> {
        let (mut first, mut last, mut cuts) = (u64::MAX, 0, Vec::new());
        for cut in self.all.lock().values() {
            if let Some((from, to)) = cut.mark(range) {
                (first, last) = (first.min(from), last.max(to));
                cuts.push(cut.clone());
            }
        }
        (!cuts.is_empty()).then(|| (Range::new(first * CHUNK, (last + 1 - first) * CHUNK), cuts))
    }

    /// Returns what to copy for these chunks. A sequential writer, like a database's log, will soon need the next too.
    fn extend_copy(&self, chunks: Range) -> Range {
        let mut sequence = self.sequence.lock();
        let count = if sequence.0 == chunks.offset { sequence.1 + 1 } else { 0 };
        let len = if count < SEQUENTIAL_COPIES { chunks.len } else { chunks.len.max(COPY_AHEAD_BYTES) };
        *sequence = (chunks.offset + len, count);
        Range::new(chunks.offset, len)
    }
}

/// Stores old data in the cuts' own files, with one sync for each.
fn store_separately(queue: &[OldData]) -> io::Result<()> {
    let cuts: BTreeMap<_, _> = queue.iter().flat_map(|old| &old.cuts).map(|it| (Arc::as_ptr(it), it)).collect();
    cuts.into_values().try_for_each(|cut| {
        let wanted = queue.iter().filter(|old| old.cuts.iter().any(|other| Arc::ptr_eq(other, cut)));
        cut.preserve(wanted.map(|old| (old.range, old.data.as_ref())))
    })
}

impl Backing {
    /// Prepares a write to the data. The guard must be held until that has completed.
    pub(super) async fn before_write(&self, range: Range) -> Result<RwLockReadGuard<'_, ()>, BackingError> {
        let cuts = &self.pool.cuts;
        let writing = cuts.writes.read().await;
        while cuts.any.load(Ordering::SeqCst)
            && let Some((chunks, lacking)) = self.mark(range).await
        {
            Box::pin(self.preserve(range, chunks, lacking)).await?;
        }
        Ok(writing)
    }

    /// Waits while a move has paused the I/O: the copy of a cut would get a bit without its linked old data (M2).
    async fn mark(&self, range: Range) -> Option<(Range, Vec<Arc<Cut>>)> {
        let _in_flight = InFlightGuard::new(&self.pool).await;
        self.pool.cuts.mark(range)
    }

    async fn preserve(&self, write: Range, chunks: Range, cuts: Vec<Arc<Cut>>) -> Result<(), BackingError> {
        let is_protected = cuts.iter().any(|cut| self.pool.cuts.is_protected(cut));
        // A cut is given up only at half of the reserve, which leaves a margin for concurrent writes.
        if is_protected && self.is_short_of_space().await.unwrap_or(false) {
            return Err(BackingError::NoSpace);
        }
        let (disk, is_lasting) = (Range::new(0, self.size()), |cut: &Arc<Cut>| cut.state().1 == Keeps::Data);
        let needed = chunks::clip(chunks, disk);
        let range =
            if cuts.iter().any(is_lasting) { chunks::clip(self.pool.cuts.extend_copy(chunks), disk) } else { needed };
        // Another write may overwrite a chunk during this read, but only one that the cuts have by then.
        let data = match self.read(range).await {
            Ok(Content::Data(data)) => data,
            Ok(Content::Zeroes) => Bytes::from(vec![0; range.len as usize]),
            // The bad block may lie beyond the write. The caller tries again, which is no longer in sequence.
            Err(BackingError::Io { .. }) if range != needed => return Ok(()),
            Err(BackingError::Io { source, .. }) => {
                let why = format!("the old data could not be read: {source}");
                return self.change_cuts(move |_| cuts.iter().try_for_each(|cut| cut.give_up(why.clone()))).await;
            }
            Err(other) => return Err(other),
        };
        let (cuts, temporary): (Vec<_>, Vec<_>) = cuts.into_iter().partition(is_lasting);
        for cut in temporary {
            self.preserve_temporarily(cut, needed, &data).await?;
        }
        if cuts.is_empty() {
            return Ok(());
        }
        self.pool.cuts.queue.lock().push(OldData { range, data, cuts });
        let _turn = self.pool.cuts.turn.lock().await;
        if self.mark(write).await.is_none() {
            return Ok(());
        }
        let mut queue = std::mem::take(&mut *self.pool.cuts.queue.lock());
        self.append_old_data(&queue).await;
        queue.retain_mut(|OldData { range, cuts, .. }| {
            cuts.retain(|cut| cut.chunks(*range).any(|chunk| cut.tracked.lock().lacks(chunk)));
            !cuts.is_empty()
        });
        if queue.is_empty() { Ok(()) } else { self.change_cuts(move |_| store_separately(&queue)).await }
    }

    /// An error fails the backing, because a cut could neither be kept nor be given up.
    async fn change_cuts(&self, io: impl FnOnce(&Pool) -> io::Result<()> + Send + 'static) -> Result<(), BackingError> {
        self.pool.change("give up a snapshot of", io).await
    }

    /// Stores the bits that would be lost in a crash once the superblock, or `activity`, has been stored (C4).
    pub(super) async fn store_changes(&self, activity: Option<&Activity>) -> Result<(), BackingError> {
        let cuts = &self.pool.cuts;
        if !cuts.any.load(Ordering::SeqCst) {
            *cuts.logged.lock() = None;
            return Ok(());
        }
        if let Some(activity) = activity {
            let new = activity.ranges(self.size());
            let is_kept = |old: &Range| {
                let after = new.partition_point(|range| range.offset <= old.offset);
                new[..after].last().is_some_and(|range| range.end() >= old.end())
            };
            if cuts.logged.lock().replace(new.clone()).is_some_and(|old| old.iter().all(is_kept)) {
                return Ok(());
            }
        }
        // A cut whose bits another task is storing must be waited for too, so this can't skip those without new bits.
        let tracking: Vec<_> =
            cuts.all.lock().values().filter(|cut| cut.tracked.lock().defers_bits()).cloned().collect();
        self.change_cuts(move |_| tracking.iter().try_for_each(|cut| cut.sync_bitmap())).await
    }

    /// Cuts the data as it is during this call, when no write may be in flight. The future makes the cut durable.
    pub fn cut(&self, id: SnapshotId, keeps: Keeps) -> impl Future<Output = Result<(), BackingError>> + use<> {
        let (backing, begun) = (self.clone(), self.pool.cuts.begin(id, self.size(), keeps));
        async move {
            begun?;
            backing.complete_cut(id).await
        }
    }

    /// Begins a cut of the first `size` bytes, between two writes. It is then corrected to equal another replica's.
    pub async fn begin_fetched_cut(&self, id: SnapshotId, size: u64, keeps: Keeps) -> Result<(), BackingError> {
        self.pool.check(Range::new(0, size))?;
        self.remove_cut(id).await?;
        let _no_writes = self.pool.cuts.writes.write().await;
        self.pool.cuts.begin(id, size, keeps).map(drop)
    }

    /// Makes a cut durable.
    pub async fn complete_cut(&self, id: SnapshotId) -> Result<(), BackingError> {
        let cut = self.pool.cuts.get(id)?;
        // An idle replica stores no superblock, so a backup would read data that has gone back (B9).
        self.check_trailer().await?;
        self.sync().await?;
        let completing = cut.clone();
        self.change_cuts(move |_| completing.complete()).await?;
        read::check(&cut, false)
    }

    /// Returns the state of each cut, and what it keeps.
    pub fn cuts(&self) -> BTreeMap<SnapshotId, (CutState, Keeps)> {
        self.pool.cuts.all.lock().iter().map(|(id, cut)| (*id, cut.state())).collect()
    }

    /// Ends all reliance of the cuts on the data, which has gone back and may be older than they are (B9).
    pub async fn detach_cuts_from_data(&self) -> Result<(), BackingError> {
        let all = Vec::from_iter(self.pool.cuts.all.lock().values().cloned());
        self.change_cuts(move |_| all.iter().try_for_each(|cut| cut.detach_from_data())).await
    }

    /// Waits until a cut has been begun since the last such wait.
    pub async fn cut_begun(&self) {
        self.pool.cuts.begun.notified().await;
    }

    /// Frees the old data of a complete cut, which goes on tracking changes.
    pub async fn drop_cut_data(&self, id: SnapshotId) -> Result<(), BackingError> {
        let cut = self.pool.cuts.get(id)?;
        self.change_cuts(move |_| cut.drop_data()).await
    }

    /// Gives a cut up, and frees its space.
    pub async fn give_up_cut(&self, id: SnapshotId, why: String) -> Result<(), BackingError> {
        let cut = self.pool.cuts.get(id)?;
        self.change_cuts(move |_| cut.give_up(why)).await
    }

    /// Removes a cut, if it exists.
    pub async fn remove_cut(&self, id: SnapshotId) -> Result<(), BackingError> {
        let remove = move |Pool { cuts, .. }: &Pool| {
            let _removing = cuts.removing.lock();
            let Ok(cut) = cuts.get(id) else { return Ok(()) };
            cut.remove()?;
            let mut all = cuts.all.lock();
            all.remove(&id);
            cuts.any.store(!all.is_empty(), Ordering::SeqCst);
            Ok(())
        };
        self.pool.read("remove a snapshot of", remove).await
    }

    /// Names the cuts that may be the only intact copy (J10). Writes wait for space instead of giving them up.
    pub fn protect_cuts(&self, ids: Vec<SnapshotId>) {
        *self.pool.cuts.protected.lock() = ids;
    }

    /// Whether the file system of the cuts has less than its reserve free.
    pub async fn is_short_of_space(&self) -> Result<bool, BackingError> {
        Ok(self.spare_space().await?.is_none())
    }

    /// Returns the free bytes beyond that reserve, or `None` if there is less than the reserve.
    pub async fn spare_space(&self) -> Result<Option<u64>, BackingError> {
        let space = |pool: &Pool| Space::of(&std::fs::File::open(pool.cuts.meta_path())?);
        self.pool.read("query the free space beside", space).await.map(|space| space.free.checked_sub(space.reserve))
    }
}

/// Returns the bytes that cuts may still take in a directory of replicas before one is given up.
pub async fn space_for_cuts(dir: PathBuf) -> Result<u64, BackingError> {
    fsutil::blocking(move || {
        let space = std::fs::File::open(&dir).and_then(|dir| Space::of(&dir));
        let space = space.map_err(|source| BackingError::io("query the free space in", &dir, source))?;
        Ok(space.free.saturating_sub(space.reserve))
    })
    .await
}

/// The space of a file system, in bytes.
pub(super) struct Space {
    pub free: u64,
    /// What cuts leave to guests and the Raft log.
    pub reserve: u64,
}

impl Space {
    pub fn of(file: &std::fs::File) -> io::Result<Self> {
        let found = nix::sys::statvfs::fstatvfs(file)?;
        let bytes = |blocks: u64| blocks.saturating_mul(found.fragment_size());
        Ok(Self { free: bytes(found.blocks_available()), reserve: (bytes(found.blocks()) / 20).min(1 << 30) })
    }

    /// Fails if `bytes` would take half of the reserve. Before that, the manager gives cuts up one at a time.
    fn check(&self, bytes: u64) -> io::Result<()> {
        if self.free < bytes + self.reserve / 2 { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }
}

fn path_of(meta: &Path, id: SnapshotId) -> PathBuf {
    meta.with_extension(format!("{id}.{EXTENSION}"))
}

/// Lists the files of a replica's cuts.
fn files(meta: &Path) -> Result<Vec<(SnapshotId, PathBuf)>, BackingError> {
    let found = files_with(meta, &[EXTENSION, TEMPORARY_EXTENSION]);
    let found = found.map_err(|source| BackingError::io("list the files beside", meta, source))?;
    Ok(found.into_iter().map(|(id, path)| (SnapshotId(id), path)).collect())
}

/// Lists the files `REPLICA.KEY.EXTENSION` beside a meta file, with their keys.
fn files_with<Key: FromStr>(meta: &Path, extensions: &[&str]) -> io::Result<Vec<(Key, PathBuf)>> {
    let dir = meta.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let list = || std::fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>();
    let paths = match list() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        other => other?,
    };
    let key_of = |path: &Path| {
        path.extension()?.to_str().filter(|it| extensions.contains(it))?;
        let stem = Path::new(path.file_stem()?);
        stem.extension().filter(|_| stem.file_stem() == meta.file_stem())?.to_str()?.parse().ok()
    };
    Ok(paths.into_iter().filter_map(|path| Some((key_of(&path)?, path))).collect())
}

/// Removes a file durably, if it exists.
pub(super) fn remove_file(path: &Path) -> io::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other.and_then(|()| fsutil::sync_parent(path)),
    }
}
