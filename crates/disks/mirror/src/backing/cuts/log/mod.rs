//! The snapshot log: old data that is saved once for all of a replica's snapshots, by one durable append (C20).
//!
//! # Invariants
//! - A chunk enters a cut's bitmap only after its batch is durable.
//! - A batch is appended only after the one before it is durable, or in a new segment. So only a segment's last batch
//!   can be torn.
//! - Each cut's file has the places of all its chunks in the batches before its checkpoint. The others are replayed.
//! - Nothing new refers to a position below the checkpoints, so what a sweep finds unused there stays so.

mod index;
mod segment;
mod sweep;
mod upkeep;

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
pub(super) use index::{Index, index_range};
use parking_lot::Mutex;
use segment::{Batch, MAX_CUTS, MAX_RECORDS, SEGMENT_LEN, Tail};
use upkeep::Upkeep;

use super::chunks::CHUNK;
use super::cut::Cut;
use super::{Cuts, OldData, remove_file};
use crate::backing::pool::{InFlightGuard, Pool};
use crate::backing::uring::Op;
use crate::backing::{Backing, BackingError};
use crate::wire::Range;

#[derive(Debug, Default)]
pub(super) struct SnapshotLog {
    /// What writes consult. It is never locked during I/O.
    state: Mutex<State>,
    /// The number of the next segment. Held while that is created.
    next_segment: Mutex<u64>,
    upkeep: Mutex<Upkeep>,
}

#[derive(Debug, Default)]
struct State {
    /// An append takes it, and returns it only on success.
    tail: Option<Tail>,
    /// The cuts know every batch before this position, whose segment exists. `None` while there is no segment to use.
    end: Option<u64>,
    /// An append has failed, and may have landed all the same. Nothing follows it, and no cut joins.
    has_failed: bool,
    /// Counts how often the segments were abandoned. An append that such an event overtakes has no effect.
    generation: u64,
}

impl SnapshotLog {
    /// Replays the batches after the checkpoints of cuts that have just been loaded. Blocks.
    pub fn open(meta: &Path, cuts: &[Arc<Cut>]) -> io::Result<Self> {
        let members = Vec::from_iter(cuts.iter().filter(|cut| cut.checkpoint().is_some()).cloned());
        let first = members.iter().filter_map(|cut| cut.checkpoint()).min();
        let named = members.iter().filter_map(|cut| Some(cut.checkpoint()? / SEGMENT_LEN));
        let last = segment::numbers(meta)?.into_iter().chain(named).max();
        let mut end = None;
        for number in first.zip(last).into_iter().flat_map(|(first, last)| first / SEGMENT_LEN..=last) {
            let from = first.unwrap_or_default().max(number * SEGMENT_LEN);
            match segment::replay(meta, from) {
                Ok(batches) => {
                    batches.iter().for_each(|batch| deliver(batch, &members));
                    end = Some(batches.last().map_or(from, |batch| batch.range.end()));
                }
                Err(error) => {
                    end = None;
                    let needs_it = |cut: &&Arc<Cut>| cut.checkpoint().is_some_and(|at| at / SEGMENT_LEN <= number);
                    for cut in members.iter().filter(needs_it) {
                        cut.give_up(format!("its snapshot log could not be read: {error}"))?;
                    }
                }
            }
        }
        Ok(Self {
            state: Mutex::new(State { end, ..State::default() }),
            next_segment: Mutex::new(last.map_or(0, |last| last + 1)),
            // The last process may have stopped during a sweep.
            upkeep: Mutex::new(Upkeep::new(members, last.is_some())),
        })
    }

    /// Removes the segments of a replica that is not open. Blocks.
    pub fn remove_all(meta: &Path) -> io::Result<()> {
        segment::numbers(meta)?.into_iter().try_for_each(|number| remove_file(&segment::path(meta, number)))
    }

    /// Runs `change` unless the segments of that generation were abandoned. Does not block.
    fn with_state<T>(&self, generation: u64, change: impl FnOnce(&mut State) -> T) -> Option<T> {
        let mut state = self.state.lock();
        (state.generation == generation && !state.has_failed).then(|| change(&mut state))
    }

    /// Stops using the present segments, to which no cut refers any more. Does not block.
    pub fn abandon(&self) {
        let mut state = self.state.lock();
        *state = State { generation: state.generation + 1, ..State::default() };
    }

    /// Blocks.
    fn create_segment(&self, meta: &Path) -> io::Result<Tail> {
        let mut next = self.next_segment.lock();
        let tail = Tail::create(meta, *next)?;
        *next += 1;
        Ok(tail)
    }

    /// Returns the checkpoint of a cut that begins to use the log now. Blocks.
    fn end_for_joining(&self, meta: &Path) -> io::Result<u64> {
        match *self.state.lock() {
            State { has_failed: true, .. } => return Err(io::Error::other("an append has failed")),
            State { end: Some(end), .. } => return Ok(end),
            State { end: None, .. } => {}
        }
        let tail = self.create_segment(meta)?;
        let (mut state, end) = (self.state.lock(), tail.position);
        (state.tail, state.end) = (Some(tail), Some(end));
        Ok(end)
    }
}

/// Tells the cuts that a durable batch names where their old data is.
fn deliver(batch: &Batch, cuts: &[Arc<Cut>]) {
    for (number, id) in batch.cuts.iter().enumerate() {
        if let Some(cut) = cuts.iter().find(|cut| cut.id == *id) {
            let own = batch.records.iter().filter(|record| record.owners & 1 << number != 0);
            cut.add_places(batch.range.offset, own.map(|record| (record.chunk, record.place)));
        }
    }
}

impl Cuts {
    /// Returns a tail, and whether it has got room for `len` bytes. Blocks.
    fn extend_snapshot_log(&self, tail: Option<Tail>, len: u64) -> io::Result<(Tail, io::Result<()>)> {
        let tail = tail.filter(|tail| tail.fits(len));
        let mut tail = tail.map_or_else(|| self.log.create_segment(&self.meta_path()), Ok)?;
        let allocated = tail.allocate(len);
        Ok((tail, allocated))
    }
}

impl Backing {
    /// Saves old data for the cuts that use the snapshot log. Where that fails, they go on lacking it, and the caller turns
    /// to their own files. The caller holds the lock `turn`.
    pub(super) async fn append_old_data(&self, queue: &[OldData]) {
        let generation = self.pool.cuts.log.state.lock().generation;
        let (mut cuts, mut wanted) = (Vec::<Arc<Cut>>::new(), BTreeMap::new());
        for (old, cut) in queue.iter().flat_map(|old| old.cuts.iter().map(move |cut| (old, cut))) {
            let known = cuts.iter().position(|other| Arc::ptr_eq(other, cut));
            if known.is_none() && cuts.len() < MAX_CUTS && cut.takes_places() {
                cuts.push(cut.clone());
            } else if known.is_none() {
                continue;
            }
            let (owner, tracked) = (1 << known.unwrap_or(cuts.len() - 1), cut.tracked.lock());
            for (chunk, data) in cut.chunks(old.range).zip(old.data.chunks(CHUNK as usize)) {
                if tracked.lacks(chunk) {
                    // The data of a chunk that any cut still lacks has not been overwritten since it was read.
                    wanted.entry(chunk).or_insert((0, data)).0 |= owner;
                }
            }
        }
        let wanted = Vec::from_iter(wanted.into_iter().map(|(chunk, (owners, data))| (chunk, owners, data)));
        for chunks in wanted.chunks(MAX_RECORDS) {
            if self.append(generation, &cuts, chunks).await.is_none() {
                return;
            }
        }
    }

    async fn append(&self, generation: u64, cuts: &[Arc<Cut>], chunks: &[(u64, u64, &[u8])]) -> Option<()> {
        let log = &self.pool.cuts.log;
        let mut tail = self.take_tail(generation, Batch::max_len(chunks.len())).await?;
        let (batch, bytes) = Batch::encode(tail.position, cuts.iter().map(|cut| cut.id).collect(), chunks);
        if let Err(error) = self.write_batch(&tail, bytes).await {
            tracing::warn!(?error, "cannot append to the snapshot log, so each snapshot uses its own file");
            log.with_state(generation, |state| state.has_failed = true);
            return None;
        }
        tail.position = batch.range.end();
        // A move that has paused the I/O must see no new bits (M2).
        let _in_flight = InFlightGuard::new(&self.pool).await;
        log.with_state(generation, |state| {
            deliver(&batch, cuts);
            (state.end, state.tail) = (Some(tail.position), Some(tail));
        })
    }

    /// Returns a tail with room for `len` bytes. Without space there is none, which the cuts' own files deal with (C3).
    async fn take_tail(&self, generation: u64, len: u64) -> Option<Tail> {
        let log = &self.pool.cuts.log;
        let tail = match log.with_state(generation, |state| state.tail.take())? {
            Some(tail) if tail.is_allocated(len) => return Some(tail),
            tail => tail,
        };
        let extend = move |pool: &Pool| pool.cuts.extend_snapshot_log(tail, len);
        let (tail, allocated) = self.pool.read("extend the snapshot log of", extend).await.ok()?;
        if allocated.is_ok() {
            return Some(tail);
        }
        log.with_state(generation, |state| state.tail = Some(tail));
        None
    }

    async fn write_batch(&self, tail: &Tail, bytes: Bytes) -> Result<(), BackingError> {
        let (file, offset) = (tail.file.clone(), tail.position % SEGMENT_LEN);
        if self.on_ring(Range::new(0, 0), || Op::Append(file.clone(), offset, bytes.clone())).await?.is_some() {
            return Ok(());
        }
        self.pool.read("append to the snapshot log of", move |_| file.write_all_at(&bytes, offset)).await
    }
}
