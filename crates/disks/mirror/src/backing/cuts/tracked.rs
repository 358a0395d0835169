//! What a write and a read must know about the chunks of a cut. There is no I/O here, so the simulator runs it too.

use std::collections::BTreeSet;

use model::snapshot::Keeps;

use super::chunks::{CHUNK, ChunkSet, chunks, clip};
use super::{CutState, Holds};
use crate::engine::mutant::Mutant;
use crate::wire::Range;

/// How much of a cut's file is a reflink of the replica's data (C15).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sharing {
    /// The chunks below this offset that had not changed. Nothing relies on them yet.
    Until(u64),
    /// Likewise, and the file system has refused to go on.
    Refused(u64),
    /// The file durably has every chunk, so a write copies nothing.
    Whole,
}

/// The state of a cut in memory.
#[derive(Debug)]
pub struct Tracked {
    size: u64,
    pub(super) state: CutState,
    pub(super) keeps: Keeps,
    /// Where data is kept, a chunk is added only once its old data is safe or released.
    pub changed: ChunkSet,
    /// The pieces of `changed` that the file lacks.
    pub(super) unwritten: BTreeSet<u64>,
    /// Chunks that join `changed` when the data is dropped. Until then, a bit there promises old data.
    pub(super) copied: ChunkSet,
    pub(super) released: ChunkSet,
    /// See [`Sharing`].
    pub sharing: Sharing,
    /// The rule that the simulator has disabled.
    #[cfg(feature = "mutants")]
    pub mutant: Option<Mutant>,
}

impl Tracked {
    /// Returns the state of a new cut of `size` bytes.
    pub fn new(size: u64, keeps: Keeps) -> Self {
        let (changed, unwritten, copied, released) = Default::default();
        let (state, sharing) = (CutState::Incomplete, Sharing::Until(0));
        Self {
            size,
            state,
            keeps,
            changed,
            unwritten,
            copied,
            released,
            sharing,
            #[cfg(feature = "mutants")]
            mutant: None,
        }
    }

    #[cfg(feature = "mutants")]
    fn is_mutant(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    #[cfg(not(feature = "mutants"))]
    fn is_mutant(&self, _: Mutant) -> bool {
        false
    }

    /// Returns what the header that completes the cut promises to a later process.
    pub fn holds_at_completion(&self) -> Holds {
        if self.is_mutant(Mutant::TemporaryDataOutlivesCrash) { Holds::Changed } else { Holds::of(self.keeps) }
    }

    /// Continues from a file that an earlier process has left. `unrecorded` are the ranges whose bits a crash may have
    /// lost (C4). Returns `false` if they are unknown, and the cut is useless without them.
    #[must_use]
    pub fn recover(&mut self, holds: Holds, unrecorded: Option<&[Range]>) -> bool {
        let whole = [Range::new(0, self.size)];
        let lost: &[Range] = match (holds, unrecorded) {
            // Its journal and the snapshot log have every bit.
            (Holds::Changed, _) => &[],
            (Holds::Nothing | Holds::Everything, Some(ranges)) => ranges,
            // The file has every chunk, so a needless bit does no harm.
            (Holds::Everything, None) => &whole,
            (Holds::Nothing, None) => return false,
        };
        if holds == Holds::Everything {
            self.sharing = Sharing::Whole;
        }
        if !self.is_mutant(Mutant::ActivityLogIgnored) {
            lost.iter().for_each(|range| self.insert_range(*range));
        }
        true
    }

    /// Returns the parts of a range in which the disk still has the cut's content, so that they may be linked (C15).
    pub fn unchanged(&self, range: Range) -> Vec<Range> {
        let range = clip(range, Range::new(0, self.size));
        if self.is_mutant(Mutant::LinksChangedChunks) {
            return ChunkSet::default().gaps(range);
        }
        self.changed.gaps(range)
    }

    fn chunks(&self, range: Range) -> std::ops::Range<u64> {
        chunks(clip(range, Range::new(0, self.size)))
    }

    /// Counts chunks as changed.
    pub fn insert(&mut self, chunks: impl IntoIterator<Item = u64>) {
        self.unwritten.extend(chunks.into_iter().filter_map(|chunk| self.changed.insert(chunk)));
    }

    /// Counts the chunks of a range as changed.
    pub(super) fn insert_range(&mut self, range: Range) {
        self.changed.insert_reporting(clip(range, Range::new(0, self.size)), |piece| {
            self.unwritten.insert(piece);
        });
    }

    /// Whether the old data of a chunk must be preserved before it is overwritten.
    pub fn lacks(&self, chunk: u64) -> bool {
        let copies = self.keeps != Keeps::Changes && self.sharing != Sharing::Whole;
        // A cut that has ended has forgotten which chunks were overwritten.
        let is_kept = !matches!(self.state, CutState::Lost(_));
        copies && is_kept && !self.changed.contains(chunk) && !self.released.contains(chunk)
    }

    /// Records a write, except where old data must be preserved first. Returns the first and last such chunk.
    pub fn mark(&mut self, range: Range) -> Option<(u64, u64)> {
        if matches!(self.state, CutState::Lost(_)) {
            return None;
        }
        let mut lacking = None;
        for chunk in self.chunks(range) {
            if self.lacks(chunk) {
                lacking.get_or_insert((chunk, chunk)).1 = chunk;
            } else if !(self.is_mutant(Mutant::ReleasedWriteNotTracked) && self.released.contains(chunk)) {
                self.insert([chunk]);
            }
        }
        lacking
    }

    /// Whether bits are set without being stored, so that the activity log has to stand in for them (C4).
    pub fn defers_bits(&self) -> bool {
        self.keeps != Keeps::Data || self.sharing == Sharing::Whole
    }

    /// Releases the chunks that lie entirely in a range, if the cut is temporary (C14). Returns their range.
    pub fn release(&mut self, range: Range) -> Option<Range> {
        let (first, end) = (range.offset.div_ceil(CHUNK), range.end().min(self.size) / CHUNK);
        let end = if self.is_mutant(Mutant::ReleaseRoundsOutwards) { self.chunks(range).end } else { end };
        if self.keeps != Keeps::TemporaryData || first >= end {
            return None;
        }
        let whole = Range::new(first * CHUNK, (end - first) * CHUNK);
        self.released.insert_range(whole);
        Some(whole)
    }

    /// Whether a range has a chunk that is both released and changed. That never ends, so it is asked *after* a read.
    pub fn has_discarded(&self, range: Range) -> bool {
        self.chunks(range).any(|chunk| self.released.contains(chunk) && self.changed.contains(chunk))
    }
}
