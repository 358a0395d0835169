//! The undo log of a file's unsynced writes, all or some of which a power failure discards.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use nix::errno::Errno;
use nix::unistd::{Whence, lseek};

/// The granularity of the undo log, and the largest sector size.
pub(super) const PAGE_SIZE: usize = 4096;

/// The last synced state of the parts of a file that have changed since.
#[derive(Debug, Default)]
pub(super) struct Unsynced {
    /// The length at the last sync, or `None` if nothing has changed.
    len: Option<u64>,
    /// The old content of each changed page, by page number. `None` means zeroes.
    pages: BTreeMap<u64, Option<Box<[u8]>>>,
}

impl Unsynced {
    /// Saves a range that is about to be written.
    pub fn before_write(&mut self, file: &File, range: Range<u64>) -> io::Result<()> {
        self.before_resize(file)?;
        let page = PAGE_SIZE as u64;
        for number in range.start / page..range.end.div_ceil(page) {
            if let Entry::Vacant(place) = self.pages.entry(number) {
                let mut old = vec![0; PAGE_SIZE];
                read_up_to_end(file, &mut old, number * page)?;
                let is_zero = old.iter().all(|byte| *byte == 0);
                place.insert((!is_zero).then(|| old.into()));
            }
        }
        Ok(())
    }

    /// Saves a range that is about to be zeroed or truncated. Skips holes, which may be most of a large disk.
    pub fn before_zeroes(&mut self, file: &File, range: Range<u64>) -> io::Result<()> {
        self.before_resize(file)?;
        let mut at = range.start;
        while let Some(start) = seek_next(file, at, Whence::SeekData)?.filter(|start| *start < range.end) {
            at = seek_next(file, start, Whence::SeekHole)?.unwrap_or(range.end).min(range.end);
            self.before_write(file, start..at)?;
        }
        Ok(())
    }

    /// Saves the length before it changes.
    pub fn before_resize(&mut self, file: &File) -> io::Result<()> {
        if self.len.is_none() {
            self.len = Some(file.metadata()?.len());
        }
        Ok(())
    }

    /// Discards the undo log after a sync.
    pub fn mark_synced(&mut self) {
        *self = Unsynced::default();
    }

    /// Returns whether the file has no unsynced changes.
    pub fn is_empty(&self) -> bool {
        self.len.is_none()
    }

    /// Applies a power failure to the file. `survives` decides on the length and on each sector of `sector` bytes. A
    /// sector keeps either its last write or its synced content.
    pub fn roll_back(&mut self, file: &File, sector: usize, mut survives: impl FnMut() -> bool) -> io::Result<()> {
        let Some(len) = self.len.take() else { return Ok(()) };
        let len = if survives() { file.metadata()?.len() } else { len };
        let zeroes = [0; PAGE_SIZE];
        for (number, old) in std::mem::take(&mut self.pages) {
            for (index, old) in old.as_deref().unwrap_or(&zeroes).chunks(sector).enumerate() {
                if !survives() {
                    file.write_all_at(old, number * PAGE_SIZE as u64 + (index * sector) as u64)?;
                }
            }
        }
        file.set_len(len)
    }
}

/// Returns the offset of the next data or hole at or after `at`, or `None` if there is none before the end of the file.
pub(super) fn seek_next(file: &File, at: u64, what: Whence) -> io::Result<Option<u64>> {
    match lseek(file, at as i64, what) {
        Ok(found) => Ok(Some(found as u64)),
        Err(Errno::ENXIO) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Reads until the buffer is full or the file ends, and returns the number of bytes read.
pub(super) fn read_up_to_end(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    let mut done = 0;
    while done < buffer.len() {
        match file.read_at(&mut buffer[done..], offset + done as u64) {
            Ok(0) => break,
            Ok(read) => done += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(done)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a file of five and a half pages that was synced and then written, truncated and extended.
    fn changed() -> (File, Vec<u8>, Unsynced) {
        let file = tempfile::tempfile().unwrap();
        let before: Vec<u8> = (0..5 * PAGE_SIZE + PAGE_SIZE / 2).map(|at| (at / 512) as u8 + 1).collect();
        file.write_all_at(&before, 0).unwrap();
        let mut unsynced = Unsynced::default();
        let mut write = |offset: usize, len: usize| {
            let range = offset as u64..(offset + len) as u64;
            unsynced.before_write(&file, range).unwrap();
            file.write_all_at(&vec![0xee; len], offset as u64).unwrap();
        };
        write(PAGE_SIZE, PAGE_SIZE);
        write(PAGE_SIZE + 100, PAGE_SIZE);
        write(5 * PAGE_SIZE, 3 * PAGE_SIZE);
        unsynced.before_zeroes(&file, 3 * PAGE_SIZE as u64..8 * PAGE_SIZE as u64).unwrap();
        file.set_len(3 * PAGE_SIZE as u64).unwrap();
        unsynced.before_resize(&file).unwrap();
        file.set_len(4 * PAGE_SIZE as u64).unwrap();
        (file, before, unsynced)
    }

    fn content(file: &File) -> Vec<u8> {
        let mut content = vec![0; file.metadata().unwrap().len() as usize];
        file.read_exact_at(&mut content, 0).unwrap();
        content
    }

    #[test]
    fn a_full_rollback_restores_the_synced_content() {
        let (file, before, mut unsynced) = changed();
        unsynced.roll_back(&file, 512, || false).unwrap();
        assert!(content(&file) == before);
        assert!(unsynced.is_empty());
    }

    #[test]
    fn what_is_synced_stays() {
        let (file, _, mut unsynced) = changed();
        let after = content(&file);
        unsynced.mark_synced();
        unsynced.roll_back(&file, 512, || false).unwrap();
        assert!(content(&file) == after);
    }

    #[test]
    fn each_sector_is_what_it_was_or_what_it_became() {
        for sector in [512, PAGE_SIZE] {
            let (file, before, mut unsynced) = changed();
            let after = content(&file);
            let mut count = 0;
            unsynced
                .roll_back(&file, sector, || {
                    count += 1;
                    count % 3 == 0
                })
                .unwrap();
            let torn = content(&file);
            let is_old = |at: usize| torn[at..at + sector] == before[at..at + sector];
            let is_new = |at: usize| after.get(at..at + sector).is_some_and(|after| *after == torn[at..at + sector]);
            let written: Vec<usize> = (PAGE_SIZE..3 * PAGE_SIZE).step_by(sector).collect();
            assert!(written.iter().all(|at| is_old(*at) || is_new(*at)));
            assert!(written.iter().any(|at| !is_old(*at)) && written.iter().any(|at| !is_new(*at)));
            assert!(torn[..PAGE_SIZE] == before[..PAGE_SIZE]);
        }
    }
}
