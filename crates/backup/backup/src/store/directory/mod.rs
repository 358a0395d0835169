//! A repository in a directory: on this node, on another one, on a share, or on an SFTP server.

mod detached;
pub(super) mod local;
pub(crate) mod relay;
pub(crate) mod removable;
pub(super) mod sftp;
mod share;

use std::io;
use std::ops::Range;
use std::time::{Duration, Instant};

use bytes::Bytes;
use model::backup::Space;
use parking_lot::Mutex;
use rustic_core::Id;
use serde::{Deserialize, Serialize};
use ssh::link;

use super::retries::LongRetries;
use super::{File, FileKind, Store};
use crate::error::{Error, ErrorKind, Result};

/// Where files are written before they are renamed.
const PARTIAL: &str = "tmp";
/// The space in bytes that a backup leaves free: pruning has to write a lock and an index before it can delete.
const RESERVE: u64 = 128 << 20;
/// The directories that every repository has. The others are created with their first file.
const REQUIRED: [FileKind; 4] = [FileKind::Key, FileKind::Snapshot, FileKind::Index, FileKind::Pack];
/// The pauses before work is repeated on a new connection, in seconds. Together they outlast the restart of a server.
const RETRY_DELAYS_S: [u64; 5] = [0, 1, 2, 4, 8];
/// The most bytes that are read at once.
const MAX_READ: usize = link::MAX_BODY_SIZE;
/// How many of the 256 directories of packs are listed at once.
const LISTING_THREADS: usize = 16;

/// The files below a repository's directory. Paths are relative to it, and each change is durable when it returns.
///
/// The error [`link::LOST`] leaves the outcome unknown. The next call then connects again.
pub(super) trait FileSystem: Send + Sync {
    /// Creates the repository's directory and its parents, unless they exist.
    fn create_root(&self) -> io::Result<()>;

    /// Creates a directory in an existing one, unless it exists.
    fn create_dir(&self, path: &str) -> io::Result<()>;

    /// Returns the regular files and the directories in a directory.
    fn list(&self, path: &str) -> io::Result<Vec<Entry>>;

    fn size(&self, path: &str) -> io::Result<u64>;

    /// The error is `UnexpectedEof` if the file is too short.
    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Vec<u8>>;

    /// Writes a new file. Only its content need be durable.
    fn write(&self, path: &str, content: &[u8]) -> io::Result<()>;

    /// Replaces `to` atomically.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    fn remove(&self, path: &str) -> io::Result<()>;

    /// Some network file systems don't tell.
    fn space(&self) -> io::Result<Option<Space>>;

    /// Returns the available bytes, which is all that a node below level 10 can be asked for.
    fn free_space(&self) -> io::Result<Option<u64>> {
        Ok(self.space()?.map(|space| space.free))
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct Entry {
    name: String,
    is_directory: bool,
    size: u64,
    /// In seconds since 1970.
    modified: i64,
}

pub(super) struct Directory {
    files: Box<dyn FileSystem>,
    /// For messages.
    root: String,
    /// Whether it is mounted on all servers, and so from the network.
    is_shared: bool,
    long_retries: LongRetries,
}

impl Directory {
    pub fn new(files: impl FileSystem + 'static, location: &crate::Location) -> Self {
        let is_shared = matches!(location, crate::Location::Directory(_) | crate::Location::Share(_));
        Self { files: Box::new(files), root: location.to_string(), is_shared, long_retries: LongRetries::default() }
    }

    /// Like [`Self::reconnecting`], and with long retries also waits for the server of a soft mount.
    fn retry<T>(&self, work: impl Fn() -> io::Result<T>) -> io::Result<T> {
        let began = Instant::now();
        loop {
            match self.reconnecting(&work) {
                Err(error) if self.is_shared && may_be_outage(&error) && self.long_retries.wait(began) => {}
                result => return result,
            }
        }
    }

    /// Repeats idempotent work whose connection was lost.
    fn reconnecting<T>(&self, work: impl Fn() -> io::Result<T>) -> io::Result<T> {
        let (mut delays, mut failing_since) = (RETRY_DELAYS_S.into_iter(), None);
        loop {
            let error = match work() {
                Err(error) if error.kind() == link::LOST => error,
                result => return result,
            };
            let since = *failing_since.get_or_insert_with(Instant::now);
            match delays.next() {
                Some(delay) => std::thread::sleep(Duration::from_secs(delay)),
                None if self.long_retries.wait(since) => {}
                None => return Err(error),
            }
        }
    }

    /// Fails if the repository is gone as a whole, as after an unmount, so that this is not taken for damage.
    fn check_present(&self) -> Result<()> {
        if self.list(FileKind::Config)?.is_empty() {
            return Err(ErrorKind::NoRepository.because(format!("the repository in {} has disappeared", self.root)));
        }
        Ok(())
    }

    fn write_atomically(&self, path: &str, content: &[u8]) -> io::Result<()> {
        // Each attempt has its own file, since the server may still execute the writes of a lost connection.
        let partial = format!("{PARTIAL}/{}", Id::random().to_hex().as_str());
        let written = self.with_parent(&partial, || self.files.write(&partial, content));
        written.and_then(|()| self.with_parent(path, || self.files.rename(&partial, path))).inspect_err(|_| {
            // If this fails, the next prune removes the file.
            let _ = self.files.remove(&partial);
        })
    }

    /// Runs `create`, and again after creating the directory of `path` if that is missing.
    fn with_parent(&self, path: &str, create: impl Fn() -> io::Result<()>) -> io::Result<()> {
        match (create(), path.rsplit_once('/')) {
            (Err(error), Some((parent, _))) if is_missing(&error) => {
                self.files.create_dir(parent).and_then(|()| create())
            }
            (result, _) => result,
        }
    }

    fn entries(&self, path: &str, is_required: bool) -> Result<Vec<Entry>> {
        match self.retry(|| self.files.list(path)) {
            Err(error) if is_missing(&error) => self.check_present()?,
            listed => return listed.map_err(|error| self.failed("read", path, &error)),
        }
        // Pruning would take a missing directory of snapshots to mean that no data is in use.
        if is_required {
            let root = &self.root;
            return Err(ErrorKind::Damaged.because(format!("the repository's directory {root}/{path} is missing")));
        }
        Ok(Vec::new())
    }

    fn remove_path(&self, path: &str) -> Result<()> {
        match self.retry(|| self.files.remove(path)) {
            Err(error) if is_missing(&error) => self.check_present(),
            result => result.map_err(|error| self.failed("remove", path, &error)),
        }
    }

    fn failed(&self, verb: &str, path: &str, error: &io::Error) -> Error {
        let kind = match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => ErrorKind::Full,
            io::ErrorKind::PermissionDenied => ErrorKind::Forbidden,
            _ => ErrorKind::Unreachable,
        };
        kind.because(format!("cannot {verb} {}/{path}: {error}", self.root))
    }
}

impl Store for Directory {
    fn create(&self) -> Result<()> {
        let create = || {
            self.files.create_root()?;
            REQUIRED.into_iter().chain([FileKind::Lock]).try_for_each(|kind| self.files.create_dir(kind.name()))
        };
        self.retry(create).map_err(|error| self.failed("create", "", &error))
    }

    fn list(&self, kind: FileKind) -> Result<Vec<(Id, u32)>> {
        let path = kind.name();
        if kind == FileKind::Config {
            return match self.retry(|| self.files.size(path)) {
                Ok(size) => Ok(vec![(Id::default(), size as u32)]),
                Err(error) if is_missing(&error) => Ok(Vec::new()),
                Err(error) => Err(self.failed("read", path, &error)),
            };
        }
        let files = Mutex::new(Vec::new());
        let add = |entries: &[Entry]| {
            let regular = entries.iter().filter(|entry| !entry.is_directory);
            files.lock().extend(regular.filter_map(|entry| super::entry(&entry.name, entry.size)));
        };
        let mut entries = self.entries(path, REQUIRED.contains(&kind))?;
        add(&entries);
        entries.retain(|entry| entry.is_directory && kind == FileKind::Pack);
        crate::parallel::for_each(LISTING_THREADS, entries.len(), |_, index| {
            self.entries(&format!("{path}/{}", entries[index].name), true).map(|packs| add(&packs))
        })?;
        Ok(files.into_inner())
    }

    fn read(&self, file: File, range: Option<Range<u64>>) -> Result<Vec<u8>> {
        let path = file.to_string();
        let read = || self.files.read(&path, range.clone());
        // A bad sector must not be waited for. The read of `config` that tells it from an outage is.
        match if file.kind.is_diagnosed() { self.reconnecting(read) } else { self.retry(read) } {
            Ok(content) => Ok(content),
            Err(error) if is_missing(&error) => self.check_present().and(Err(file.missing())),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(file.damaged()),
            Err(error) => Err(self.failed("read", &path, &error)),
        }
    }

    fn write(&self, file: File, content: Bytes) -> Result<()> {
        // Nothing may be written to the file system below a mount point.
        if !matches!(file.kind, FileKind::Config | FileKind::Key) {
            self.check_present()?;
        }
        let path = file.to_string();
        self.retry(|| self.write_atomically(&path, &content)).map_err(|error| self.failed("write", &path, &error))
    }

    fn remove(&self, file: File) -> Result<()> {
        self.remove_path(&file.to_string())
    }

    fn check_space(&self) -> Result<()> {
        // If this fails, so does the write.
        if self.files.free_space().ok().flatten().is_some_and(|free| free < RESERVE) {
            let (root, reserve) = (&self.root, RESERVE >> 20);
            return Err(ErrorKind::Full.because(format!("{root} is full: it has less than {reserve} MiB free")));
        }
        Ok(())
    }

    fn try_scratch_file(&self, are_removals_needed: bool) -> Result<()> {
        let path = format!("{PARTIAL}/{}", Id::random().to_hex().as_str());
        // A read-only mount or a server's rule refuses this before it looks for the file.
        match self.retry(|| self.files.remove(&path)) {
            Err(error) if is_missing(&error) => {}
            Err(error) if !are_removals_needed && error.kind() != io::ErrorKind::ReadOnlyFilesystem => return Ok(()),
            outcome => outcome.map_err(|error| self.failed("write in", PARTIAL, &error))?,
        }
        // An append-only directory accepts the removal of a missing file, but would keep a real one for good.
        if !are_removals_needed {
            return Ok(());
        }
        let written = self.with_parent(&path, || self.files.write(&path, &[]));
        let removed = self.remove_path(&path).or_else(|error| if are_removals_needed { Err(error) } else { Ok(()) });
        written.map_err(|error| self.failed("write in", PARTIAL, &error)).and(removed)
    }

    fn space(&self) -> Result<Option<Space>> {
        // Below a mount point, it would be that of another file system.
        self.check_present()?;
        self.retry(|| self.files.space()).map_err(|error| self.failed("measure", "", &error))
    }

    fn remove_partial_files(&self) -> Result<()> {
        // A process that waits for the lock may be writing its own here. That is small and young.
        let hour_ago = rustic_core::jiff::Timestamp::now().as_second() - 3600;
        let mut entries = self.entries(PARTIAL, false)?;
        entries.retain(|entry| !entry.is_directory && (entry.size > 4096 || entry.modified < hour_ago));
        entries.iter().try_for_each(|entry| self.remove_path(&format!("{PARTIAL}/{}", entry.name)))
    }

    fn retry_longer(&self) {
        self.long_retries.enable();
    }
}

/// Returns whether NFS or SMB may report an absent server like this.
fn may_be_outage(error: &io::Error) -> bool {
    use nix::libc::{EHOSTDOWN, EHOSTUNREACH, EIO, ESTALE, ETIMEDOUT};
    matches!(error.raw_os_error(), Some(EIO | ETIMEDOUT | EHOSTDOWN | EHOSTUNREACH | ESTALE))
}

fn is_missing(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound
}

fn buffer_for(range: &Range<u64>) -> io::Result<Vec<u8>> {
    let length = range.end.checked_sub(range.start).filter(|length| *length <= MAX_READ as u64);
    Ok(vec![0; length.ok_or(io::ErrorKind::FileTooLarge)? as usize])
}

#[cfg(test)]
mod long {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn only_long_retries_outlast_the_server_of_a_mount_or_of_a_connection() {
        let location = crate::Location::Directory("/nas".into());
        let directory = Directory::new(local::Local::new("/nas".as_ref(), Default::default()).unwrap(), &location);
        let outlasts = |count: usize, error: fn() -> io::Error| {
            let attempts = Cell::new(0);
            directory.retry(|| if attempts.replace(attempts.get() + 1) < count { Err(error()) } else { Ok(()) }).is_ok()
        };
        let timeout = || io::Error::from_raw_os_error(nix::libc::ETIMEDOUT);
        assert!(!outlasts(1, timeout));
        directory.retry_longer();
        assert!(!outlasts(1, || io::Error::from_raw_os_error(nix::libc::EROFS)));
        assert!(outlasts(1, timeout));
        assert!(outlasts(RETRY_DELAYS_S.len() + 1, || link::LOST.into()));
    }
}
