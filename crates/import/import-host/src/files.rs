//! Reads a host's files by SFTP, through a lost connection. A block device counts as a file. No request here writes.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use model::backup::SftpServer;
use parking_lot::Mutex;
use ssh::link::{LOST, Reconnecting, malformed};
use ssh::sftp::{Attributes, FileKind, OPEN_READ, Request, Session, kind};

/// For how long a request is repeated on new connections. A copy of hours should outlast the restart of a switch.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(180);
const RECONNECT_DELAY: Duration = Duration::from_secs(1);
/// The unit of the sizes in Linux's `/sys/class/block`.
const SECTOR: u64 = 512;
/// The columns of a block device's `stat` there that count written and discarded sectors.
const CHANGED_SECTORS: [usize; 2] = [6, 13];

#[derive(Clone, Copy)]
pub(crate) struct Metadata {
    pub is_directory: bool,
    pub size: u64,
    /// A write need not change this time of a device, so a count of its written sectors is added to it.
    pub modified: SystemTime,
}

pub(crate) struct Files {
    server: SftpServer,
    session: Reconnecting<Session>,
}

pub(crate) struct OpenFile {
    path: String,
    /// From just before it was opened.
    pub metadata: Metadata,
    /// A handle is valid only in the session that has opened it.
    handle: Mutex<(Arc<Session>, Bytes)>,
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        let (session, handle) = self.handle.get_mut();
        let _ = session.send(Request::new(kind::CLOSE, handle));
    }
}

impl Files {
    pub fn connect(server: SftpServer) -> Result<Self, ssh::Error> {
        Ok(Self { session: Reconnecting::new(Session::connect(&server)?), server })
    }

    fn retry<T>(&self, work: impl Fn(&Arc<Session>) -> io::Result<T>) -> io::Result<T> {
        let mut first_loss = None;
        loop {
            match self.session.get(|| Session::connect(&self.server)).and_then(|session| work(&session)) {
                Err(error)
                    if error.kind() == LOST
                        && first_loss.get_or_insert_with(Instant::now).elapsed() < RECONNECT_TIMEOUT =>
                {
                    std::thread::sleep(RECONNECT_DELAY);
                }
                outcome => return outcome,
            }
        }
    }

    /// Follows symbolic links. What is no file, block device or directory is not found.
    pub fn metadata(&self, path: &str) -> io::Result<Metadata> {
        self.retry(|session| {
            let Attributes { kind, size, modified } = session.stat(path)?;
            let modified = SystemTime::UNIX_EPOCH + Duration::from_secs(modified.ok_or_else(malformed)?.into());
            match kind {
                FileKind::Regular => Ok(Metadata { is_directory: false, size, modified }),
                FileKind::Directory => Ok(Metadata { is_directory: true, size: 0, modified }),
                FileKind::BlockDevice => device_metadata(session, path, modified),
                FileKind::Other => Err(io::ErrorKind::NotFound.into()),
            }
        })
    }

    /// Returns the names of the regular files and directories, each with whether it is a directory.
    pub fn list(&self, path: &str) -> io::Result<Vec<(String, bool)>> {
        let mut entries = self.retry(|session| session.list(path))?;
        entries.retain(|(name, attributes)| {
            let is_name = !["", ".", ".."].contains(&name.as_str()) && !name.contains(['/', '\0']);
            is_name && matches!(attributes.kind, FileKind::Regular | FileKind::Directory)
        });
        Ok(entries.into_iter().map(|(name, attributes)| (name, attributes.kind == FileKind::Directory)).collect())
    }

    pub fn open(&self, path: &str) -> io::Result<OpenFile> {
        let metadata = self.metadata(path)?;
        let handle = self.retry(|session| Ok((Arc::clone(session), open(session, path)?)))?;
        Ok(OpenFile { path: path.to_owned(), metadata, handle: Mutex::new(handle) })
    }

    /// Reads the part of a range that the file had when it was opened. A file that has shrunk is an error, since a reader
    /// could take the missing part for zeroes.
    pub fn read(&self, file: &OpenFile, offset: u64, length: u32) -> io::Result<Vec<u8>> {
        self.retry(|session| {
            let handle = {
                let mut current = file.handle.lock();
                if !Arc::ptr_eq(&current.0, session) {
                    *current = (Arc::clone(session), open(session, &file.path)?);
                }
                current.1.clone()
            };
            let mut content = vec![0; file.metadata.size.saturating_sub(offset).min(length.into()) as usize];
            session.read(&handle, offset, &mut content, |_| {})?;
            Ok(content)
        })
    }
}

fn open_request(path: &str) -> Request {
    Request::new(kind::OPEN, path).u32(OPEN_READ).u32(0)
}

fn open(session: &Session, path: &str) -> io::Result<Bytes> {
    session.ask(open_request(path), kind::HANDLE)?.string()
}

/// SFTP gives a device no size, so this asks Linux's `/sys`. The counts there begin again when a volume is activated,
/// which also changes `node_modified`.
fn device_metadata(session: &Session, path: &str, node_modified: SystemTime) -> io::Result<Metadata> {
    let device = session.real_path(path)?;
    let name = device.rsplit('/').next().unwrap_or_default();
    let numbers = |file: &str| -> io::Result<Vec<u64>> {
        let read =
            |handle: &Bytes| session.ask(Request::new(kind::READ, handle).u64(0).u32(4096), kind::DATA)?.string();
        let text = session.with_handle(open_request(&format!("/sys/class/block/{name}/{file}")), read)?;
        String::from_utf8_lossy(&text).split_whitespace().map(|word| word.parse().map_err(|_| malformed())).collect()
    };
    let size = numbers("size")?.first().and_then(|sectors| sectors.checked_mul(SECTOR)).ok_or_else(malformed)?;
    let counters = numbers("stat")?;
    let changes = CHANGED_SECTORS.iter().filter_map(|column| counters.get(*column).copied()).fold(0, u64::wrapping_add);
    Ok(Metadata { is_directory: false, size, modified: node_modified + Duration::from_micros(changes) })
}
