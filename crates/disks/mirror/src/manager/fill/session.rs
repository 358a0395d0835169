//! The filling of one disk by one primary.
//!
//! The guest touches only filled chunks, and [`Session::store`] only the others, so the two need no lock between them.
//! Chunks are fetched without any lock: a slow source holds only the requests that need it.

use std::collections::BTreeSet;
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
use super::source::{Damaged, Source};
use crate::pacing::Pacer;

/// The chunks that share one flush.
const BATCH_CHUNKS: usize = 16;
/// The reads that one batch has in flight.
const MAX_READS: usize = 4;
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

/// What a session works on.
pub(super) struct Parts {
    /// The mirror, which reads as zeroes or as the source where it is not filled.
    pub data: Arc<dyn Device>,
    pub map: Place,
    pub source: Box<dyn Source>,
}

impl Parts {
    /// Reads without filling, for a migration's target, which may not write yet.
    pub async fn peek(&self, offset: u64, len: u32) -> Result<Bytes, IoRefusal> {
        let (mut content, end) = (Vec::new(), offset + u64::from(len));
        for chunk in chunks_of(offset..end) {
            let from = offset.max(chunk * CHUNK_BYTES);
            let len = (end.min((chunk + 1) * CHUNK_BYTES) - from) as u32;
            let part = if self.map.peek(chunk).await? {
                self.data.read(from, len).await?
            } else {
                self.source.read(from, len).await.map_err(|Damaged| IoRefusal::BackingFailed)?
            };
            content.extend_from_slice(&part);
        }
        Ok(content.into())
    }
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
    source: Box<dyn Source>,
    chunks: u64,
    /// Held from the check that a chunk is missing until its bit is durable.
    storing: tokio::sync::Mutex<()>,
    /// The guest's requests that wait for missing chunks, and when the last one began.
    misses: watch::Sender<usize>,
    last_miss: Mutex<Option<Instant>>,
    /// The calls that the source has left unanswered for [`STALL_THRESHOLD`].
    stalled: watch::Sender<usize>,
    last_answer: Mutex<Instant>,
    /// The missing chunks that the source has failed to read.
    damaged: Mutex<BTreeSet<u64>>,
    /// The number of chunks that are not holes of the source, once that is known.
    data_chunks: Mutex<Option<u64>>,
    /// See [`model::fill::DiskFill::accepts_gaps`].
    pub accepts_gaps: AtomicBool,
}

impl Session {
    pub(super) async fn begin(Parts { data, map, source }: Parts) -> Result<Self, IoRefusal> {
        let chunks = data.size() / CHUNK_BYTES;
        let map = FillMap::load(map, chunks).await?;
        Ok(Self {
            data,
            map,
            source,
            chunks,
            storing: tokio::sync::Mutex::default(),
            misses: watch::Sender::new(0),
            last_miss: Mutex::default(),
            stalled: watch::Sender::new(0),
            last_answer: Mutex::new(Instant::now()),
            damaged: Mutex::default(),
            data_chunks: Mutex::default(),
            accepts_gaps: AtomicBool::new(false),
        })
    }

    pub fn progress(&self) -> FillProgress {
        FillProgress {
            left_mib: self.map.left(),
            data_mib: *self.data_chunks.lock(),
            damaged_mib: self.damaged.lock().len() as u64,
            // A source that is only slow answers other calls meanwhile.
            is_stalled: *self.stalled.borrow() > 0 && self.last_answer.lock().elapsed() >= STALL_THRESHOLD,
        }
    }

    /// Fills the chunks that a request of the guest touches (Z3). Fails if one of them is damaged.
    pub async fn fill_for_guest(&self, bytes: Range<u64>) -> Result<(), IoRefusal> {
        loop {
            let batch = self.map.missing(chunks_of(bytes.clone()), BATCH_CHUNKS);
            if batch.is_empty() {
                return Ok(());
            }
            let _waiting = Counted::new(&self.misses);
            *self.last_miss.lock() = Some(Instant::now());
            self.store(self.fetch(batch.clone(), Urgency::Guest).await).await?;
            if batch.iter().any(|chunk| !self.map.is_filled(*chunk)) {
                return Err(IoRefusal::BackingFailed);
            }
        }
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

    /// A new replica reads as zeroes, so the source's holes need only their bits.
    async fn mark_holes(&self) -> Result<(), IoRefusal> {
        let (size, mut data_chunks) = (self.chunks * CHUNK_BYTES, self.chunks);
        for start in (0..size).step_by(SEARCH_BYTES as usize) {
            let holes = self.watching(self.source.holes(start..size.min(start + SEARCH_BYTES))).await;
            let whole = holes.into_iter().map(|hole| hole.start.div_ceil(CHUNK_BYTES)..hole.end / CHUNK_BYTES);
            let runs = Vec::from_iter(whole.filter(|run| !run.is_empty()));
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
        let is_needed = self.last_miss.lock().is_some_and(|at| at.elapsed() < YIELD_WINDOW);
        if is_needed || pacer.wants_small_transfers() { 1 } else { BATCH_CHUNKS }
    }

    /// Returns the content of those chunks that the source can read.
    async fn fetch(&self, batch: Vec<u64>, urgency: Urgency) -> Vec<(u64, Bytes)> {
        let reads = stream::iter(batch).map(|chunk| self.fetch_one(chunk, urgency)).buffered(MAX_READS);
        reads.collect::<Vec<_>>().await.into_iter().flatten().collect()
    }

    async fn fetch_one(&self, chunk: u64, urgency: Urgency) -> Option<(u64, Bytes)> {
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
        let with_data = fetched.iter().filter(|(_, content)| !content.is_empty() && !is_zero(content));
        let writes = with_data.map(|(chunk, content)| self.data.write(chunk * CHUNK_BYTES, content.clone(), false));
        let writes = Vec::from_iter(writes);
        if !try_join_all(writes).await?.is_empty() {
            self.data.flush().await?;
        }
        let runs = Vec::from_iter(fetched.iter().map(|(chunk, _)| *chunk..chunk + 1));
        self.map.mark(runs).await?;
        let mut damaged = self.damaged.lock();
        for (chunk, _) in &fetched {
            damaged.remove(chunk);
        }
        Ok(())
    }
}
