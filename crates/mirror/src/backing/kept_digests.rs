//! The files of rule R5: the digest of each extent, and which of them were current at a clean stop.
//!
//! No error here fails the replica. A missing or damaged file only leaves a difference to the operator. The digests need
//! no checksum, because a wrong one equals neither the other members' nor that of any data.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use super::cuts::{Space, remove_file};
use super::pool::Pool;
use super::{Backing, BackingError};
use crate::driver::Chain;
use crate::engine::{Bitmap, Superblock};
use crate::wire::{Digest, Range};

const DIGESTS_EXTENSION: &str = "digests";
const UNWRITTEN_EXTENSION: &str = "unwritten";
const MAGIC: &[u8] = b"CARDUNWR";
const VERSION: u32 = 1;

impl Backing {
    /// Stores the digest of an extent, without a sync. Returns whether that has succeeded.
    pub async fn keep_digest(&self, extent: Range, digest: Digest) -> bool {
        let store = move |pool: &Pool| {
            let file = open_for_writing(&pool.cuts.meta_path().with_extension(DIGESTS_EXTENSION))?;
            // Digests must not push the file system into the reserve, where snapshots are given up (C3).
            let space = Space::of(&file)?;
            if space.free < 2 * space.reserve {
                return Err(io::ErrorKind::StorageFull.into());
            }
            file.write_all_at(&digest, position(extent))
        };
        let result = self.pool.read("store a digest of", store).await;
        // The cause usually holds for all of a disk's millions of extents.
        if let Err(error) = &result
            && extent.offset == 0
        {
            tracing::warn!(error = %Chain(error), "a replica keeps no digests for self-repair");
        }
        result.is_ok()
    }

    /// Returns the digest that was last stored for an extent.
    pub async fn kept_digest(&self, extent: Range) -> Option<Digest> {
        let read = move |pool: &Pool| {
            let mut digest = Digest::default();
            let file = File::open(pool.cuts.meta_path().with_extension(DIGESTS_EXTENSION))?;
            file.read_exact_at(&mut digest, position(extent)).map(|()| digest)
        };
        self.pool.read("read a digest of", read).await.ok().filter(|digest| *digest != Digest::default())
    }

    /// Stores [`Stored::unwritten`](crate::engine::Stored::unwritten) for a clean superblock that is about to be stored.
    pub async fn store_unwritten(&self, superblock: &Superblock, unwritten: Bitmap) {
        let mut bytes = header(superblock);
        let store = move |pool: &Pool| {
            let meta = pool.cuts.meta_path();
            let (path, digests) = (meta.with_extension(UNWRITTEN_EXTENSION), meta.with_extension(DIGESTS_EXTENSION));
            // A crash may have left a file for the same `start`, whose superblock was never stored.
            remove_file(&path)?;
            if unwritten.is_empty() || !digests.exists() {
                return Ok(());
            }
            File::open(digests)?.sync_data()?;
            bytes.extend(unwritten.to_bytes());
            bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
            // Losing this file is safe, so a stop does not wait for its sync.
            open_for_writing(&path)?.write_all(&bytes)
        };
        if let Err(error) = self.pool.read("store the digests of", store).await {
            tracing::warn!(error = %Chain(&error), "a replica will forget its digests when it is closed");
        }
    }
}

/// Returns the extents that were stored with this superblock. A replica raises `start` before it is written again (B1).
pub(super) fn load_unwritten(meta: &Path, superblock: &Superblock) -> Option<Bitmap> {
    let bytes = fs::read(meta.with_extension(UNWRITTEN_EXTENSION)).ok()?;
    let (content, checksum) = bytes.split_last_chunk()?;
    let pieces = content.strip_prefix(header(superblock).as_slice())?;
    (superblock.clean && crc32c::crc32c(content).to_le_bytes() == *checksum).then(|| Bitmap::from_bytes(pieces))
}

/// Removes both files, if they exist.
pub(super) fn remove(meta: &Path) -> Result<(), BackingError> {
    let paths = [UNWRITTEN_EXTENSION, DIGESTS_EXTENSION].map(|extension| meta.with_extension(extension));
    paths.iter().try_for_each(|path| remove_file(path).map_err(|source| BackingError::io("remove", path, source)))
}

fn header(superblock: &Superblock) -> Vec<u8> {
    [MAGIC, &VERSION.to_le_bytes(), superblock.rid.0.as_bytes(), &superblock.start.to_le_bytes()].concat()
}

fn position(extent: Range) -> u64 {
    extent.offset / extent.len * size_of::<Digest>() as u64
}

fn open_for_writing(path: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(false).mode(0o600).open(path)
}
