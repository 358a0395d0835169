//! Sparse sets of chunks, the unit in which changes are tracked and old data is kept.

use std::collections::BTreeMap;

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
        let mut rest = chunks(range);
        while !rest.is_empty() {
            if rest.start.is_multiple_of(CHUNKS_PER_PIECE) && rest.end - rest.start >= CHUNKS_PER_PIECE {
                self.pieces.insert(rest.start / CHUNKS_PER_PIECE, Box::new([u8::MAX; PIECE]));
                rest.start += CHUNKS_PER_PIECE;
            } else {
                self.insert(rest.start);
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

    /// Returns a copy of the pieces that a range touches.
    pub(super) fn around(&self, range: Range) -> Self {
        let chunks = chunks(range);
        let pieces = self.pieces.range(chunks.start / CHUNKS_PER_PIECE..chunks.end.div_ceil(CHUNKS_PER_PIECE));
        Self { pieces: pieces.map(|(piece, bytes)| (*piece, bytes.clone())).collect() }
    }

    /// Returns the runs of chunks within a range, ascending and clipped to it.
    pub fn runs(&self, within: Range) -> Vec<Range> {
        let mut runs: Vec<Range> = Vec::new();
        let wanted = chunks(within);
        for (piece, bytes) in &self.pieces {
            let first = piece * CHUNKS_PER_PIECE;
            for chunk in wanted.start.max(first)..wanted.end.min(first + CHUNKS_PER_PIECE) {
                let (_, byte, bit) = Self::place(chunk);
                match runs.last_mut() {
                    _ if bytes[byte] & bit == 0 => {}
                    Some(last) if last.end() == chunk * CHUNK => last.len += CHUNK,
                    _ => runs.push(Range::new(chunk * CHUNK, CHUNK)),
                }
            }
        }
        runs.into_iter().map(|run| clip(run, within)).collect()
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
