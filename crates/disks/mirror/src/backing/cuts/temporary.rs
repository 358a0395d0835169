//! The old data of a temporary cut: first in memory, then in a file without a name that is never synced (C14).
//!
//! No other process can open that file, so no crash leaves anything that could be taken for the cut's data. The kernel
//! may fail to write it back and then return zeroes, so each chunk has a checksum, in a table after the data.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use model::SnapshotId;
use model::snapshot::Keeps;
use nbd::buffer::is_zero;
use parking_lot::Mutex;

use super::chunks::{CHUNK, chunks, clip};
use super::cut::{Cut, LazyFile};
use super::{Space, file};
use crate::backing::{Backing, BackingError, sys};
use crate::wire::Range;

/// The number of chunks in memory at which they are written in the background, and at which writes wait for that. A
/// batch is small because its thread may take the CPU from the replica's: 64 chunks kept it for over a millisecond.
const BATCH: usize = 8;
const MAX_BUFFERED: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct Temporary {
    /// A chunk leaves only when it is in the file, or is no longer needed.
    pub buffered: Mutex<BTreeMap<u64, Bytes>>,
    pub file: LazyFile,
    is_writing: AtomicBool,
    /// The ranges that were released here, and that the other holders have yet to learn.
    unsent: Mutex<Vec<Range>>,
}

fn checksum_offset(chunk: u64, size: u64) -> u64 {
    size + 4 * chunk
}

impl Temporary {
    /// Moves the chunks from memory to the file. The caller holds the cut's lock `writer`.
    fn write_out(&self, beside: &Path, size: u64) -> io::Result<()> {
        let batch = self.buffered.lock().clone();
        if batch.is_empty() {
            return Ok(());
        }
        let file = self.file.get_or_create(|| {
            let path = beside.with_extension(super::TEMPORARY_EXTENSION);
            let file = file::open(&path, true)?;
            std::fs::remove_file(&path).map(|()| file)
        })?;
        Space::of(&file)?.check(batch.len() as u64 * CHUNK)?;
        for (chunk, data) in batch {
            if !is_zero(&data) {
                file.write_all_at(&data, chunk * CHUNK)?;
            }
            file.write_all_at(&crc32c::crc32c(&data).to_le_bytes(), checksum_offset(chunk, size))?;
            self.buffered.lock().remove(&chunk);
        }
        Ok(())
    }

    /// Reads the old data of a range of changed chunks.
    pub fn read(&self, size: u64, offset: u64, into: &mut [u8]) -> io::Result<()> {
        let range = Range::new(offset, into.len() as u64);
        for chunk in chunks(range) {
            let buffered = self.buffered.lock().get(&chunk).cloned();
            let data = buffered.map_or_else(|| self.read_stored(chunk, size), Ok)?;
            let part = clip(file::range_of(chunk, size), range);
            let wanted = &data[(part.offset % CHUNK) as usize..][..part.len as usize];
            into[(part.offset - offset) as usize..][..wanted.len()].copy_from_slice(wanted);
        }
        Ok(())
    }

    fn read_stored(&self, chunk: u64, size: u64) -> io::Result<Bytes> {
        let (mut data, mut checksum) = (vec![0; file::range_of(chunk, size).len as usize], [0; 4]);
        let file = self.file.get().ok_or(io::ErrorKind::NotFound)?;
        file.read_exact_at(&mut data, chunk * CHUNK)?;
        file.read_exact_at(&mut checksum, checksum_offset(chunk, size))?;
        if crc32c::crc32c(&data).to_le_bytes() != checksum {
            return Err(io::Error::other("the storage has lost or damaged its old data"));
        }
        Ok(data.into())
    }
}

impl Cut {
    /// Keeps old data in memory, and returns the number of chunks there. The range begins at a chunk. Does not block.
    fn buffer(&self, range: Range, data: &[u8]) -> usize {
        let (mut tracked, mut buffered) = (self.tracked.lock(), self.temporary.buffered.lock());
        for (chunk, data) in self.chunks(range).zip(data.chunks(CHUNK as usize)) {
            if tracked.lacks(chunk) {
                // A slice would keep the whole buffer of a large write alive.
                buffered.insert(chunk, Bytes::copy_from_slice(&data[..file::range_of(chunk, self.size).len as usize]));
                tracked.insert([chunk]);
            }
        }
        buffered.len()
    }

    fn write_out(&self) -> io::Result<()> {
        let result = self.change(|_, _| self.temporary.write_out(&self.path(), self.size));
        self.temporary.is_writing.store(false, Ordering::SeqCst);
        result
    }
}

impl Backing {
    /// Gives a temporary cut the old data of a range. Waits for another thread only if the file has fallen behind.
    pub(super) async fn preserve_temporarily(
        &self,
        cut: Arc<Cut>,
        range: Range,
        data: &[u8],
    ) -> Result<(), BackingError> {
        let buffered = cut.buffer(range, data);
        if buffered >= MAX_BUFFERED {
            return self.change_cuts(move |_| cut.write_out()).await;
        }
        if buffered >= BATCH && !cut.temporary.is_writing.swap(true, Ordering::SeqCst) {
            let backing = self.clone();
            // An error has failed the backing, which the next I/O reports.
            tokio::spawn(async move { drop(backing.change_cuts(move |_| cut.write_out()).await) });
        }
        Ok(())
    }

    /// Lets a temporary cut do without the whole chunks in a range, and frees the old data that it has of them.
    pub async fn release_cut(&self, id: SnapshotId, range: Range) -> Result<(), BackingError> {
        let cut = self.pool.cuts.get(id)?;
        let Some(range) = cut.tracked.lock().release(range) else { return Ok(()) };
        cut.temporary.buffered.lock().retain(|chunk, _| !chunks(range).contains(chunk));
        if let Some(file) = cut.temporary.file.get()
            && !cut.changed(range).runs(range).is_empty()
        {
            // If this fails, the space is freed with the file.
            drop(self.pool.read("free a snapshot of", move |_| sys::punch(&file, range)).await);
        }
        Ok(())
    }

    /// Like [`Self::release_cut`], and lists the range for [`Self::take_releases`].
    pub(crate) async fn release_cut_everywhere(&self, id: SnapshotId, range: Range) -> Result<(), BackingError> {
        let cut = self.pool.cuts.get(id)?;
        if cut.state().1 == Keeps::TemporaryData {
            cut.temporary.unsent.lock().push(range);
        }
        self.release_cut(id, range).await
    }

    /// Returns the ranges that a reader on this node has released since the last call.
    pub(crate) fn take_releases(&self, id: SnapshotId) -> Vec<Range> {
        self.pool.cuts.get(id).map(|cut| std::mem::take(&mut *cut.temporary.unsent.lock())).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_that_was_not_written_back_is_an_error() {
        let (directory, temporary, size) = (tempfile::tempdir().unwrap(), Temporary::default(), 2 * CHUNK);
        temporary
            .buffered
            .lock()
            .extend([(0, 0), (1, 7)].map(|(chunk, byte)| (chunk, Bytes::from(vec![byte; CHUNK as usize]))));
        temporary.write_out(&directory.path().join("a.cut"), size).unwrap();
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0, "a crash could leave the file");
        let mut read = [1; 4];
        temporary.read(size, CHUNK - 2, &mut read).unwrap();
        assert_eq!(read, [0, 0, 7, 7]);
        // First the data is lost, and then its checksum too.
        for offset in [CHUNK, size] {
            temporary.file.get().unwrap().write_all_at(&[0; CHUNK as usize], offset).unwrap();
            temporary.read(size, CHUNK, &mut read).unwrap_err();
        }
    }
}
