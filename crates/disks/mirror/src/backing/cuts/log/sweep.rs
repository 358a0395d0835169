//! Frees the old data that no cut needs any more: it marks what the indexes name, and punches the rest.
//!
//! Nothing is copied and nothing is counted, so a sweep needs no space, and one that is interrupted can begin again.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::segment::{self, SEGMENT_LEN};
use crate::backing::cuts::chunks::{CHUNK, ChunkSet, clip};
use crate::backing::cuts::cut::Cut;
use crate::backing::cuts::{file, remove_file};
use crate::backing::sys::{self, PAGE};
use crate::wire::Range;

/// Bytes of a segment that one step punches.
const STEP_BYTES: u64 = 32 << 20;

#[derive(Debug)]
pub(super) struct Sweep {
    /// The cuts that are left to mark, and the offset in the index of the last.
    unmarked: Vec<Arc<Cut>>,
    offset: u64,
    used: Pages,
    /// The parts of segments that are left to free, descending.
    unswept: Vec<Range>,
}

impl Sweep {
    /// Frees only what lies below `limit`, which no cut's checkpoint may precede. Blocks.
    pub fn new(meta: &Path, limit: u64, cuts: Vec<Arc<Cut>>) -> io::Result<Self> {
        let below_limit = |number: u64| clip(Range::new(number * SEGMENT_LEN, SEGMENT_LEN), Range::new(0, limit));
        let unswept = segment::numbers(meta)?.into_iter().rev().map(below_limit).filter(|part| part.len > 0).collect();
        Ok(Self { unmarked: cuts, offset: 0, used: Pages::default(), unswept })
    }

    /// Marks the next part of an index. Returns `false` when all are marked. An error is that of [`Cut::change`].
    pub fn mark(&mut self) -> io::Result<bool> {
        let Some(cut) = self.unmarked.last() else { return Ok(false) };
        let next = cut.scan_places(self.offset, |position| self.used.insert(Range::new(position, CHUNK)))?;
        self.offset = next.unwrap_or_default();
        self.unmarked.pop_if(|_| next.is_none());
        Ok(true)
    }

    /// Frees the next part of a segment. Returns `false` when none is left. Blocks.
    pub fn free(&mut self, meta: &Path) -> io::Result<bool> {
        let Some(rest) = self.unswept.pop() else { return Ok(false) };
        let path = segment::path(meta, rest.offset / SEGMENT_LEN);
        if rest.len == SEGMENT_LEN && self.used.gaps(rest) == [rest] {
            return remove_file(&path).map(|()| true);
        }
        let step = Range::new(rest.offset, rest.len.min(STEP_BYTES));
        self.unswept.extend((step != rest).then(|| Range::new(step.end(), rest.len - step.len)));
        let file = file::open(&path, false)?;
        // A header between two chunks is not worth splitting an extent for.
        for gap in self.used.gaps(step).into_iter().filter(|gap| gap.len >= CHUNK) {
            sys::punch(&file, Range::new(gap.offset % SEGMENT_LEN, gap.len))?;
        }
        Ok(true)
    }
}

/// A set of pages of the snapshot log, each of which is a chunk of the inner set.
#[derive(Debug, Default)]
struct Pages(ChunkSet);

impl Pages {
    const SCALE: u64 = CHUNK / PAGE as u64;

    fn scaled(range: Range) -> Range {
        Range::new(range.offset.saturating_mul(Self::SCALE), range.len * Self::SCALE)
    }

    fn insert(&mut self, range: Range) {
        self.0.insert_range(Self::scaled(range));
    }

    /// Returns the runs of pages within a range that are not in the set.
    fn gaps(&self, within: Range) -> Vec<Range> {
        let gaps = self.0.gaps(Self::scaled(within)).into_iter();
        gaps.map(|gap| Range::new(gap.offset / Self::SCALE, gap.len / Self::SCALE)).collect()
    }
}
