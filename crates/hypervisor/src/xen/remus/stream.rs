//! What `xl remus` writes, cut into its records.
//!
//! Three formats lie within each other: a header of `xl`, the stream of libxl, and in that the stream of libxc (Xen's
//! `docs/specs/libxl-migration-stream.pandoc` and `libxc-migration-stream.pandoc`). A record is a type, a length and a body
//! that is padded to eight bytes.
//!
//! ```text
//! xl header, libxl header, LIBXC_CONTEXT, libxc headers, what never changes        once
//! PAGE_DATA ..., state of the processors ..., CHECKPOINT                           libxc  ┐ each
//! state of emulated devices ..., CHECKPOINT_END                                    libxl  ┘ checkpoint
//! ```

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt};

/// Bytes of a page of a guest.
pub const PAGE: usize = 4096;
/// The last record of either stream.
pub const END: [u8; 8] = [0; 8];

pub const XL_MAGIC: &[u8] = b"Xen saved domain, xl format\n \0 \r";
/// Bytes of `xl`'s header, whose last four say how long the configuration behind it is.
const XL_HEADER: usize = 48;
/// Bytes of libxl's header, its record `LIBXC_CONTEXT`, and libxc's headers of the image and of the domain.
pub const INNER_HEADERS: usize = 16 + 8 + 24 + 16;
/// Where libxc's marker, eight bytes of ones, is in them.
pub const LIBXC_MARKER: std::ops::Range<usize> = 24..32;
/// No body is longer: libxc's `REC_LENGTH_MAX`.
const LONGEST: usize = 128 << 20;
/// Bytes that are set aside for a record before they have arrived: enough for one of 1,024 pages.
const RESERVED: usize = 5 << 20;

/// Types of libxc's records.
pub const PAGE_DATA: u32 = 0x01;
pub const CHECKPOINT: u32 = 0x0e;
/// A type of libxl's.
pub const CHECKPOINT_END: u32 = 0x04;

/// What a piece of the stream is to a checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Part {
    /// Nothing was read yet.
    #[default]
    Nothing,
    /// Comes once, and holds for all checkpoints.
    Head,
    /// Pages that have changed.
    Pages,
    /// All else that libxc has of the guest.
    Processors,
    /// libxc is through.
    Turn,
    /// What libxl has of it.
    Devices,
    /// The checkpoint is complete.
    Complete,
}

/// Reads a stream piece by piece, and never ahead.
#[derive(Debug, Default)]
pub struct Reader {
    last: Part,
}

pub fn malformed(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("malformed checkpoint stream: {what}"))
}

fn word(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

/// Reads `more` bytes behind those that are there.
async fn extend(bytes: &mut Vec<u8>, from: &mut (impl AsyncRead + Unpin), more: usize) -> io::Result<()> {
    if more > LONGEST {
        return Err(malformed("a record is too long"));
    }
    let end = bytes.len() + more;
    bytes.reserve(more.min(RESERVED));
    from.take(more as u64).read_to_end(bytes).await?;
    if bytes.len() == end { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}

impl Reader {
    /// The next piece, with all its bytes.
    pub async fn next(&mut self, from: &mut (impl AsyncRead + Unpin)) -> io::Result<(Part, Vec<u8>)> {
        let mut bytes = Vec::new();
        if self.last == Part::Nothing {
            extend(&mut bytes, from, XL_HEADER).await?;
            let config = word(&bytes, XL_HEADER - 4).filter(|_| bytes.starts_with(XL_MAGIC));
            let config = config.ok_or_else(|| malformed("it lacks xl's header"))? as usize;
            extend(&mut bytes, from, config + INNER_HEADERS).await?;
            if bytes[XL_HEADER + config..][LIBXC_MARKER] != [0xff; 8] {
                return Err(malformed("libxc's marker is missing"));
            }
            self.last = Part::Head;
            return Ok((self.last, bytes));
        }
        extend(&mut bytes, from, 8).await?;
        let [kind, length] = [0, 4].map(|at| word(&bytes, at).unwrap_or_default());
        extend(&mut bytes, from, (length as usize).next_multiple_of(8)).await?;
        self.last = match (self.last, kind) {
            (_, 0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            (Part::Turn | Part::Devices, CHECKPOINT_END) => Part::Complete,
            (Part::Turn | Part::Devices, _) => Part::Devices,
            (_, PAGE_DATA) => Part::Pages,
            (_, CHECKPOINT) => Part::Turn,
            (Part::Head, _) => Part::Head,
            _ => Part::Processors,
        };
        Ok((self.last, bytes))
    }
}

/// An entry of `PAGE_DATA`: a page's number in the guest, and in the four highest bits what it is used as.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Frame(pub u64);

impl Frame {
    pub fn number(self) -> u64 {
        self.0 & ((1 << 52) - 1)
    }

    /// Not so those that are broken, only to be allocated, or not the guest's.
    pub fn has_data(self) -> bool {
        self.0 >> 60 < 0xd
    }
}

/// The frames of a `PAGE_DATA` record, and the pages of those that have data.
pub fn pages(record: &[u8]) -> io::Result<(Vec<Frame>, &[u8])> {
    let read = || {
        let (frames, data) = record.get(16..)?.split_at_checked(word(record, 8)? as usize * 8)?;
        let frames: Vec<Frame> = frames.as_chunks().0.iter().map(|it| Frame(u64::from_le_bytes(*it))).collect();
        (frames.iter().filter(|it| it.has_data()).count() * PAGE == data.len()).then_some((frames, data))
    };
    read().ok_or_else(|| malformed("the page data does not match the frame list"))
}

/// A `PAGE_DATA` record up to its pages.
pub fn before_pages(frames: &[Frame]) -> Vec<u8> {
    let length = 8 + frames.len() * 8 + frames.iter().filter(|it| it.has_data()).count() * PAGE;
    let words = [PAGE_DATA, length as u32, frames.len() as u32, 0].into_iter().flat_map(u32::to_le_bytes);
    words.chain(frames.iter().flat_map(|it| it.0.to_le_bytes())).collect()
}
