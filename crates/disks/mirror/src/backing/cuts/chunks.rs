//! Sparse sets of chunks, the unit in which changes are tracked and old data is kept.

use std::collections::{BTreeMap, btree_map};

use crate::wire::Range;

/// Bytes per chunk. The first write to a chunk copies all of it.
pub const CHUNK: u64 = 16 << 10;
/// Bytes of bitmap per piece, which covers 64 MiB of disk.
pub(super) const PIECE: usize = 512;
const CHUNKS_PER_PIECE: u64 = PIECE as u64 * 8;

/// Returns the numbers of the chunks that a range touches.
pub(super) fn chunks(range: Range) -> std::ops::Range<u64> {
    if range.len == 0 { 0..0 } else { range.offset / CHUNK..range.end().div_ceil(CHUNK) }
}

/// Returns the part of `range` that lies within `bounds`, which may be empty.
pub(super) fn clip(range: Range, bounds: Range) -> Range {
    let start = range.offset.max(bounds.offset);
    Range::new(start, range.end().min(bounds.end()).saturating_sub(start))
}

/// A set of chunks. It takes at most 8 MiB of memory for each TiB of disk, and none where no chunk is in it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChunkSet {
    pub(super) pieces: BTreeMap<u64, Box<[u8; PIECE]>>,
}

impl ChunkSet {
    /// Returns the piece, the byte and the bit of a chunk.
    fn place(chunk: u64) -> (u64, usize, u8) {
        (chunk / CHUNKS_PER_PIECE, (chunk % CHUNKS_PER_PIECE / 8) as usize, 1 << (chunk % 8))
    }

    pub(super) fn contains(&self, chunk: u64) -> bool {
        let (piece, byte, bit) = Self::place(chunk);
        self.pieces.get(&piece).is_some_and(|bytes| bytes[byte] & bit != 0)
    }

    /// Adds a chunk. Returns the number of its piece if it was not in the set.
    pub(super) fn insert(&mut self, chunk: u64) -> Option<u64> {
        let (piece, byte, bit) = Self::place(chunk);
        let byte = &mut self.pieces.entry(piece).or_insert_with(|| Box::new([0; PIECE]))[byte];
        (std::mem::replace(byte, *byte | bit) & bit == 0).then_some(piece)
    }

    /// Adds the chunks that a range touches.
    pub fn insert_range(&mut self, range: Range) {
        self.insert_reporting(range, drop);
    }

    /// Likewise, and reports the number of each piece that has changed.
    pub(super) fn insert_reporting(&mut self, range: Range, mut report: impl FnMut(u64)) {
        let mut rest = chunks(range);
        while !rest.is_empty() {
            if rest.start.is_multiple_of(CHUNKS_PER_PIECE) && rest.end - rest.start >= CHUNKS_PER_PIECE {
                let (piece, full) = (rest.start / CHUNKS_PER_PIECE, [u8::MAX; PIECE]);
                if self.pieces.insert(piece, Box::new(full)).is_none_or(|old| *old != full) {
                    report(piece);
                }
                rest.start += CHUNKS_PER_PIECE;
            } else {
                self.insert(rest.start).into_iter().for_each(&mut report);
                rest.start += 1;
            }
        }
    }

    /// Adds the chunks of another set.
    pub fn add(&mut self, other: &Self) {
        for (piece, bytes) in &other.pieces {
            let own = self.pieces.entry(*piece).or_insert_with(|| Box::new([0; PIECE]));
            own.iter_mut().zip(bytes.iter()).for_each(|(own, byte)| *own |= byte);
        }
    }

    /// Returns the chunks that are not in `other`.
    pub(super) fn without(&self, other: &Self) -> Self {
        let mut rest = Self::default();
        for (piece, bytes) in self.pieces.iter().filter(|(piece, bytes)| other.pieces.get(piece) != Some(bytes)) {
            let others = other.pieces.get(piece).map_or(&[0; PIECE], |others| &**others);
            rest.pieces.insert(*piece, Box::new(std::array::from_fn(|index| bytes[index] & !others[index])));
        }
        rest
    }

    /// Removes the first piece, and returns it as a set.
    pub(crate) fn pop_piece(&mut self) -> Option<Self> {
        self.pieces.pop_first().map(|piece| Self { pieces: [piece].into() })
    }

    /// Returns the pieces that a range touches.
    fn pieces_of(&self, range: Range) -> btree_map::Range<'_, u64, Box<[u8; PIECE]>> {
        let chunks = chunks(range);
        self.pieces.range(chunks.start / CHUNKS_PER_PIECE..chunks.end.div_ceil(CHUNKS_PER_PIECE))
    }

    /// Returns a copy of the pieces that a range touches.
    pub(super) fn around(&self, range: Range) -> Self {
        Self { pieces: self.pieces_of(range).map(|(piece, bytes)| (*piece, bytes.clone())).collect() }
    }

    /// Returns ascending ranges that together are the chunks within a range, clipped to it. They may adjoin.
    pub(super) fn parts(&self, within: Range) -> impl Iterator<Item = Range> {
        let words = self.pieces_of(within).flat_map(|(piece, bytes)| {
            let words = bytes.as_chunks::<8>().0.iter().map(|word| u64::from_le_bytes(*word));
            (piece * CHUNKS_PER_PIECE..).step_by(64).zip(words)
        });
        let parts = words.flat_map(|(first, mut word)| {
            std::iter::from_fn(move || {
                let skipped = (word != 0).then(|| word.trailing_zeros())?;
                let len = (word >> skipped).trailing_ones();
                word &= u64::MAX.checked_shl(skipped + len).unwrap_or(0);
                Some(Range::new((first + u64::from(skipped)) * CHUNK, u64::from(len) * CHUNK))
            })
        });
        parts.map(move |part| clip(part, within)).filter(|part| part.len > 0)
    }

    /// Returns the runs of chunks within a range, ascending and clipped to it.
    pub fn runs(&self, within: Range) -> Vec<Range> {
        let mut runs: Vec<Range> = Vec::new();
        for part in self.parts(within) {
            match runs.last_mut() {
                Some(last) if last.end() == part.offset => last.len += part.len,
                _ => runs.push(part),
            }
        }
        runs
    }

    /// Returns the runs of chunks within a range that are not in the set, ascending and clipped to it.
    pub(super) fn gaps(&self, within: Range) -> Vec<Range> {
        let mut all = Self::default();
        all.insert_range(within);
        all.without(self).runs(within)
    }

    /// Returns the number of chunks.
    pub(crate) fn count(&self) -> u64 {
        self.pieces.values().flat_map(|bytes| bytes.iter()).map(|byte| u64::from(byte.count_ones())).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_cross_pieces_and_are_clipped() {
        let (mut set, edge) = (ChunkSet::default(), CHUNKS_PER_PIECE * CHUNK);
        set.insert_range(Range::new(edge - 1, 2));
        set.insert_range(Range::new(1 << 40, 1));
        set.insert_range(Range::new(5, 0));
        assert_eq!((set.count(), set.pieces.len()), (3, 3));
        let all = [Range::new(edge - CHUNK, 2 * CHUNK), Range::new(1 << 40, CHUNK)];
        assert_eq!(set.runs(Range::new(0, 1 << 41)), all);
        let part = Range::new(edge - 512, 1 << 20);
        assert_eq!(set.around(part).runs(part), [Range::new(edge - 512, 512 + CHUNK)]);
        let long = Range::new(edge - 2 * CHUNK, 2 * edge + 5 * CHUNK);
        set.insert_range(long);
        assert_eq!(set.runs(Range::new(0, 1 << 41)), [long, all[1]]);
    }
}
