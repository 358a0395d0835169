//! Where a cut has the old data of each chunk. Calls may block unless they say so.
//!
//! The index is a sparse array at the end of the cut's file, with the *place* of each chunk. New places wait in memory
//! for a checkpoint, so that a guest's write costs no I/O for each snapshot.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use super::segment::{Reader, SEGMENT_LEN};
use crate::backing::cuts::chunks::{CHUNK, chunks, clip};
use crate::backing::cuts::cut::Cut;
use crate::backing::cuts::file::{self, Holds};
use crate::backing::cuts::{CutState, Sharing, Space};
use crate::backing::sys::{self, PAGE};
use crate::wire::Range;

/// The places that are no position: the cut's own file, and a chunk of zeroes.
const OWN_FILE: u64 = 0;
pub(super) const ZEROES: u64 = 1;
const PLACE_LEN: usize = size_of::<u64>();
const PLACES_PER_PAGE: u64 = (PAGE / PLACE_LEN) as u64;
/// The number of places in memory at which a checkpoint is due, and at which the cut uses its own file until that has
/// caught up. The latter bounds the memory, and the replay after a crash.
const CHECKPOINT_PLACES: usize = 4096;
const MAX_PENDING_PLACES: usize = 65_536;
/// Pages of the index that a checkpoint writes with one sync. A write that needs the cut's own file waits for them.
const PAGES_PER_STEP: usize = 256;

/// The state of a cut that uses the snapshot log.
#[derive(Debug)]
pub(in crate::backing::cuts) struct Index {
    checkpoint: u64,
    /// The places that the file lacks, by chunk.
    pending: BTreeMap<u64, u64>,
    /// The first chunk that the checkpoint in progress has yet to write.
    cursor: u64,
}

impl Index {
    pub fn new(checkpoint: u64) -> Self {
        Self { checkpoint, pending: BTreeMap::new(), cursor: 0 }
    }
}

/// Returns where the index lies in the file of a cut of `size` bytes.
pub(in crate::backing::cuts) fn index_range(size: u64) -> Range {
    let len = size.div_ceil(CHUNK).div_ceil(PLACES_PER_PAGE) * PAGE as u64;
    Range::new((file::data_offset(size) + size).next_multiple_of(PAGE as u64), len)
}

fn decode(bytes: &[u8]) -> impl Iterator<Item = u64> {
    bytes.as_chunks::<PLACE_LEN>().0.iter().map(|place| u64::from_le_bytes(*place))
}

impl Cut {
    /// Returns `None` unless the cut uses the snapshot log. Does not block.
    pub(in crate::backing::cuts) fn checkpoint(&self) -> Option<u64> {
        self.index.lock().as_ref().map(|index| index.checkpoint)
    }

    /// Does not block.
    pub(super) fn takes_places(&self) -> bool {
        self.index.lock().as_ref().is_some_and(|index| index.pending.len() < MAX_PENDING_PLACES)
    }

    /// In another segment than the last, a checkpoint would not show that this one is missing. Does not block.
    pub(super) fn needs_checkpoint(&self, end: u64) -> bool {
        let is_behind = |index: &Index| index.checkpoint / SEGMENT_LEN < end / SEGMENT_LEN;
        self.index.lock().as_ref().is_some_and(|index| index.pending.len() >= CHECKPOINT_PLACES || is_behind(index))
    }

    /// Whether the cut could use the snapshot log, and does not yet. One that is being fetched is corrected in its own
    /// file, which a replay must not undo. Does not block.
    pub(super) fn may_join(&self) -> bool {
        let copies = {
            let tracked = self.tracked.lock();
            tracked.state == CutState::Complete && !tracked.defers_bits()
        };
        copies && self.checkpoint().is_none()
    }

    /// Takes the places of chunks in the batch at `position`, and then counts them as changed. Does not block.
    pub(super) fn add_places(&self, position: u64, places: impl Iterator<Item = (u64, u64)>) {
        let mut index = self.index.lock();
        // An earlier batch may be for another cut that had the same ID.
        let Some(index) = index.as_mut().filter(|index| index.checkpoint <= position) else { return };
        self.tracked.lock().insert(places.map(|(chunk, place)| {
            index.pending.insert(chunk, place);
            chunk
        }));
    }

    /// Begins to use the snapshot log, unless there is no space, or the file can't grow by the index.
    pub(super) fn join(&self, checkpoint: u64) -> io::Result<()> {
        self.change(|file, _| {
            if self.may_join() && self.has_space_for_step(file) && file.set_len(index_range(self.size).end()).is_ok() {
                self.write_checkpoint(file, checkpoint)?;
                *self.index.lock() = Some(Index::new(checkpoint));
            }
            Ok(())
        })
    }

    /// Continues the checkpoint at `position`. The places of the batches before that are pending or written, so one pass
    /// over the chunks suffices, whatever is added meanwhile. Returns `false` if it has to be put off for lack of space.
    pub(super) fn advance_checkpoint(&self, position: u64) -> io::Result<bool> {
        let mut has_space = true;
        let result = self.change(|file, _| {
            has_space = self.has_space_for_step(file);
            match self.index.lock().as_mut() {
                // It has become a baseline while this waited, and must keep that header.
                None => return Ok(()),
                Some(index) if !has_space => {
                    index.cursor = 0;
                    return Ok(());
                }
                Some(_) => {}
            }
            for _ in 0..PAGES_PER_STEP {
                let Some(places) = self.next_page() else {
                    self.write_checkpoint(file, position)?;
                    self.index.lock().iter_mut().for_each(|index| (index.checkpoint, index.cursor) = (position, 0));
                    return Ok(());
                };
                self.write_places(file, &places)?;
            }
            file.sync_data()
        });
        result.map(|()| has_space)
    }

    /// A failed write would give the cut up, although nothing waits for it. It may be that of a rollback (C8).
    fn has_space_for_step(&self, file: &File) -> bool {
        let pages = 2 * PAGES_PER_STEP + self.tracked.lock().unwritten.len();
        Space::of(file).is_ok_and(|space| space.free >= (pages * PAGE) as u64)
    }

    /// Returns the next pending places that share a page of the index.
    fn next_page(&self) -> Option<Vec<(u64, u64)>> {
        let mut index = self.index.lock();
        let index = index.as_mut()?;
        let (first, _) = index.pending.range(index.cursor..).next()?;
        index.cursor = (first + 1).next_multiple_of(PLACES_PER_PAGE);
        Some(index.pending.range(*first..index.cursor).map(|(chunk, place)| (*chunk, *place)).collect())
    }

    fn write_places(&self, file: &File, places: &[(u64, u64)]) -> io::Result<()> {
        let (first, last) = (places[0].0, places[places.len() - 1].0);
        let offset = index_range(self.size).offset + first * PLACE_LEN as u64;
        let mut bytes = vec![0; (last + 1 - first) as usize * PLACE_LEN];
        if bytes.len() > places.len() * PLACE_LEN {
            file.read_exact_at(&mut bytes, offset)?;
        }
        for (chunk, place) in places {
            bytes[(chunk - first) as usize * PLACE_LEN..][..PLACE_LEN].copy_from_slice(&place.to_le_bytes());
        }
        file.write_all_at(&bytes, offset)?;
        if let Some(index) = self.index.lock().as_mut() {
            for (chunk, _) in places {
                index.pending.remove(chunk);
            }
        }
        Ok(())
    }

    fn write_checkpoint(&self, file: &File, checkpoint: u64) -> io::Result<()> {
        let is_whole = self.tracked.lock().sharing == Sharing::Whole;
        self.write_header_with(file, if is_whole { Holds::Everything } else { Holds::Changed }, Some(checkpoint))
    }

    /// Returns the place of each chunk of a range.
    fn places(&self, file: &File, range: Range) -> io::Result<Vec<u64>> {
        let chunks = chunks(range);
        let mut bytes = vec![0; (chunks.end - chunks.start) as usize * PLACE_LEN];
        // In this order, because a place leaves the memory only when the file has it.
        let pending = |index: &Index| Vec::from_iter(index.pending.range(chunks.clone()).map(|(a, b)| (*a, *b)));
        let pending = self.index.lock().as_ref().map(pending);
        if pending.is_some() {
            file.read_exact_at(&mut bytes, index_range(self.size).offset + chunks.start * PLACE_LEN as u64)?;
        }
        let mut places = Vec::from_iter(decode(&bytes));
        for (chunk, place) in pending.unwrap_or_default() {
            places[(chunk - chunks.start) as usize] = place;
        }
        Ok(places)
    }

    /// Whether the cut's own file has all of a range of changed chunks.
    pub(in crate::backing::cuts) fn has_in_own_file(&self, file: &File, range: Range) -> io::Result<bool> {
        Ok(self.places(file, range)?.iter().all(|place| *place == OWN_FILE))
    }

    /// Reads the old data of a range from wherever it is.
    pub(in crate::backing::cuts) fn read_places(&self, file: &File, offset: u64, into: &mut [u8]) -> io::Result<()> {
        let range = Range::new(offset, into.len() as u64);
        let adjoin = |a: &u64, b: &u64| if *a <= ZEROES { a == b } else { a.checked_add(CHUNK) == Some(*b) };
        let (mut at, mut reader) = (offset - offset % CHUNK, None::<Reader>);
        for run in self.places(file, range)?.chunk_by(adjoin) {
            let whole = Range::new(at, run.len() as u64 * CHUNK);
            let part = clip(whole, range);
            let into = &mut into[(part.offset - offset) as usize..][..part.len as usize];
            match run[0] {
                OWN_FILE => file.read_exact_at(into, file::data_offset(self.size) + part.offset)?,
                ZEROES => into.fill(0),
                position => {
                    let number = position / SEGMENT_LEN;
                    let open = reader.take().filter(|reader| reader.number == number);
                    let open = reader.insert(open.map_or_else(|| Reader::open(&self.meta_path(), number), Ok)?);
                    let data = open.read(position, whole.len)?;
                    into.copy_from_slice(&data.as_ref()[(part.offset - at) as usize..][..into.len()]);
                }
            }
            at = whole.end();
        }
        Ok(())
    }

    /// Reports the positions in the next used part of the index, from its byte `from` on. Returns where to continue.
    pub(super) fn scan_places(&self, from: u64, mut report: impl FnMut(u64)) -> io::Result<Option<u64>> {
        const STEP_BYTES: u64 = 4 << 20;
        let (index, mut next) = (index_range(self.size), None);
        self.change(|file, _| {
            let Some(start) = sys::seek_data(file, index.offset + from, index.end())? else { return Ok(()) };
            let step = clip(Range::new(start - start % PAGE as u64, STEP_BYTES), index);
            next = Some(step.end() - index.offset);
            sys::for_each_chunk(file, step, PAGE as u64, |_, bytes| {
                decode(bytes).filter(|place| *place > ZEROES).for_each(&mut report);
                Ok(())
            })
        })?;
        Ok(next)
    }
}
