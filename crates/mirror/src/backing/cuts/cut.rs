//! One cut of a replica: the chunks that have changed since, and their old data. Calls may block unless they say so.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use model::snapshot::Keeps;
use model::{ReplicaId, SnapshotId};
use nbd::buffer::is_zero;
use parking_lot::Mutex;

use super::chunks::{CHUNK, ChunkSet, chunks, clip};
use super::file::{self, Header, MAX_BATCH};
use super::{CutState, Space};
use crate::wire::Range;

/// What writes to the replica consult. It is never locked during I/O.
#[derive(Debug)]
struct Tracked {
    state: CutState,
    keeps: Keeps,
    /// Where data is kept, a chunk is added only once its old data is safe.
    changed: ChunkSet,
    /// The pieces of `changed` that the file lacks.
    unwritten: BTreeSet<u64>,
    /// Chunks that join `changed` when the data is dropped. Until then, a bit there promises old data.
    copied: ChunkSet,
}

#[derive(Debug)]
pub(super) struct Cut {
    pub id: SnapshotId,
    replica: ReplicaId,
    /// The size of the disk at the cut, in bytes.
    pub size: u64,
    path: Mutex<PathBuf>,
    tracked: Mutex<Tracked>,
    /// Held while the files are changed. Counts the batches of the journal.
    writer: Mutex<u64>,
    file: LazyFile,
    /// Temporary old data, in a file without a name: no crash can leave it behind incomplete.
    temporary: LazyFile,
    /// Whether `temporary` was written since its last sync.
    is_unsynced: AtomicBool,
    /// Held by the reader that syncs `temporary`.
    checking: Mutex<()>,
}

impl Cut {
    /// Does not block: the file is created when it is first needed.
    pub fn new(path: PathBuf, replica: ReplicaId, id: SnapshotId, size: u64, keeps: Keeps) -> Self {
        let (changed, unwritten, copied, writer, file, temporary, is_unsynced, checking) = Default::default();
        let tracked = Mutex::new(Tracked { state: CutState::Incomplete, keeps, changed, unwritten, copied });
        Self { id, replica, size, path: path.into(), tracked, writer, file, temporary, is_unsynced, checking }
    }

    /// Opens an existing cut. `unrecorded` are the ranges whose bits a crash may have lost; `None` if they are unknown.
    pub fn load(path: PathBuf, replica: ReplicaId, id: SnapshotId, unrecorded: Option<&[Range]>) -> io::Result<Self> {
        let read = || {
            let file = file::open(&path, false)?;
            let header = Header::read(&file)?.filter(|it| (it.replica, it.id) == (replica, id));
            let Header { size, has_data, .. } =
                header.ok_or_else(|| io::Error::other("it is incomplete or damaged"))?;
            let cut = Self::new(path.clone(), replica, id, size, if has_data { Keeps::Data } else { Keeps::Changes });
            cut.tracked.lock().changed = file::read_bitmap(&file, size)?;
            if has_data {
                cut.insert(file::read_journal(&file, size)?);
            } else {
                let unknown = || io::Error::other("the replica stopped during a resync");
                unrecorded.ok_or_else(unknown)?.iter().for_each(|range| cut.insert(cut.chunks(*range)));
            }
            // An earlier process may have left this in the page cache only.
            cut.write_bitmap(&file)?;
            file.sync_data()?;
            cut.file.set(Some(file));
            cut.tracked.lock().state = CutState::Complete;
            io::Result::Ok(cut)
        };
        read().or_else(|error| {
            let cut = Self::new(path.clone(), replica, id, 0, Keeps::Changes);
            cut.give_up(format!("its file could not be used: {error}")).map(|()| cut)
        })
    }

    /// Does not block.
    pub fn state(&self) -> (CutState, Keeps) {
        let tracked = self.tracked.lock();
        (tracked.state.clone(), tracked.keeps)
    }

    /// Returns the changed chunks around a range. Does not block.
    pub fn changed(&self, around: Range) -> ChunkSet {
        self.tracked.lock().changed.around(around)
    }

    /// Returns the changed chunks that are not in `known`. Does not block.
    pub fn changed_besides(&self, known: &ChunkSet) -> ChunkSet {
        self.tracked.lock().changed.without(known)
    }

    fn path(&self) -> PathBuf {
        self.path.lock().clone()
    }

    /// Continues in a copy of its file. Temporary data stays in its nameless file. No I/O may be in flight.
    pub fn relocate(&self, path: PathBuf, copy: Option<File>) {
        *self.path.lock() = path;
        self.file.set(copy);
    }

    fn chunks(&self, range: Range) -> std::ops::Range<u64> {
        chunks(clip(range, Range::new(0, self.size)))
    }

    fn insert(&self, chunks: impl IntoIterator<Item = u64>) {
        self.tracked.lock().insert(chunks);
    }

    /// Records a write. Where data is kept, returns instead the first and last chunk to be preserved. Does not block.
    pub fn mark(&self, range: Range) -> Option<(u64, u64)> {
        let mut tracked = self.tracked.lock();
        if matches!(tracked.state, CutState::Lost(_)) {
            return None;
        }
        if tracked.keeps == Keeps::Changes {
            tracked.insert(self.chunks(range));
            return None;
        }
        let mut missing = self.chunks(range).filter(|chunk| !tracked.changed.contains(*chunk));
        let first = missing.next()?;
        Some((first, missing.next_back().unwrap_or(first)))
    }

    /// Records that a range was copied to another replica (C10). Does not block.
    pub fn track(&self, range: Range) {
        let mut tracked = self.tracked.lock();
        match tracked.keeps {
            Keeps::Changes => tracked.insert(self.chunks(range)),
            Keeps::Data | Keeps::TemporaryData => tracked.copied.insert_range(range),
        }
    }

    /// Changes the files, and gives the cut up if that fails. An error means that not even this was possible (C3).
    fn change(&self, change: impl FnOnce(&File, &mut u64) -> io::Result<()>) -> io::Result<()> {
        let mut writer = self.writer.lock();
        if matches!(self.state().0, CutState::Lost(_)) {
            return Ok(());
        }
        let file = self.file.get_or_create(|| self.create(&self.path()));
        file.and_then(|file| change(&file, &mut writer)).or_else(|error| {
            let is_full = matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
            self.invalidate(if is_full { super::NO_SPACE.into() } else { format!("its file failed: {error}") })
        })
    }

    /// Creates a file of its full length, so that a short read is always an error.
    pub fn create(&self, path: &std::path::Path) -> io::Result<File> {
        let file = file::open(path, true)?;
        file.set_len(file::data_offset(self.size) + self.size)?;
        Ok(file)
    }

    fn write_bitmap(&self, file: &File) -> io::Result<()> {
        let unwritten = std::mem::take(&mut self.tracked.lock().unwritten);
        for piece in unwritten {
            let bytes = self.tracked.lock().changed.pieces.get(&piece).cloned();
            bytes.map_or(Ok(()), |bytes| file::write_piece(file, piece, &bytes))?;
        }
        Ok(())
    }

    fn write_header(&self, file: &File, has_data: bool) -> io::Result<()> {
        self.write_bitmap(file)?;
        Header { replica: self.replica, id: self.id, size: self.size, has_data }.write(file)
    }

    /// Makes the bitmap durable.
    pub fn sync_bitmap(&self) -> io::Result<()> {
        self.change(|file, _| {
            let is_stored = self.tracked.lock().unwritten.is_empty();
            if is_stored { Ok(()) } else { self.write_bitmap(file).and_then(|()| file.sync_data()) }
        })
    }

    /// Makes the cut valid. The replica's data must have been synced since the cut began.
    pub fn complete(&self) -> io::Result<()> {
        self.change(|file, _| {
            let keeps = self.state().1;
            if keeps != Keeps::Changes {
                Space::of(file)?.check(0)?;
            }
            self.write_header(file, keeps == Keeps::Data)?;
            fsutil::sync_parent(&self.path())?;
            self.tracked.lock().state = CutState::Complete;
            Ok(())
        })
    }

    /// Keeps the old data of the chunks that have not changed yet. Each range begins at a chunk.
    pub fn preserve<'a>(&self, old: impl Iterator<Item = (Range, &'a [u8])>) -> io::Result<()> {
        self.change(|file, batches| {
            let mut wanted = BTreeMap::new();
            for (range, data) in old {
                wanted.extend(self.chunks(range).zip(data.chunks(CHUNK as usize)));
            }
            let keeps = {
                let tracked = self.tracked.lock();
                wanted.retain(|chunk, _| !tracked.changed.contains(*chunk));
                tracked.keeps
            };
            let whole =
                |(chunk, data): (u64, &'a [u8])| (chunk, &data[..file::range_of(chunk, self.size).len as usize]);
            for batch in wanted.into_iter().map(whole).collect::<Vec<_>>().chunks(MAX_BATCH) {
                match keeps {
                    Keeps::Data => {
                        // This sync covers the previous batch's bits, before the next one overwrites its slot.
                        self.write_bitmap(file)?;
                        self.write_chunks(file, batch, false)?;
                        file::write_journal(file, *batches, batch)?;
                        file.sync_data()?;
                        *batches += 1;
                    }
                    Keeps::TemporaryData => {
                        self.write_chunks(&*self.temporary()?, batch, false)?;
                        self.is_unsynced.store(true, Ordering::SeqCst);
                    }
                    Keeps::Changes => {}
                }
                self.insert(batch.iter().map(|(chunk, _)| *chunk));
            }
            Ok(())
        })
    }

    /// Replaces the old data of chunks, in a cut that is not complete yet.
    pub fn replace(&self, chunks: &[(u64, &[u8])]) -> io::Result<()> {
        self.change(|file, _| {
            self.write_chunks(file, chunks, true)?;
            // The guest's next batch would otherwise wait for this data.
            file.sync_data()?;
            self.insert(chunks.iter().map(|(chunk, _)| *chunk));
            Ok(())
        })
    }

    /// Chunks of zeroes stay holes, unless they may `overwrite` data.
    pub fn write_chunks(&self, file: &File, chunks: &[(u64, &[u8])], overwrite: bool) -> io::Result<()> {
        Space::of(file)?.check(chunks.len() as u64 * CHUNK)?;
        let mut stored = chunks.iter().filter(|(_, data)| overwrite || !is_zero(data));
        stored.try_for_each(|(chunk, data)| file.write_all_at(data, file::data_offset(self.size) + chunk * CHUNK))
    }

    fn temporary(&self) -> io::Result<Arc<File>> {
        self.temporary.get_or_create(|| {
            let path = self.path().with_extension(super::TEMPORARY_EXTENSION);
            let file = self.create(&path);
            std::fs::remove_file(&path).and(file)
        })
    }

    /// Reads the old data of a range of changed chunks.
    pub fn read(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        let file = self.temporary.get().or(self.file.get()).ok_or(io::ErrorKind::NotFound)?;
        file.read_exact_at(into, file::data_offset(self.size) + offset)
    }

    /// Gives the cut up if the kernel has failed to write temporary data back, which then reads as zeroes.
    pub fn check_writeback(&self) -> io::Result<()> {
        let Some(file) = self.temporary.get() else { return Ok(()) };
        // Only one sync reports an error, so other readers wait for its result.
        let _checking = self.checking.lock();
        if self.is_unsynced.swap(false, Ordering::SeqCst)
            && let Err(error) = file.sync_data()
        {
            return self.give_up(format!("its file failed: {error}"));
        }
        Ok(())
    }

    /// Frees the old data of a complete cut, and only tracks changes from now on.
    pub fn drop_data(&self) -> io::Result<()> {
        self.change(|file, _| {
            self.write_header(file, false)?;
            let mut tracked = self.tracked.lock();
            tracked.keeps = Keeps::Changes;
            let copied = std::mem::take(&mut tracked.copied).runs(Range::new(0, self.size));
            tracked.insert(copied.into_iter().flat_map(chunks));
            drop(tracked);
            self.truncate(file::data_offset(self.size));
            Ok(())
        })?;
        self.sync_bitmap()
    }

    /// Ends the cut durably. Its empty file remains, so that no other cut can take its ID.
    pub fn give_up(&self, why: String) -> io::Result<()> {
        let _writer = self.writer.lock();
        if matches!(self.state().0, CutState::Lost(_)) { Ok(()) } else { self.invalidate(why) }
    }

    /// Ends the cut, and removes its file.
    pub fn remove(&self) -> io::Result<()> {
        self.give_up("it was removed".into())?;
        super::remove_file(&self.path())
    }

    fn invalidate(&self, why: String) -> io::Result<()> {
        let file = self.file.get_or_create(|| file::open(&self.path(), false));
        if file.and_then(|file| Header::erase(&file)).is_err() {
            super::remove_file(&self.path())?;
        }
        let mut tracked = self.tracked.lock();
        (tracked.state, tracked.changed, tracked.unwritten) =
            (CutState::Lost(why), ChunkSet::default(), BTreeSet::new());
        drop(tracked);
        self.truncate(0);
        Ok(())
    }

    /// Frees space in the background, because that takes long for a large file and the guest may be waiting. If it
    /// fails, the space is freed with the file.
    fn truncate(&self, len: u64) {
        let files = [self.file.get(), self.temporary.get()];
        let truncate = move || files.into_iter().flatten().for_each(|file| drop(file.set_len(len)));
        drop(std::thread::Builder::new().name("replica-free".into()).spawn(truncate));
    }
}

impl Tracked {
    fn insert(&mut self, chunks: impl IntoIterator<Item = u64>) {
        self.unwritten.extend(chunks.into_iter().filter_map(|chunk| self.changed.insert(chunk)));
    }
}

/// A file that is created when it is first needed.
#[derive(Debug, Default)]
struct LazyFile(Mutex<Option<Arc<File>>>);

impl LazyFile {
    fn get(&self) -> Option<Arc<File>> {
        self.0.lock().clone()
    }

    fn set(&self, file: Option<File>) {
        *self.0.lock() = file.map(Arc::new);
    }

    /// The caller must hold the lock `writer`.
    fn get_or_create(&self, create: impl FnOnce() -> io::Result<File>) -> io::Result<Arc<File>> {
        match self.get() {
            Some(file) => Ok(file),
            None => create().map(|file| self.0.lock().insert(Arc::new(file)).clone()),
        }
    }
}
