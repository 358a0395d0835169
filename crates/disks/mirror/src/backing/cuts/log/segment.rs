//! The files of the snapshot log, and the batches in them (`docs/internals/disk-format.md`).
//!
//! A *position* counts bytes through all segments, and is never used twice. Segments keep the files far below the
//! largest that a file system allows, however long snapshots overlap.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use model::{SnapshotId, Uuid};
use nbd::buffer::{Buffer, is_zero};

use super::index::ZEROES;
use crate::backing::cuts::{CHUNK, Space, files_with};
use crate::backing::sys::{self, PAGE};
use crate::wire::Range;

const EXTENSION: &str = "old";
const MAGIC: &[u8; 8] = b"CARDSLOG";
const VERSION: u32 = 1;
pub(super) const SEGMENT_LEN: u64 = 1 << 30;
/// Space is allocated, and checked against the reserve, this many bytes ahead. It exceeds the longest batch.
const ALLOCATION_STEP: u64 = 4 << 20;
/// The most cuts and records in a batch. They fit into its header.
pub(super) const MAX_CUTS: usize = 64;
pub(super) const MAX_RECORDS: usize = 128;
const HEADER_LEN: u64 = PAGE as u64;

/// The old data of a chunk.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub chunk: u64,
    /// A bit for each of the batch's cuts that needs it.
    pub owners: u64,
    /// Its position, or [`ZEROES`].
    pub place: u64,
}

/// What one append writes: a header, and then the data of its records.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Batch {
    pub range: Range,
    pub cuts: Vec<SnapshotId>,
    pub records: Vec<Record>,
    data_checksum: u32,
}

impl Batch {
    pub fn max_len(records: usize) -> u64 {
        HEADER_LEN + records as u64 * CHUNK
    }

    /// Takes each chunk's number, owners and data. Only the last chunk of a disk may be short.
    pub fn encode(position: u64, cuts: Vec<SnapshotId>, chunks: &[(u64, u64, &[u8])]) -> (Self, Bytes) {
        let (mut buffer, mut len) = (Buffer::new(Self::max_len(chunks.len()) as usize), PAGE);
        let records = Vec::from_iter(chunks.iter().map(|&(chunk, owners, data)| {
            if is_zero(data) {
                return Record { chunk, owners, place: ZEROES };
            }
            let (used, padding) = buffer.as_mut()[len..][..CHUNK as usize].split_at_mut(data.len());
            used.copy_from_slice(data);
            padding.fill(0);
            let place = position + len as u64;
            len += CHUNK as usize;
            Record { chunk, owners, place }
        }));
        let data_checksum = crc32c::crc32c(&buffer.as_ref()[PAGE..len]);
        let batch = Self { range: Range::new(position, len as u64), cuts, records, data_checksum };
        batch.write_header(&mut buffer.as_mut()[..PAGE]);
        (batch, buffer.freeze().slice(..len))
    }

    fn write_header(&self, page: &mut [u8]) {
        page.fill(0);
        let mut out = &mut page[12..];
        out.put_u32_le(VERSION);
        out.put_u64_le(self.range.offset);
        out.put_u32_le(self.data_checksum);
        out.put_u16_le(self.cuts.len() as u16);
        out.put_u16_le(self.records.len() as u16);
        self.cuts.iter().for_each(|id| out.put_slice(id.0.as_bytes()));
        for record in &self.records {
            out.put_u64_le(record.chunk);
            out.put_u64_le(record.owners);
            out.put_u8(u8::from(record.place != ZEROES));
        }
        page[..8].copy_from_slice(MAGIC);
        let checksum = crc32c::crc32c(page);
        page[8..12].copy_from_slice(&checksum.to_le_bytes());
    }

    /// Returns `None` unless the page is a valid header for this position.
    fn decode(position: u64, page: &[u8]) -> Option<Self> {
        let mut fields = &page[24..];
        let (data_checksum, cuts, records) = (fields.get_u32_le(), fields.get_u16_le(), fields.get_u16_le());
        if usize::from(cuts) > MAX_CUTS || usize::from(records) > MAX_RECORDS {
            return None;
        }
        let cuts = Vec::from_iter((0..cuts).map(|_| SnapshotId(Uuid::from_u128(fields.get_u128()))));
        let mut range = Range::new(position, HEADER_LEN);
        let records = Vec::from_iter((0..records).map(|_| {
            let (chunk, owners, has_data) = (fields.get_u64_le(), fields.get_u64_le(), fields.get_u8() != 0);
            let place = if has_data { range.end() } else { ZEROES };
            range.len += u64::from(has_data) * CHUNK;
            Record { chunk, owners, place }
        }));
        let (batch, mut expected) = (Self { range, cuts, records, data_checksum }, [0; PAGE]);
        batch.write_header(&mut expected);
        (expected == page).then_some(batch)
    }
}

/// The segment that is being appended to.
#[derive(Debug)]
pub(super) struct Tail {
    /// A write to it is durable when it returns.
    pub file: Arc<File>,
    pub position: u64,
    allocated_until: u64,
}

impl Tail {
    /// Creates a segment durably. It has its full length from the start, so that no append changes that. Blocks.
    pub fn create(meta: &Path, number: u64) -> io::Result<Self> {
        let (path, mut options) = (path(meta, number), OpenOptions::new());
        options.write(true).create(true).truncate(true).mode(0o600).custom_flags(libc::O_DIRECT | libc::O_DSYNC);
        let file = options.open(&path)?;
        file.set_len(SEGMENT_LEN)?;
        file.sync_all()?;
        fsutil::sync_parent(&path)?;
        Ok(Self { file: Arc::new(file), position: number * SEGMENT_LEN, allocated_until: number * SEGMENT_LEN })
    }

    /// The segment's last byte stays unused, so that the end of a batch lies in its segment too.
    pub fn fits(&self, len: u64) -> bool {
        self.position % SEGMENT_LEN + len < SEGMENT_LEN
    }

    pub fn is_allocated(&self, len: u64) -> bool {
        self.fits(len) && self.position + len <= self.allocated_until
    }

    /// Blocks.
    pub fn allocate(&mut self, len: u64) -> io::Result<()> {
        let offset = self.position % SEGMENT_LEN;
        let step = ALLOCATION_STEP.max(len).min(SEGMENT_LEN - offset);
        Space::of(&self.file)?.check(step)?;
        // A file system that can't do that allocates during the append.
        sys::reserve(&self.file, Range::new(offset, step))?;
        self.allocated_until = self.position + step;
        Ok(())
    }
}

pub(super) fn path(meta: &Path, number: u64) -> PathBuf {
    meta.with_extension(format!("{number}.{EXTENSION}"))
}

/// Returns the numbers of a replica's segments, ascending. Blocks.
pub(super) fn numbers(meta: &Path) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::from_iter(files_with(meta, &[EXTENSION])?.into_iter().map(|(number, _)| number));
    numbers.sort_unstable();
    Ok(numbers)
}

/// A segment that is open for reading. That bypasses the page cache, as the appends do.
pub(super) struct Reader {
    pub number: u64,
    file: File,
}

impl Reader {
    /// Blocks.
    pub fn open(meta: &Path, number: u64) -> io::Result<Self> {
        let file = OpenOptions::new().read(true).custom_flags(libc::O_DIRECT).open(path(meta, number))?;
        Ok(Self { number, file })
    }

    /// Returns whole pages. A file that was cut short is an error, and does not read as zeroes. Blocks.
    pub fn read(&self, position: u64, len: u64) -> io::Result<Buffer> {
        let mut buffer = Buffer::new(len as usize);
        std::os::unix::fs::FileExt::read_exact_at(&self.file, buffer.as_mut(), position % SEGMENT_LEN)?;
        Ok(buffer)
    }
}

/// Returns the complete batches from a position to the end of its segment, and makes them durable. Blocks.
pub(super) fn replay(meta: &Path, from: u64) -> io::Result<Vec<Batch>> {
    let (reader, mut batches) = (Reader::open(meta, from / SEGMENT_LEN)?, Vec::new());
    // A power failure can leave a new segment without its length.
    if reader.file.metadata()?.len() == 0 && from.is_multiple_of(SEGMENT_LEN) {
        return Ok(batches);
    }
    let mut position = from;
    while let Some(batch) = Batch::decode(position, reader.read(position, HEADER_LEN)?.as_ref()) {
        position = batch.range.end();
        batches.push(batch);
    }
    let rest = (Batch::max_len(MAX_RECORDS) + HEADER_LEN).min(SEGMENT_LEN - position % SEGMENT_LEN);
    let rest = reader.read(position, rest)?;
    let mut successors = (position..).step_by(PAGE).zip(rest.as_ref().chunks(PAGE)).skip(1);
    if successors.any(|(at, page)| page.starts_with(MAGIC) && Batch::decode(at, page).is_some()) {
        return Err(io::Error::other("a batch before the last is damaged"));
    }
    if let Some(Batch { range, data_checksum, .. }) = batches.last() {
        let whole = reader.read(range.offset, range.len)?;
        // No write has followed a torn batch, so the disk still has its chunks.
        if crc32c::crc32c(&whole.as_ref()[PAGE..]) != *data_checksum {
            batches.pop();
        }
    }
    // A process that was killed may have left its last batch in the device's cache.
    reader.file.sync_data()?;
    Ok(batches)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_header_is_valid_only_whole_and_at_its_position() {
        let cuts = Vec::from_iter((0..MAX_CUTS as u128).map(|id| SnapshotId(Uuid::from_u128(id))));
        let (zeroes, short) = ([0; CHUNK as usize], [7; 512]);
        let data = |chunk: u64| if chunk.is_multiple_of(3) { &zeroes[..] } else { &short[..] };
        let chunks = Vec::from_iter((0..MAX_RECORDS as u64).map(|chunk| (chunk, u64::MAX - chunk, data(chunk))));
        let (batch, bytes) = Batch::encode(SEGMENT_LEN, cuts, &chunks);
        assert_eq!((batch.range.len, batch.records[1].place), (bytes.len() as u64, SEGMENT_LEN + HEADER_LEN));
        assert_eq!(Batch::decode(SEGMENT_LEN, &bytes[..PAGE]), Some(batch));
        assert_eq!(Batch::decode(0, &bytes[..PAGE]), None);
        for sector in 0..6 {
            let mut torn = bytes[..PAGE].to_vec();
            torn[sector * 512..][..512].fill(0);
            assert_eq!(Batch::decode(SEGMENT_LEN, &torn), None);
        }
    }
}
