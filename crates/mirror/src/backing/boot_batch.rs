//! Merges the boot-scoped file's frequent updates, so that a batch of requests costs one or two system calls.
//!
//! The file passes only through states that it would also have had without merging, except that the applied sequence
//! number may lag: merged window cells lie in one page, whose update is atomic, and any other change writes them first.

use std::ops::Range;

use super::boot::{BootFile, CELL, window_cell_content};
use super::error::BackingError;
use crate::engine::BootChange;

const PAGE: usize = 4096;

/// A boot-scoped file whose window cells and applied sequence number are written by [`Self::flush`].
#[derive(Debug)]
pub struct BootBatch {
    file: BootFile,
    /// The window's pages, up to the last one that was used.
    window: Vec<u8>,
    /// The part of `window` that the file lacks.
    unwritten: Option<Range<usize>>,
    applied: Option<BootChange>,
}

impl BootBatch {
    /// Takes over a file.
    pub fn new(file: BootFile) -> Self {
        Self { file, window: Vec::new(), unwritten: None, applied: None }
    }

    /// Applies a change. It survives a crash of the process once [`Self::flush`] has returned.
    pub fn change(&mut self, change: BootChange) -> Result<(), BackingError> {
        match change {
            BootChange::Applied(..) => self.applied = Some(change),
            BootChange::Window(index, entry) => self.set_cell(index as usize * CELL, &window_cell_content(entry))?,
            _ => self.flush()?.change(&change)?,
        }
        Ok(())
    }

    /// Writes all changes, and returns the file.
    pub fn flush(&mut self) -> Result<&BootFile, BackingError> {
        self.flush_window()?;
        self.applied.take().map_or(Ok(()), |applied| self.file.change(&applied))?;
        Ok(&self.file)
    }

    fn flush_window(&mut self) -> Result<(), BackingError> {
        self.unwritten.take().map_or(Ok(()), |range| self.file.write_window(range.start, &self.window[range]))
    }

    fn set_cell(&mut self, at: usize, cell: &[u8; CELL]) -> Result<(), BackingError> {
        if self.unwritten.as_ref().is_some_and(|range| range.start / PAGE != at / PAGE) {
            self.flush_window()?;
        }
        let known = self.window.len();
        if at >= known {
            self.window.resize((at + CELL).next_multiple_of(PAGE), 0);
            self.file.read_window(known, &mut self.window[known..])?;
        }
        self.window[at..at + CELL].copy_from_slice(cell);
        let before = self.unwritten.take().unwrap_or(at..at);
        self.unwritten = Some(before.start.min(at)..before.end.max(at + CELL));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use model::{DiskId, ReplicaId, Uuid};

    use super::*;
    use crate::backing::BootLocation;
    use crate::engine::{BootRecord, Session, WindowEntry};

    fn entry(index: u32) -> BootChange {
        let range = crate::wire::Range::new(u64::from(index) << 12, 512);
        BootChange::Window(index, Some(WindowEntry { session: Session::default(), seq: index.into(), range }))
    }

    #[test]
    fn the_file_always_holds_a_prefix_of_the_changes() {
        let directory = tempfile::tempdir().unwrap();
        let location = BootLocation { directory: directory.path().into(), boot: Uuid::from_u128(1) };
        let (disk, rid) = (DiskId(Uuid::from_u128(2)), ReplicaId(Uuid::from_u128(3)));
        let file = BootFile::open(&location, disk, rid).unwrap().0;
        let mut states = vec![BootRecord::default()];
        // A cell of an earlier process, between two that are merged.
        file.change(&entry(1)).unwrap();
        states[0].change(&entry(1));
        let mut batch = BootBatch::new(file);
        let clear = |index| BootChange::Window(index, None);
        let changes = [entry(0), entry(2), entry(70), clear(0), entry(3), BootChange::Valid(true), clear(70)];
        let mut written = Vec::new();
        for change in changes {
            let mut next = states.last().unwrap().clone();
            next.change(&change);
            states.push(next);
            batch.change(change).unwrap();
            written.push(states.iter().position(|state| location.read(disk, rid).as_ref() == Some(state)).unwrap());
        }
        assert_eq!(written, [0, 0, 2, 3, 3, 6, 6]);
        batch.flush().unwrap();
        assert_eq!(location.read(disk, rid), states.pop());
    }
}
