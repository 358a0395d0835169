//! One cut on one replica, between a writer, a reader, releases, reflinks and power failures (C14, C15).
//!
//! The production [`Tracked`] decides, and has the mutants. The files and the order of their I/O are simulated.

use std::collections::BTreeSet;

use mirror::backing::{CHUNK, Holds, Sharing, Tracked};
use mirror::engine::Mutant;
use mirror::wire::Range;
use model::snapshot::Keeps;
use seeded::Rng;

use crate::testing::{from_seed, must_find};

const CHUNKS: usize = 4;
const SIZE: u64 = CHUNKS as u64 * CHUNK;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Rule(Mutant),
    // These two show that the order of the I/O matters. The mirror's tests of `backing::cuts` check the real one.
    ReleaseCheckedBeforeRead,
    LinksNotSynced,
}

/// The content of a chunk.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Value {
    Hole,
    Old,
    New,
}

struct World {
    fault: Option<Fault>,
    keeps: Keeps,
    header: Holds,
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

fn new_cut(keeps: Keeps, fault: Option<Fault>) -> Tracked {
    let mut cut = Tracked::new(SIZE, keeps);
    if let Some(Fault::Rule(mutant)) = fault {
        cut.mutant = Some(mutant);
    }
    cut
}

impl World {
    fn is(&self, fault: Fault) -> bool {
        self.fault == Some(fault)
    }

    fn has_bit(&self, chunk: usize) -> bool {
        !self.cut.changed.runs(range(chunk)).is_empty()
    }

    fn write(&mut self, chunk: usize) {
        self.activity_log.insert(chunk as u64);
        if self.cut.mark(range(chunk)).is_none() {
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
        let len = if is_whole { CHUNK } else { CHUNK / 2 };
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
            if !self.cut.unchanged(range(chunk)).is_empty() {
                self.file[chunk] = self.disk[chunk];
            }
            self.cut.sharing = Sharing::Until(offset + CHUNK);
        } else {
            if !self.is(Fault::LinksNotSynced) {
                self.synced = self.file;
            }
            (self.header, self.cut.sharing) = (Holds::Everything, Sharing::Whole);
        }
    }

    fn empty_activity_log(&mut self) {
        if self.cut.defers_bits() {
            self.stored_bits = (0..CHUNKS).filter(|chunk| self.has_bit(*chunk)).map(|chunk| chunk as u64).collect();
        }
        self.activity_log.clear();
    }

    fn lose_power(&mut self) {
        self.keeps = self.header.keeps();
        self.cut = new_cut(self.keeps, self.fault);
        self.cut.insert(self.stored_bits.clone());
        let active: Vec<Range> = self.activity_log.iter().map(|chunk| range(*chunk as usize)).collect();
        assert!(self.cut.recover(self.header, Some(&active)));
        (self.file, self.writing, self.reading) = (self.synced, None, None);
    }

    fn read(&mut self, next: usize) -> Result<(), String> {
        let begun = (next, self.disk[next], self.cut.has_discarded(range(next)));
        let Some((chunk, current, was_discarded)) = self.reading.replace(begun) else { return Ok(()) };
        let value = if self.has_bit(chunk) || self.cut.sharing == Sharing::Whole { self.file[chunk] } else { current };
        let fails =
            if self.is(Fault::ReleaseCheckedBeforeRead) { was_discarded } else { self.cut.has_discarded(range(chunk)) };
        if fails && !self.released.contains(&chunk) {
            return Err(format!("I24: chunk {chunk} is unreadable, but was not released"));
        }
        if !fails && self.keeps != Keeps::Changes && value != Value::Old {
            return Err(format!("I23: chunk {chunk} reads as {value:?}"));
        }
        Ok(())
    }
}

fn run(seed: u64, keeps: Keeps, fault: Option<Fault>) -> Result<(), String> {
    let (stored_bits, activity_log, released, writing, reading) = Default::default();
    let (cut, disk, file) = (new_cut(keeps, fault), [Value::Old; CHUNKS], [Value::Hole; CHUNKS]);
    let header = cut.holds_at_completion();
    let mut world = World {
        fault,
        keeps,
        header,
        cut,
        disk,
        file,
        synced: file,
        stored_bits,
        activity_log,
        released,
        writing,
        reading,
    };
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
    for (fault, keeps, invariant) in [
        (Fault::Rule(Mutant::TemporaryDataOutlivesCrash), Keeps::TemporaryData, "I23"),
        (Fault::ReleaseCheckedBeforeRead, Keeps::TemporaryData, "I23"),
        (Fault::Rule(Mutant::ReleaseRoundsOutwards), Keeps::TemporaryData, "I24"),
        (Fault::Rule(Mutant::ReleasedWriteNotTracked), Keeps::TemporaryData, "I16"),
        (Fault::Rule(Mutant::LinksChangedChunks), Keeps::Data, "I23"),
        (Fault::LinksNotSynced, Keeps::Data, "I23"),
        (Fault::Rule(Mutant::ActivityLogIgnored), Keeps::Data, "I16"),
    ] {
        must_find(20_000, |seed| run(seed, keeps, Some(fault)).err().filter(|why| why.starts_with(invariant)));
    }
}
