//! Serves the disks of a backup read-only over NBD, and as files.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use disk_fuse::Mount;
use nbd::device::{Device, Extent, IoRefusal};
use nbd::{ExportOptions, ExportTable, RunOfProcess, Server, SocketOptions};
use parking_lot::Mutex;

use super::restore::Image;
use crate::Serve;
use crate::error::{Error, ErrorKind, Result, internal};
use crate::repository::Repository;
use crate::repository::blobs::BlobReader;
use crate::repository::snapshot::Snapshot;

/// How many bytes of recently read chunks are kept, for all disks together.
const CACHE_SIZE: usize = 64 << 20;
/// How many requests read from the repository at a time. A disk that is being filled leaves a few to its guest.
const READERS: usize = 16;
/// After this long a read fails, so that a target that hangs does not hang a guest or a mounted file system.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// The FUSE mounts of the worker. Clearing them unmounts them.
pub(crate) type Mounts = Arc<Mutex<Vec<Mount>>>;

/// Calls `listening` with the files' paths, and serves until the process ends. Damaged data fails only the requests that
/// touch it.
pub(crate) fn run(
    repository: &Repository,
    request: &Serve,
    mounts: &Mounts,
    listening: impl FnOnce(Vec<PathBuf>),
) -> Result<Infallible> {
    let (Some(directory), Some(name)) = (request.socket.parent(), request.socket.file_name()) else {
        return Err(ErrorKind::Invalid.because(format!("{} is no path for a socket", request.socket.display())));
    };
    let (guest, name) = (request.guest, name.to_string_lossy().into_owned());
    let appliance = request.appliance.as_ref();
    let owner = appliance.map(|appliance| appliance.owner).or(guest.map(|guest| guest.owner));
    let socket = SocketOptions { directory: directory.into(), name, owner };
    let snapshot = Snapshot::find(&repository.files, &request.backup)?;
    let disks: Vec<_> = snapshot.disks.iter().collect();
    let (images, blobs) = Image::load_all(&repository.files, &snapshot, &disks)?;
    let failure_note = appliance.map(|appliance| appliance.failure_note.clone());
    let backup = Arc::new(OpenBackup { images, blobs, cache: Mutex::default(), failure_note });

    let runs = RunOfProcess::new(move |pid| guest.filter(|guest| guest.pid == pid).map(|guest| guest.run));
    let exports = match appliance {
        Some(appliance) => ExportTable::for_user(appliance.owner.0),
        None => ExportTable::for_guests(runs),
    };
    let options = ExportOptions { read_only: true, run: guest.map(|guest| guest.run) };
    let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(READERS).enable_all().build();
    runtime.map_err(internal)?.block_on(async {
        let mut paths = Vec::new();
        for (index, disk) in disks.iter().enumerate() {
            let device = Arc::new(BackupDisk { backup: Arc::clone(&backup), index });
            exports.insert(&disk.name, device.clone(), options).map_err(internal)?;
            if let Some(directory) = &request.files {
                let mountpoint = directory.join(index.to_string());
                std::fs::create_dir_all(&mountpoint).map_err(|error| cannot_serve(&error))?;
                let mount = Mount::new(mountpoint, &disk.name, device).await.map_err(|error| cannot_serve(&error))?;
                paths.push(mount.path());
                mounts.lock().push(mount);
            }
        }
        let _server = Server::bind(&socket, exports).map_err(|error| cannot_serve(&error))?;
        listening(paths);
        std::future::pending().await
    })
}

fn cannot_serve(error: &dyn std::error::Error) -> Error {
    let cause = error.source().map(|cause| format!(": {cause}")).unwrap_or_default();
    ErrorKind::Disk.because(format!("cannot serve the backup: {error}{cause}"))
}

/// A chunk that is being read, or was. Readers of the same chunk wait for the first.
type CacheEntry = Arc<Mutex<Option<Bytes>>>;

struct OpenBackup {
    images: Vec<Image>,
    blobs: BlobReader,
    /// By disk and chunk; the most recently used first.
    cache: Mutex<VecDeque<((usize, usize), CacheEntry)>>,
    /// See [`crate::Appliance::failure_note`].
    failure_note: Option<PathBuf>,
}

impl OpenBackup {
    fn read(&self, disk: usize, offset: u64, len: u32) -> Result<Bytes> {
        let (image, end) = (&self.images[disk], offset + u64::from(len));
        let chunks = image.layout.touched(offset..end);
        // Every request of a disk that is being filled is like this, and needs no copy.
        if chunks.len() == 1 && !image.is_hole(chunks.start) {
            let from = (offset - image.layout.offset(chunks.start)) as usize;
            return Ok(self.chunk(disk, chunks.start)?.slice(from..from + len as usize));
        }
        let mut data = vec![0; len as usize];
        for chunk in chunks.filter(|chunk| !image.is_hole(*chunk)) {
            let base = image.layout.offset(chunk);
            let (from, to) = (offset.max(base), end.min(base + image.layout.len(chunk)));
            let part = &self.chunk(disk, chunk)?[(from - base) as usize..(to - base) as usize];
            data[(from - offset) as usize..][..part.len()].copy_from_slice(part);
        }
        Ok(data.into())
    }

    fn chunk(&self, disk: usize, chunk: usize) -> Result<Bytes> {
        let entry = self.cache_entry((disk, chunk));
        let mut entry = entry.lock();
        match &*entry {
            Some(content) => Ok(content.clone()),
            None => Ok(entry.insert(self.images[disk].read(&self.blobs, chunk)?.into()).clone()),
        }
    }

    fn cache_entry(&self, key: (usize, usize)) -> CacheEntry {
        let mut cache = self.cache.lock();
        let cached = cache.iter().position(|(it, _)| *it == key).and_then(|position| cache.remove(position));
        let (_, entry) = cached.unwrap_or_default();
        cache.push_front((key, Arc::clone(&entry)));
        cache.truncate(CACHE_SIZE / self.images[key.0].layout.chunk_size as usize);
        entry
    }
}

struct BackupDisk {
    backup: Arc<OpenBackup>,
    index: usize,
}

#[async_trait]
impl Device for BackupDisk {
    fn size(&self) -> u64 {
        self.backup.images[self.index].layout.size
    }

    fn block_size(&self) -> u32 {
        if self.size().is_multiple_of(512) { 512 } else { 1 }
    }

    fn multi_conn(&self) -> bool {
        true
    }

    async fn read(&self, offset: u64, len: u32) -> std::result::Result<Bytes, IoRefusal> {
        let (backup, index) = (Arc::clone(&self.backup), self.index);
        let read = tokio::task::spawn_blocking(move || backup.read(index, offset, len));
        let read = match tokio::time::timeout(READ_TIMEOUT, read).await {
            Ok(read) => read.map_err(internal).flatten(),
            Err(_) => Err(ErrorKind::Unreachable.because("the target does not answer")),
        };
        read.map_err(|error| {
            eprintln!("cardume: cannot read {len} bytes at {offset} of a backup's disk: {error}");
            if let Some(note) = &self.backup.failure_note
                && (std::fs::write(note, error.to_string()).is_err() || !error.is_damage())
            {
                // The daemon notices this even without the note. Without the target, each further file would fail slowly.
                std::process::exit(1);
            }
            IoRefusal::BackingFailed
        })
    }

    async fn write(&self, _: u64, _: Bytes, _: bool) -> std::result::Result<(), IoRefusal> {
        Err(IoRefusal::ReadOnly)
    }

    async fn flush(&self) -> std::result::Result<(), IoRefusal> {
        Ok(())
    }

    async fn trim(&self, _: u64, _: u64, _: bool) -> std::result::Result<(), IoRefusal> {
        Err(IoRefusal::ReadOnly)
    }

    async fn write_zeroes(&self, _: u64, _: u64, _: bool, _: bool) -> std::result::Result<(), IoRefusal> {
        Err(IoRefusal::ReadOnly)
    }

    async fn map(&self, offset: u64, len: u64) -> std::result::Result<Vec<Extent>, IoRefusal> {
        let image = &self.backup.images[self.index];
        let mut chunks = image.layout.touched(offset..offset + len);
        let hole = image.is_hole(chunks.start);
        let end = chunks.find(|chunk| image.is_hole(*chunk) != hole).map_or(offset + len, |it| image.layout.offset(it));
        Ok(vec![Extent { len: end - offset, hole }])
    }
}
