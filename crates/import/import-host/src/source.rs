//! Serves the files of an imported machine over NBD, while its instance's disks are being filled from them (Z11).
//!
//! Nothing is locked at the source. So a file is examined after each read, and what was read from one that has changed is
//! never served. In an outage the process exits, which the disk process takes for a reason to wait.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use async_trait::async_trait;
use bytes::Bytes;
use model::Timestamp;
use model::fill::{SourceFile, SourceFiles};
use nbd::device::{Device, Extent, IoRefusal};
use nbd::{ExportOptions, ExportTable, Server, SocketOptions};
use nix::errno::Errno;
use nix::unistd::{Whence, lseek};

use crate::Error;
use crate::files::Files;

/// Describes the file that this node has at `local`, and its source at `path`.
pub fn pin(local: &Path, path: String) -> io::Result<SourceFile> {
    let (size, modified) = stamp(&open_local(local)?)?;
    Ok(SourceFile { path, size, modified })
}

/// Opens the files, and returns them as they are now. The login is not encrypted.
pub fn examine(source: &SourceFiles) -> Result<Vec<Option<SourceFile>>, Error> {
    let reader = Reader::connect(source)?;
    let now = |SourceFile { path, .. }: &SourceFile| match reader.stamp(path) {
        Ok((size, modified)) => Ok(SourceFile { path: path.clone(), size, modified }),
        Err(error) => Err(Error::Unavailable(format!("{path:?} can't be read: {error}"))),
    };
    source.files.iter().map(|file| file.as_ref().map(now).transpose()).collect()
}

/// Exports each disk under its index, and returns only if that fails. `sizes` are those of the disks, in bytes.
pub(crate) fn serve(source: &SourceFiles, sizes: &[u64], socket: &Path) -> Result<(), Error> {
    let reader = Arc::new(Reader::connect(source)?);
    let serve = || -> Result<(), Box<dyn std::error::Error>> {
        let (directory, name) = socket.parent().zip(socket.file_name()).ok_or("that is no path for a socket")?;
        let socket = SocketOptions { directory: directory.into(), name: name.to_string_lossy().into(), owner: None };
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
            let exports = ExportTable::new();
            for (index, size) in sizes.iter().enumerate() {
                let file = source.files.get(index).cloned().flatten();
                let disk = Arc::new(SourceDisk { reader: Arc::clone(&reader), file, size: *size });
                exports.insert(index.to_string(), disk, ExportOptions { read_only: true, run: None })?;
            }
            let _server = Server::bind(&socket, exports)?;
            std::future::pending().await
        })
    };
    serve().map_err(|error| Error::Unavailable(format!("cannot serve the files: {error}")))
}

/// The size of a file, and the time of its last change.
type Stamp = (u64, Timestamp);

fn timestamp(time: SystemTime) -> Timestamp {
    Timestamp(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_micros() as u64)
}

fn stamp(file: &File) -> io::Result<Stamp> {
    let found = file.metadata()?;
    Ok((found.len(), timestamp(found.modified()?)))
}

/// A device of this node has no time that shows a write, and a FIFO would block. The path had no link when it was checked
/// against the allowed paths, so it may have none now.
fn open_local(path: &Path) -> io::Result<File> {
    let refusal = || io::Error::other("it is no regular file, or its path has a link");
    if !path.metadata()?.is_file() {
        return Err(refusal());
    }
    let file = File::options().read(true).custom_flags(nix::libc::O_NONBLOCK).open(path)?;
    let opened = std::fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()))?;
    if opened == path && file.metadata()?.is_file() { Ok(file) } else { Err(refusal()) }
}

/// Returns the extent of a local file that begins at `offset`, unless the file has changed.
fn local_extent(file: &SourceFile, offset: u64) -> Option<Extent> {
    let opened = open_local(Path::new(&file.path)).ok()?;
    let next = |whence| match lseek(&opened, offset as i64, whence) {
        Ok(found) => Some(found as u64),
        Err(Errno::ENXIO) => Some(file.size),
        Err(_) => None,
    };
    let data = next(Whence::SeekData)?;
    let (hole, end) = if data > offset { (true, data) } else { (false, next(Whence::SeekHole)?) };
    // Requests are for whole sectors.
    let len = end.checked_sub(offset).filter(|len| *len > 0 && len.is_multiple_of(512))?;
    (stamp(&opened).ok()? == (file.size, file.modified)).then_some(Extent { len, hole })
}

enum Reader {
    Local,
    Host(Box<Files>),
}

impl Reader {
    fn connect(source: &SourceFiles) -> Result<Self, Error> {
        let Some(server) = source.server.clone() else { return Ok(Self::Local) };
        Ok(Self::Host(Box::new(Files::connect(server)?)))
    }

    fn stamp(&self, path: &str) -> io::Result<Stamp> {
        match self {
            Self::Local => stamp(&open_local(Path::new(path))?),
            Self::Host(files) => files.open(path).map(|file| (file.metadata.size, timestamp(file.metadata.modified))),
        }
    }

    /// Reads a range within a file. Returns `None` if that has changed.
    fn read(&self, file: &SourceFile, offset: u64, len: u32) -> io::Result<Option<Vec<u8>>> {
        let is_same = |now: Stamp| now == (file.size, file.modified);
        match self {
            Self::Local => {
                // Only opening a file makes a client of NFS ask for its attributes.
                let open = || open_local(Path::new(&file.path));
                let (opened, mut content) = (open()?, vec![0; len as usize]);
                if !is_same(stamp(&opened)?) {
                    return Ok(None);
                }
                opened.read_exact_at(&mut content, offset)?;
                Ok(is_same(stamp(&open()?)?).then_some(content))
            }
            Self::Host(files) => {
                let opened = files.open(&file.path)?;
                if !is_same((opened.metadata.size, timestamp(opened.metadata.modified))) {
                    return Ok(None);
                }
                let content = files.read(&opened, offset, len)?;
                let now = files.metadata(&file.path)?;
                Ok(is_same((now.size, timestamp(now.modified))).then_some(content))
            }
        }
    }
}

/// A file, followed by zeroes.
struct SourceDisk {
    reader: Arc<Reader>,
    file: Option<SourceFile>,
    size: u64,
}

impl SourceDisk {
    /// Returns how much of a range is in the file.
    fn data_len(&self, offset: u64, len: u64) -> u64 {
        self.file.as_ref().map_or(0, |file| file.size.saturating_sub(offset).min(len))
    }
}

#[async_trait]
impl Device for SourceDisk {
    fn size(&self) -> u64 {
        self.size
    }

    fn multi_conn(&self) -> bool {
        true
    }

    async fn read(&self, offset: u64, len: u32) -> Result<Bytes, IoRefusal> {
        let (reader, data_len) = (Arc::clone(&self.reader), self.data_len(offset, len.into()) as u32);
        let mut content = Vec::new();
        if let Some(file) = self.file.clone().filter(|_| data_len > 0) {
            match fsutil::blocking(move || reader.read(&file, offset, data_len)).await {
                Ok(unchanged) => content = unchanged.ok_or(IoRefusal::BackingFailed)?,
                Err(error) => {
                    let _ = writeln!(io::stdout(), "a file can't be read: {error}");
                    std::process::exit(1);
                }
            }
        }
        content.resize(len as usize, 0);
        Ok(content.into())
    }

    async fn write(&self, _: u64, _: Bytes, _: bool) -> Result<(), IoRefusal> {
        Err(IoRefusal::ReadOnly)
    }

    async fn flush(&self) -> Result<(), IoRefusal> {
        Ok(())
    }

    async fn trim(&self, _: u64, _: u64, _: bool) -> Result<(), IoRefusal> {
        Err(IoRefusal::ReadOnly)
    }

    async fn write_zeroes(&self, _: u64, _: u64, _: bool, _: bool) -> Result<(), IoRefusal> {
        Err(IoRefusal::ReadOnly)
    }

    async fn map(&self, offset: u64, len: u64) -> Result<Vec<Extent>, IoRefusal> {
        let data_len = self.data_len(offset, len);
        let Some(file) = self.file.clone().filter(|_| data_len > 0) else {
            return Ok(vec![Extent { len, hole: true }]);
        };
        // SFTP shows no holes.
        let found = match *self.reader {
            Reader::Local => fsutil::blocking(move || local_extent(&file, offset)).await,
            Reader::Host(_) => None,
        };
        let Extent { len, hole } = found.unwrap_or(Extent { len, hole: false });
        Ok(vec![Extent { len: len.min(data_len), hole }])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_file_is_padded_with_zeroes_and_served_only_while_it_is_unchanged() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(&[7; 512]).unwrap();
        file.as_file().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        let path = file.path().canonicalize().unwrap();
        let pinned = pin(&path, path.display().to_string()).unwrap();
        let source = SourceFiles { server: None, files: vec![Some(pinned.clone())] };
        let disk = SourceDisk { reader: Arc::new(Reader::Local), file: Some(pinned), size: 2048 };
        assert_eq!(examine(&source).unwrap(), source.files);
        let links = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink(&path, links.path().join("link")).unwrap();
        assert!(open_local(&links.path().join("link")).is_err());
        assert_eq!(disk.read(0, 1024).await.unwrap(), [[7u8; 512], [0; 512]].concat());

        file.as_file().write_all_at(&[8], 0).unwrap();
        assert_ne!(examine(&source).unwrap(), source.files);
        assert_eq!(disk.read(0, 1024).await, Err(IoRefusal::BackingFailed));
        assert_eq!(disk.read(1024, 512).await.unwrap(), vec![0u8; 512]);
    }

    #[test]
    fn only_an_unchanged_file_has_holes() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().write_all_at(&[7; 4096], 64 << 20).unwrap();
        let path = file.path().canonicalize().unwrap();
        let pinned = pin(&path, path.display().to_string()).unwrap();
        let extent = |offset| local_extent(&pinned, offset).map(|extent| (extent.len, extent.hole));
        assert_eq!((extent(0), extent(64 << 20)), (Some((64 << 20, true)), Some((4096, false))));
        file.as_file().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        assert_eq!(extent(0), None);
    }
}
