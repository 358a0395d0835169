//! Digests of a replica's data, to compare it with others.

use crate::backing::{Backing, BackingError};
use crate::wire::Range;

/// Returns the hexadecimal SHA-256 of each `chunk` bytes.
pub(super) async fn digests(backing: &Backing, chunk: u64) -> Result<Vec<String>, BackingError> {
    let size = backing.size();
    let mut digests = Vec::new();
    let mut at = 0;
    while at < size {
        let len = chunk.min(size - at);
        let digest = backing.digest(Range::new(at, len)).await?;
        digests.push(data_encoding::HEXLOWER.encode(&digest));
        at += len;
    }
    Ok(digests)
}
