//! The fill map of one disk: a bit for each chunk, lowest bit first, which is set once the mirror has the chunk.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use model::fill::{PAGE_BYTES, bitmap_bytes};
use nbd::device::{Device, IoRefusal};
use parking_lot::Mutex;

const PAGE: usize = PAGE_BYTES as usize;
const CHUNKS_PER_PAGE: u64 = PAGE_BYTES * 8;
/// The longest read or write while a map is loaded, in bytes.
const LOAD_BYTES: u64 = 1 << 20;
const MAX_WRITES: usize = 16;

/// Where a part of a map is stored.
pub(super) struct Place {
    pub device: Arc<dyn Device>,
    pub offset: u64,
}

impl Place {
    /// Reads it, and writes it back: it may show a write of an earlier session that not all members have (Z4).
    pub async fn load(&self, len: u64) -> Result<Vec<u8>, IoRefusal> {
        let mut content = Vec::new();
        for at in (0..len).step_by(LOAD_BYTES as usize) {
            let part = self.device.read(self.offset + at, LOAD_BYTES.min(len - at) as u32).await?;
            content.extend_from_slice(&part);
            self.device.write(self.offset + at, part, false).await?;
        }
        self.device.flush().await?;
        Ok(content)
    }

    /// Reads one bit, without a claim that it stays as it is.
    pub async fn peek(&self, chunk: u64) -> Result<bool, IoRefusal> {
        let page = self.device.read(self.offset + chunk / CHUNKS_PER_PAGE * PAGE_BYTES, PAGE as u32).await?;
        Ok(is_set(&page, chunk % CHUNKS_PER_PAGE))
    }
}

pub(super) struct FillMap {
    place: Place,
    chunks: u64,
    /// Only bits that are durable on all members.
    bits: Mutex<Vec<u8>>,
}

pub(super) fn is_set(bits: &[u8], chunk: u64) -> bool {
    bits[(chunk / 8) as usize] & (1 << (chunk % 8)) != 0
}

pub(super) fn set(bits: &mut [u8], chunks: Range<u64>) {
    let mut chunk = chunks.start;
    while chunk < chunks.end {
        let count = (8 - chunk % 8).min(chunks.end - chunk);
        bits[(chunk / 8) as usize] |= (u8::MAX >> (8 - count)) << (chunk % 8);
        chunk += count;
    }
}

impl FillMap {
    pub async fn load(place: Place, chunks: u64) -> Result<Self, IoRefusal> {
        let bits = place.load(bitmap_bytes(chunks)).await?;
        Ok(Self { place, chunks, bits: Mutex::new(bits) })
    }

    pub fn is_filled(&self, chunk: u64) -> bool {
        is_set(&self.bits.lock(), chunk)
    }

    /// Returns the first chunks of a range that are not filled, at most `count`.
    pub fn missing(&self, chunks: Range<u64>, count: usize) -> Vec<u64> {
        let (bits, mut chunk, mut missing) = (self.bits.lock(), chunks.start, Vec::new());
        while chunk < chunks.end && missing.len() < count {
            if bits[(chunk / 8) as usize] == u8::MAX {
                chunk = (chunk + 1).next_multiple_of(8);
                continue;
            }
            missing.extend((!is_set(&bits, chunk)).then_some(chunk));
            chunk += 1;
        }
        missing
    }

    /// Returns the number of chunks that are not filled.
    pub fn left(&self) -> u64 {
        self.chunks - self.bits.lock().iter().map(|byte| u64::from(byte.count_ones())).sum::<u64>()
    }

    /// Sets bits durably. Calls must not overlap, since each writes whole pages.
    pub async fn mark(&self, runs: Vec<Range<u64>>) -> Result<(), IoRefusal> {
        let pages = self.changed_pages(&runs);
        if pages.is_empty() {
            return Ok(());
        }
        let writes = stream::iter(pages).map(|(page, bits)| self.write_page(page, bits));
        writes.buffer_unordered(MAX_WRITES).try_collect::<()>().await?;
        self.place.device.flush().await?;
        let mut bits = self.bits.lock();
        for run in runs {
            set(&mut bits, run);
        }
        Ok(())
    }

    async fn write_page(&self, page: u64, bits: Vec<u8>) -> Result<(), IoRefusal> {
        self.place.device.write(self.place.offset + page * PAGE_BYTES, Bytes::from(bits), false).await
    }

    /// Returns the new content of each page that the runs change.
    fn changed_pages(&self, runs: &[Range<u64>]) -> BTreeMap<u64, Vec<u8>> {
        let (bits, mut pages) = (self.bits.lock(), BTreeMap::new());
        let current = |page: u64| &bits[page as usize * PAGE..][..PAGE];
        for run in runs.iter().filter(|run| !run.is_empty()) {
            for page in run.start / CHUNKS_PER_PAGE..run.end.div_ceil(CHUNKS_PER_PAGE) {
                let first = page * CHUNKS_PER_PAGE;
                let content: &mut Vec<u8> = pages.entry(page).or_insert_with(|| current(page).to_vec());
                set(content, run.start.saturating_sub(first)..CHUNKS_PER_PAGE.min(run.end - first));
            }
        }
        pages.retain(|page, content| content.as_slice() != current(*page));
        pages
    }
}
