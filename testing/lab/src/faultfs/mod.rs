//! Disk fault injection: a FUSE file system between a node and its state directory (replicas and Raft log).
//!
//! All nodes of a lab share one kernel, so a killed node's unsynced writes survive in the page cache, unlike in a real
//! power failure. This file system writes through to the real files and keeps an undo log of each file's content at its
//! last sync. When a node is killed, its files are rolled back. With a seed, each sector is either rolled back or kept,
//! as on a disk that was in the middle of writing. (Buffering the unsynced data instead would mean merging two sources
//! for every read, size and hole.)
//!
//! ```text
//!   node01: daemon ── /var/lib/cardume ── kernel (FUSE) ── lab-disk node01 ── DIR/node01/var
//! ```
//!
//! It differs from a real disk in both directions:
//!
//! - Only an fsync or a clean shutdown of the node makes data durable; there is no background writeback. `syncfs` and
//!   `sync` have no effect, because the kernel does not forward them.
//! - Directory changes are durable immediately: creating, renaming or removing a file needs no directory sync.
//! - Of several writes to a sector between two syncs, only the last can survive.
//!
//! Each node's disk is served by its own `lab-disk` process. It is mounted only in the node's namespace, so it is
//! invisible on the host and a killed node leaves no mount behind. If the process exits for any reason, the kernel
//! fails the pending requests, so nothing hangs.

mod disk;
mod faults;
mod fuse;
mod server;
mod unsynced;

use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;

pub use faults::{DiskFault, DiskFaults};
use server::DiskConfig;
pub(crate) use server::{DiskRequest, serve};

use crate::Error;
use crate::launch::Launch;
use crate::layout::Files;
use crate::process::Process;
use crate::record::Record;

/// The hidden subcommand.
pub(crate) const COMMAND: &str = "lab-disk";

/// Starts a node's disk server, unless it is running. Returns false if the node has no disk fault injection.
pub(crate) fn start(files: &Files, record: &mut Record, node: &str) -> Result<bool, Error> {
    let Some(disk) = &mut record.member_mut(node)?.disk else { return Ok(false) };
    if !disk.process.is_some_and(Process::is_alive) {
        let launch = Launch::start(files, node, COMMAND)?;
        disk.process = Some(launch.process);
        let faults = disk.faults;
        record.save(files)?;
        launch.configure(&DiskConfig { root: files.state(node), socket: files.disk_socket(node), faults })?;
    }
    Ok(true)
}

/// Sends a request to a node's disk server and waits for its completion.
pub(crate) fn send_request(files: &Files, node: &str, request: &DiskRequest) -> Result<(), Error> {
    let exchange = || {
        let mut stream = UnixStream::connect(files.disk_socket(node))?;
        let mut line = serde_json::to_vec(request)?;
        line.push(b'\n');
        stream.write_all(&line)?;
        let mut reply = String::new();
        if BufReader::new(stream).read_line(&mut reply)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if reply.trim().is_empty() { Ok(()) } else { Err(io::Error::other(reply.trim())) }
    };
    exchange().map_err(Error::process("change the disk of", node))
}
