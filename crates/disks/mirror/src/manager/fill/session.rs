//! The filling of one disk by one primary.
//!
//! The guest touches only filled chunks and patches, and [`Session::store`] only the rest, so the two need no lock
//! between them. Chunks are fetched without any lock: a slow source holds only the requests that need it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use futures::{StreamExt, stream};
use model::fill::{CHUNK_BYTES, FillProgress};
use nbd::buffer::is_zero;
use nbd::device::{Device, IoRefusal};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::map::{FillMap, Place};
use super::patches::Patches;
use super::source::{Damaged, Source};
use crate::pacing::Pacer;

/// The chunks that share one flush.
const BATCH_CHUNKS: usize = 16;
/// The reads that one batch has in flight. That leaves the guest two of a client's eight connections.
const MAX_READS: usize = 6;
/// How many bytes of the source are searched for holes at a time.
const SEARCH_BYTES: u64 = 256 << 30;
/// For this long after the guest has needed the source, the background copy fetches one chunk at a time.
const YIELD_WINDOW: Duration = Duration::from_secs(1);
/// How long a background read waits for the guest's.
const MAX_YIELD_DURATION: Duration = Duration::from_secs(5);
/// After this long without an answer, the source counts as absent.
const STALL_THRESHOLD: Duration = Duration::from_secs(10);
/// Delay before damaged chunks are read again. A backup or a repair may have stored the same data meanwhile.
const DAMAGE_RETRY_DELAY: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, PartialEq)]
enum Urgency {
    Guest,
    Background,
}

/// What a request of the guest does to its range.
pub(super) enum Effect {
    Reads,
    Writes(Bytes),
    Zeroes,
}

impl Effect {
    /// Returns what a request for `bytes` writes to a chunk. Zeroes are empty.
    fn content(&self, bytes: &Range<u64>, chunk: u64) -> Option<Bytes> {
        let (base, part) = (chunk * CHUNK_BYTES, part_of(bytes, chunk));
        match self {
            Self::Reads => None,
            Self::Writes(data) => {
                Some(data.slice((base + part.start - bytes.start) as usize..(base + part.end - bytes.start) as usize))
            }
            Self::Zeroes => Some(Bytes::new()),
        }
    }
}

/// What a session works on.
pub(super) struct Parts {
    /// The mirror.
    pub data: Arc<dyn Device>,
    pub map: Place,
    pub patches: Place,
    pub source: Box<dyn Source>,
    /// Whether missing chunks may hold anything. Otherwise zeroes need not be written (Z1).
    pub is_unzeroed: bool,
}

impl Parts {
    /// Reads without filling, for a migration's target, which may not write yet.
    pub async fn peek(&self, offset: u64, len: u32) -> Result<Bytes, IoRefusal> {
        let (mut content, bytes) = (Vec::new(), offset..offset + u64::from(len));
        for chunk in chunks_of(bytes.clone()) {
            let (base, part) = (chunk * CHUNK_BYTES, part_of(&bytes, chunk));
            // Before the bit, which is set before a patch disappears.
            let patch = Patches::peek(&self.patches, chunk).await?;
            let gaps = if self.map.peek(chunk).await? { Vec::new() } else { patch.gaps() };
            let mut found = self.data.read(base + part.start, (part.end - part.start) as u32).await?.to_vec();
            for gap in gaps.iter().map(|gap| gap.start.max(part.start)..gap.end.min(part.end)) {
                if !gap.is_empty() {
                    let read = self.source.read(base + gap.start, (gap.end - gap.start) as u32).await;
                    let missing = read.map_err(|Damaged| IoRefusal::BackingFailed)?;
                    found[(gap.start - part.start) as usize..][..missing.len()].copy_from_slice(&missing);
                }
            }
            content.append(&mut found);
        }
        Ok(content.into())
    }
}

/// Returns the part of a chunk that a range touches, in bytes from the chunk's beginning.
fn part_of(bytes: &Range<u64>, chunk: u64) -> Range<u64> {
    let base = chunk * CHUNK_BYTES;
    bytes.start.saturating_sub(base)..CHUNK_BYTES.min(bytes.end - base)
}

fn chunks_of(bytes: Range<u64>) -> Range<u64> {
    bytes.start / CHUNK_BYTES..bytes.end.div_ceil(CHUNK_BYTES)
}

/// Counts something for as long as it exists.
struct Counted<'a>(&'a watch::Sender<usize>);

impl<'a> Counted<'a> {
    fn new(count: &'a watch::Sender<usize>) -> Self {
        count.send_modify(|count| *count += 1);
        Self(count)
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

pub(in crate::manager) struct Session {
    data: Arc<dyn Device>,
    map: FillMap,
    patches: Patches,
    source: Box<dyn Source>,
    chunks: u64,
    is_unzeroed: bool,
    /// Held from the check that a chunk is missing until its bit is durable.
    storing: tokio::sync::Mutex<()>,
    /// The guest's requests that wait for missing chunks, and when the last one began.
    misses: watch::Sender<usize>,
    last_miss: Mutex<Instant>,
    /// The calls that the source has left unanswered for [`STALL_THRESHOLD`].
    stalled: watch::Sender<usize>,
    last_answer: Mutex<Instant>,
    /// The missing chunks that the source has failed to read.
    damaged: Mutex<BTreeSet<u64>>,
    /// The runs of chunks that are holes of the source and yet have to be written: the first of each, and its end.
    holes: Mutex<BTreeMap<u64, u64>>,
    /// The number of chunks that have to be written, once that is known.
    data_chunks: Mutex<Option<u64>>,
    /// See [`model::fill::DiskFill::accepts_gaps`].
    pub accepts_gaps: AtomicBool,
}

impl Session {
    pub(super) async fn begin(Parts { data, map, patches, source, is_unzeroed }: Parts) -> Result<Self, IoRefusal> {
        let chunks = data.size() / CHUNK_BYTES;
        let (map, patches) = futures::try_join!(FillMap::load(map, chunks), Patches::load(patches))?;
        Ok(Self {
            data,
            map,
            patches,
            source,
            chunks,
            is_unzeroed,
            storing: tokio::sync::Mutex::default(),
            misses: watch::Sender::new(0),
            // The guest is about to start or to resume, and must not find the source and the disks busy.
            last_miss: Mutex::new(Instant::now()),
            stalled: watch::Sender::new(0),
            last_answer: Mutex::new(Instant::now()),
            damaged: Mutex::default(),
            holes: Mutex::default(),
            data_chunks: Mutex::default(),
            accepts_gaps: AtomicBool::new(false),
        })
    }

    pub fn progress(&self) -> FillProgress {
        // Before the damage, or a chunk that is healed in between would hide one that is yet to be tried.
        let left_mib = self.map.left();
        FillProgress {
            left_mib,
            data_mib: *self.data_chunks.lock(),
            damaged_mib: self.damaged.lock().len() as u64,
            // A source that is only slow answers other calls meanwhile.
            is_stalled: *self.stalled.borrow() > 0 && self.last_answer.lock().elapsed() >= STALL_THRESHOLD,
        }
    }

    /// Makes the mirror ready for a request of the guest (Z3). Fails for a read of damaged data.
    pub(super) async fn fill_for_guest(&self, bytes: Range<u64>, effect: &Effect) -> Result<(), IoRefusal> {
        let mut rest = chunks_of(bytes.clone());
        loop {
            let batch = self.map.missing(rest.clone(), BATCH_CHUNKS);
            let Some(last) = batch.last() else { return Ok(()) };
            rest.start = last + 1;
            let (mut replaced, mut needed) = (Vec::new(), Vec::new());
            for chunk in batch {
                let part = part_of(&bytes, chunk);
                match effect.content(&bytes, chunk) {
                    Some(content) if part == (0..CHUNK_BYTES) => replaced.push((chunk, content)),
                    _ if self.patches.of(chunk).covers(&part) => {}
                    _ => needed.push(chunk),
                }
            }
            if replaced.is_empty() && needed.is_empty() {
                continue;
            }
            let _waiting = Counted::new(&self.misses);
            *self.last_miss.lock() = Instant::now();
            replaced.extend(self.fetch(needed.clone(), Urgency::Guest).await);
            self.store(replaced).await?;
            for chunk in needed {
                if !self.map.is_filled(chunk) {
                    let content = effect.content(&bytes, chunk).ok_or(IoRefusal::BackingFailed)?;
                    self.patch(chunk, part_of(&bytes, chunk), content).await?;
                }
            }
        }
    }

    /// Makes a write to a part of a damaged chunk durable, and then the bits of its sectors (Z10).
    async fn patch(&self, chunk: u64, part: Range<u64>, content: Bytes) -> Result<(), IoRefusal> {
        let _storing = self.storing.lock().await;
        if self.map.is_filled(chunk) {
            return Ok(());
        }
        let patch = self.patches.of(chunk).with(&part).ok_or(IoRefusal::BackingFailed)?;
        self.write(chunk * CHUNK_BYTES + part.start, part.end - part.start, content).await?;
        self.data.flush().await?;
        if patch.gaps().is_empty() {
            return self.mark(&[chunk]).await;
        }
        self.patches.store(chunk, patch, |other| self.map.is_filled(other)).await
    }

    /// Copies all that is missing. It does not return while a chunk is damaged.
    pub async fn fill_all(&self, pacer: &Pacer) -> Result<(), IoRefusal> {
        self.mark_holes().await?;
        loop {
            let accepted_gaps = self.accepts_gaps.load(Ordering::Relaxed);
            self.copy_missing(pacer).await?;
            if self.map.left() == 0 {
                return Ok(());
            }
            let retry_at = Instant::now() + DAMAGE_RETRY_DELAY;
            while Instant::now() < retry_at && self.accepts_gaps.load(Ordering::Relaxed) == accepted_gaps {
                sleep(YIELD_WINDOW).await;
            }
        }
    }

    /// On a disk that has begun as zeroes, the source's holes need only their bits. On another they are stored like
    /// any chunk, but need no fetch.
    async fn mark_holes(&self) -> Result<(), IoRefusal> {
        let (size, mut data_chunks) = (self.chunks * CHUNK_BYTES, self.chunks);
        for start in (0..size).step_by(SEARCH_BYTES as usize) {
            let holes = self.watching(self.source.holes(start..size.min(start + SEARCH_BYTES))).await;
            let whole = holes.into_iter().map(|hole| hole.start.div_ceil(CHUNK_BYTES)..hole.end / CHUNK_BYTES);
            let runs = Vec::from_iter(whole.filter(|run| !run.is_empty()));
            if self.is_unzeroed {
                self.holes.lock().extend(runs.into_iter().map(|run| (run.start, run.end)));
                continue;
            }
            data_chunks -= runs.iter().map(|run| run.end - run.start).sum::<u64>();
            let _storing = self.storing.lock().await;
            self.map.mark(runs).await?;
        }
        *self.data_chunks.lock() = Some(data_chunks);
        Ok(())
    }

    /// Goes through the disk once. Each batch is fetched while the one before is stored.
    async fn copy_missing(&self, pacer: &Pacer) -> Result<(), IoRefusal> {
        let (mut next, mut fetched) = (0, Vec::new());
        loop {
            let fetch = async {
                let count = self.yield_to_guests(pacer).await;
                let batch = self.map.missing(next..self.chunks, count);
                let last = *batch.last()?;
                Some((last + 1, self.fetch(batch, Urgency::Background).await))
            };
            let (stored, more) = tokio::join!(self.store(fetched), fetch);
            stored?;
            let Some(more) = more else { return Ok(()) };
            (next, fetched) = more;
        }
    }

    /// Waits for the background copy's turn, and returns how many chunks it may fetch.
    async fn yield_to_guests(&self, pacer: &Pacer) -> usize {
        pacer.wait().await;
        let is_needed = self.last_miss.lock().elapsed() < YIELD_WINDOW;
        if is_needed || pacer.wants_small_transfers() { 1 } else { BATCH_CHUNKS }
    }

    /// Returns the content of those chunks that the source can read.
    async fn fetch(&self, batch: Vec<u64>, urgency: Urgency) -> Vec<(u64, Bytes)> {
        let reads = stream::iter(batch).map(|chunk| self.fetch_one(chunk, urgency)).buffered(MAX_READS);
        reads.collect::<Vec<_>>().await.into_iter().flatten().collect()
    }

    async fn fetch_one(&self, chunk: u64, urgency: Urgency) -> Option<(u64, Bytes)> {
        if self.holes.lock().range(..=chunk).next_back().is_some_and(|(_, end)| chunk < *end) {
            return Some((chunk, Bytes::new()));
        }
        if urgency == Urgency::Background {
            let mut misses = self.misses.subscribe();
            // With a limit, or a guest that keeps reading a damaged chunk would stop the copy.
            drop(timeout(MAX_YIELD_DURATION, misses.wait_for(|count| *count == 0)).await);
        }
        match self.watching(self.source.read(chunk * CHUNK_BYTES, CHUNK_BYTES as u32)).await {
            Ok(content) => Some((chunk, content)),
            Err(Damaged) if self.accepts_gaps.load(Ordering::Relaxed) => Some((chunk, Bytes::new())),
            Err(Damaged) => {
                let mut damaged = self.damaged.lock();
                damaged.extend((!self.map.is_filled(chunk)).then_some(chunk));
                None
            }
        }
    }

    async fn watching<T>(&self, call: impl Future<Output = T>) -> T {
        let mut call = std::pin::pin!(call);
        let answer = match timeout(STALL_THRESHOLD, &mut call).await {
            Ok(answer) => answer,
            Err(_) => {
                let _stalled = Counted::new(&self.stalled);
                call.await
            }
        };
        *self.last_answer.lock() = Instant::now();
        answer
    }

    /// Makes fetched chunks durable, and then their bits (Z2).
    async fn store(&self, mut fetched: Vec<(u64, Bytes)>) -> Result<(), IoRefusal> {
        let _storing = self.storing.lock().await;
        // The guest may have written to a chunk that was filled during its fetch.
        fetched.retain(|(chunk, _)| !self.map.is_filled(*chunk));
        let mut writes = Vec::new();
        for (chunk, content) in &fetched {
            let is_zeroes = content.is_empty() || is_zero(content);
            if is_zeroes && !self.is_unzeroed {
                continue;
            }
            for gap in self.patches.of(*chunk).gaps() {
                let part = if is_zeroes { Bytes::new() } else { content.slice(gap.start as usize..gap.end as usize) };
                writes.push(self.write(chunk * CHUNK_BYTES + gap.start, gap.end - gap.start, part));
            }
        }
        if !try_join_all(writes).await?.is_empty() {
            self.data.flush().await?;
        }
        let chunks = Vec::from_iter(fetched.iter().map(|(chunk, _)| *chunk));
        self.mark(&chunks).await
    }

    /// Empty content stands for zeroes.
    async fn write(&self, offset: u64, len: u64, content: Bytes) -> Result<(), IoRefusal> {
        if content.is_empty() {
            self.data.write_zeroes(offset, len, false, true).await
        } else {
            self.data.write(offset, content, false).await
        }
    }

    async fn mark(&self, chunks: &[u64]) -> Result<(), IoRefusal> {
        let forget_damage = || {
            let mut damaged = self.damaged.lock();
            for chunk in chunks {
                damaged.remove(chunk);
            }
        };
        // Before the bits, so that no report counts a filled chunk as damaged; and after them, for a fetch that has failed
        // meanwhile.
        forget_damage();
        self.map.mark(chunks.iter().map(|chunk| *chunk..chunk + 1).collect()).await?;
        forget_damage();
        Ok(())
    }
}
