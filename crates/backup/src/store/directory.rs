//! A repository in a directory, which may be on a network file system.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write as _};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use rustic_core::Id;

use super::{File, FileKind, Store};
use crate::error::{Error, ErrorKind, Result};

/// Where files are written before they are renamed.
const PARTIAL: &str = "tmp";
/// The space in bytes that a backup leaves free: pruning has to write a lock and an index before it can delete.
const RESERVE: u64 = 128 << 20;

pub(super) struct Directory {
    root: PathBuf,
}

impl Directory {
    pub fn new(root: &Path) -> Result<Self> {
        if !root.is_absolute() {
            return Err(ErrorKind::Invalid.because(format!("{} is not an absolute path", root.display())));
        }
        Ok(Self { root: root.to_owned() })
    }

    fn path(&self, file: File) -> PathBuf {
        self.root.join(file.to_string())
    }

    /// Fails if the repository is gone as a whole, as after an unmount, so that this is not taken for damage.
    fn check_present(&self) -> Result<()> {
        if self.list(FileKind::Config)?.is_empty() {
            let root = self.root.display();
            return Err(ErrorKind::NoRepository.because(format!("the repository in {root} has disappeared")));
        }
        Ok(())
    }

    /// Creates a directory in an existing one.
    fn create_dir(path: &Path) -> io::Result<()> {
        match DirBuilder::new().mode(0o700).create(path) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
            // Whoever created it may not have synced it yet.
            _ => fsutil::sync_parent(path),
        }
    }

    fn write_through(partial: &Path, path: &Path, content: &[u8]) -> io::Result<()> {
        let create = || OpenOptions::new().write(true).create_new(true).mode(0o600).open(partial);
        let mut file = Self::with_parent(partial, create)?;
        file.write_all(content)?;
        file.sync_all()?;
        // A backup must not push the guests' data out of the page cache.
        let _ = posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
        Self::with_parent(path, || fs::rename(partial, path))?;
        fsutil::sync_parent(path)
    }

    /// Runs `create`, and again after creating the directory of `path` if that is missing.
    fn with_parent<T>(path: &Path, create: impl Fn() -> io::Result<T>) -> io::Result<T> {
        match (create(), path.parent()) {
            (Err(error), Some(parent)) if is_missing(&error) => Self::create_dir(parent).and_then(|()| create()),
            (result, _) => result,
        }
    }

    fn list_into(directory: &Path, has_subdirectories: bool, files: &mut Vec<(Id, u32)>) -> io::Result<()> {
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            match entry.metadata() {
                // Removed since the directory was read.
                Err(error) if is_missing(&error) => {}
                Err(error) => return Err(error),
                Ok(meta) if meta.is_file() => {
                    files.extend(super::entry(&entry.file_name().to_string_lossy(), meta.len()))
                }
                Ok(meta) if meta.is_dir() && has_subdirectories => Self::list_into(&entry.path(), false, files)?,
                Ok(_) => {}
            }
        }
        Ok(())
    }
}

impl Store for Directory {
    fn create(&self) -> Result<()> {
        let create = || {
            DirBuilder::new().recursive(true).mode(0o700).create(&self.root)?;
            fsutil::sync_parent(&self.root)?;
            let kinds = [FileKind::Key, FileKind::Snapshot, FileKind::Index, FileKind::Pack, FileKind::Lock];
            kinds.into_iter().try_for_each(|kind| Self::create_dir(&self.root.join(kind.name())))
        };
        create().map_err(|error| failed("create", &self.root, &error))
    }

    fn list(&self, kind: FileKind) -> Result<Vec<(Id, u32)>> {
        let path = self.root.join(kind.name());
        let mut files = Vec::new();
        let listed = match kind {
            FileKind::Config => fs::metadata(&path).map(|meta| files.push((Id::default(), meta.len() as u32))),
            _ => Self::list_into(&path, kind == FileKind::Pack, &mut files),
        };
        match listed {
            Ok(()) => Ok(files),
            Err(error) if !is_missing(&error) => Err(failed("read", &path, &error)),
            Err(_) if kind == FileKind::Config => Ok(Vec::new()),
            Err(_) if matches!(kind, FileKind::Lock | FileKind::DamageNote | FileKind::Mark) => {
                self.check_present().map(|()| Vec::new())
            }
            // Pruning would take a missing directory of snapshots to mean that no data is in use.
            Err(_) => {
                self.check_present()?;
                Err(ErrorKind::Damaged.because(format!("the repository's directory {} is missing", path.display())))
            }
        }
    }

    fn read(&self, file: File, range: Option<Range<u64>>) -> Result<Vec<u8>> {
        let path = self.path(file);
        let read = || {
            let Some(range) = range else { return fs::read(&path) };
            let mut content = vec![0; (range.end - range.start) as usize];
            fs::File::open(&path)?.read_exact_at(&mut content, range.start).map(|()| content)
        };
        match read() {
            Ok(content) => Ok(content),
            Err(error) if is_missing(&error) => self.check_present().and(Err(file.missing())),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(file.damaged()),
            Err(error) => Err(failed("read", &path, &error)),
        }
    }

    fn write(&self, file: File, content: Bytes) -> Result<()> {
        // Nothing may be written to the file system below a mount point.
        if !matches!(file.kind, FileKind::Config | FileKind::Key) {
            self.check_present()?;
        }
        let (partial, path) = (self.root.join(PARTIAL).join(Id::random().to_hex().as_str()), self.path(file));
        Self::write_through(&partial, &path, &content).map_err(|error| {
            let _ = fs::remove_file(&partial);
            failed("write", &path, &error)
        })
    }

    fn remove(&self, file: File) -> Result<()> {
        let path = self.path(file);
        match fs::remove_file(&path).and_then(|()| fsutil::sync_parent(&path)) {
            Err(error) if is_missing(&error) => self.check_present(),
            result => result.map_err(|error| failed("remove", &path, &error)),
        }
    }

    fn check_space(&self) -> Result<()> {
        // If this fails, so does the write. Some network file systems report no size.
        let Some(space) = nix::sys::statvfs::statvfs(&self.root).ok().filter(|space| space.blocks() > 0) else {
            return Ok(());
        };
        if space.blocks_available().saturating_mul(space.fragment_size()) < RESERVE {
            let (root, reserve) = (self.root.display(), RESERVE >> 20);
            return Err(ErrorKind::Full.because(format!("{root} is full: it has less than {reserve} MiB free")));
        }
        Ok(())
    }

    fn remove_partial_files(&self) -> Result<()> {
        // A process that waits for the lock may be writing its own here. That is small and young.
        let is_abandoned = |meta: fs::Metadata| {
            let age = meta.modified().ok().and_then(|time| time.elapsed().ok()).unwrap_or_default();
            meta.len() > 4096 || age.as_secs() > 3600
        };
        for entry in fs::read_dir(self.root.join(PARTIAL)).into_iter().flatten().flatten() {
            if entry.metadata().is_ok_and(is_abandoned) {
                fs::remove_file(entry.path()).map_err(|error| failed("remove", &entry.path(), &error))?;
            }
        }
        Ok(())
    }
}

fn is_missing(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound
}

fn failed(verb: &str, path: &Path, error: &io::Error) -> Error {
    let is_full = matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
    let kind = if is_full { ErrorKind::Full } else { ErrorKind::Unreachable };
    kind.because(format!("cannot {verb} {}: {error}", path.display()))
}
