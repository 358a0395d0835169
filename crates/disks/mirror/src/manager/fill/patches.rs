//! The sectors that the guest has written in chunks whose other sectors are damaged in the source (Z10).
//!
//! Few chunks are like that, so this is a table. A slot is one sector, which is never torn. It has the chunk's number
//! plus one in eight little-endian bytes, and then a bit for each of the chunk's sectors. A slot is free again once its
//! chunk is filled.

use std::ops::Range;

use bytes::Bytes;
use model::fill::{CHUNK_BYTES, PAGE_BYTES, PATCHES_BYTES};
use nbd::device::IoRefusal;
use parking_lot::Mutex;

use super::map::{Place, is_set, set};

const SECTOR: u64 = 512;
const SECTORS: u64 = CHUNK_BYTES / SECTOR;
const SLOT: usize = SECTOR as usize;
const KEY: usize = size_of::<u64>();
const BITS: usize = SECTORS as usize / 8;
const PAGE: usize = PAGE_BYTES as usize;

/// The written sectors of one chunk. Ranges are in bytes from its beginning.
pub(super) struct Patch([u8; BITS]);

impl Patch {
    pub fn covers(&self, part: &Range<u64>) -> bool {
        (part.start / SECTOR..part.end.div_ceil(SECTOR)).all(|sector| is_set(&self.0, sector))
    }

    /// Returns `None` unless the part consists of whole sectors.
    pub fn with(mut self, part: &Range<u64>) -> Option<Self> {
        set(&mut self.0, part.start / SECTOR..part.end / SECTOR);
        (part.start.is_multiple_of(SECTOR) && part.end.is_multiple_of(SECTOR)).then_some(self)
    }

    /// Returns the parts that are not written.
    pub fn gaps(&self) -> Vec<Range<u64>> {
        let mut gaps = Vec::<Range<u64>>::new();
        for start in (0..SECTORS).filter(|sector| !is_set(&self.0, *sector)).map(|sector| sector * SECTOR) {
            match gaps.last_mut() {
                Some(last) if last.end == start => last.end += SECTOR,
                _ => gaps.push(start..start + SECTOR),
            }
        }
        gaps
    }
}

fn chunk_in(slot: &[u8]) -> Option<u64> {
    u64::from_le_bytes(*slot.first_chunk::<KEY>()?).checked_sub(1)
}

fn find(table: &[u8], chunk: u64) -> Patch {
    let slot = table.chunks(SLOT).find(|slot| chunk_in(slot) == Some(chunk));
    Patch(slot.and_then(|slot| slot[KEY..].first_chunk().copied()).unwrap_or([0; BITS]))
}

pub(super) struct Patches {
    place: Place,
    /// Only what is durable on all members.
    table: Mutex<Vec<u8>>,
}

impl Patches {
    pub async fn load(place: Place) -> Result<Self, IoRefusal> {
        Ok(Self { table: Mutex::new(place.load(PATCHES_BYTES).await?), place })
    }

    /// Reads one patch, without a claim that it stays as it is.
    pub async fn peek(place: &Place, chunk: u64) -> Result<Patch, IoRefusal> {
        Ok(find(&place.device.read(place.offset, PATCHES_BYTES as u32).await?, chunk))
    }

    pub fn of(&self, chunk: u64) -> Patch {
        find(&self.table.lock(), chunk)
    }

    /// Stores a patch durably, and fails if the table is full. Calls must not overlap, since each writes a whole page.
    pub async fn store(
        &self,
        chunk: u64,
        patch: Patch,
        is_filled: impl Fn(u64) -> bool + Send,
    ) -> Result<(), IoRefusal> {
        let (start, page) = self.changed_page(chunk, &patch, is_filled).ok_or(IoRefusal::BackingFailed)?;
        self.place.device.write(self.place.offset + start as u64, page.clone(), false).await?;
        self.place.device.flush().await?;
        self.table.lock()[start..][..PAGE].copy_from_slice(&page);
        Ok(())
    }

    /// Returns where the page with a chunk's slot begins, and its new content.
    fn changed_page(&self, chunk: u64, patch: &Patch, is_filled: impl Fn(u64) -> bool) -> Option<(usize, Bytes)> {
        let table = self.table.lock();
        let chunks = || table.chunks(SLOT).map(chunk_in);
        let own = chunks().position(|other| other == Some(chunk));
        let at = own.or_else(|| chunks().position(|other| other.is_none_or(&is_filled)))? * SLOT;
        let start = at - at % PAGE;
        let mut page = table[start..][..PAGE].to_vec();
        page[at - start..][..KEY].copy_from_slice(&(chunk + 1).to_le_bytes());
        page[at - start + KEY..][..BITS].copy_from_slice(&patch.0);
        Some((start, page.into()))
    }
}
