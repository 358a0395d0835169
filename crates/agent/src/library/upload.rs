//! Files that clients upload. They are incomplete files of the library, so a restart of the daemon deletes them.

use std::io;

use nix::sys::statvfs::fstatvfs;
use protocol::handle::Upload;
use protocol::op::{ImageSource, UPLOAD_PREFIX};
use protocol::{ErrorCode, Failure};

use super::Library;
use super::files::Partial;
use crate::blocking;
use crate::member::Member;

/// Space that an upload leaves free for the Raft log, unless that is more than 5% of the file system.
const RESERVED_BYTES: u64 = 1 << 30;

impl Library {
    /// Creates the file for an upload of `size` bytes.
    pub async fn begin_upload(&self, member: &Member, size: u64) -> Result<Upload, Failure> {
        let files = self.files.clone();
        let created = blocking(move || {
            let partial = files.begin()?;
            allocate(&partial, size)?;
            std::io::Result::Ok((partial.file.try_clone()?, partial))
        });
        let (file, partial) = created.await.map_err(|error| {
            let text = format!("Node '{}' cannot store the upload: {error}. Nothing was changed", member.name());
            Failure::refused(ErrorCode::EnvironmentError, text)
        })?;
        let path = format!("{UPLOAD_PREFIX}{}", partial.id);
        let source = ImageSource::file(member.name(), path, None);
        Ok(Upload { file, source, _owner: Box::new(partial) })
    }
}

/// Allocates the space at once, so that concurrent uploads can't overfill the file system together.
fn allocate(partial: &Partial, size: u64) -> io::Result<()> {
    let space = fstatvfs(&partial.file)?;
    let reserved = RESERVED_BYTES.min(space.blocks() * space.fragment_size() / 20);
    let usable = (space.blocks_available() * space.fragment_size()).saturating_sub(reserved);
    let Some(length) = i64::try_from(size).ok().filter(|_| size <= usable) else {
        return Err(io::Error::other(format!("it has {} MiB, and {} MiB are free", size >> 20, usable >> 20)));
    };
    Ok(nix::fcntl::posix_fallocate(&partial.file, 0, length)?)
}
