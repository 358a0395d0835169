//! One cut of a replica: the chunks that have changed since, and their old data. Calls may block unless they say so.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use model::snapshot::Keeps;
use model::{ReplicaId, SnapshotId};
use nbd::buffer::is_zero;
use parking_lot::Mutex;

use super::chunks::{CHUNK, ChunkSet, chunks, clip};
use super::file::{self, Header, Holds, MAX_BATCH};
use super::log::{Index, index_range};
use super::temporary::Temporary;
use super::{CutState, Sharing, Space, Tracked};
use crate::wire::Range;

#[derive(Debug)]
pub(super) struct Cut {
    pub id: SnapshotId,
    replica: ReplicaId,
    /// The size of the disk at the cut, in bytes.
    pub size: u64,
    /// The replica's meta file, after which the cut's files are named.
    meta: Mutex<PathBuf>,
    /// What writes to the replica consult. It is never locked during I/O.
    pub tracked: Mutex<Tracked>,
    /// Set while the cut uses the snapshot log. It is locked before `tracked`, and never during I/O.
    pub index: Mutex<Option<Index>>,
    /// Held while the files are changed. Counts the batches of the journal.
    writer: Mutex<u64>,
    file: LazyFile,
    pub temporary: Temporary,
    /// For a temporary cut: the bitmap that each baseline had at its instant (C7).
    pub earlier_changes: Mutex<BTreeMap<SnapshotId, ChunkSet>>,
}

impl Cut {
    /// Does not block: the file is created when it is first needed.
    pub fn new(meta: PathBuf, replica: ReplicaId, id: SnapshotId, size: u64, keeps: Keeps) -> Self {
        let (index, writer, file, temporary, earlier_changes) = Default::default();
        let tracked = Mutex::new(Tracked::new(size, keeps));
        Self { id, replica, size, meta: meta.into(), tracked, index, writer, file, temporary, earlier_changes }
    }

    /// Opens an existing cut. `unrecorded` are the ranges whose bits a crash may have lost; `None` if they are unknown.
    pub fn load(meta: &Path, replica: ReplicaId, id: SnapshotId, unrecorded: Option<&[Range]>) -> io::Result<Self> {
        let read = || {
            let file = file::open(&super::path_of(meta, id), false)?;
            let header = Header::read(&file)?.filter(|it| (it.replica, it.id) == (replica, id));
            let Header { size, holds, checkpoint, .. } =
                header.ok_or_else(|| io::Error::other("it is incomplete or damaged"))?;
            let cut = Self::new(meta.to_owned(), replica, id, size, holds.keeps());
            if checkpoint.is_some() && file.metadata()?.len() < index_range(size).end() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            *cut.index.lock() = checkpoint.map(Index::new);
            cut.tracked.lock().changed = file::read_bitmap(&file, size)?;
            if holds != Holds::Nothing {
                cut.insert(file::read_journal(&file, size)?);
            }
            if !cut.tracked.lock().recover(holds, unrecorded) {
                return Err(io::Error::other("the replica stopped during a resync"));
            }
            // An earlier process may have left this in the page cache only.
            cut.write_bitmap(&file)?;
            file.sync_data()?;
            cut.file.set(Some(file));
            cut.tracked.lock().state = CutState::Complete;
            io::Result::Ok(cut)
        };
        read().or_else(|error| {
            let cut = Self::new(meta.to_owned(), replica, id, 0, Keeps::Changes);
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

    pub fn meta_path(&self) -> PathBuf {
        self.meta.lock().clone()
    }

    pub fn path(&self) -> PathBuf {
        super::path_of(&self.meta_path(), self.id)
    }

    /// Continues in a copy of its file, which has all its old data. Temporary data stays in its nameless file. No I/O
    /// may be in flight.
    pub fn relocate(&self, meta: PathBuf, copy: Option<File>) {
        *self.meta.lock() = meta;
        *self.index.lock() = None;
        self.file.set(copy);
        self.tracked.lock().sharing = Sharing::Until(0);
    }

    pub fn chunks(&self, range: Range) -> std::ops::Range<u64> {
        chunks(clip(range, Range::new(0, self.size)))
    }

    fn insert(&self, chunks: impl IntoIterator<Item = u64>) {
        self.tracked.lock().insert(chunks);
    }

    /// See [`Tracked::mark`]. Does not block.
    pub fn mark(&self, range: Range) -> Option<(u64, u64)> {
        self.tracked.lock().mark(range)
    }

    /// Records that a range was copied to another replica (C10). Does not block.
    pub fn track(&self, range: Range) {
        let mut tracked = self.tracked.lock();
        match tracked.keeps {
            Keeps::Changes => tracked.insert_range(range),
            Keeps::Data | Keeps::TemporaryData => tracked.copied.insert_range(range),
        }
    }

    /// Changes the files, and gives the cut up if that fails. An error means that not even this was possible (C3).
    pub fn change(&self, change: impl FnOnce(&File, &mut u64) -> io::Result<()>) -> io::Result<()> {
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
    pub fn create(&self, path: &Path) -> io::Result<File> {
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

    pub fn write_header(&self, file: &File, holds: Holds) -> io::Result<()> {
        self.write_header_with(file, holds, self.checkpoint().filter(|_| holds != Holds::Nothing))
    }

    pub fn write_header_with(&self, file: &File, holds: Holds, checkpoint: Option<u64>) -> io::Result<()> {
        self.write_bitmap(file)?;
        Header { replica: self.replica, id: self.id, size: self.size, holds, checkpoint }.write(file)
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
            if self.state().1 != Keeps::Changes {
                Space::of(file)?.check(0)?;
            }
            let holds = self.tracked.lock().holds_at_completion();
            self.write_header(file, holds)?;
            fsutil::sync_parent(&self.path())?;
            self.tracked.lock().state = CutState::Complete;
            Ok(())
        })
    }

    /// Durably keeps the old data of the chunks that a user's snapshot lacks, in its own file. Each range begins at a chunk.
    pub fn preserve<'a>(&self, old: impl Iterator<Item = (Range, &'a [u8])>) -> io::Result<()> {
        self.change(|file, batches| {
            let mut wanted = BTreeMap::new();
            for (range, data) in old {
                wanted.extend(self.chunks(range).zip(data.chunks(CHUNK as usize)));
            }
            wanted.retain(|chunk, _| self.tracked.lock().lacks(*chunk));
            let whole =
                |(chunk, data): (u64, &'a [u8])| (chunk, &data[..file::range_of(chunk, self.size).len as usize]);
            for batch in wanted.into_iter().map(whole).collect::<Vec<_>>().chunks(MAX_BATCH) {
                // This sync covers the previous batch's bits, before the next one overwrites its slot.
                self.write_bitmap(file)?;
                self.write_chunks(file, batch, false)?;
                file::write_journal(file, *batches, batch)?;
                file.sync_data()?;
                *batches += 1;
                self.insert(batch.iter().map(|(chunk, _)| *chunk));
            }
            Ok(())
        })
    }

    /// Replaces the old data of chunks, in a cut that is not complete yet.
    pub fn replace(&self, chunks: &[(u64, &[u8])]) -> io::Result<()> {
        self.change(|file, _| {
            // A fetched cut shares no old data, so it may not fit where the holder's does. It must stop well above the
            // reserve, at which the replicas of other disks give their snapshots up (C3).
            let space = Space::of(file)?;
            space.check(chunks.len() as u64 * CHUNK + space.reserve)?;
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

    /// Reads the old data of a range of changed chunks.
    pub fn read(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        if self.state().1 == Keeps::TemporaryData {
            return self.temporary.read(self.size, offset, into);
        }
        let file = self.file.get().ok_or(io::ErrorKind::NotFound)?;
        self.read_places(&file, offset, into)
    }

    /// Returns the file with the old data of a user's snapshot. Does not block.
    pub fn durable_file(&self) -> Option<Arc<File>> {
        self.file.get().filter(|_| self.state().1 == Keeps::Data)
    }

    /// Frees the old data of a complete cut, and only tracks changes from now on.
    pub fn drop_data(&self) -> io::Result<()> {
        self.change(|file, _| {
            self.write_header(file, Holds::Nothing)?;
            let mut tracked = self.tracked.lock();
            (tracked.keeps, tracked.sharing) = (Keeps::Changes, Sharing::Until(0));
            tracked.released = ChunkSet::default();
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

    /// Ends the cut for lack of space, and waits until its file shares no block.
    pub fn give_up_space(&self) -> io::Result<()> {
        self.give_up(super::NO_SPACE.into())?;
        if let Some(file) = self.file.get() {
            // If this fails, the write goes on waiting for space.
            drop(file.set_len(0));
        }
        Ok(())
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
        *self.index.lock() = None;
        self.temporary.buffered.lock().clear();
        self.earlier_changes.lock().clear();
        let files = [self.file.get().map(|file| (file, len)), self.temporary.file.get().map(|file| (file, 0))];
        let truncate = move || files.into_iter().flatten().for_each(|(file, len)| drop(file.set_len(len)));
        drop(std::thread::Builder::new().name("replica-free".into()).spawn(truncate));
    }
}

/// A file that is created when it is first needed.
#[derive(Debug, Default)]
pub(super) struct LazyFile(Mutex<Option<Arc<File>>>);

impl LazyFile {
    pub fn get(&self) -> Option<Arc<File>> {
        self.0.lock().clone()
    }

    fn set(&self, file: Option<File>) {
        *self.0.lock() = file.map(Arc::new);
    }

    /// The caller must hold the lock `writer`.
    pub fn get_or_create(&self, create: impl FnOnce() -> io::Result<File>) -> io::Result<Arc<File>> {
        match self.get() {
            Some(file) => Ok(file),
            None => create().map(|file| self.0.lock().insert(Arc::new(file)).clone()),
        }
    }
}
