//! One cut on one replica, between a writer, a reader, releases, reflinks and power failures (C14, C15).
//!
//! The production [`Tracked`] decides. The files and the order of the steps are simulated, and so are the mutants.

use std::collections::BTreeSet;

use mirror::backing::{CHUNK, Sharing, Tracked};
use mirror::wire::Range;
use model::snapshot::Keeps;
use seeded::Rng;

use crate::testing::{from_seed, must_find};

const CHUNKS: usize = 4;
const SIZE: u64 = CHUNKS as u64 * CHUNK;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Mutant {
    TemporaryDataOutlivesCrash,
    ReleaseCheckedBeforeRead,
    ReleaseRoundsOutwards,
    ReleasedWriteNotTracked,
    LinksChangedChunks,
    LinksNotSynced,
    ActivityLogIgnored,
}

/// The content of a chunk.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Value {
    Hole,
    Old,
    New,
}

struct World {
    mutant: Option<Mutant>,
    keeps: Keeps,
    cut: Tracked,
    disk: [Value; CHUNKS],
    /// The cut's file as it reads, and as a power failure would leave it.
    file: [Value; CHUNKS],
    synced: [Value; CHUNKS],
    stored_bits: BTreeSet<u64>,
    activity_log: BTreeSet<u64>,
    /// The chunks that the reader has released entirely.
    released: BTreeSet<usize>,
    /// A write that has read old data, and has yet to preserve it.
    writing: Option<(usize, Value)>,
    /// A read that has the disk's data, and whether the chunk was discarded when it began.
    reading: Option<(usize, Value, bool)>,
}

fn range(chunk: usize) -> Range {
    Range::new(chunk as u64 * CHUNK, CHUNK)
}

impl World {
    fn is(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    fn has_bit(&self, chunk: usize) -> bool {
        !self.cut.changed.runs(range(chunk)).is_empty()
    }

    fn write(&mut self, chunk: usize) {
        self.activity_log.insert(chunk as u64);
        let is_ignored = self.is(Mutant::ReleasedWriteNotTracked) && self.released.contains(&chunk);
        if is_ignored || self.cut.mark(range(chunk)).is_none() {
            self.disk[chunk] = Value::New;
        } else {
            self.writing = Some((chunk, self.disk[chunk]));
        }
    }

    fn preserve(&mut self) {
        let Some((chunk, old)) = self.writing.take() else { return };
        if self.cut.lacks(chunk as u64) {
            self.file[chunk] = old;
            self.cut.insert([chunk as u64]);
            if self.keeps == Keeps::Data {
                self.synced = self.file;
                self.stored_bits.insert(chunk as u64);
            }
        }
        self.write(chunk);
    }

    fn release(&mut self, chunk: usize, is_whole: bool) {
        let len = if is_whole || self.is(Mutant::ReleaseRoundsOutwards) { CHUNK } else { CHUNK / 2 };
        if is_whole && self.keeps == Keeps::TemporaryData {
            self.released.insert(chunk);
        }
        if self.cut.release(Range::new(range(chunk).offset, len)).is_some() {
            self.file[chunk] = Value::Hole;
        }
    }

    fn reflink(&mut self) {
        let (Keeps::Data, Sharing::Until(offset)) = (self.keeps, self.cut.sharing) else { return };
        let chunk = (offset / CHUNK) as usize;
        if chunk < CHUNKS {
            if !self.has_bit(chunk) || self.is(Mutant::LinksChangedChunks) {
                self.file[chunk] = self.disk[chunk];
            }
            self.cut.sharing = Sharing::Until(offset + CHUNK);
        } else {
            if !self.is(Mutant::LinksNotSynced) {
                self.synced = self.file;
            }
            self.cut.sharing = Sharing::Whole;
        }
    }

    fn empty_activity_log(&mut self) {
        if self.cut.defers_bits() {
            self.stored_bits = (0..CHUNKS).filter(|chunk| self.has_bit(*chunk)).map(|chunk| chunk as u64).collect();
        }
        self.activity_log.clear();
    }

    fn lose_power(&mut self) {
        if self.keeps == Keeps::TemporaryData && !self.is(Mutant::TemporaryDataOutlivesCrash) {
            self.keeps = Keeps::Changes;
        }
        let before = std::mem::replace(&mut self.cut, Tracked::new(SIZE, self.keeps));
        if before.sharing == Sharing::Whole {
            self.cut.sharing = Sharing::Whole;
        }
        self.cut.insert(self.stored_bits.clone());
        if self.cut.defers_bits() && !self.is(Mutant::ActivityLogIgnored) {
            self.cut.insert(self.activity_log.clone());
        }
        (self.file, self.writing, self.reading) = (self.synced, None, None);
    }

    fn read(&mut self, next: usize) -> Result<(), String> {
        let begun = (next, self.disk[next], self.cut.has_discarded(range(next)));
        let Some((chunk, current, was_discarded)) = self.reading.replace(begun) else { return Ok(()) };
        let value = if self.has_bit(chunk) || self.cut.sharing == Sharing::Whole { self.file[chunk] } else { current };
        let fails = if self.is(Mutant::ReleaseCheckedBeforeRead) {
            was_discarded
        } else {
            self.cut.has_discarded(range(chunk))
        };
        if fails && !self.released.contains(&chunk) {
            return Err(format!("I24: chunk {chunk} is unreadable, but was not released"));
        }
        if !fails && self.keeps != Keeps::Changes && value != Value::Old {
            return Err(format!("I23: chunk {chunk} reads as {value:?}"));
        }
        Ok(())
    }
}

fn run(seed: u64, keeps: Keeps, mutant: Option<Mutant>) -> Result<(), String> {
    let (stored_bits, activity_log, released, writing, reading) = Default::default();
    let (cut, disk, file) = (Tracked::new(SIZE, keeps), [Value::Old; CHUNKS], [Value::Hole; CHUNKS]);
    let mut world =
        World { mutant, keeps, cut, disk, file, synced: file, stored_bits, activity_log, released, writing, reading };
    let mut rng = Rng::scrambled(seed);
    for _ in 0..80 {
        let chunk = rng.below(CHUNKS);
        match rng.below(20) {
            0..3 => world.write(chunk),
            3..6 => world.preserve(),
            6..8 => world.release(chunk, rng.chance(50)),
            8..13 => world.reflink(),
            13 => world.empty_activity_log(),
            14 => world.lose_power(),
            _ => world.read(chunk)?,
        }
        if let Some(chunk) = (0..CHUNKS).find(|chunk| world.disk[*chunk] != Value::Old && !world.has_bit(*chunk)) {
            return Err(format!("I16: chunk {chunk} has changed without its bit"));
        }
    }
    Ok(())
}

#[test]
fn a_cut_reads_as_it_was_or_not_at_all() {
    for seed in from_seed(5000) {
        for keeps in [Keeps::Data, Keeps::TemporaryData] {
            assert_eq!(run(seed, keeps, None), Ok(()), "seed {seed}, {keeps:?}");
        }
    }
}

#[test]
fn each_mutant_violates_its_invariant() {
    for (mutant, keeps, invariant) in [
        (Mutant::TemporaryDataOutlivesCrash, Keeps::TemporaryData, "I23"),
        (Mutant::ReleaseCheckedBeforeRead, Keeps::TemporaryData, "I23"),
        (Mutant::ReleaseRoundsOutwards, Keeps::TemporaryData, "I24"),
        (Mutant::ReleasedWriteNotTracked, Keeps::TemporaryData, "I16"),
        (Mutant::LinksChangedChunks, Keeps::Data, "I23"),
        (Mutant::LinksNotSynced, Keeps::Data, "I23"),
        (Mutant::ActivityLogIgnored, Keeps::Data, "I16"),
    ] {
        must_find(20_000, |seed| run(seed, keeps, Some(mutant)).err().filter(|why| why.starts_with(invariant)));
    }
}
