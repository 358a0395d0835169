//! What is on a replica's block device, to compare it with the other one.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use ring::digest::{Context, SHA256};

/// Bytes that are read at once; where they are read to begins at such a multiple, too.
const PIECE: usize = 1 << 20;
const ALIGNMENT: usize = 4096;

/// SHA-256 of each `chunk` bytes of the first `size` ones, hexadecimal. DRBD writes past the page cache, so this reads past it.
/// Blocking.
pub(super) fn digests(device: &Path, size: u64, chunk: u64) -> io::Result<Vec<String>> {
    let mut file = File::options().read(true).custom_flags(libc::O_DIRECT).open(device)?;
    let mut buffer = vec![0; PIECE + ALIGNMENT];
    let begin = buffer.as_ptr().align_offset(ALIGNMENT);
    let (mut digests, mut at) = (Vec::new(), 0);
    while at < size {
        let (mut hash, end) = (Context::new(&SHA256), size.min(at + chunk));
        while at < end {
            let want = usize::try_from(end - at).unwrap_or(PIECE).min(PIECE);
            // The device ends with whole blocks, and behind the last byte that counts are DRBD's own data.
            let piece = &mut buffer[begin..begin + want.next_multiple_of(ALIGNMENT)];
            file.read_exact(piece)?;
            hash.update(&piece[..want]);
            at += want as u64;
        }
        digests.push(data_encoding::HEXLOWER.encode(hash.finish().as_ref()));
    }
    Ok(digests)
}
