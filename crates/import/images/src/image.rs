//! An image that has been checked, and the ways to write it.

use std::fs::File;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nbd::device::Device;
use nix::sys::socket::{setsockopt, sockopt};
use tokio::sync::oneshot;

use crate::checksum::Verifier;
use crate::download::download;
use crate::error::{IoContext as _, size_text};
use crate::inspect::{Disk, check_partitions, inspect};
use crate::qemu_img::{self, Output};
use crate::scratch::{Scratch, check_space};
use crate::task::{self, Task};
use crate::window::{Window, reopen};
use crate::{
    Checksum, Config, Error, Format, Location, OnProgress, Progress, Result, Source, Stage, Target, chain, chunks,
    unpack, vhdx_chain, warnings,
};

/// Bytes read at a time.
const CHUNK_SIZE: u64 = 1 << 20;
/// The send buffer of the NBD connection, in bytes. It holds two of `qemu-img`'s requests; the default, a tenth of one.
const NBD_BUFFER_BYTES: usize = 4 << 20;

/// An image that has passed its checks. It holds its files open, including temporary ones, until it is dropped.
#[derive(Clone, Debug)]
pub struct Image {
    pub(crate) config: Config,
    pub(crate) disk: Disk,
    /// From the parent of `disk` to the base.
    pub(crate) parents: Vec<Disk>,
    warnings: Vec<String>,
}

impl Image {
    /// Downloads, verifies, unpacks and checks an image, as far as it needs that. An uncompressed local image without a
    /// checksum is not copied, and only its metadata is read.
    pub async fn open(config: &Config, source: &Source, progress: OnProgress<'_>) -> Result<Image> {
        let (config, source) = (config.clone(), source.clone());
        task::run(progress, move |task| {
            let disk = open(task, &config, &source)?;
            let parents = chain::open_parents(task, &config, &disk, &source.parents)?;
            let warnings = warnings::of(&disk, &parents, &source.location);
            if disk.is_differencing_vhdx() {
                let disk = vhdx_chain::merge(task, &config, &disk, &parents)?;
                return Ok(Image { config, disk, parents: Vec::new(), warnings });
            }
            Ok(Image { config, disk, parents, warnings })
        })
        .await
    }

    /// Returns the signs that this is not a machine's current, consistent disk, as clauses about "it".
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Returns the format, after unpacking.
    pub fn format(&self) -> Format {
        self.disk.format
    }

    /// Returns the size of the disk in the image, in bytes. It is a multiple of 512.
    pub fn size(&self) -> u64 {
        self.disk.size
    }

    /// Returns the file that is the disk byte for byte, unless the image needs a conversion. `path` is where the image was
    /// opened.
    pub fn plain_file(&self, path: &Path) -> Option<PathBuf> {
        let (window, extent) = self.disk.plain_file()?;
        let path = extent.map_or_else(|| path.to_owned(), |name| path.with_file_name(name));
        let path = Some(path).filter(|path| path.is_absolute())?.canonicalize().ok()?;
        // What was unpacked or joined is in a temporary file.
        let (opened, named) = (window.file.metadata().ok()?, path.metadata().ok()?);
        ((opened.dev(), opened.ino()) == (named.dev(), named.ino())).then_some(path)
    }

    /// Returns the first bytes of the disk: `length`, a multiple of 512, or all if it has fewer.
    pub async fn read_start(&self, length: u64) -> Result<Vec<u8>> {
        let image = self.clone();
        task::run(&|_| {}, move |task| qemu_img::read_start(task, &image, length.min(image.size()))).await
    }

    /// Serves the disk as a read-only NBD export until the future is dropped. Returns only if that fails.
    pub async fn serve(&self, listener: std::os::unix::net::UnixListener, export: String) -> Result<()> {
        let image = self.clone();
        task::run(&|_| {}, move |task| qemu_img::serve(task, &image, listener.into(), &export)).await
    }

    /// Writes the image to the start of a disk, and flushes that. After a failure the disk's content is undefined.
    pub async fn write_to(&self, target: Target, progress: OnProgress<'_>) -> Result<()> {
        let image = self.clone();
        match target {
            Target::File { path, zeroed } => {
                task::run(progress, move |task| image.write_file(task, &path, zeroed)).await?;
            }
            Target::Nbd { socket, size, zeroed } => {
                self.check_fit(size)?;
                // A smaller buffer is only slower.
                let _ = setsockopt(&socket, sockopt::SndBufForce, &NBD_BUFFER_BYTES);
                let output = Output::Nbd { socket: socket.try_clone().context("create a socket")?, size, zeroed };
                task::run(progress, move |task| qemu_img::convert(task, &image, output)).await?;
            }
            Target::Device { device, zeroed } => {
                let size = device.size();
                self.check_fit(size)?;
                let (socket, _server) = serve(Arc::clone(&device))?;
                let output = Output::Nbd { socket, size, zeroed };
                task::run(progress, move |task| qemu_img::convert(task, &image, output)).await?;
                device.flush().await.context("flush the disk")?;
            }
        }
        progress(self.converted());
        Ok(())
    }

    /// Writes the image to an empty file that is open for reading and writing, and flushes it. Returns the file's
    /// format: an ISO is copied byte for byte, and anything else becomes an uncompressed qcow2.
    pub async fn save(&self, file: &File, progress: OnProgress<'_>) -> Result<Format> {
        let (image, file) = (self.clone(), file.try_clone().context("open the file")?);
        let format = task::run(progress, move |task| image.save_file(task, &reopen(&file, true)?)).await?;
        progress(self.converted());
        Ok(format)
    }

    fn write_file(&self, task: &Task, path: &Path, zeroed: bool) -> Result<()> {
        let file = Window::open(path, true)?;
        self.check_fit(file.len)?;
        qemu_img::convert(task, self, Output::File { file: &file, zeroed })?;
        file.file.sync_all().context("flush the disk")
    }

    fn save_file(&self, task: &Task, file: &File) -> Result<Format> {
        let format = if self.format() == Format::Iso {
            read_chunks(task, &self.disk.file, Stage::Converting, |at, data| {
                check_space(file, "the directory of images")?;
                file.write_all_at(data, at).context("write the copy")
            })?;
            Format::Iso
        } else {
            qemu_img::convert(task, self, Output::Qcow2(file))?;
            Format::Qcow2
        };
        file.sync_all().context("flush the copy")?;
        Ok(format)
    }

    fn check_fit(&self, target_size: u64) -> Result<()> {
        if self.size() <= target_size {
            return Ok(());
        }
        let (needed, available) = (size_text(self.size()), size_text(target_size));
        Err(Error::TooLarge(format!("it needs a disk of {needed}, but the disk has {available}. Use a larger disk")))
    }

    fn converted(&self) -> Progress {
        Progress { stage: Stage::Converting, done: self.size(), total: Some(self.size()) }
    }
}

/// Opens and checks one image, without its parents.
pub(crate) fn open(task: &Task, config: &Config, source: &Source) -> Result<Disk> {
    let file = fetch(task, config, source)?;
    let mut disk = match source.format {
        // A file may be a copy that broke off, which a device is not.
        Some(Format::Raw) if !file.is_block_device => {
            check_partitions(&file)?;
            Disk::raw(Format::Raw, &file)
        }
        Some(format @ (Format::Raw | Format::Iso)) => Disk::raw(format, &file),
        // A guest has written its first bytes, and could make them look like any format.
        None if file.is_block_device => Disk::raw(Format::Raw, &file),
        _ => match (unpack::unpack(task, config, &file)?, &source.location) {
            (Some(unpacked), _) => inspect(task, config, &unpacked, None)?,
            (None, Location::File(path)) => inspect(task, config, &file, Some(path.as_path()))?,
            (None, _) => inspect(task, config, &file, None)?,
        },
    };
    if let Some(expected) = source.format.filter(|expected| *expected != disk.format) {
        let found = disk.format;
        return Err(Error::Invalid(format!("its format is {found} instead of {expected}. Check the file")));
    }
    if disk.size == 0 {
        return Err(Error::Invalid("it is empty. Check the file".into()));
    }
    config.check_size(disk.size)?;
    if disk.has_log {
        disk = replay_on_copy(task, config, disk)?;
    }
    if !disk.is_differencing_vhdx() {
        disk.size = qemu_img::check(task, config, &disk)?;
    }
    Ok(disk)
}

/// Returns the bytes that the source names, after verifying their checksum.
fn fetch(task: &Task, config: &Config, source: &Source) -> Result<Window> {
    if let Some(joined) = chunks::join(task, config, &source.location, source.checksum.as_ref())? {
        return Ok(joined);
    }
    let file = match (&source.location, &source.checksum) {
        (Location::Url(url), Some(checksum)) => return download(task, config, url, checksum),
        (Location::Url(_), None) => {
            return Err(Error::Invalid("a URL needs a checksum. Give the one that its publisher states".into()));
        }
        (Location::File(path), _) => Window::open(path, false)?,
        (Location::Member { archive, name }, _) => unpack::member(task, config, &Window::open(archive, false)?, name)?,
    };
    verify(task, config, &file, source.checksum.as_ref())?;
    Ok(file)
}

/// Compares a file with its checksum, if it has one.
pub(crate) fn verify(task: &Task, config: &Config, file: &Window, checksum: Option<&Checksum>) -> Result<()> {
    let Some(checksum) = checksum else { return Ok(()) };
    config.check_file_size(file.len)?;
    let mut verifier = Verifier::new(checksum);
    read_chunks(task, file, Stage::Verifying, |_, data| {
        verifier.update(data);
        Ok(())
    })?;
    verifier.finish()
}

/// Replays an image's log in a temporary copy, because the user's file is never changed.
fn replay_on_copy(task: &Task, config: &Config, disk: Disk) -> Result<Disk> {
    let copy = temporary_copy(task, config, &disk.file)?;
    qemu_img::replay_log(task, config, &Disk { file: Window::whole(reopen(&copy.file, true)?)?, ..disk })?;
    inspect(task, config, &Window::whole(reopen(&copy.file, false)?)?, None)
}

pub(crate) fn temporary_copy(task: &Task, config: &Config, file: &Window) -> Result<Window> {
    let mut copy = Scratch::new(config)?;
    read_chunks(task, file, Stage::Unpacking, |_, data| copy.append(data))?;
    copy.finish()
}

/// Calls `consume` with the offset and the bytes of each chunk of a file.
pub(crate) fn read_chunks(
    task: &Task,
    file: &Window,
    stage: Stage,
    mut consume: impl FnMut(u64, &[u8]) -> Result<()>,
) -> Result<()> {
    for at in (0..file.len).step_by(CHUNK_SIZE as usize) {
        task.check()?;
        let len = CHUNK_SIZE.min(file.len - at);
        consume(at, &file.read(at, len, "itself")?)?;
        task.report(stage, at + len, Some(file.len));
    }
    Ok(())
}

/// Serves a device on a new connection, until the returned sender is dropped. The server has a thread of its own,
/// because the caller's runtime may carry the Raft heartbeats.
fn serve(device: Arc<dyn Device>) -> Result<(OwnedFd, oneshot::Sender<()>)> {
    let (client, server) = UnixStream::pair().context("create a socket")?;
    // A smaller buffer is only slower.
    let _ = setsockopt(&client, sockopt::SndBufForce, &NBD_BUFFER_BYTES);
    server.set_nonblocking(true).context("create a socket")?;
    let exports = nbd::ExportTable::new();
    exports
        .insert(qemu_img::EXPORT, device, nbd::ExportOptions::default())
        .map_err(std::io::Error::other)
        .context("export the disk")?;
    let (stop, stopped) = oneshot::channel();
    // If this fails, `qemu-img` reports that the connection was closed.
    let run = move || {
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
            let stream = tokio::net::UnixStream::from_std(server)?;
            tokio::select! {
                () = nbd::serve_connection(stream, exports) => {}
                _ = stopped => {}
            }
            Ok::<(), std::io::Error>(())
        })
    };
    std::thread::Builder::new().name("image-nbd".into()).spawn(run).context("start a thread")?;
    Ok((client.into(), stop))
}
