//! Fills the file of a new disk with reflinks, so that it shares the blocks of a cut or of another file (C19).
//!
//! A reflink holds the source's I/O for as long as it has extents to walk, so each step has a bounded number of them.
//! Only the disk's own bytes are linked. A replica's trailer, meta file and digests are those of any new one.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use model::SnapshotId;

use super::data::BackingDevice;
use super::{Backing, BackingError, CHUNK, Limits, sys};
use crate::wire::{Content, Range};

const MIB: u64 = 1 << 20;
/// A call returns after about this long, so that its job shows progress and can be cancelled.
const CALL_DURATION: Duration = Duration::from_millis(500);

/// The sparse file of a disk that nothing uses yet. It is locked, so no replica can be open in it.
#[derive(Clone, Debug)]
pub struct ThinTarget(Arc<BackingDevice>);

impl ThinTarget {
    /// Fails unless the file is sparse, and its file system has reflinks. Changes nothing.
    pub async fn open(path: PathBuf) -> Result<Self, BackingError> {
        fsutil::blocking(move || {
            let device = BackingDevice::open(&path, Limits::default().lock_timeout)?;
            // A length of 0 means "to the end", so this asks for nothing.
            let probe = || sys::reflink(&device, Range::new(device.len()?, 0), &device, 0);
            check_sparse(&device).and_then(|()| probe()).map_err(|source| cannot_share(&path, source))?;
            Ok(Self(Arc::new(device)))
        })
        .await
    }

    /// Links a file of whole MiB that does not change, from `offset` on. Returns how far it has got, durably.
    pub async fn link_file(&self, source: &Path, mut offset: u64) -> Result<u64, BackingError> {
        let (this, path) = (self.clone(), source.to_owned());
        let link = move || {
            let (source, began) = (File::open(path)?, Instant::now());
            let size = source.metadata()?.len();
            if size > this.0.len()? {
                return Err(io::Error::other("it is larger than the disk"));
            }
            while offset < size && began.elapsed() < CALL_DURATION {
                offset = this.link_step(&source, offset, size)?.end();
            }
            this.0.sync().map(|()| offset)
        };
        fsutil::blocking(link).await.map_err(|error| cannot_share(source, error))
    }

    /// Links the next whole MiBs, and returns them. Blocks.
    fn link_step(&self, source: &impl AsRawFd, offset: u64, size: u64) -> io::Result<Range> {
        let end = sys::end_of_extent_batch(source, offset)?.map_or(size, |end| end - end % MIB);
        let step = Range::new(offset, end.max(offset + MIB).min(size) - offset);
        if offset == 0 {
            // XFS would take 128 KiB for each small write to a shared block.
            drop(sys::set_cow_extent_size(source, CHUNK as u32));
            drop(sys::set_cow_extent_size(&*self.0, CHUNK as u32));
        }
        sys::reflink(source, step, &*self.0, offset).map(|()| step)
    }

    async fn change(
        &self,
        change: impl FnOnce(&BackingDevice) -> io::Result<()> + Send + 'static,
    ) -> Result<(), BackingError> {
        let device = Arc::clone(&self.0);
        fsutil::blocking(move || change(&device).map_err(|source| BackingError::io("write", &device.path, source)))
            .await
    }
}

impl Backing {
    /// Gives `target` the content of a cut of `size` bytes, from `offset` on. Returns how far it has got, durably.
    pub async fn link_cut(
        &self,
        id: SnapshotId,
        size: u64,
        target: &ThinTarget,
        mut offset: u64,
    ) -> Result<u64, BackingError> {
        let began = Instant::now();
        while offset < size && began.elapsed() < CALL_DURATION {
            let (linking, step_began) = (target.clone(), Instant::now());
            let step = self.pool.read("share the blocks of", move |pool| {
                let source = pool.device();
                check_sparse(&source)?;
                linking.link_step(&*source, offset, size)
            });
            let (step, held) = (step.await?, step_began.elapsed());
            // A chunk that has not changed by now had not changed when it was linked (C2).
            for run in self.changed_since(id, step)?.runs(step) {
                self.restore_run(id, run, target).await?;
            }
            offset = step.end();
            if offset < size {
                // The guest gets at least half of the time.
                tokio::time::sleep(held).await;
            }
        }
        target.change(BackingDevice::sync).await?;
        self.check_cut(id, true).map(|()| offset)
    }

    /// Puts the old data of changed chunks in place of what was linked there.
    async fn restore_run(&self, id: SnapshotId, run: Range, target: &ThinTarget) -> Result<(), BackingError> {
        if self.link_old_data(id, run, Arc::clone(&target.0)).await? {
            return Ok(());
        }
        for piece in run.pieces(MIB) {
            let content = self.read_cut(id, piece).await?;
            let write = move |device: &BackingDevice| match content {
                Content::Data(data) if !nbd::buffer::is_zero(&data) => device.write(piece.offset, &data),
                Content::Data(_) | Content::Zeroes => device.zero(piece, true),
            };
            target.change(write).await?;
        }
        Ok(())
    }
}

/// A write to a shared block needs new space, which would break the promise of a reserved file.
fn check_sparse(device: &BackingDevice) -> io::Result<()> {
    if device.punches_holes() { Ok(()) } else { Err(io::Error::other("it is not a sparse file")) }
}

fn cannot_share(path: &Path, source: io::Error) -> BackingError {
    BackingError::io("share the blocks of", path, source)
}
