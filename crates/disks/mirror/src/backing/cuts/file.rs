//! The file of a cut: a header, a journal, a bitmap, and the old data (`docs/internals/disk-format.md`). Every call
//! here may block.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use bytes::{Buf, BufMut};
use model::snapshot::Keeps;
use model::{ReplicaId, SnapshotId, Uuid};
use nbd::buffer::is_zero;

use super::chunks::{CHUNK, ChunkSet, PIECE, clip};
use crate::backing::sys;
use crate::wire::Range;

const MAGIC: &[u8; 8] = b"CARDSNAP";
const VERSION: u32 = 1;
/// The version of a file that has an index into the snapshot log, and a checkpoint in its header.
const VERSION_WITH_INDEX: u32 = 2;
const MAX_HEADER_LEN: usize = 72;
/// The size of each of the journal's two slots. The first follows a region of this size for the header.
const SLOT_LEN: usize = 16 << 10;
/// Maximum number of chunks in a slot of the journal.
pub(super) const MAX_BATCH: usize = 1024;
const BITMAP_OFFSET: u64 = 64 << 10;

/// What makes a file valid. It is written last, and erased first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub replica: ReplicaId,
    pub id: SnapshotId,
    /// The size of the disk at the cut, in bytes.
    pub size: u64,
    pub holds: Holds,
    /// If the cut uses the snapshot log: the position from which that must be replayed (C20).
    pub checkpoint: Option<u64>,
}

/// Which chunks' old data a file has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holds {
    /// None: it only tracks changes.
    Nothing = 0,
    /// Those in its bitmap.
    Changed = 1,
    /// All, most of them as reflinks (C15).
    Everything = 2,
}

impl Holds {
    /// Returns what the new file of a cut has.
    pub fn of(keeps: Keeps) -> Self {
        match keeps {
            Keeps::Data => Self::Changed,
            Keeps::TemporaryData | Keeps::Changes => Self::Nothing,
        }
    }

    /// Returns what a cut keeps when it is opened from such a file.
    pub fn keeps(self) -> Keeps {
        match self {
            Self::Nothing => Keeps::Changes,
            Self::Changed | Self::Everything => Keeps::Data,
        }
    }
}

impl Header {
    fn encode(self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        out.put_u32_le(0);
        out.put_u32_le(if self.checkpoint.is_some() { VERSION_WITH_INDEX } else { VERSION });
        out.put_slice(self.replica.0.as_bytes());
        out.put_slice(self.id.0.as_bytes());
        out.put_u64_le(self.size);
        out.put_u32_le(CHUNK as u32);
        out.put_u32_le(self.holds as u32);
        self.checkpoint.into_iter().for_each(|checkpoint| out.put_u64_le(checkpoint));
        let checksum = crc32c::crc32c(&out);
        out[8..12].copy_from_slice(&checksum.to_le_bytes());
        out
    }

    /// Returns `None` unless the file begins with a valid header of a known version.
    pub fn read(file: &File) -> io::Result<Option<Self>> {
        let mut raw = [0; MAX_HEADER_LEN];
        sys::read_padded(file, &mut raw, 0)?;
        let mut fields = &raw[12..];
        let version = fields.get_u32_le();
        let (replica, id) = (Uuid::from_u128(fields.get_u128()), Uuid::from_u128(fields.get_u128()));
        let (size, _chunk) = (fields.get_u64_le(), fields.get_u32_le());
        let holds = match fields.get_u32_le() {
            0 => Holds::Nothing,
            1 => Holds::Changed,
            2 => Holds::Everything,
            _ => return Ok(None),
        };
        let checkpoint = (version == VERSION_WITH_INDEX).then(|| fields.get_u64_le());
        let header = Self { replica: ReplicaId(replica), id: SnapshotId(id), size, holds, checkpoint };
        Ok(raw.starts_with(&header.encode()).then_some(header))
    }

    /// Stores the header durably, after everything else in the file.
    pub fn write(self, file: &File) -> io::Result<()> {
        file.sync_data()?;
        file.write_all_at(&self.encode(), 0)?;
        file.sync_data()
    }

    /// Makes the file invalid, durably.
    pub fn erase(file: &File) -> io::Result<()> {
        file.write_all_at(&[0; MAX_HEADER_LEN], 0)?;
        file.sync_data()
    }
}

/// Opens a file. With `create`, it is empty afterwards.
pub(super) fn open(path: &Path, create: bool) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).create(create).truncate(create).mode(0o600).open(path)
}

/// Returns where the old data of a disk of `size` bytes begins. Each chunk lies at its own offset from there.
pub(super) fn data_offset(size: u64) -> u64 {
    (BITMAP_OFFSET + bitmap_len(size)).next_multiple_of(1 << 20)
}

fn bitmap_len(size: u64) -> u64 {
    size.div_ceil(CHUNK).div_ceil(8).next_multiple_of(PIECE as u64)
}

/// Returns the range of a chunk on a disk of `size` bytes.
pub(super) fn range_of(chunk: u64, size: u64) -> Range {
    clip(Range::new(chunk.saturating_mul(CHUNK), CHUNK), Range::new(0, size))
}

pub(super) fn write_piece(file: &File, piece: u64, bytes: &[u8; PIECE]) -> io::Result<()> {
    file.write_all_at(bytes, BITMAP_OFFSET + piece * PIECE as u64)
}

pub(super) fn read_bitmap(file: &File, size: u64) -> io::Result<ChunkSet> {
    let (mut set, bitmap) = (ChunkSet::default(), Range::new(BITMAP_OFFSET, bitmap_len(size)));
    if file.metadata()?.len() < bitmap.end() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    sys::for_each_chunk(file, bitmap, PIECE as u64, |at, chunk| {
        let pieces = ((at - BITMAP_OFFSET) / PIECE as u64..).zip(chunk.as_chunks::<PIECE>().0);
        let changed = pieces.filter(|(_, bytes)| !is_zero(bytes.as_slice()));
        set.pieces.extend(changed.map(|(piece, bytes)| (piece, Box::new(*bytes))));
        Ok(())
    })?;
    Ok(set)
}

/// Lists the chunks of a batch with their checksums, so that one sync makes both them and their bits durable.
pub(super) fn write_journal(file: &File, batch: u64, chunks: &[(u64, &[u8])]) -> io::Result<()> {
    let mut out = vec![0; 4];
    out.put_u32_le(chunks.len() as u32);
    for (chunk, data) in chunks {
        out.put_u64_le(*chunk);
        out.put_u32_le(crc32c::crc32c(data));
    }
    let checksum = crc32c::crc32c(&out[4..]);
    out[..4].copy_from_slice(&checksum.to_le_bytes());
    file.write_all_at(&out, (1 + batch % 2) * SLOT_LEN as u64)
}

/// Returns the chunks of the last two batches whose data is in the file. Any other has not been overwritten.
pub(super) fn read_journal(file: &File, size: u64) -> io::Result<Vec<u64>> {
    let (mut found, mut slot, mut data) = (Vec::new(), vec![0; SLOT_LEN], vec![0; CHUNK as usize]);
    for number in 1..=2 {
        file.read_exact_at(&mut slot, number * SLOT_LEN as u64)?;
        let mut fields = slot.as_slice();
        let (checksum, count) = (fields.get_u32_le(), fields.get_u32_le() as usize);
        if count > MAX_BATCH || checksum != crc32c::crc32c(&slot[4..8 + 12 * count]) {
            continue;
        }
        for _ in 0..count {
            let (chunk, checksum) = (fields.get_u64_le(), fields.get_u32_le());
            let range = range_of(chunk, size);
            let data = &mut data[..range.len as usize];
            file.read_exact_at(data, data_offset(size).saturating_add(range.offset))?;
            found.extend((range.len > 0 && crc32c::crc32c(data) == checksum).then_some(chunk));
        }
    }
    Ok(found)
}
