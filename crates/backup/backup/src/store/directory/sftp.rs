//! A directory on an SFTP server. It needs the extensions in OpenSSH's `PROTOCOL` to write durably.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use model::backup::SftpServer;
use ssh::link::{LOST, Pending, Reconnecting, malformed};
use ssh::sftp::{Answer, Attributes, BLOCK_SIZE, FileKind, OPEN_READ, Request, Session, WINDOW, has, kind};

use super::{Entry, FileSystem};
use crate::error::Result;
use crate::store::throttle::Throttle;

/// `WRITE`, `CREAT` and `EXCL`.
const OPEN_NEW: u32 = 0x2a;
const FSYNC: &str = "fsync@openssh.com";
const RENAME: &str = "posix-rename@openssh.com";
const STATVFS: &str = "statvfs@openssh.com";

/// Returns `None` for what is neither a regular file nor a directory.
fn entry(name: String, Attributes { kind, size, modified }: Attributes) -> Option<Entry> {
    let is_directory = kind == FileKind::Directory;
    let modified = modified.map_or(i64::MAX, i64::from);
    (is_directory || kind == FileKind::Regular).then_some(Entry { name, is_directory, size, modified })
}

/// SFTP has no request for this, but OpenSSH opens a directory like a file. Servers that refuse that are tolerated.
fn sync_parent(session: &Session, path: &str) -> io::Result<()> {
    let parent = path.rfind('/').map_or(".", |slash| &path[..=slash]);
    let open = Request::new(kind::OPEN, parent).u32(OPEN_READ).u32(0);
    match session.with_handle(open, |handle| Ok(session.execute(session.extension(FSYNC)?.string(handle)))) {
        Ok(synced) => synced,
        Err(error) if error.kind() == LOST => Err(error),
        Err(_) => Ok(()),
    }
}

fn create_dir(session: &Session, path: &str) -> io::Result<()> {
    match session.execute(Request::new(kind::MKDIR, path).u32(has::MODE).u32(0o700)) {
        // No status says that it exists.
        Err(error) if !session.stat(path).is_ok_and(|found| found.kind == FileKind::Directory) => Err(error),
        _ => sync_parent(session, path),
    }
}

pub(in crate::store) struct Sftp {
    server: SftpServer,
    session: Reconnecting<Session>,
    throttle: Throttle,
}

impl Sftp {
    pub fn connect(server: &SftpServer, throttle: Throttle) -> Result<Self> {
        Ok(Self { server: server.clone(), session: Reconnecting::new(Session::connect(server)?), throttle })
    }

    fn session(&self) -> io::Result<Arc<Session>> {
        self.session.get(|| Session::connect(&self.server))
    }

    fn resolve(&self, path: &str) -> String {
        format!("{}/{path}", self.server.path.trim_end_matches('/'))
    }

    fn upload(&self, session: &Session, handle: &Bytes, content: &[u8]) -> io::Result<()> {
        let confirm = |pending: Pending<'_>| Answer::of(pending.wait()?, kind::STATUS).map(drop);
        let sync = session.extension(FSYNC)?.string(handle);
        let mut in_flight = VecDeque::new();
        for (block, offset) in content.chunks(BLOCK_SIZE).zip((0..).step_by(BLOCK_SIZE)) {
            self.throttle.wait(block.len());
            in_flight.push_back(session.send(Request::new(kind::WRITE, handle).u64(offset).string(block))?);
            in_flight.drain(..in_flight.len().saturating_sub(WINDOW)).try_for_each(confirm)?;
        }
        in_flight.into_iter().try_for_each(confirm)?;
        session.execute(sync)
    }
}

impl FileSystem for Sftp {
    fn create_root(&self) -> io::Result<()> {
        let (session, root) = (self.session()?, self.resolve(""));
        let ancestors = root.rmatch_indices('/').map(|(slash, _)| &root[..slash]);
        let missing: Vec<_> = ancestors.take_while(|path| !path.is_empty() && session.stat(path).is_err()).collect();
        missing.into_iter().rev().try_for_each(|path| create_dir(&session, path))
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        create_dir(&*self.session()?, &self.resolve(path))
    }

    fn list(&self, path: &str) -> io::Result<Vec<Entry>> {
        let mut entries = self.session()?.list(&self.resolve(path))?;
        entries.retain(|(name, _)| name.bytes().all(|byte| byte.is_ascii_alphanumeric()));
        Ok(entries.into_iter().filter_map(|(name, attributes)| entry(name, attributes)).collect())
    }

    fn size(&self, path: &str) -> io::Result<u64> {
        let attributes = self.session()?.stat(&self.resolve(path))?;
        entry(String::new(), attributes).map(|entry| entry.size).ok_or_else(malformed)
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Vec<u8>> {
        let range = range.map_or_else(|| self.size(path).map(|size| 0..size), Ok)?;
        let (session, mut content) = (self.session()?, super::buffer_for(&range)?);
        let open = Request::new(kind::OPEN, self.resolve(path)).u32(OPEN_READ).u32(0);
        session.with_handle(open, |handle| {
            session.read(handle, range.start, &mut content, |size| self.throttle.wait(size))
        })?;
        Ok(content)
    }

    fn write(&self, path: &str, content: &[u8]) -> io::Result<()> {
        let session = self.session()?;
        let open = Request::new(kind::OPEN, self.resolve(path)).u32(OPEN_NEW).u32(has::MODE).u32(0o600);
        session.with_handle(open, |handle| self.upload(&session, handle, content)).map_err(|error| {
            // This version has no status for a full disk.
            let is_full = error.kind() == io::ErrorKind::Other
                && self.free_space().ok().flatten().is_some_and(|free| free < content.len() as u64);
            if is_full { io::ErrorKind::StorageFull.into() } else { error }
        })
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let (session, to) = (self.session()?, self.resolve(to));
        session.execute(session.extension(RENAME)?.string(self.resolve(from)).string(&to))?;
        sync_parent(&session, &to)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        let (session, path) = (self.session()?, self.resolve(path));
        session.execute(Request::new(kind::REMOVE, &path))?;
        sync_parent(&session, &path)
    }

    fn space(&self) -> io::Result<Option<model::backup::Space>> {
        let session = self.session()?;
        let Ok(request) = session.extension(STATVFS) else { return Ok(None) };
        let mut answer = session.ask(request.string(self.resolve("")), kind::EXTENDED_REPLY)?;
        let [_block_size, fragment_size, blocks, unused, available] = [(); 5].map(|()| answer.u64());
        Ok(model::backup::Space::from_blocks(fragment_size?, blocks?, unused?, available?))
    }
}
