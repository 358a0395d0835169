//! Copies the contents of one local disk to another.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use nbd::device::Device;
use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use nix::unistd::{Whence, lseek64};

use crate::blocking;

/// Bytes copied at a time.
const CHUNK_SIZE: u64 = 1 << 20;
/// Bytes zeroed at a time.
const ZEROES_SIZE: u64 = 16 << 20;
/// Granularity of zero detection, in bytes.
const GRAIN: usize = 64 << 10;

/// The source or target of a copy.
pub(crate) enum Endpoint {
    /// A file or block device.
    File(PathBuf),
    /// A mirrored disk, accessed directly: this process serves its FUSE file, and must not wait for itself.
    Device(Arc<disks::RemoteDisk>),
}

/// An opened [`Endpoint`].
pub(crate) enum OpenEndpoint {
    File(Arc<File>),
    Device(Arc<dyn Device>),
}

/// Copies the first `size` bytes and flushes them. Zeroes are skipped, so the target is zeroed first unless it
/// `is_zeroed`.
pub(super) async fn copy(from: Endpoint, to: Endpoint, size: u64, is_zeroed: bool) -> io::Result<()> {
    let from = open(from, false).await?;
    let to = open(to, true).await?;
    if !is_zeroed {
        to.write_zeroes(0, size).await?;
    }
    copy_range(&from, &to, 0..size).await?;
    to.sync().await
}

/// As [`copy`], for a range and without the flush.
pub(crate) async fn copy_range(from: &OpenEndpoint, to: &OpenEndpoint, range: std::ops::Range<u64>) -> io::Result<()> {
    let mut at = range.start;
    while let Some(start) = from.next_data(at, range.end).await? {
        let len = CHUNK_SIZE.min(range.end - start);
        let data = from.read(start, len).await?;
        for (begin, end) in nonzero_ranges(&data) {
            to.write(start + begin as u64, data.slice(begin..end)).await?;
        }
        at = start + len;
    }
    Ok(())
}

/// Opens a disk.
pub(crate) async fn open(side: Endpoint, write: bool) -> io::Result<OpenEndpoint> {
    match side {
        Endpoint::Device(device) => Ok(OpenEndpoint::Device(device)),
        Endpoint::File(path) => blocking(move || File::options().read(true).write(write).open(path))
            .await
            .map(|file| OpenEndpoint::File(file.into())),
    }
}

impl OpenEndpoint {
    /// Returns the next offset with data, or `None` if there is none before `size`.
    async fn next_data(&self, at: u64, size: u64) -> io::Result<Option<u64>> {
        if at >= size {
            return Ok(None);
        }
        let OpenEndpoint::File(file) = self else { return Ok(Some(at)) };
        let file = Arc::clone(file);
        let found = blocking(move || match lseek64(&*file, at as i64, Whence::SeekData) {
            Ok(found) => Ok(Some(found as u64)),
            Err(Errno::ENXIO) => Ok(None),
            // A block device reports no holes.
            Err(Errno::EINVAL) => Ok(Some(at)),
            Err(error) => Err(error.into()),
        });
        // Align to the sector size.
        Ok(found.await?.map(|found| found - found % 512).filter(|found| *found < size))
    }

    async fn read(&self, at: u64, len: u64) -> io::Result<Bytes> {
        match self {
            OpenEndpoint::Device(device) => device.read(at, len as u32).await.map_err(Into::into),
            OpenEndpoint::File(file) => {
                let file = Arc::clone(file);
                blocking(move || {
                    let mut data = vec![0; len as usize];
                    file.read_exact_at(&mut data, at)?;
                    Ok(data.into())
                })
                .await
            }
        }
    }

    pub async fn write(&self, at: u64, data: Bytes) -> io::Result<()> {
        match self {
            OpenEndpoint::Device(device) => device.write(at, data, false).await.map_err(Into::into),
            OpenEndpoint::File(file) => {
                let file = Arc::clone(file);
                blocking(move || file.write_all_at(&data, at)).await
            }
        }
    }

    pub async fn write_zeroes(&self, at: u64, len: u64) -> io::Result<()> {
        let file = match self {
            OpenEndpoint::Device(device) => return device.write_zeroes(at, len, false, true).await.map_err(Into::into),
            OpenEndpoint::File(file) => file,
        };
        // In pieces, so that a cancellation waits for only one.
        for piece in
            (at..at + len).step_by(ZEROES_SIZE as usize).map(|start| start..(at + len).min(start + ZEROES_SIZE))
        {
            let (file, len) = (Arc::clone(file), piece.end - piece.start);
            blocking(move || {
                let flags = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
                // A block device accepts this only if it can guarantee zeroes.
                fallocate(&*file, flags, piece.start as i64, len as i64)
                    .or_else(|_| file.write_all_at(&vec![0; len as usize], piece.start))
            })
            .await?;
        }
        Ok(())
    }

    pub async fn sync(&self) -> io::Result<()> {
        match self {
            OpenEndpoint::Device(device) => device.flush().await.map_err(Into::into),
            OpenEndpoint::File(file) => {
                let file = Arc::clone(file);
                blocking(move || file.sync_all()).await
            }
        }
    }
}

/// Returns the ranges of a chunk that are not zero, in whole grains.
fn nonzero_ranges(data: &[u8]) -> Vec<(usize, usize)> {
    let mut parts: Vec<(usize, usize)> = Vec::new();
    for (number, grain) in data.chunks(GRAIN).enumerate() {
        if nbd::buffer::is_zero(grain) {
            continue;
        }
        let (begin, end) = (number * GRAIN, number * GRAIN + grain.len());
        match parts.last_mut() {
            Some((_, last)) if *last == begin => *last = end,
            _ => parts.push((begin, end)),
        }
    }
    parts
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn grains_of_zeroes_are_left_out() {
        let mut data = vec![0; 4 * GRAIN + 100];
        assert!(nonzero_ranges(&data).is_empty());
        data[GRAIN] = 1;
        data[3 * GRAIN - 1] = 1;
        data[4 * GRAIN + 99] = 1;
        assert_eq!(nonzero_ranges(&data), [(GRAIN, 3 * GRAIN), (4 * GRAIN, 4 * GRAIN + 100)]);
    }

    #[tokio::test]
    async fn a_sparse_file_is_copied_sparsely() {
        let dir = tempfile::tempdir().unwrap();
        let (from, to) = (dir.path().join("from"), dir.path().join("to"));
        let size = 64 << 20;
        for path in [&from, &to] {
            File::create(path).unwrap().set_len(size).unwrap();
        }
        let file = File::options().write(true).open(&from).unwrap();
        file.write_all_at(b"first", 0).unwrap();
        file.write_all_at(b"middle", 33_000_001).unwrap();
        file.write_all_at(b"last", size - 4).unwrap();
        // Allocated, but zero.
        file.write_all_at(&vec![0; 8 << 20], 8 << 20).unwrap();
        copy(Endpoint::File(from.clone()), Endpoint::File(to.clone()), size, true).await.unwrap();
        assert_eq!(std::fs::read(&from).unwrap(), std::fs::read(&to).unwrap());
        assert!(to.metadata().unwrap().blocks() * 512 < 1 << 20, "holes stay holes");

        file.write_all_at(b"new", 100).unwrap();
        File::options().write(true).open(&to).unwrap().write_all_at(b"an earlier volume", 20 << 20).unwrap();
        copy(Endpoint::File(from.clone()), Endpoint::File(to.clone()), size, false).await.unwrap();
        assert!(std::fs::read(&from).unwrap() == std::fs::read(&to).unwrap(), "old data is left in the target");
    }
}
