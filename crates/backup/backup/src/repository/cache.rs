//! This node's copies of a repository's snapshot and index files, encrypted as they are there.
//!
//! A file is named by its hash and never changes, so a copy can't be outdated, and a torn one is recognised. That is why
//! workers share the cache without locks or syncs, and ignore its errors. Which files exist is always asked of the
//! target.
//!
//! It also keeps the last [roster](super::roster).

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use rustic_core::Id;
use serde::{Deserialize, Serialize};

use super::crypto::id_of;
use crate::store::{File, FileKind};

/// The cache of a repository that was not opened for this long is deleted.
const IDLE_TTL: Duration = Duration::from_secs(30 * 86_400);
/// The space in bytes that the cache leaves free, since the Raft log is on the same file system.
const RESERVE: u64 = 1 << 30;

/// See [`crate::Runner::with_cache`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CacheOptions {
    pub directory: PathBuf,
    pub damage_report: Option<u64>,
}

pub(crate) struct Cache {
    directory: PathBuf,
    /// The kinds of file for which this operation accepts a copy.
    trusted: &'static [FileKind],
}

impl Cache {
    pub fn open(options: &CacheOptions, repository_id: &str, trusted: &'static [FileKind]) -> Self {
        let parent = &options.directory;
        let directory = parent.join(repository_id);
        let _ =
            fs::create_dir_all(&directory).and_then(|()| fs::File::open(&directory)?.set_modified(SystemTime::now()));
        for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
            let opened = entry.metadata().and_then(|meta| meta.modified());
            if opened.is_ok_and(|time| time.elapsed().is_ok_and(|idle| idle > IDLE_TTL)) {
                let _ = fs::remove_dir_all(entry.path());
            }
        }
        let marker = options.damage_report.map(|report| directory.join(format!("emptied-for-{report}")));
        if let Some(marker) = marker.filter(|marker| !marker.exists()) {
            for kind in [FileKind::Snapshot, FileKind::Index] {
                let _ = fs::remove_dir_all(directory.join(kind.name()));
            }
            let _ = fs::write(marker, "");
        }
        for kind in trusted {
            let _ = fs::create_dir(directory.join(kind.name()));
        }
        Self { directory, trusted }
    }

    fn path(&self, file: File) -> PathBuf {
        self.directory.join(file.to_string())
    }

    /// Returns the copy of a file that the target lists with this size.
    pub fn get(&self, file: File, size: u32) -> Option<Vec<u8>> {
        if !self.trusted.contains(&file.kind) {
            return None;
        }
        fs::read(self.path(file)).ok().filter(|copy| copy.len() == size as usize && id_of(copy) == file.id)
    }

    pub fn put(&self, file: File, content: &[u8]) {
        let space = nix::sys::statvfs::statvfs(&self.directory);
        let has_space =
            space.is_ok_and(|space| space.blocks_available().saturating_mul(space.fragment_size()) > RESERVE);
        if self.trusted.contains(&file.kind) && has_space {
            let _ = fs::write(self.path(file), content);
        }
    }

    /// Stores a file that is not named by its hash, and returns whether that worked.
    pub fn keep(&self, file: File, content: &[u8]) -> bool {
        let (path, partial) = (self.path(file), self.path(file).with_extension(std::process::id().to_string()));
        let _ = fs::create_dir(self.directory.join(file.kind.name()));
        fs::write(&partial, content)
            .and_then(|()| fs::rename(&partial, path))
            .inspect_err(|_| drop(fs::remove_file(&partial)))
            .is_ok()
    }

    /// Returns what [`Self::keep`] has stored. A power failure may have torn it.
    pub fn kept(&self, file: File) -> Option<Vec<u8>> {
        fs::read(self.path(file)).ok()
    }

    /// Returns the files of a kind that have a copy.
    pub fn ids(&self, kind: FileKind) -> Vec<Id> {
        let entries = fs::read_dir(self.directory.join(kind.name())).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().to_string_lossy().parse().ok()).collect()
    }

    pub fn remove(&self, file: File) {
        let _ = fs::remove_file(self.path(file));
    }
}
