//! SFTP version 3 (draft-ietf-secsh-filexfer-02).
//!
//! OpenSSH's program `sftp` can't read a range of a file, so the few requests that we need are encoded here.

use std::collections::VecDeque;
use std::io;

use bytes::{Buf as _, Bytes};
use model::backup::SftpServer;

use crate::client::{Ssh, cannot_run};
use crate::link::{Link, Packet, Pending, malformed};
use crate::{Error, printable};

const PROTOCOL_VERSION: u32 = 3;
/// The largest read or write that every server supports, in bytes.
pub const BLOCK_SIZE: usize = 32 << 10;
/// The blocks of one file that are in flight. They fill the window of an SSH channel.
pub const WINDOW: usize = 64;
/// The most entries of a directory.
const MAX_ENTRIES: usize = 1 << 20;

/// The types of packet, `SSH_FXP_…`.
pub mod kind {
    pub const INIT: u8 = 1;
    pub const VERSION: u8 = 2;
    pub const OPEN: u8 = 3;
    pub const CLOSE: u8 = 4;
    pub const READ: u8 = 5;
    pub const WRITE: u8 = 6;
    pub const OPENDIR: u8 = 11;
    pub const READDIR: u8 = 12;
    pub const REMOVE: u8 = 13;
    pub const MKDIR: u8 = 14;
    pub const REALPATH: u8 = 16;
    pub const STAT: u8 = 17;
    pub const STATUS: u8 = 101;
    pub const HANDLE: u8 = 102;
    pub const DATA: u8 = 103;
    pub const NAME: u8 = 104;
    pub const ATTRS: u8 = 105;
    pub const EXTENDED: u8 = 200;
    pub const EXTENDED_REPLY: u8 = 201;
}

/// Which attributes of a file are present, `SSH_FILEXFER_ATTR_…`.
pub mod has {
    pub const SIZE: u32 = 1;
    pub const OWNER: u32 = 2;
    pub const MODE: u32 = 4;
    pub const TIMES: u32 = 8;
    pub const EXTENDED: u32 = 1 << 31;
}

pub const OPEN_READ: u32 = 0x01;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileKind {
    Regular,
    Directory,
    BlockDevice,
    Other,
}

/// What a server says about a file.
#[derive(Clone, Copy, Debug)]
pub struct Attributes {
    pub kind: FileKind,
    /// In bytes; 0 for a device.
    pub size: u64,
    /// In seconds since 1970.
    pub modified: Option<u32>,
}

pub struct Request {
    kind: u8,
    body: Vec<u8>,
}

impl Request {
    /// Every request begins with a path, a handle or the name of an extension.
    pub fn new(kind: u8, subject: impl AsRef<[u8]>) -> Self {
        Self { kind, body: Vec::new() }.string(subject)
    }

    fn raw(mut self, bytes: &[u8]) -> Self {
        self.body.extend_from_slice(bytes);
        self
    }

    pub fn u32(self, number: u32) -> Self {
        self.raw(&number.to_be_bytes())
    }

    pub fn u64(self, number: u64) -> Self {
        self.raw(&number.to_be_bytes())
    }

    pub fn string(self, bytes: impl AsRef<[u8]>) -> Self {
        self.u32(bytes.as_ref().len() as u32).raw(bytes.as_ref())
    }
}

/// The unread fields of an answer.
pub struct Answer(Bytes);

impl Answer {
    /// Only the server's own word makes a file missing or short, since that counts as damage.
    pub fn of(packet: Packet, expected: u8) -> io::Result<Self> {
        let mut answer = Self(packet.body);
        let status = if packet.kind == kind::STATUS { answer.u32()? } else { 0 };
        let kind = match status {
            0 if packet.kind == expected => return Ok(answer),
            0 => return Err(malformed()),
            1 => io::ErrorKind::UnexpectedEof,
            2 => io::ErrorKind::NotFound,
            3 => io::ErrorKind::PermissionDenied,
            _ => io::ErrorKind::Other,
        };
        let text = printable(&String::from_utf8_lossy(&answer.string().unwrap_or_default()));
        Err(io::Error::new(kind, format!("the server answered '{text}'")))
    }

    pub fn u32(&mut self) -> io::Result<u32> {
        self.0.try_get_u32().map_err(|_| malformed())
    }

    pub fn u64(&mut self) -> io::Result<u64> {
        self.0.try_get_u64().map_err(|_| malformed())
    }

    pub fn string(&mut self) -> io::Result<Bytes> {
        let length = self.u32()? as usize;
        if length <= self.0.len() { Ok(self.0.split_to(length)) } else { Err(malformed()) }
    }

    fn attributes(&mut self) -> io::Result<Attributes> {
        let present = self.u32()?;
        // A guess could hide a snapshot from a prune.
        if present & has::SIZE == 0 || present & has::MODE == 0 {
            return Err(malformed());
        }
        let size = self.u64()?;
        if present & has::OWNER != 0 {
            self.u64()?;
        }
        let kind = match self.u32()? & nix::libc::S_IFMT {
            nix::libc::S_IFREG => FileKind::Regular,
            nix::libc::S_IFDIR => FileKind::Directory,
            nix::libc::S_IFBLK => FileKind::BlockDevice,
            _ => FileKind::Other,
        };
        let modified = if present & has::TIMES != 0 { Some(self.u32().and(self.u32())?) } else { None };
        if present & has::EXTENDED != 0 {
            (0..self.u32()?).try_for_each(|_| self.string().and(self.string()).map(drop))?;
        }
        Ok(Attributes { kind, size, modified })
    }
}

/// A connection, which any number of threads can use at once.
pub struct Session {
    link: Link,
    extensions: Vec<Bytes>,
    _ssh: Ssh,
}

impl AsRef<Link> for Session {
    fn as_ref(&self) -> &Link {
        &self.link
    }
}

impl Session {
    pub fn connect(server: &SftpServer) -> Result<Self, Error> {
        let (ssh, socket) = Ssh::start(server).map_err(cannot_run)?;
        let greet = || -> io::Result<_> {
            // These two packets have the version in place of an ID.
            Packet::write(&socket, kind::INIT, PROTOCOL_VERSION, &[])?;
            let (link, greeting) = Link::open(socket)?;
            let (mut answer, mut extensions) = (Answer::of(greeting, kind::VERSION)?, Vec::new());
            while !answer.0.is_empty() {
                let (name, _version) = (answer.string()?, answer.string()?);
                extensions.push(name);
            }
            Ok((link, extensions))
        };
        match greet() {
            Ok((link, extensions)) => Ok(Self { link, extensions, _ssh: ssh }),
            Err(error) => Err(ssh.failure(server, &error)),
        }
    }

    pub fn send(&self, request: Request) -> io::Result<Pending<'_>> {
        self.link.send(request.kind, &[&request.body])
    }

    pub fn ask(&self, request: Request, expected: u8) -> io::Result<Answer> {
        Answer::of(self.send(request)?.wait()?, expected)
    }

    pub fn execute(&self, request: Request) -> io::Result<()> {
        self.ask(request, kind::STATUS).map(drop)
    }

    pub fn extension(&self, name: &str) -> io::Result<Request> {
        if !self.extensions.iter().any(|offered| offered == name) {
            return Err(io::Error::other(format!("the server is read-only, or lacks the SFTP extension {name}")));
        }
        Ok(Request::new(kind::EXTENDED, name))
    }

    pub fn with_handle<T>(&self, open: Request, work: impl FnOnce(&Bytes) -> io::Result<T>) -> io::Result<T> {
        let handle = self.ask(open, kind::HANDLE)?.string()?;
        let result = work(&handle);
        // What was written has been synced, so the answer is not worth a round trip.
        let _ = self.send(Request::new(kind::CLOSE, handle));
        result
    }

    /// Follows symbolic links.
    pub fn stat(&self, path: &str) -> io::Result<Attributes> {
        self.ask(Request::new(kind::STAT, path), kind::ATTRS)?.attributes()
    }

    /// Returns a path without symbolic links.
    pub fn real_path(&self, path: &str) -> io::Result<String> {
        let mut names = self.ask(Request::new(kind::REALPATH, path), kind::NAME)?;
        let _count = names.u32()?;
        String::from_utf8(names.string()?.into()).map_err(|_| malformed())
    }

    /// Fills `content` from an open file. `pace` gets the size of each request before it is sent.
    pub fn read(&self, handle: &Bytes, start: u64, content: &mut [u8], pace: impl Fn(usize)) -> io::Result<()> {
        let mut wanted: VecDeque<_> = content.chunks_mut(BLOCK_SIZE).zip((start..).step_by(BLOCK_SIZE)).collect();
        let mut in_flight = VecDeque::new();
        loop {
            while in_flight.len() < WINDOW
                && let Some((block, offset)) = wanted.pop_front()
            {
                pace(block.len());
                let request = Request::new(kind::READ, handle).u64(offset).u32(block.len() as u32);
                in_flight.push_back((self.send(request)?, block, offset));
            }
            let Some((pending, block, offset)) = in_flight.pop_front() else { return Ok(()) };
            let data = Answer::of(pending.wait()?, kind::DATA)?.string()?;
            if data.is_empty() || data.len() > block.len() {
                return Err(malformed());
            }
            // A server may send less than was asked for.
            let (filled, rest) = block.split_at_mut(data.len());
            filled.copy_from_slice(&data);
            if !rest.is_empty() {
                wanted.push_front((rest, offset + data.len() as u64));
            }
        }
    }

    /// Returns a directory's entries whose names are UTF-8. It does not follow symbolic links.
    ///
    /// After an I/O error, OpenSSH silently omits entries.
    pub fn list(&self, path: &str) -> io::Result<Vec<(String, Attributes)>> {
        self.with_handle(Request::new(kind::OPENDIR, path), |handle| {
            let (mut entries, mut in_flight) = (Vec::new(), VecDeque::new());
            let ask = || self.send(Request::new(kind::READDIR, handle));
            in_flight.extend([ask()?, ask()?]);
            while let Some(pending) = in_flight.pop_front() {
                let mut names = match Answer::of(pending.wait()?, kind::NAME) {
                    Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => continue,
                    names => names?,
                };
                for _ in 0..names.u32()? {
                    let (name, _long_name) = (names.string()?, names.string()?);
                    let attributes = names.attributes()?;
                    let name = std::str::from_utf8(&name).ok().filter(|name| name.len() <= 255);
                    entries.extend(name.map(|name| (name.to_owned(), attributes)));
                }
                if entries.len() > MAX_ENTRIES {
                    return Err(io::Error::other(format!("it has more than {MAX_ENTRIES} entries")));
                }
                // An answer has only some 100 names, so the window doubles with each round trip.
                in_flight.push_back(ask()?);
                if in_flight.len() < WINDOW {
                    in_flight.push_back(ask()?);
                }
            }
            Ok(entries)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_that_is_cut_short_is_not_taken_for_a_short_file() {
        let whole = Request::new(kind::NAME, "a").u32(has::SIZE | has::MODE).u64(7).u32(0o100_600).body;
        let parse = |length: usize| {
            let mut answer = Answer(Bytes::copy_from_slice(&whole[..length]));
            answer.string().and_then(|_name| answer.attributes()).map(|attributes| attributes.size)
        };
        assert_eq!(parse(whole.len()).unwrap(), 7);
        for length in 0..whole.len() {
            assert_eq!(parse(length).unwrap_err().kind(), io::ErrorKind::InvalidData);
        }
    }
}
