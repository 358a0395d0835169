//! A directory of another node.
//!
//! ```text
//! worker ── Unix socket ── daemon ── stream between nodes ── daemon ── pipes ── process that has the directory
//! ```
//!
//! The worker names the directory in a line of JSON. After that the daemons only copy [`Packet`]s, so a disk that hangs
//! blocks neither. The first packet says whether the directory is available. The two ends may be of different
//! versions, so [`Call`] and the types of packet can only be extended.

use std::fs::File;
use std::io::{self, Write as _};
use std::ops::Range;
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use model::backup::{NodeDirectory, Space};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use ssh::link::{Link, Packet, Reconnecting, malformed};

use super::local::Local;
use super::{Entry, FileSystem};
use crate::error::Result;
use crate::store::throttle::Throttle;

/// A line with a [`Call`] in JSON, and then the content for a write.
const CALL: u8 = 0;
/// The content for a read, or else the result in JSON.
const DONE: u8 = 1;
/// The text of an error that is not one of [`ERRORS`].
const FAILED: u8 = 2;
/// The types of packet for the errors that callers tell apart.
const ERRORS: [(u8, io::ErrorKind); 5] = [
    (3, io::ErrorKind::NotFound),
    (4, io::ErrorKind::UnexpectedEof),
    (5, io::ErrorKind::StorageFull),
    (6, io::ErrorKind::QuotaExceeded),
    (7, io::ErrorKind::PermissionDenied),
];
/// How many calls are executed at once. That is more than a backup has writers, so its lock's refresh does not wait.
const SERVER_THREADS: usize = 8;

/// A method of [`FileSystem`].
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Call {
    CreateRoot,
    CreateDir(String),
    List(String),
    Size(String),
    Read(String, Option<Range<u64>>),
    Write(String),
    Rename(String, String),
    Remove(String),
    FreeSpace,
    Space,
}

pub(in crate::store) struct Relay {
    socket: PathBuf,
    directory: NodeDirectory,
    link: Reconnecting<Link>,
    throttle: Throttle,
}

impl Relay {
    pub fn connect(socket: &Path, directory: &NodeDirectory, throttle: Throttle) -> Result<Self> {
        let link = Reconnecting::new(connect(socket, directory)?);
        Ok(Self { socket: socket.to_owned(), directory: directory.clone(), link, throttle })
    }

    fn exchange(&self, call: &Call, content: &[u8]) -> io::Result<Vec<u8>> {
        let link = self.link.get(|| connect(&self.socket, &self.directory))?;
        outcome(link.send(CALL, &[&serde_json::to_vec(call)?, b"\n", content])?.wait()?)
    }

    fn call<T: DeserializeOwned>(&self, call: &Call) -> io::Result<T> {
        serde_json::from_slice(&self.exchange(call, &[])?).map_err(|_| malformed())
    }
}

fn connect(socket: &Path, directory: &NodeDirectory) -> std::result::Result<Link, ssh::Error> {
    let open = || {
        let mut socket = UnixStream::connect(socket)?;
        writeln!(socket, "{}", serde_json::to_string(directory)?)?;
        let (link, greeting) = Link::open(socket)?;
        outcome(greeting).map(|_| link)
    };
    let node = &directory.node;
    open().map_err(|error| {
        ssh::ErrorKind::Unreachable.because(format!("cannot use the target on node '{node}': {error}"))
    })
}

fn outcome(packet: Packet) -> io::Result<Vec<u8>> {
    if packet.kind == DONE {
        return Ok(packet.body.into());
    }
    let kind = ERRORS.iter().find(|(code, _)| *code == packet.kind).map_or(io::ErrorKind::Other, |(_, kind)| *kind);
    Err(io::Error::new(kind, String::from_utf8_lossy(&packet.body)))
}

impl FileSystem for Relay {
    fn create_root(&self) -> io::Result<()> {
        self.call(&Call::CreateRoot)
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        self.call(&Call::CreateDir(path.into()))
    }

    fn list(&self, path: &str) -> io::Result<Vec<Entry>> {
        self.call(&Call::List(path.into()))
    }

    fn size(&self, path: &str) -> io::Result<u64> {
        self.call(&Call::Size(path.into()))
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Vec<u8>> {
        self.exchange(&Call::Read(path.into(), range), &[]).inspect(|content| self.throttle.wait(content.len()))
    }

    fn write(&self, path: &str, content: &[u8]) -> io::Result<()> {
        self.throttle.wait(content.len());
        self.exchange(&Call::Write(path.into()), content).map(drop)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.call(&Call::Rename(from.into(), to.into()))
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.call(&Call::Remove(path.into()))
    }

    fn space(&self) -> io::Result<Option<Space>> {
        self.call(&Call::Space)
    }

    fn free_space(&self) -> io::Result<Option<u64>> {
        self.call(&Call::FreeSpace)
    }
}

/// Returns what to send to a worker whose connection can't be relayed.
pub fn relay_refusal(why: &str) -> io::Result<Vec<u8>> {
    let mut packet = Vec::new();
    Packet::write(&mut packet, FAILED, 0, &[why.as_bytes()]).map(|()| packet)
}

/// Executes the calls on the standard input, until that closes.
pub(crate) fn serve(directory: &NodeDirectory, access: crate::Access) -> io::Result<()> {
    // `Stdout` would hold back what follows the last newline.
    let output = Mutex::new(File::from(io::stdout().as_fd().try_clone_to_owned()?));
    let send = |kind, id, body: &[u8]| Packet::write(&*output.lock(), kind, id, &[body]);
    let files = match Local::of_node(directory, access, Throttle::default()) {
        Ok(files) => files,
        Err(error) => return send(FAILED, 0, error.message.as_bytes()),
    };
    send(DONE, 0, &[])?;
    let answer_one = || {
        let request = Packet::read(io::stdin().lock())?;
        match execute(&files, &request.body) {
            Ok(result) => send(DONE, request.id, &result),
            Err(error) => {
                let code = ERRORS.iter().find(|(_, kind)| *kind == error.kind()).map_or(FAILED, |(code, _)| *code);
                send(code, request.id, error.to_string().as_bytes())
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..SERVER_THREADS {
            scope.spawn(|| while answer_one().is_ok() {});
        }
    });
    Ok(())
}

fn execute(files: &Local, request: &[u8]) -> io::Result<Vec<u8>> {
    fn json(result: io::Result<impl Serialize>) -> io::Result<Vec<u8>> {
        Ok(serde_json::to_vec(&result?)?)
    }
    let newline = request.iter().position(|byte| *byte == b'\n').ok_or(io::ErrorKind::InvalidInput)?;
    match serde_json::from_slice(&request[..newline]).map_err(io::Error::other)? {
        Call::CreateRoot => json(files.create_root()),
        Call::CreateDir(path) => json(files.create_dir(&path)),
        Call::List(path) => json(files.list(&path)),
        Call::Size(path) => json(files.size(&path)),
        Call::Read(path, range) => files.read(&path, range),
        Call::Write(path) => json(files.write(&path, &request[newline + 1..])),
        Call::Rename(from, to) => json(files.rename(&from, &to)),
        Call::Remove(path) => json(files.remove(&path)),
        Call::FreeSpace => json(files.free_space()),
        Call::Space => json(files.space()),
    }
}
