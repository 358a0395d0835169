//! Disks with faults: a file system between a node and its state directory, where the replicas of its mirrored disks and
//! the store of its log are.
//!
//! All nodes of a lab have one kernel. What a node wrote is in that kernel's page cache, which a killed node does not lose,
//! but a machine without power does. This file system passes everything through to the real files at once, and
//! remembers for each file what it was like when it was last synced. A node that is killed has its files put back to that;
//! or, where a seed is given, each sector to that or to what was written last, as a disk does that had begun to write. (The
//! other way round, to keep what is not synced apart from the files, would need every read, size and hole to be put
//! together from both.)
//!
//! ```text
//!   node01: daemon ── /var/lib/cardume ── kernel (FUSE) ── lab-disk node01 ── DIR/node01/var
//! ```
//!
//! It is stricter than a real disk, and more lenient:
//!
//! - Only a sync makes anything durable, or an orderly stop of the node; time does not. `syncfs` and `sync` do nothing: the
//!   kernel does not pass them on.
//! - Names are durable at once: to create, rename or remove a file needs no sync of its directory.
//! - Of several writes to a sector between two syncs only the last one can survive.
//!
//! The disk of each node is a process of its own, `lab-disk`. It is mounted in the node's namespace alone, so nothing of it is
//! seen on the machine, and a node without power leaves no mount behind. When the process ends, by whatever cause, the
//! kernel fails what waits for it; nothing hangs.

mod disk;
mod faults;
mod kernel;
mod server;
mod unsynced;

use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;

pub use faults::{DiskFault, DiskFaults};
use server::Orders;
pub(crate) use server::{DiskRequest, serve};

use crate::Error;
use crate::launch::Launch;
use crate::layout::Files;
use crate::process::Process;
use crate::record::Record;

/// The hidden sub-command.
pub(crate) const COMMAND: &str = "lab-disk";

/// Starts the process that is a node's disk, unless it runs already. False: the node's disk can't have faults.
pub(crate) fn start(files: &Files, record: &mut Record, node: &str) -> Result<bool, Error> {
    let Some(disk) = &mut record.member_mut(node)?.disk else { return Ok(false) };
    if !disk.process.is_some_and(Process::is_alive) {
        let launch = Launch::start(files, node, COMMAND)?;
        disk.process = Some(launch.process);
        let faults = disk.faults;
        record.save(files)?;
        launch.order(&Orders { root: files.state(node), socket: files.disk_socket(node), faults })?;
    }
    Ok(true)
}

/// Asks a node's disk for something, and waits until it is done.
pub(crate) fn ask(files: &Files, node: &str, request: &DiskRequest) -> Result<(), Error> {
    let exchange = || {
        let mut stream = UnixStream::connect(files.disk_socket(node))?;
        let mut line = serde_json::to_vec(request)?;
        line.push(b'\n');
        stream.write_all(&line)?;
        let mut answer = String::new();
        if BufReader::new(stream).read_line(&mut answer)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if answer.trim().is_empty() { Ok(()) } else { Err(io::Error::other(answer.trim())) }
    };
    exchange().map_err(Error::process("change the disk of", node))
}
