//! Copies the cuts of a replica that is being moved. Every call here may block.
//!
//! A complete cut only gains chunks, and never changes their old data. So a copy lacks exactly the chunks that are not in
//! its own bitmap.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use model::SnapshotId;
use model::snapshot::Keeps;

use super::chunks::{CHUNK, ChunkSet, chunks};
use super::cut::Cut;
use super::file::{self, Header, Holds};
use super::{CutState, Cuts, Space, path_of, remove_file};
use crate::wire::Range;

/// The copies of a replica's cuts.
#[derive(Debug)]
pub(in crate::backing) struct CutCopies {
    /// The new meta file, after which they are named.
    meta: PathBuf,
    all: BTreeMap<SnapshotId, CutCopy>,
}

#[derive(Debug)]
struct CutCopy {
    source: Arc<Cut>,
    /// The source's state when the copy began. After a change it begins again.
    state: (CutState, Keeps),
    file: File,
    copied: ChunkSet,
}

impl CutCopies {
    pub fn new(meta: &Path) -> Self {
        Self { meta: meta.to_owned(), all: BTreeMap::new() }
    }

    /// Copies what is new, durably, for as long as `has_time`. Returns the bytes that are left, which are never 0 while
    /// a cut is incomplete.
    pub fn catch_up(&mut self, cuts: &Cuts, has_time: &dyn Fn() -> bool) -> io::Result<u64> {
        let sources = cuts.all.lock().clone();
        let is_current = |copy: &CutCopy| {
            sources.get(&copy.source.id).is_some_and(|cut| Arc::ptr_eq(cut, &copy.source) && cut.state() == copy.state)
        };
        let outdated = Vec::from_iter(self.all.values().filter(|copy| !is_current(copy)).map(|copy| copy.source.id));
        for id in outdated {
            self.all.remove(&id);
            remove_file(&path_of(&self.meta, id))?;
        }
        let mut left = 0;
        for (id, source) in sources {
            let state = source.state();
            if state.0 == CutState::Incomplete {
                left += CHUNK;
                continue;
            }
            let copy = match self.all.entry(id) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => entry.insert(CutCopy::create(cuts, source, state, &path_of(&self.meta, id))?),
            };
            // It may have been deleted to make space.
            std::fs::metadata(path_of(&self.meta, id))?;
            left += match copy.catch_up(has_time) {
                // The source has freed its data meanwhile.
                _ if copy.source.state() != copy.state => CHUNK,
                result => result?,
            };
        }
        Ok(left)
    }

    /// Makes the cuts use their copies. No I/O may have run since [`Self::catch_up`] began and left nothing, so a cut
    /// without a copy has no file yet.
    pub fn adopt(mut self, cuts: &Cuts) {
        let all = cuts.all.lock();
        for (id, cut) in all.iter() {
            cut.relocate(self.meta.clone(), self.all.remove(id).map(|copy| copy.file));
        }
        *cuts.meta.lock() = self.meta;
        cuts.log.abandon();
    }
}

impl CutCopy {
    /// The header can come first, because nothing opens the copy before the move is committed.
    fn create(cuts: &Cuts, source: Arc<Cut>, state: (CutState, Keeps), path: &Path) -> io::Result<Self> {
        let file = source.create(path)?;
        if state.0 == CutState::Complete {
            let holds = Holds::of(state.1);
            Header { replica: cuts.replica, id: source.id, size: source.size, holds, checkpoint: None }.write(&file)?;
        }
        Ok(Self { source, state, file, copied: ChunkSet::default() })
    }

    fn catch_up(&mut self, has_time: &dyn Fn() -> bool) -> io::Result<u64> {
        let (mut missing, has_data) = (self.source.changed_besides(&self.copied), self.state.1 == Keeps::Data);
        let mut is_written = false;
        while (!has_data || has_time())
            && let Some(piece) = missing.pop_piece()
        {
            if has_data {
                self.copy_data(&piece)?;
            }
            self.copied.add(&piece);
            for number in piece.pieces.keys() {
                file::write_piece(&self.file, *number, &self.copied.pieces[number])?;
            }
            is_written = true;
        }
        if is_written {
            self.file.sync_data()?;
        }
        if self.state.0 == CutState::Complete && self.state.1 != Keeps::Changes {
            self.check_space(0)?;
        }
        Ok(missing.count() * CHUNK)
    }

    /// Fails if `bytes` would reach into the reserve, for which snapshots in the new pool are given up.
    fn check_space(&self, bytes: u64) -> io::Result<()> {
        let space = Space::of(&self.file)?;
        space.check(bytes + space.reserve / 2)
    }

    fn copy_data(&self, piece: &ChunkSet) -> io::Result<()> {
        self.check_space(piece.count() * CHUNK)?;
        for run in piece.runs(Range::new(0, self.source.size)).into_iter().flat_map(|run| run.pieces(1 << 20)) {
            let mut data = vec![0; run.len as usize];
            self.source.read(run.offset, &mut data)?;
            let chunks = Vec::from_iter(chunks(run).zip(data.chunks(CHUNK as usize)));
            self.source.write_chunks(&self.file, &chunks, false)?;
        }
        Ok(())
    }
}
